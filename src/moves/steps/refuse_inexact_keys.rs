//! Keeps a switchover from giving keys revisions or versions that would mislead their clients.
//! Pure.

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_replica::KeyDifferences;
use itertools::Itertools as _;

use crate::context::options::Handover;

/// Fails if the correction leaves differences that the operator has not accepted.
pub(crate) fn check(handover: &Handover, differences: KeyDifferences) -> Result<(), Fatal> {
    if handover.accepts_inexact_keys() { Ok(()) } else { require_none(differences) }
}

pub(crate) fn require_none(differences: KeyDifferences) -> Result<(), Fatal> {
    if differences.is_empty() {
        return Ok(());
    }
    let kinds = [
        (differences.lower_versions, "a lower version"),
        (differences.earlier_creations, "an earlier create revision"),
        (differences.reordered_keys, "another place in a directory's order"),
    ];
    let found = kinds.into_iter().filter(|(count, _)| *count > 0);
    let found = found.map(|(count, kind)| format!("{kind} for {}", pluralize(count, "key")));
    Err(refusal(message![
        format!(
            "the standby is not an exact copy, and would have {}. Stale comparisons could succeed, \
             and queues and elections could change their order",
            found.format(", and ")
        ),
        hint = "for an exact copy, replace the standby with an empty cluster, and attach it \
                (errors.md)"
    ]))
}

/// Fails if the standby could catch up only by merging revisions, and that is not accepted.
pub(crate) fn check_merging(handover: &Handover) -> Result<(), Fatal> {
    if handover.accepts_inexact_keys() {
        return Ok(());
    }
    Err(refusal(message![
        "the standby can catch up with the primary's writes only by merging revisions, which can \
         give keys a lower version or an earlier create revision",
        hint = "switch over when the primary is less busy"
    ]))
}

fn refusal(why: Message) -> Fatal {
    let why = why
        .with_hint("or stop all clients, and pass --clients-stopped")
        .with_hint("or pass --accept-inexact-keys if no client relies on these numbers");
    Fatal::new(Cause::Failed, why).with_id("keys-inexact")
}
