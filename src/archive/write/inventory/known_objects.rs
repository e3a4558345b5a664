//! The inventory: an instance's last listing of the store, its own changes since then, and the
//! objects that it could not read. Notes are stored and objects are deleted through the inventory,
//! which keeps the catalog current. IO.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use tokio::sync::{Notify, RwLock, watch};
use tokio::time::{Instant, timeout};

use super::listing_budget::ListingBudget;
use crate::catalog::Catalog;
use crate::coverage::Coverage;
use crate::encoding::Encoder;
use crate::note::{Note, Origin, Verdict};
use crate::object::{Base, Object, ObjectId, Segment, Tag, Timeline};
use crate::read_error::{Obstacle, ReadError};
use crate::store::Store;
use crate::write::status::ArchiveStatus;

/// An entry whose effect is unknown costs a base. If a second such entry follows within this time,
/// a watch is cheaper than the log.
const UNDECIDABLE_AGAIN_WITHIN: Duration = Duration::from_secs(900);
/// The log counts as failing for this long after the second such entry.
const UNDECIDABLE_FOR: Duration = Duration::from_secs(60);

/// No retention is shorter, so a listing of this age has hardly any expired object.
const LISTING_CURRENT_FOR: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Inventory {
    pub(crate) store: Store,
    /// The objects that the store is known to have. Most tasks wake when the catalog changes.
    pub(crate) catalog: watch::Sender<Catalog>,
    pub(crate) status: watch::Sender<ArchiveStatus>,
    /// The timeline that the instance records, or has recorded last.
    pub(crate) timeline: watch::Sender<Option<Timeline>>,
    /// For each timeline, the last time at which a listing showed a new segment of another process.
    pub(crate) foreign_segment_seen_at: watch::Sender<BTreeMap<Timeline, Instant>>,
    /// The segment that this process is uploading, or has uploaded last. A listing may show it
    /// before the upload has returned, and must not attribute it to another process.
    pub(crate) uploading: watch::Sender<Option<Object<Segment>>>,
    /// The time at which each scope may be listed again.
    pub(super) budget: watch::Sender<ListingBudget>,
    /// The states that are no longer restorable, although this instance has not deleted them.
    pub(crate) lost: watch::Sender<Coverage>,
    /// The objects that `find_damaged_objects` must read: the encrypted objects that another writer
    /// has added since the first listing, and the segments of runs that have changed.
    pub(crate) unchecked: watch::Sender<Catalog>,
    /// Each listing in progress holds a read lock, and folding needs the write lock.
    pub(super) listing_lock: RwLock<()>,
    pub(crate) is_listed: AtomicBool,
    /// The end of the last listing of all timelines.
    pub(super) all_listed_at: watch::Sender<Option<Instant>>,
    undecidable_at: watch::Sender<UndecidableTimes>,
    /// Notified when uploads succeed again.
    pub(crate) recovered: Notify,
    /// The verdicts that are in the catalog, although the store has not accepted them yet.
    pub(super) unsaved_verdicts: watch::Sender<BTreeSet<Note>>,
}

/// The last two times at which an entry was found whose effect is unknown.
#[derive(Clone, Copy, Debug, Default)]
struct UndecidableTimes {
    last: Option<Instant>,
    previous: Option<Instant>,
}

impl Inventory {
    pub(crate) fn new(store: Store, status: watch::Sender<ArchiveStatus>) -> Self {
        Self {
            store,
            catalog: watch::Sender::default(),
            status,
            timeline: watch::Sender::default(),
            foreign_segment_seen_at: watch::Sender::default(),
            uploading: watch::Sender::default(),
            budget: watch::Sender::default(),
            lost: watch::Sender::default(),
            unchecked: watch::Sender::default(),
            listing_lock: RwLock::default(),
            is_listed: AtomicBool::new(false),
            all_listed_at: watch::Sender::default(),
            undecidable_at: watch::Sender::default(),
            recovered: Notify::new(),
            unsaved_verdicts: watch::Sender::default(),
        }
    }

    /// Adds an object that this instance has stored.
    pub(crate) fn add(&self, name: &str, bytes: u64, tag: Tag) {
        self.catalog.send_modify(|catalog| catalog.add(name, bytes, tag));
    }

    /// Returns the encoder for new objects, or fails if the key file belongs to another archive.
    /// The entries then wait in the spool, so the operator only has to provide the right file.
    pub(crate) async fn encoder(&self) -> Result<Encoder, Fatal> {
        if self.store.is_encrypted() && !self.catalog.borrow().has_objects() {
            let listed = self.store.list_for_key_checks().await?;
            self.store.check_has_any_key(&listed)?;
        }
        self.store.check_has_any_key(&self.catalog.borrow())?;
        Ok(self.store.encoder())
    }

    /// Returns false until this process has listed the archive. Until then, the catalog has only
    /// this process's uploads.
    pub(crate) fn is_listed(&self) -> bool {
        self.is_listed.load(Ordering::Relaxed)
    }

    /// Returns true if the instance has recorded nothing since its last listing of all timelines,
    /// and another instance may have deleted objects since then.
    pub(crate) fn is_outdated_from_waiting(&self) -> bool {
        let listed_at = *self.all_listed_at.borrow();
        self.timeline.borrow().is_none()
            && listed_at.is_some_and(|at| at.elapsed() > LISTING_CURRENT_FOR)
    }

    /// Returns the instance's timeline if it is the timeline of a watch.
    pub(crate) fn own_watch(&self) -> Option<Timeline> {
        self.timeline.borrow().filter(|timeline| timeline.is_watch())
    }

    /// Returns true if entries with an unknown effect are so frequent that a watch should replace
    /// the log.
    pub(crate) fn is_often_undecidable(&self) -> bool {
        let UndecidableTimes { last, previous } = *self.undecidable_at.borrow();
        last.zip(previous).is_some_and(|(last, previous)| {
            last.elapsed() < UNDECIDABLE_FOR && last - previous < UNDECIDABLE_AGAIN_WITHIN
        })
    }

    /// Sleeps for `duration`, but returns early if uploads succeed again, so that no task's error
    /// outlasts an outage of the store.
    pub(crate) async fn sleep_unless_recovered(&self, duration: Duration) {
        let _has_recovered = timeout(duration, self.recovered.notified()).await;
    }

    /// Changes the catalog, and adds the states that the change makes unrestorable to `lost`.
    pub(super) fn update_and_track_losses(&self, change: impl FnOnce(&mut Catalog)) {
        let own = *self.timeline.borrow();
        self.catalog.send_modify(|catalog| {
            let Some(own) = own else {
                return change(catalog);
            };
            let before = catalog.coverage(own);
            change(catalog);
            let lost = before.without(&catalog.coverage(own));
            self.lost.send_modify(|all| all.extend(lost));
        });
    }

    /// Marks the object of a failed read as damaged, cold or undecidable, and ignores other
    /// failures. The object then counts as a gap, after which the instance takes a base.
    pub(crate) async fn mark_unusable(&self, failure: &ReadError) {
        match failure.obstacle() {
            Obstacle::Damaged(object) => {
                let note = self.catalog.borrow().damage_of(object);
                // Store the verdict before the alert starts, so that a kill cannot end the alert.
                if let Err(error) = self.store.put_note(&note, Bytes::new()).await {
                    tracing::debug!(%error, "cannot store a verdict, retrying with the next listing");
                    self.unsaved_verdicts.send_modify(|unsaved| unsaved.extend([note]));
                }
                self.update_and_track_losses(|catalog| catalog.notes.extend([note]));
            }
            Obstacle::Cold(object) if self.catalog.borrow().cold.contains(&object) => return,
            Obstacle::Cold(object) => {
                self.update_and_track_losses(|catalog| catalog.cold.extend([object]))
            }
            Obstacle::Undecidable(object) => {
                self.undecidable_at
                    .send_modify(|times| times.previous = times.last.replace(Instant::now()));
                let verdict = Verdict::Undecidable;
                self.add_verdict(Note::Verdict { object, verdict });
            }
            Obstacle::NoKey
            | Obstacle::Missing
            | Obstacle::Unavailable
            | Obstacle::NeedsValues
            | Obstacle::Local => {
                return;
            }
        }
        let why = failure.error.message.cause();
        tracing::warn!(
            event = "archive-unrestorable",
            "a part of the archive cannot be restored: {why}"
        );
        self.status.send_modify(|status| status.obstacle = Some(message!["{why}"]));
    }

    /// Removes the mark from a base that was cold. The timeline's other cold objects lose their
    /// marks too, so that they are read again.
    pub(super) fn mark_readable(&self, base: &Object<Base>) {
        self.catalog.send_if_modified(|catalog| {
            let was_cold = catalog.cold.contains(&base.id());
            catalog.cold.retain(|object| !was_cold || object.timeline != base.timeline);
            was_cold
        });
    }

    /// Deletes the verdict on a damaged object that has been replaced. The verdict would otherwise
    /// still apply if the store's tag is a checksum of the uploaded bytes, because the replacement
    /// then has the same tag.
    pub(crate) async fn delete_damage_verdict(&self, object: ObjectId) -> Result<(), Fatal> {
        if !self.catalog.borrow().is_damaged(object) {
            return Ok(());
        }
        let verdict = self.catalog.borrow().damage_of(object);
        self.save_verdicts().await?;
        self.delete_notes([verdict].into()).await
    }

    /// Deletes the objects from the store and the catalog. The bases are deleted first, so that an
    /// interruption leaves no range with only a part of its log.
    pub(crate) async fn delete(&self, objects: &Catalog) -> Result<(), Fatal> {
        self.store.delete_bases(objects).await?;
        // Remove the bases from the catalog now. Deleting a long log takes a while, during which a
        // listing would report the bases as lost.
        let bases = Catalog {
            bases: objects.bases.clone(),
            long_term: objects.long_term.clone(),
            ..Catalog::default()
        };
        self.catalog.send_modify(|catalog| catalog.remove(&bases));
        self.store.delete_log_and_notes(objects).await?;
        self.catalog.send_modify(|catalog| catalog.remove(objects));
        Ok(())
    }

    pub(crate) async fn delete_notes(&self, notes: BTreeSet<Note>) -> Result<(), Fatal> {
        if notes.is_empty() {
            return Ok(());
        }
        let notes = Catalog { notes, ..Catalog::default() };
        self.delete(&notes).await
    }

    /// Adds a verdict to the catalog at once. `save_verdicts` stores it later.
    pub(crate) fn add_verdict(&self, note: Note) {
        self.unsaved_verdicts.send_modify(|unsaved| unsaved.extend([note]));
        self.catalog.send_modify(|catalog| catalog.notes.extend([note]));
    }

    pub(crate) async fn save_verdicts(&self) -> Result<(), Fatal> {
        let notes = self.unsaved_verdicts.borrow().clone();
        for note in notes {
            self.store.put_note(&note, Bytes::new()).await?;
            self.unsaved_verdicts.send_modify(|unsaved| unsaved.retain(|other| *other != note));
        }
        Ok(())
    }

    /// Stores a note that a new timeline's link is pending. Without this note, readers would order
    /// the timeline by the clock until it is linked, and a failover would not find the timeline.
    pub(crate) async fn store_pending_link(&self, timeline: Timeline) -> Result<(), Fatal> {
        let is_known = {
            let catalog = self.catalog.borrow();
            catalog.has_base(timeline) || catalog.origin(timeline).is_some()
        };
        if is_known {
            return Ok(());
        }
        let origin = Origin::Pending;
        self.store_note(Note::Link { timeline, origin }).await
    }

    /// Stores a note, and then adds it to the catalog. Unlike a verdict, such a note counts only
    /// once it is stored.
    pub(crate) async fn store_note(&self, note: Note) -> Result<(), Fatal> {
        self.store.put_note(&note, Bytes::new()).await?;
        self.catalog.send_modify(|catalog| catalog.notes.extend([note]));
        Ok(())
    }
}
