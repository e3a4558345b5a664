//! Asks the primary whether a given id was ever one of its members. The raft source uses this to
//! detect a restored primary when the checkpoint has a different member id. IO.
//!
//! A member rejects a stream dial from a removed id with 410, and one from an unknown id with 404.
//! etcd remembers removed ids permanently.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/api/rafthttp/http.go` streamHandler.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;

use super::handshake::{self, DialResponse, Identity};
use super::member_link::StreamKind;
use super::member_lookup::Enrollment;
use super::member_queries::{self, fetch_members};
use crate::tls::Tls;

/// Whether an id is, or ever was, a member of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberHistory {
    Present,
    Removed,
    Never,
}

/// Asks the voters about `former`. `None` if no voter gives a conclusive response.
pub async fn query_member_history(
    tls: Option<&Tls>,
    joined: &Enrollment,
    former: MemberId,
    limit: Duration,
) -> Option<MemberHistory> {
    let voters = joined.members.iter().filter(|member| !member.is_learner);
    for member in voters {
        for url in &member.peer_urls {
            match query_one_member(tls, joined, member.id, url, former, limit).await {
                Ok(Some(known)) => return Some(known),
                Ok(None) => {}
                Err(error) => tracing::debug!(%url, %error, "cannot look up a former member"),
            }
        }
    }
    None
}

async fn query_one_member(
    tls: Option<&Tls>,
    joined: &Enrollment,
    member: MemberId,
    url: &str,
    former: MemberId,
    limit: Duration,
) -> Result<Option<MemberHistory>, member_queries::FetchError> {
    let Identity { cluster, us } = joined.identity;
    let listing = fetch_members(tls, url, limit).await?;
    let lists = |id| listing.members.iter().any(|member| member.id == id);
    // A member that has not yet applied the learner's addition may also have missed an earlier
    // removal.
    if listing.cluster != cluster || !lists(us) {
        return Ok(None);
    }
    if lists(former) {
        return Ok(Some(MemberHistory::Present));
    }
    let Some(versions) = joined.versions else {
        return Ok(None);
    };
    let former_identity = Identity { us: former, cluster };
    let call = handshake::dial(former_identity, versions.server, StreamKind::Message, member);
    let exchange = call.open(tls, url, limit).await?;
    if exchange.response.status().is_success() {
        return Ok(Some(MemberHistory::Present));
    }
    let reply = exchange.read(handshake::REFUSAL_BYTES_MAX).await?;
    let response = handshake::classify_dial_response(
        reply.status,
        &reply.headers,
        &reply.body,
        former_identity,
    );
    if response == DialResponse::Removed {
        return Ok(Some(MemberHistory::Removed));
    }
    Ok((response == DialResponse::NotKnownYet).then_some(MemberHistory::Never))
}
