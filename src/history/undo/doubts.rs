//! Refuses an undo whose source may not fit the cluster, or may not show enough. Pure.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_kubernetes::{DeletionMark, Namespace};
use itertools::Itertools as _;

use super::plan::Plan;
use super::read_archive::Undo;
use crate::past_position::PastPosition;

/// Several Kubernetes clusters can share one etcd, each under its own prefix.
pub fn check_is_unique(namespace: &Namespace, undo: &Undo) -> Result<(), Fatal> {
    let existing = undo.past.state.keys().map(|(key, _)| key);
    let keys = existing.chain(undo.items.iter().map(|item| &item.key[..]));
    let mut found = keys.filter(|key| namespace.is_stored_at(key)).unique();
    let Some([one, other]) = found.next_array() else {
        return Ok(());
    };
    Err(fatal![
        Cause::Failed,
        format!("--namespace matches both {} and {}", one.in_quotes(), other.in_quotes()),
        hint = "select the keys of one Kubernetes cluster with --pattern"
    ]
    .with_id("namespace-ambiguous"))
}

/// A key may have been restored, and then deleted on purpose, where the archive does not show it.
/// An operator accepts that at the prompt, and a script with an option.
pub fn check_later_changes(plan: &Plan, is_accepted: bool) -> Result<(), Fatal> {
    let Some(reason) = plan.unseen.first().filter(|_| plan.creates_keys()) else {
        return Ok(());
    };
    let finding = message!["the missing keys may have been deleted again on purpose: ", reason];
    if is_accepted {
        tracing::warn!("WARNING: {finding}");
        return Ok(());
    }
    Err(fatal![
        Cause::Failed,
        finding,
        hint = "check the preview, and pass --force to restore them"
    ]
    .with_id("later-changes-unknown"))
}

/// For a cluster that is not known to descend from the past state.
pub fn check_unrelated(plan: &Plan, name: &str, is_forced: bool) -> Result<(), Fatal> {
    let finding = match &plan.at {
        PastPosition::Archive(at) => {
            format!("{name} is not known to descend from the archived timeline {}", at.timeline)
        }
        PastPosition::Snapshot { snapshot, .. } => format!(
            "{snapshot} may be a snapshot of another cluster: the keys do not show that {name} \
             has its history"
        ),
    };
    let live = plan.items.iter().filter(|item| item.live.is_some());
    let overwritten = live.filter(|item| item.is_pending() || item.manifest().is_some()).count();
    let encrypted = plan.pending().filter(|it| it.evidence.wanted.mark == DeletionMark::Hidden);
    let (harm, remedy) = match encrypted.count() {
        count @ 1.. if !is_forced => (
            format!(
                "so it may lack the encryption key of {}, even if it has a key of the same name. \
                 The API server could then not list that resource",
                pluralize(count, "object")
            ),
            "if this cluster's API servers have the same encryption keys, pass --force",
        ),
        _ if overwritten > 0 && !is_forced => (
            format!("and {} would be overwritten", pluralize(overwritten, "key")),
            "if both are right, pass --missing-only or --force",
        ),
        _ => {
            tracing::warn!("WARNING: {finding}");
            return Ok(());
        }
    };
    Err(fatal![
        Cause::Failed,
        "{finding}, {harm}",
        hint = "check --primary-endpoints, and --archive or --snapshot",
        hint = "{remedy}"
    ]
    .with_id("unrelated-cluster"))
}
