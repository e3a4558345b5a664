//! Decides whether a batch keeps an aligned standby's history identical to the primary's. If not,
//! the commit path records the revision as merged. Pure.

use etcd_syncer_model::pipeline::plan::{Batch, Update, UpdateOrigin, Write};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::Scope;

/// True if a watch on the scope gets either no events from the batch, or exactly the events of the
/// primary's revision `at`. A reconstructed revision counts too, because it is compacted anyway.
pub(crate) fn is_exact(batch: &Batch, scope: &Scope, at: i64) -> bool {
    let fits = |update: &Update| {
        let is_part = matches!(update.origin, UpdateOrigin::Difference | UpdateOrigin::Correction);
        let is_due = !is_part && update.position.revision.0 == at;
        !update.is_merged && (is_due || !update.change.has_writes(scope))
    };
    let is_reconstructed = matches!(
        batch.updates(),
        [only] if only.origin == UpdateOrigin::Reconstructed && only.position.revision.0 == at
    );
    let has_repairs = !is_reconstructed && batch.repairs.iter().any(is_visible_to_clients);
    batch.updates().iter().all(fits) && !has_repairs
}

/// False for a write to etcd-syncer's reserved keys, which no client watches.
pub(crate) fn is_visible_to_clients(write: &Write) -> bool {
    !reserved::is_reserved(write.first_key())
}
