//! The warnings of `undo` about single keys, which do not prevent its writes.

use bytes::Bytes;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Escape as _, message, shell_word};
use etcd_syncer_kubernetes::DeletionMark;
use itertools::Itertools as _;

use super::options::KeyArgs;
use crate::undo::{Overwrite, Undo, UndoItem, UndoState};

const KEYS_SHOWN: usize = 20;

pub(super) fn warn_of_single_keys(undo: &Undo, overwrite: Overwrite) {
    warn_of_later_deletions(undo);
    warn_of_skipped_updates(undo);
    warn_of_remaining_marks(undo, overwrite);
    warn_of_old_uids(undo);
}

fn warn_of_later_deletions(undo: &Undo) {
    for key in undo.possibly_unwanted() {
        tracing::warn!(
            "WARNING: a client tried to delete {} after the accident; if that was deliberate, \
             leave the key out, or delete it after the undo",
            key.in_quotes()
        );
    }
}

fn warn_of_skipped_updates(undo: &Undo) {
    for item in undo.pending() {
        let Some(update) = item.skipped_update else {
            continue;
        };
        let warning = message![
            format!(
                "WARNING: {} gets its value from before its update at revision {update}, because \
                 encryption hides whether that update marked it for deletion",
                item.key.in_quotes()
            ),
            hint = format!("if you changed it yourself, start the range at {}", update.0 + 1)
        ];
        tracing::warn!("{warning}");
    }
}

fn warn_of_remaining_marks(undo: &Undo, overwrite: Overwrite) {
    let is_kept = |item: &&UndoItem| item.state == UndoState::Kept;
    let remedy = match overwrite {
        Overwrite::None => "run the command without --missing-only",
        Overwrite::Marks | Overwrite::Damaged | Overwrite::All => {
            "select only those keys, and pass --overwrite"
        }
    };
    if let Some(keys) = list(undo.items.iter().filter(is_kept).filter(|item| item.stays_marked())) {
        let warning = message![
            "WARNING: these objects stay marked for deletion: {keys}",
            hint = "to keep them from being deleted, {remedy}"
        ];
        tracing::warn!("{warning}");
    }
    // Without a record of the accident, an encrypted object's mark looks like any later value.
    let has_deletion = undo.pending().any(|item| item.wanted.is_kubernetes);
    let hidden = undo.items.iter().filter(is_kept).filter(|item| {
        item.wanted.mark == DeletionMark::Hidden && overwrite == Overwrite::Marks && has_deletion
    });
    if let Some(keys) = list(hidden) {
        let warning = message![
            "WARNING: encryption hides whether these changed objects are marked for deletion: \
             {keys}",
            hint = "if kubectl shows a deletionTimestamp, {remedy}"
        ];
        tracing::warn!("{warning}");
    }
}

fn warn_of_old_uids(undo: &Undo) {
    if let Some(keys) = list(undo.pending().filter(|item| item.may_get_old_uid())) {
        tracing::warn!(
            "WARNING: an encrypted object can only be written whole, so these get their old UIDs: \
             {keys}"
        );
    }
}

fn list<'a>(items: impl Iterator<Item = &'a UndoItem>) -> Option<String> {
    let mut keys = items.map(|item| item.key.in_quotes());
    let shown = keys.by_ref().take(KEYS_SHOWN).join(", ");
    match keys.count() {
        0 if shown.is_empty() => None,
        0 => Some(shown),
        more => Some(format!("{shown}, and {more} more")),
    }
}

pub(super) fn warn_of_missing_related(missing: &[Bytes]) {
    if missing.is_empty() {
        return;
    }
    let patterns = KeyArgs::of_keys(missing).pattern;
    let options = patterns.iter().map(|pattern| format!("--pattern={}", shell_word(pattern)));
    let warning = message![
        format!(
            "WARNING: this command LEAVES OUT {} outside the namespace that its Helm releases had, \
             and that the cluster no longer has",
            pluralize(missing.len(), "object")
        ),
        hint = format!("to restore those too, add {}", options.format(" "))
    ];
    tracing::warn!("{warning}");
}
