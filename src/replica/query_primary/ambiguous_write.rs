//! Looks up a write in the primary's MVCC history when the apply rules cannot determine an entry's
//! outcome. The replication loop passes the result to the resolver.

use std::time::Duration;

use etcd_client::GetOptions;
use etcd_syncer_base::etcd::ids::{ClusterId, LeaseId, RaftIndex, Revision};
use etcd_syncer_base::etcd::pager::{BoundedRange, Landmarks};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_model::pipeline::resolve::{Change, Evidence, KeyMeta, PrimaryState};
use etcd_syncer_net::client::{Cluster, Failure, MemberClients, RetryTimer, over};
use futures_util::future::join_all;
use itertools::Itertools as _;

/// Long enough for a leader election.
const RETRY_FOR: Duration = Duration::from_secs(10);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MemberResponse {
    /// True if the member's history contains the write.
    is_there: bool,
    committed: RaftIndex,
}

/// Queries every member. Fails if none responds, or if two disagree.
pub(crate) async fn look_up_write(
    members: Option<&MemberClients>,
    primary: ClusterId,
    state: &PrimaryState,
    write: Change,
) -> Result<Evidence, Message> {
    let members = members.ok_or("--primary-endpoints is not set")?;
    let index = state.position().index.next();
    let mut wait = RetryTimer::new(RETRY_FOR);
    loop {
        let queries = members
            .each()
            .map(|member| query_member(member, primary, state, &write));
        let (responses, failures): (Vec<_>, Vec<_>) =
            join_all(queries).await.into_iter().partition_result();
        if !responses
            .iter()
            .map(|response| response.is_there)
            .all_equal()
        {
            let why = "ITS MEMBERS HAVE DIVERGED at this entry, so replace the incorrect \
                       members before a resync";
            return Err(why.into());
        }
        if let Some(MemberResponse {
            is_there,
            committed,
        }) = responses.into_iter().min()
        {
            tracing::info!(%index, is_there, "queried the primary for the outcome of an entry");
            return Ok(Evidence {
                write,
                is_there,
                committed,
            });
        }
        let failure = failures.first().ok_or("no endpoint is configured")?;
        if matches!(failure, Failure::Refused(_))
            || !wait.wait_for_retry("the primary", failure).await
        {
            return Err(message!["cannot read the keys at that revision: ", failure]);
        }
        members.each().for_each(Cluster::switch_endpoint);
    }
}

async fn query_member(
    member: &Cluster,
    primary: ClusterId,
    state: &PrimaryState,
    write: &Change,
) -> Result<MemberResponse, Failure> {
    // The read is linearizable, so the member has applied the entry.
    let header = member.read_header().await?;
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
    let committed = RaftIndex(member.try_status().await?.raft_index());
    Ok(MemberResponse {
        is_there,
        committed,
    })
}
