//! Fetches the member list, the etcd version and the clock from a member's peer URL. Used by the
//! member lookup, the member poll and the preflight checks. IO.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/api/etcdhttp/peer.go` peerMembersHandler, `version.go`.

use std::time::{Duration, SystemTime};

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::text::{Message, ToMessage, message};
use hyper::StatusCode;
use serde::Deserialize;

use super::handshake;
use super::version::{ClusterVersion, Version, Versions};
use crate::error_chain::with_causes;
use crate::tls::Tls;
use crate::tls::http_client::{HttpCall, HttpError, Reply};

/// The response to `GET /members`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberListing {
    pub cluster: ClusterId,
    /// Sorted by id.
    pub members: Vec<Member>,
}

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum FetchError {
    #[error(transparent)]
    Http(#[from] HttpError),
    /// Status 404, which a client port returns for these paths.
    NoPeerPort,
    Status {
        status: StatusCode,
        /// The start of the response body.
        text: String,
    },
    NotEtcd(#[source] serde_json::Error),
    /// The response is JSON, but no etcd member would send it.
    Implausible(Message),
    Starting,
}

impl ToMessage for FetchError {
    fn to_message(&self) -> Message {
        match self {
            Self::Http(error) => error.to_message(),
            Self::NoPeerPort => message![
                "this looks like a client port",
                hint = "use a peer URL, which usually ends in 2380"
            ],
            Self::Status { status, text } => message!["status {status}: {text}"],
            Self::NotEtcd(_) => message!["not an etcd member's response"],
            Self::Implausible(why) => why.clone(),
            Self::Starting => {
                message!["the member has just started and has not caught up with its cluster yet"]
            }
        }
    }
}

impl FetchError {
    /// True if the URL may belong to a member that is down, or that is still replaying its log.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::Http(_) | Self::Starting)
    }

    /// The message, followed by the errors of the libraries that caused it.
    pub fn with_causes(&self) -> Message {
        match std::error::Error::source(self) {
            Some(cause) => message![self, ": ", with_causes(cause)],
            None => self.to_message(),
        }
    }
}

/// Generous: each member takes a few hundred bytes.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

pub async fn fetch_members(
    tls: Option<&Tls>,
    url: &str,
    limit: Duration,
) -> Result<MemberListing, FetchError> {
    let reply = fetch(tls, url, "/members", limit).await?;
    let cluster =
        handshake::cluster(&reply.headers).ok_or_else(|| not_etcd("it has no cluster id"))?;
    let mut members: Vec<Member> =
        serde_json::from_slice(&reply.body).map_err(FetchError::NotEtcd)?;
    members.sort_by_key(|member| member.id);
    if let Some(pair) = members.windows(2).find(|pair| pair[0].id == pair[1].id) {
        let id = pair[0].id;
        return Err(FetchError::Implausible(message!["the response lists member {id} twice"]));
    }
    if is_from_flags(&members, url) {
        return Err(FetchError::Starting);
    }
    Ok(MemberListing { cluster, members })
}

/// Detects a list that comes from `--initial-cluster`, in which every learner looks like a voter. A
/// new member corrects that list record by record as it replays the log, so one correct learner
/// proves nothing about another. Its own record gets client URLs only when it has caught up.
fn is_from_flags(members: &[Member], url: &str) -> bool {
    let url = url.trim_end_matches('/');
    let own = members.iter().find(|member| member.peer_urls.iter().any(|own| own == url));
    let is_unpublished = |member: &Member| member.client_urls.is_empty();
    // The member may have been queried under a host name other than the one it lists.
    let are_all_new = || {
        members.iter().any(|member| !member.name.is_empty()) && members.iter().all(is_unpublished)
    };
    own.map_or_else(are_all_new, is_unpublished)
}

pub async fn fetch_version(
    tls: Option<&Tls>,
    url: &str,
    limit: Duration,
) -> Result<Versions, FetchError> {
    let reply = fetch(tls, url, "/version", limit).await?;
    let json: VersionJson = serde_json::from_slice(&reply.body).map_err(FetchError::NotEtcd)?;
    let no_version = |text: &str| not_etcd(&format!("{text:?} is not a version"));
    let server = &json.etcdserver;
    let cluster = &json.etcdcluster;
    Ok(Versions {
        server: Version::parse(server).ok_or_else(|| no_version(server))?,
        cluster: ClusterVersion::parse(cluster).ok_or_else(|| no_version(cluster))?,
        storage: json.storage.as_deref().and_then(Version::parse),
    })
}

pub async fn fetch_clock(
    tls: Option<&Tls>,
    url: &str,
    limit: Duration,
) -> Result<SystemTime, FetchError> {
    let reply = fetch(tls, url, "/raft/probing", limit).await?;
    let json: ClockJson = serde_json::from_slice(&reply.body).map_err(FetchError::NotEtcd)?;
    parse_time(&json.now).ok_or_else(|| not_etcd(&format!("{:?} is not a time", json.now)))
}

fn parse_time(text: &str) -> Option<SystemTime> {
    chrono::DateTime::parse_from_rfc3339(text).ok().map(SystemTime::from)
}

pub(super) async fn fetch(
    tls: Option<&Tls>,
    url: &str,
    path: &str,
    limit: Duration,
) -> Result<Reply, FetchError> {
    let call = HttpCall::get(path);
    let reply = call.send(tls, url, limit, RESPONSE_BYTES_MAX).await?;
    if reply.status == StatusCode::NOT_FOUND {
        return Err(FetchError::NoPeerPort);
    }
    if reply.status != StatusCode::OK {
        let text = String::from_utf8_lossy(&reply.body);
        return Err(FetchError::Status {
            status: reply.status,
            text: text.trim().chars().take(200).collect(),
        });
    }
    Ok(reply)
}

#[derive(Deserialize)]
struct VersionJson {
    etcdserver: String,
    etcdcluster: String,
    storage: Option<String>,
}

#[derive(Deserialize)]
struct ClockJson {
    #[serde(rename = "Now")]
    now: String,
}

fn not_etcd(why: &str) -> FetchError {
    FetchError::Implausible(message!["not an etcd member's response: {why}"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_from_initial_cluster_flags_is_detected() {
        let listing = |our_name: &str, published: &str| -> Vec<Member> {
            let text = format!(
                r#"[{{"id":1,"peerURLs":["http://old"],"name":"old"{published}}},
                    {{"id":2,"peerURLs":["http://us"],"name":"{our_name}"}},
                    {{"id":3,"peerURLs":["http://new"],"name":"new"}}]"#
            );
            serde_json::from_str(&text).unwrap()
        };
        for our_name in ["", "syncer"] {
            assert!(is_from_flags(&listing(our_name, ""), "http://new/"));
            assert!(is_from_flags(&listing(our_name, ""), "http://alias"));
            let replaying = listing(our_name, r#","clientURLs":["http://clients"]"#);
            assert!(is_from_flags(&replaying, "http://new"));
            assert!(!is_from_flags(&replaying, "http://old"));
        }
    }

    #[test]
    fn a_partly_replayed_list_with_an_earlier_learner_is_detected() {
        // The new member's name is empty from the entry that adds it until it has caught up.
        for name in ["new", ""] {
            let members: Vec<Member> = serde_json::from_value(serde_json::json!([
                {"id": 1, "peerURLs": ["http://old"], "name": "old", "clientURLs": ["http://c"]},
                {"id": 2, "peerURLs": ["http://us"], "isLearner": true},
                {"id": 3, "peerURLs": ["http://us"]},
                {"id": 4, "peerURLs": ["http://new"], "name": name},
            ]))
            .unwrap();
            assert!(is_from_flags(&members, "http://new"), "{name}");
        }
    }

    #[test]
    fn times_with_any_utc_offset_are_parsed() {
        let utc = parse_time("2026-01-31T03:12:09.5Z").unwrap();
        for text in ["2026-01-31T04:12:09.5+01:00", "2026-01-30T21:42:09.5-05:30"] {
            assert_eq!(parse_time(text), Some(utc), "{text}");
        }
        for bad in ["", "x", "2026-01-31T04:12:09", "2026-01-31T04:12:09+x:00", "Zürich"] {
            assert_eq!(parse_time(bad), None, "{bad}");
        }
    }
}
