//! The warnings of `undo` about single keys, which do not prevent its writes.

use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_kubernetes::DeletionMark;
use itertools::Itertools as _;

use crate::undo::{Decision, Plan, Reason};

const KEYS_SHOWN: usize = 20;

pub(super) fn warn_of_single_keys(plan: &Plan) {
    for item in plan.pending() {
        let key = || item.evidence.key.in_quotes();
        if item.is_missing() && item.evidence.has_futile_deletion {
            tracing::warn!(
                "WARNING: a client tried to delete {} after the accident; if that was deliberate, \
                 leave the key out, or delete it after the undo",
                key()
            );
        }
        if let Some(update) = item.evidence.skipped_update {
            let warning = message![
                format!(
                    "WARNING: {} gets its value from before its update at revision {update}, \
                     because encryption hides whether that update marked it for deletion",
                    key()
                ),
                hint = format!("if you changed it yourself, start the range at {}", update.0 + 1)
            ];
            tracing::warn!("{warning}");
        }
    }
}

/// Without a record of the accident, an encrypted object's mark looks like any later value. Returns
/// true if an object may have such a mark.
pub(super) fn warn_of_hidden_marks(plan: &Plan) -> bool {
    let hidden = plan.items.iter().filter(|item| {
        item.decision == Decision::Skip(Reason::Kept)
            && item.evidence.wanted.mark == DeletionMark::Hidden
            && !item.is_recreated()
    });
    let keys = hidden.map(|item| item.evidence.key.in_quotes()).collect_vec();
    if keys.is_empty() || !plan.pending().any(|item| item.evidence.wanted.is_kubernetes) {
        return false;
    }
    let warning = message![
        format!(
            "WARNING: the recovery may be INCOMPLETE, because encryption hides whether the \
             deletion has changed {}, such as {}",
            pluralize(keys.len(), "object"),
            keys.iter().take(KEYS_SHOWN).format(", ")
        ),
        hint = "if one is terminating or uninstalled, run undo with that key as the only \
                --pattern, and with --overwrite and --force"
    ];
    tracing::warn!("{warning}");
    true
}
