//! Reads from the archive the keys that an undo concerns. IO.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;

use super::last_good_value::{Revert, Reverted};
use super::restore_or_skip::{Replaces, UndoItem, UndoState};
use crate::archive::Target;
use crate::archive::read::{ArchivedState, PastState, Reached, Reader, Selection, aftermath};
use crate::command::archive::key_path::{directory_name, name};
use crate::etcd::revision_range::RevisionRange;
use crate::exit::{Cause, Fatal};
use crate::text::{Message, message};

#[derive(Clone, Copy, Debug)]
pub enum Extent {
    /// Every selected key, as it was in a past state.
    Until(Target),
    Range(Reverted, RevisionRange),
}

pub struct Undo {
    pub past: PastState,
    /// The past state, or the one just before the range.
    pub at: Reached,
    /// In the order of their creation, so that a controller finds an owner before its dependents.
    pub items: Vec<UndoItem>,
    /// The cluster's reason for each key in the state `Failed`.
    pub errors: BTreeMap<Bytes, String>,
    pub written: Option<RevisionRange>,
    /// Why some of the changes after a range are unknown.
    pub unseen: Vec<Message>,
}

impl Undo {
    /// The items have their states only after [`Undo::preview`].
    pub async fn plan(
        reader: &Reader,
        selection: &Selection,
        extent: Extent,
    ) -> Result<Self, Fatal> {
        let mut shows_releases = false;
        let mut undo = match extent {
            Extent::Until(target) => {
                let ArchivedState { past, reached: at } = reader.state_at(target).await?;
                let items = past
                    .versions(selection)?
                    .into_iter()
                    .map(|(key, wanted)| UndoItem::new(key, wanted, Replaces::Anything));
                Self::new(past, at, items.collect())
            }
            Extent::Range(reverted, revisions) => {
                let mut revert = Revert::new(reverted, revisions.last);
                let read = aftermath(reader, selection, revisions, &mut revert).await?;
                shows_releases = read.shows_all_requests;
                Self {
                    unseen: read.problems,
                    ..Self::new(read.past, read.before, revert.into_items())
                }
            }
        };
        if !shows_releases {
            // A candidate may have resigned unseen, and kept its lease.
            for item in &mut undo.items {
                item.may_be_released |= item.is_named_after_lease();
            }
        }
        if !undo.items.is_empty() {
            return Ok(undo);
        }
        let what = match extent {
            Extent::Until(_) => format!("existed at revision {}", undo.at.revision),
            Extent::Range(Reverted::Changes, range) => format!("was changed at revision {range}"),
            Extent::Range(Reverted::Deletions, range) => {
                format!("was deleted at revision {range}, other than with its lease")
            }
        };
        let text = message![
            "no selected key {what}",
            hint = "check the selection and the revision"
        ];
        Err(Fatal::new(Cause::Failed, text).with_id("nothing-selected"))
    }

    fn new(past: PastState, at: Reached, mut items: Vec<UndoItem>) -> Self {
        items.sort_by_cached_key(|item| item.wanted.created);
        Self {
            past,
            at,
            items,
            errors: BTreeMap::new(),
            written: None,
            unseen: Vec::new(),
        }
    }

    pub fn pending(&self) -> impl Iterator<Item = &UndoItem> {
        self.items.iter().filter(|item| item.state.is_pending())
    }

    #[must_use]
    pub fn count(&self, state: UndoState) -> usize {
        self.items.iter().filter(|item| item.state == state).count()
    }

    /// A key that shows that the undo starts in the middle of the deletion: one of only marked
    /// keys, or the marked namespace of others. A pod that happened to be stopping shows nothing.
    #[must_use]
    pub fn starts_too_late_for(&self) -> Option<&Bytes> {
        let mut marked = self
            .items
            .iter()
            .filter(|item| item.wanted.is_marked())
            .peekable();
        let first = &marked.peek()?.key;
        if marked.clone().count() == self.items.len() {
            return Some(first);
        }
        let parents: HashSet<_> = self
            .pending()
            .filter_map(|item| directory_name(&item.key))
            .collect();
        marked
            .map(|item| &item.key)
            .find(|key| parents.contains(name(key)) && directory_name(key) != Some(name(key)))
    }
}
