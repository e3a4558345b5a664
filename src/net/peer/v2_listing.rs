//! Lists the top level of the v2 keyspace at a member's client URL. IO.
//!
//! etcd 3.4 and 3.5 serve that API with `--enable-v2`. The listing omits hidden keys, whose names
//! start with an underscore.
//!
//! # Source
//! etcd 3.5 `server/etcdserver/api/v2http/client.go`, keysHandler.

use std::time::Duration;

use hyper::StatusCode;
use serde::Deserialize;

use super::member_queries::{FetchError, fetch};
use crate::tls::Tls;
use crate::tls::http_client::HttpError;

/// A later variant says more about the cluster, so it takes precedence among several members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum V2Listing {
    /// The endpoint does not serve the v2 API.
    Disabled,
    Empty,
    /// The API has its own users enabled, or more keys than one response may contain.
    Unreadable,
    /// `first` is the first key or directory.
    Keys {
        first: String,
    },
}

#[derive(Deserialize)]
struct Response {
    node: Node,
}

#[derive(Deserialize)]
struct Node {
    #[serde(default)]
    key: String,
    #[serde(default)]
    nodes: Vec<Node>,
}

impl V2Listing {
    /// The request needs no quorum, and creates no raft entry.
    pub async fn fetch(tls: Option<&Tls>, url: &str, limit: Duration) -> Result<Self, FetchError> {
        let reply = match fetch(tls, url, "/v2/keys/", limit).await {
            Err(FetchError::NoPeerPort) => return Ok(Self::Disabled),
            Err(
                FetchError::Http(HttpError::TooLong { .. })
                | FetchError::Status { status: StatusCode::UNAUTHORIZED, .. },
            ) => return Ok(Self::Unreadable),
            reply => reply?,
        };
        let root: Response = serde_json::from_slice(&reply.body).map_err(FetchError::NotEtcd)?;
        let first = root.node.nodes.into_iter().map(|node| node.key).min();
        Ok(first.map_or(Self::Empty, |first| Self::Keys { first }))
    }
}
