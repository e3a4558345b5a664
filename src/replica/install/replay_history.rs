//! Replays the MVCC history in a snapshot one revision at a time, so that an aligned standby keeps
//! the primary's revisions. Pure over a [`PageSource`].

use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::pipeline::plan::UpdateOrigin;
use etcd_syncer_model::pipeline::resolve::{Change, KeyMeta, Row, Value};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_model::snapshot::bbolt::PageSource;
use etcd_syncer_model::snapshot::{self, DatabaseError, RevisionChanges};

use super::diff::new_leases;
use super::steps::{Step, Steps};

/// Adds a step for each revision after the latest one. `origin` is [`UpdateOrigin::History`] if
/// each of them leaves a standby that can be promoted.
pub(super) fn replay<S: PageSource>(
    source: &S,
    scope: &Scope,
    origin: UpdateOrigin,
    steps: &mut Steps<'_>,
) -> Result<(), DatabaseError> {
    // A promotion also grants the leases that have no key yet.
    let is_promotable = origin == UpdateOrigin::History;
    let mut leases = is_promotable.then(|| new_leases(steps.snapshot, steps.state));
    let mut continues = true;
    snapshot::revisions(source, steps.last.position.revision, |changes| {
        if continues {
            let mut step = Step::new(origin, changes.revision, leases.take().unwrap_or_default());
            step.stored_bytes = add_keys(changes, &mut step.update.change, scope, steps);
            steps.tally.revisions += 1;
            steps.tally.value_bytes += step.stored_bytes;
            continues = steps.push(step);
        }
    })
}

/// Returns the size of the values in scope.
fn add_keys(
    changes: RevisionChanges,
    change: &mut Change,
    scope: &Scope,
    steps: &Steps<'_>,
) -> u64 {
    let mut bytes = 0;
    for (key, record) in changes.keys {
        let Some(record) = record else {
            change.delete(KeyRange::single(&key));
            continue;
        };
        steps.grant(record.lease, change);
        let meta = KeyMeta {
            created: record.created,
            modified: record.modified,
            version: record.version,
            lease: record.lease,
            digest: steps.state.digest_key().digest(&record.value),
        };
        if scope.contains(&key) {
            bytes += record.value.len() as u64;
        }
        change.put(key, Row { meta, value: Some(Value::Given(record.value)) });
    }
    bytes
}
