//! Looks up a write in the primary's MVCC history when the apply rules cannot determine an entry's
//! outcome.

use etcd_client::GetOptions;
use etcd_syncer_base::etcd::ids::{ClusterId, LeaseId, RaftIndex, Revision};
use etcd_syncer_base::etcd::pager::{BoundedRange, Landmarks};
use etcd_syncer_base::text::Message;
use etcd_syncer_model::pipeline::Response;
use etcd_syncer_model::pipeline::resolve::{Change, Evidence, KeyMeta, PrimaryState};
use etcd_syncer_net::client::{Cluster, Failure, MemberClients, over};
use futures_util::future::join_all;
use itertools::Itertools as _;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MemberResponse {
    /// True if the member's history contains the write.
    is_there: bool,
    committed: RaftIndex,
}

/// Queries every member. The outer error means that none responds, and the inner one that two
/// disagree.
pub(super) async fn look_up_write(
    members: &MemberClients,
    primary: ClusterId,
    state: &PrimaryState,
    write: &Change,
) -> Result<Result<Response, Message>, Failure> {
    let queries = members
        .each()
        .map(|member| query_member(member, primary, state, write));
    let (responses, failures): (Vec<_>, Vec<_>) =
        join_all(queries).await.into_iter().partition_result();
    let mut results = responses.iter().map(|response| response.is_there);
    if !results.all_equal() {
        let why = "ITS MEMBERS HAVE DIVERGED at this entry, so replace the incorrect members \
                   before a resync";
        return Ok(Err(why.into()));
    }
    let Some(MemberResponse {
        is_there,
        committed,
    }) = responses.into_iter().min()
    else {
        let no_endpoint = || Failure::Refused("no endpoint is configured".into());
        return Err(failures.into_iter().next().unwrap_or_else(no_endpoint));
    };
    let index = state.position().index.next();
    tracing::info!(%index, is_there, "queried the primary for the outcome of an entry");
    Ok(Ok(Response::Write(Box::new(Evidence {
        write: write.clone(),
        is_there,
        committed,
    }))))
}

async fn query_member(
    member: &Cluster,
    primary: ClusterId,
    state: &PrimaryState,
    write: &Change,
) -> Result<MemberResponse, Failure> {
    // The read is linearizable, so the member has applied the entry.
    let header = member.catch_up(b"-").await?;
    let revision = state.position().revision.0;
    if header.cluster != primary || header.revision < revision {
        let why = format!("{} has a different history", member.endpoint());
        return Err(Failure::Refused(why.into()));
    }
    let puts = write
        .puts
        .iter()
        .map(|(key, row)| (BoundedRange::single(key), Some(row.meta)));
    let parts = |range| Landmarks::of(state.keys_in(range).map(|(key, _)| key)).split(range);
    let deletes = write
        .deletes
        .iter()
        .flat_map(parts)
        .map(|part| (part, None));
    let mut expected: Vec<_> = puts.chain(deletes).collect();
    let mut is_there = header.revision > revision;
    while is_there && let Some((range, meta)) = expected.pop() {
        let options = over(&range, GetOptions::new())
            .with_revision(revision + 1)
            .with_limit(1);
        let response = member.get_large(range.start(), options).await?;
        let found = response.kvs().first().map(|kv| KeyMeta {
            created: Revision(kv.create_revision()),
            modified: Revision(kv.mod_revision()),
            version: kv.version(),
            lease: LeaseId(kv.lease()),
            digest: state.digest_key().digest(kv.value()),
        });
        is_there = found == meta;
    }
    let committed = RaftIndex(member.status_of(header.member).await?.raft_index());
    Ok(MemberResponse {
        is_there,
        committed,
    })
}
