//! Reads the keys that an undo concerns from the archive, or from a snapshot file. IO.

use etcd_syncer_archive::read::{
    ArchivedState, KeyVersions, PastState, Reader, Selection, aftermath,
};
use etcd_syncer_archive::{Target, Timeline};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Escape as _, Message};
use etcd_syncer_kubernetes::is_container;

use super::evidence::{Evidence, Replaces};
use super::last_good_value::{Revert, Reverted};
use crate::past_position::PastPosition;
use crate::snapshot_source::SnapshotSource;

#[derive(Clone, Copy, Debug)]
pub enum Extent {
    /// Every selected key, as it was in a past state.
    Until(Target),
    Range(Reverted, RevisionRange),
}

impl Extent {
    /// The earliest state that the undo reads.
    pub fn start(self) -> Target {
        match self {
            Self::Until(target) => target,
            Self::Range(_, revisions) => Target::Revision(Revision(revisions.first.0 - 1)),
        }
    }
}

pub struct Undo {
    pub past: PastState,
    /// The past state, or the one just before the range.
    pub at: PastPosition,
    /// In the order of their creation.
    pub items: Vec<Evidence>,
    /// Why some of the changes after a range are unknown.
    pub unseen: Vec<Message>,
}

impl Undo {
    /// A past state that may have locks also needs [`Undo::find_releases`]. `live` is the running
    /// cluster's timeline, if known.
    pub async fn of_archive(
        reader: &Reader,
        selection: &Selection,
        extent: Extent,
        live: Option<Timeline>,
    ) -> Result<Self, Fatal> {
        let undo = match extent {
            Extent::Until(target) => {
                let ArchivedState { past, reached } = reader.state_at(target).await?;
                Self::of_state(past, PastPosition::Archive(reached), selection)?
            }
            Extent::Range(reverted, revisions) => {
                let mut revert = Revert::new(reverted, revisions.last);
                let start = extent.start();
                let read =
                    aftermath(reader, selection, start, revisions.last, live, &mut revert).await?;
                let before = PastPosition::Archive(read.before);
                let mut undo = Self::of_range(read.past, before, revert, read.history_objects);
                undo.unseen = read.problems;
                if !read.shows_all_requests {
                    undo.assume_releases();
                }
                undo
            }
        };
        undo.unless_empty(extent)
    }

    /// A snapshot shows no request, so any lock in it may have been released. Blocks.
    pub fn of_snapshot(
        source: &SnapshotSource,
        selection: &Selection,
        extent: Extent,
    ) -> Result<Self, Fatal> {
        let mut undo = match extent {
            Extent::Until(target) => {
                let past = source.state_at(target, &|_| true)?;
                let at = source.position(past.state.position().revision);
                Self::of_state(past, at, selection)?
            }
            Extent::Range(reverted, revisions) => {
                let mut revert = Revert::new(reverted, revisions.last);
                let read = source.open()?.aftermath(selection, revisions, &mut revert)?;
                let before = source.position(Revision(revisions.first.0 - 1));
                Self::of_range(read.past, before, revert, read.history_objects).if_ended()?
            }
        };
        undo.assume_releases();
        undo.unless_empty(extent)
    }

    /// A range in a snapshot lacks the objects that were deleted after the file's end.
    fn if_ended(self) -> Result<Self, Fatal> {
        let mut marked = self.items.iter().filter(|item| is_container(&item.key));
        let Some(open) = marked.find(|item| matches!(item.replaces, Replaces::MarkedValue(_)))
        else {
            return Ok(self);
        };
        Err(fatal![
            Cause::Failed,
            format!("the snapshot ends during the deletion of {}", open.key.in_quotes()),
            hint = format!("pass --until-revision={} in place of the range", self.at.revision())
        ]
        .with_id("not-restorable"))
    }

    fn of_range(
        past: PastState,
        before: PastPosition,
        revert: Revert,
        history_objects: KeyVersions,
    ) -> Self {
        let mut items = revert.into_items();
        add_other_keys(&mut items, history_objects, Replaces::WithOwner);
        Self::new(past, before, items)
    }

    fn of_state(past: PastState, at: PastPosition, selection: &Selection) -> Result<Self, Fatal> {
        let versions = past.versions(selection)?.into_iter();
        let items = versions.map(|(key, wanted)| Evidence::new(key, wanted, Replaces::Anything));
        Ok(Self::new(past, at, items.collect()))
    }

    fn unless_empty(self, extent: Extent) -> Result<Self, Fatal> {
        if !self.items.iter().all(Evidence::is_outside_of_range) {
            return Ok(self);
        }
        let what = match extent {
            Extent::Until(_) => format!("existed {}", self.at.describe()),
            Extent::Range(Reverted::Changes, range) => format!("was changed at revision {range}"),
            Extent::Range(Reverted::Deletions, range) => {
                format!("was deleted at revision {range}, other than with its lease")
            }
        };
        let mut error = fatal![
            Cause::Failed,
            "no selected key {what}",
            hint = "check the selection and the revision"
        ];
        if matches!(self.at, PastPosition::Snapshot { .. }) {
            error = error.with_hint(
                "if the snapshot is from after the accident, `etcd-syncer history --snapshot=FILE \
                 --prefix=P` prints the command",
            );
        }
        Err(error.with_id("nothing-selected"))
    }

    fn new(past: PastState, at: PastPosition, mut items: Vec<Evidence>) -> Self {
        items.sort_by_cached_key(|item| item.wanted.created);
        Self { past, at, items, unseen: Vec::new() }
    }

    /// Reads which locks of the past state at `target` were released since.
    pub async fn find_releases(
        &mut self,
        reader: &Reader,
        selection: &Selection,
        target: Target,
        live: Option<Timeline>,
    ) -> Result<(), Fatal> {
        let mut later = Revert::following(std::mem::take(&mut self.items));
        let read =
            aftermath(reader, selection, target, self.at.revision(), live, &mut later).await?;
        self.items = later.into_items();
        if !read.shows_all_requests {
            self.assume_releases();
        }
        Ok(())
    }

    pub fn has_objects(&self) -> bool {
        self.items.iter().any(|item| item.wanted.is_kubernetes)
    }

    /// Adds the selected keys that the latest state has in addition, which an undo only lists.
    pub fn add_created_keys(
        &mut self,
        latest: &PastState,
        selection: &Selection,
    ) -> Result<(), Fatal> {
        add_other_keys(&mut self.items, latest.versions(selection)?, Replaces::Created);
        Ok(())
    }

    /// Where requests are unknown, any holder may have released its lock, and kept its lease.
    pub fn assume_releases(&mut self) {
        for item in &mut self.items {
            item.may_be_released = true;
        }
    }

    /// For a cluster that does not continue the archive: a key that the archive has but the cluster
    /// lacks may have been lost in a restore or a failover, and not deleted.
    pub fn include_lost_repairs(&mut self) {
        for item in &mut self.items {
            if item.was_recreated && !item.may_be_lock() {
                item.replaces = Replaces::Absence;
            }
        }
    }
}

/// Adds the keys of `versions` that `items` lacks.
fn add_other_keys(items: &mut Vec<Evidence>, mut versions: KeyVersions, replaces: Replaces) {
    for item in items.iter() {
        versions.remove(&item.key);
    }
    items.extend(versions.into_iter().map(|(key, wanted)| Evidence::new(key, wanted, replaces)));
}
