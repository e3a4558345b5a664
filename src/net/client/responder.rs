//! Finds out which member responds at an endpoint. A load balancer chooses a member for each
//! connection, and grpc-proxy for each request, so only a response's header names the member.

use std::time::Duration;

use etcd_client::proto::PbTxnResponse;
use etcd_client::{GetOptions, ResponseHeader};
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::etcd::pb::etcdpb::TxnRequest;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use super::auth_token::Token;
use super::connection::Connection;
use super::known_error::requires_login;
use super::{Cluster, Failure};

const TXN: &str = "/etcdserverpb.KV/Txn";
/// A simple token with a raft index that no cluster reaches.
const TOKEN_FROM_THE_FUTURE: &str = "etcd-syncer-probe.9223372036854775807";
/// A member waits for a token's index if it responds to this many later requests first.
const LATER_REQUESTS: usize = 5;
const LATER_REQUEST_EVERY: Duration = Duration::from_millis(80);

/// The member that has sent a response, and its revision at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Responder {
    pub cluster: ClusterId,
    pub member: MemberId,
    pub revision: i64,
}

/// What a member does with a simple token from a cluster that has a higher raft index. The worst
/// result for clients is the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ForeignToken {
    /// The member uses JWT. The client logs in again.
    Rejected,
    /// Auth is disabled, so the member's kind of token is unknown.
    Ignored,
    /// The request hangs until the member has reached the token's index.
    Awaited,
}

impl Responder {
    pub fn of(header: Option<&ResponseHeader>) -> Result<Self, Failure> {
        let header =
            header.ok_or_else(|| Failure::Unknown("a response without a header".into()))?;
        Ok(Self {
            cluster: ClusterId(header.cluster_id()),
            member: MemberId(header.member_id()),
            revision: header.revision(),
        })
    }
}

/// etcd 3.4 to 3.7 serve an empty transaction without a login or a leader, and do not propose it.
async fn empty_txn(to: Connection) -> Result<PbTxnResponse, tonic::Status> {
    to.call(TXN, TxnRequest::default()).await
}

impl Cluster {
    /// Sends neither a password nor a token, so the endpoint may belong to any cluster.
    pub fn identify(&self) -> BoxFuture<'_, Result<Responder, Failure>> {
        Box::pin(async move {
            let connection = self.connection_without_login().await?;
            let request = empty_txn(connection.with_token(Token::default()));
            let response = self.attempt(async { Ok(request.await?) }).await?;
            Responder::of(response.header.map(ResponseHeader).as_ref())
        })
    }

    /// Reads `key` linearizably. The responding member has then applied every entry that was
    /// committed before the call.
    pub fn catch_up<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Responder, Failure>> {
        Box::pin(async move {
            let response = self.get(key, GetOptions::new().with_count_only()).await?;
            Responder::of(response.header())
        })
    }

    /// Costs the member one warning in its log.
    ///
    /// # Source
    /// etcd `server/auth/simple_token.go`, `isValidSimpleToken`.
    pub fn try_foreign_token(&self) -> BoxFuture<'_, Result<ForeignToken, Failure>> {
        Box::pin(async move {
            let connection = self.connection_without_login().await?;
            let probe = empty_txn(connection.with_token(Token::fixed(TOKEN_FROM_THE_FUTURE)));
            let overtaking = async {
                for _ in 0..LATER_REQUESTS {
                    sleep(LATER_REQUEST_EVERY).await;
                    self.identify().await?;
                }
                Ok(ForeignToken::Awaited)
            };
            tokio::select! {
                biased;
                response = probe => match response {
                    Ok(_) => Ok(ForeignToken::Ignored),
                    Err(status) if requires_login(status.message()) => Ok(ForeignToken::Rejected),
                    Err(status) => Err(Failure::of(&status.into())),
                },
                overtaken = overtaking => overtaken,
            }
        })
    }
}
