//! Finds the other shared streams that no longer replicate their part of a stream's scope, and
//! about whose keys the stream has not settled yet. IO.

use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;
use etcd_syncer_model::ledger::KeyDecision;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{Cluster, Failure};

use super::marks::{MarkedStream, marked_streams};
use crate::standby::lock_lease_id;
use crate::standby::shared::first_key;

pub(super) struct AbsentStream {
    pub(super) name: String,
    pub(super) marked_at: i64,
    pub(super) absence: Absence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    /// It has no instance, or has dropped a prefix. Its copies still show which keys it owns.
    Stopped,
    /// It has stopped, and an operator has given its keys away.
    Replaced,
    /// Its records were deleted.
    Ended,
}

pub(super) async fn absent_streams(
    cluster: &Cluster,
    stream: &str,
    scope: &Scope,
) -> Result<Vec<AbsentStream>, Failure> {
    let mut absent = Vec::new();
    for MarkedStream { name, marked_at, mark } in marked_streams(cluster, scope).await? {
        if name == stream {
            continue;
        }
        let stored = cluster.read(&reserved::decision_key(stream, &name)).await?;
        let decision = stored
            .filter(|stored| stored.mod_revision > marked_at)
            .and_then(|stored| KeyDecision::decode(&stored.value));
        let has_abandoned_keys = mark.has_abandoned(scope.standby_ranges());
        let absence = match decision {
            Some(KeyDecision::Settled) => continue,
            _ if !has_records(cluster, &name).await? => Absence::Ended,
            _ if !has_abandoned_keys && cluster.has_lease(lock_lease_id(&name)).await? => continue,
            Some(KeyDecision::Adopting) => Absence::Replaced,
            None => Absence::Stopped,
        };
        absent.push(AbsentStream { name, marked_at, absence });
    }
    Ok(absent)
}

async fn has_records(cluster: &Cluster, stream: &str) -> Result<bool, Failure> {
    let checkpoint = KeyRange::single(&reserved::checkpoint_key(stream));
    let mut records = RangeSet::from_iter([checkpoint, reserved::copies(stream)]);
    Ok(first_key(cluster, &mut records).await?.is_some())
}
