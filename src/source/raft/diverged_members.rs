//! Finds the members of the primary whose history differs from the majority's, so that no snapshot
//! is copied from them.
//!
//! A member that has applied one write more or less than the others has different events at every
//! later revision. So the members' latest revision is compared, which unlike the hashes of `check
//! --members` does not block their writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{MemberId, Revision};
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::text::Message;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::members_differ;
use etcd_syncer_net::client::{Cluster, Failure, FromMember, WatchMessage};
use itertools::Itertools as _;

/// A member sends the events of a past revision within about 100 ms, if it has them.
const EVENTS_TIMEOUT: Duration = Duration::from_secs(2);

/// The members that are known to differ from the majority. If the members differ and no majority
/// agrees, these are all that respond.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DivergedMembers {
    members: BTreeSet<MemberId>,
    has_majority: bool,
}

/// The end of a member's history, up to a revision that some member has reached.
#[derive(Clone, Debug, PartialEq)]
enum Latest {
    /// The member has applied the same entries, but has only reached this revision.
    Behind(i64),
    Events(Vec<KeyValue>),
    /// The revision is compacted, or has no events.
    Unknown,
}

impl DivergedMembers {
    /// Members that do not respond are not known to differ.
    pub(crate) async fn find(primary: &ClusterConfig) -> Self {
        let members = primary.members();
        let first = members.survey(|member| {
            Box::pin(async move { Ok(FromMember::from(member.catch_up(b"-").await?)) })
        });
        let first = first.await;
        let revisions = first.values().map(|responder| responder.revision);
        let Some(revision) = revisions.max().filter(|_| first.responses.len() > 1) else {
            return Self::default();
        };
        let second = members.survey(move |member| Box::pin(read_latest(member, revision)));
        let latest = second.await.responses.into_iter();
        let latest = latest.map(|(member, response)| (member, response.value));
        let voters = first.voters.as_ref().map(Vec::len);
        Self::among(latest.collect(), voters.unwrap_or(first.responses.len()))
    }

    fn among(mut latest: BTreeMap<MemberId, Latest>, voters: usize) -> Self {
        if latest.values().contains(&Latest::Unknown) {
            let comparable = latest.values_mut();
            for events in comparable.filter(|latest| matches!(latest, Latest::Events(_))) {
                *events = Latest::Unknown;
            }
        }
        if latest.values().all_equal() {
            return Self::default();
        }
        let is_majority = |ours: &Latest| {
            let agreeing = latest.values().filter(|other| *other == ours);
            agreeing.count() * 2 > voters
        };
        let outvoted = latest.iter().filter(|(_, ours)| !is_majority(ours));
        Self {
            members: outvoted.map(|(member, _)| *member).collect(),
            has_majority: latest.values().any(is_majority),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Why a snapshot must not be copied if it may come from any of `sources`.
    pub(crate) fn refusal(&self, sources: &BTreeSet<MemberId>) -> Option<Message> {
        if self.is_empty() || (self.has_majority && self.members.is_disjoint(sources)) {
            return None;
        }
        Some(self.describe())
    }

    pub(crate) fn describe(&self) -> Message {
        let members = self.members.iter().join(", ");
        let finding = if self.has_majority {
            format!("these members differ from the primary's majority: {members}")
        } else {
            format!("the primary's members differ, and no majority agrees: {members}")
        };
        members_differ(&finding).with_id("members-diverged")
    }
}

async fn read_latest(cluster: &Cluster, revision: i64) -> Result<FromMember<Latest>, Failure> {
    let responder = cluster.catch_up(b"-").await?;
    let value = if responder.revision < revision {
        Latest::Behind(responder.revision)
    } else {
        let events = tokio::time::timeout(EVENTS_TIMEOUT, read_events(cluster, revision));
        events.await.unwrap_or(Ok(Latest::Unknown))?
    };
    let member = responder.member;
    Ok(FromMember { member, value })
}

async fn read_events(cluster: &Cluster, revision: i64) -> Result<Latest, Failure> {
    let all = KeyRange::from(Bytes::from_static(b"\0"));
    let (mut watch, _) = cluster.watch(&all, Some(Revision(revision))).await?;
    let WatchMessage::Events(mut events) = watch.receive().await? else {
        return Ok(Latest::Unknown);
    };
    events.retain(|event| event.mod_revision == revision);
    // A compaction at this revision removes its deletions, and not on all members at once.
    match cluster.read_at(b"-", revision - 1).await {
        Err(failure) if failure.is_compacted() => return Ok(Latest::Unknown),
        read => read?,
    };
    Ok(Latest::Events(events))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(version: i64) -> Latest {
        Latest::Events(vec![KeyValue { version, ..KeyValue::default() }])
    }

    /// The members whose snapshot is refused, of a primary with `voters`.
    fn refused(latest: &[Latest], voters: usize) -> Vec<u64> {
        let ids = || (1..=u64::try_from(voters).unwrap()).map(MemberId);
        let diverged = DivergedMembers::among(ids().zip(latest.iter().cloned()).collect(), voters);
        let refused = ids().filter(|id| diverged.refusal(&[*id].into()).is_some());
        refused.map(|id| id.0).collect()
    }

    #[test]
    fn only_a_member_that_may_be_outvoted_is_refused() {
        let behind = Latest::Behind(7);
        assert_eq!(refused(&[put(1), put(1)], 3), [0; 0]);
        assert_eq!(refused(&[put(1), Latest::Unknown, put(1)], 3), [0; 0]);
        assert_eq!(refused(&[put(2), put(1), put(1)], 3), [1]);
        assert_eq!(refused(&[behind.clone(), put(1), behind.clone()], 3), [2]);
        assert_eq!(refused(&[behind.clone(), put(1), Latest::Unknown], 3), [1]);
        assert_eq!(refused(&[behind, put(1)], 3), [1, 2, 3]);
    }
}
