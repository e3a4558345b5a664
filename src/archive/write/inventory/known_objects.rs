//! What an instance knows about its store: the last listing, its own changes since, and the objects
//! that it could not read. IO.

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

/// One undecidable entry costs a base. If another follows within this time, a watch is cheaper.
const UNDECIDABLE_AGAIN_WITHIN: Duration = Duration::from_secs(900);
const UNDECIDABLE_FOR: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Inventory {
    pub(crate) store: Store,
    pub(crate) catalog: watch::Sender<Catalog>,
    pub(crate) status: watch::Sender<ArchiveStatus>,
    /// The timeline that the instance records, or has recorded last.
    pub(crate) timeline: watch::Sender<Option<Timeline>>,
    /// When a listing last had a new segment of each timeline from another process.
    pub(crate) foreign_segment_seen_at: watch::Sender<BTreeMap<Timeline, Instant>>,
    /// A listing may show this segment before its upload has returned.
    pub(crate) uploading: watch::Sender<Option<Object<Segment>>>,
    pub(super) budget: watch::Sender<ListingBudget>,
    /// The states that were restorable, and that this instance has not deleted.
    pub(crate) lost: watch::Sender<Coverage>,
    /// The encrypted objects that another writer has added since the first listing, and the
    /// segments of runs that have changed.
    pub(crate) unchecked: watch::Sender<Catalog>,
    /// Shared by the listings in progress.
    pub(super) listing_lock: RwLock<()>,
    pub(crate) is_listed: AtomicBool,
    undecidable_at: watch::Sender<UndecidableTimes>,
    /// Notified when uploads succeed again.
    pub(crate) recovered: Notify,
    /// Verdicts that count although the store has not accepted them yet.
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
            undecidable_at: watch::Sender::default(),
            recovered: Notify::new(),
            unsaved_verdicts: watch::Sender::default(),
        }
    }

    /// Adds an object that this instance has stored.
    pub(crate) fn add(&self, name: &str, bytes: u64, tag: Tag) {
        self.catalog.send_modify(|catalog| catalog.add(name, bytes, tag));
    }

    /// Fails with the key file of another archive. The entries then wait in the spool, so that the
    /// right file is all that the operator must provide.
    pub(crate) async fn encoder(&self) -> Result<Encoder, Fatal> {
        if self.store.is_encrypted() && !self.catalog.borrow().has_objects() {
            let listed = self.store.list_for_key_checks().await?;
            self.store.check_has_any_key(&listed)?;
        }
        self.store.check_has_any_key(&self.catalog.borrow())?;
        Ok(self.store.encoder())
    }

    /// False until this process has listed the archive. It knows only its own uploads until then.
    pub(crate) fn is_listed(&self) -> bool {
        self.is_listed.load(Ordering::Relaxed)
    }

    pub(crate) fn own_watch(&self) -> Option<Timeline> {
        self.timeline.borrow().filter(|timeline| timeline.is_watch())
    }

    pub(crate) fn is_often_undecidable(&self) -> bool {
        let UndecidableTimes { last, previous } = *self.undecidable_at.borrow();
        last.zip(previous).is_some_and(|(last, previous)| {
            last.elapsed() < UNDECIDABLE_FOR && last - previous < UNDECIDABLE_AGAIN_WITHIN
        })
    }

    /// Ends early if the store recovers, so that no task's error outlasts an outage.
    pub(crate) async fn sleep_unless_recovered(&self, duration: Duration) {
        let _has_recovered = timeout(duration, self.recovered.notified()).await;
    }

    /// Changes the catalog, and notes the states that this makes unrestorable.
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

    /// The object then counts as a gap, after which the instance takes a base.
    pub(crate) fn mark_unusable(&self, failure: &ReadError) {
        match failure.obstacle() {
            Obstacle::Damaged(object) => {
                let note = self.catalog.borrow().damage_of(object);
                self.unsaved_verdicts.send_modify(|unsaved| unsaved.extend([note]));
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

    /// Once a cold base is readable, the timeline's other cold objects get another attempt too.
    pub(super) fn mark_readable(&self, base: &Object<Base>) {
        self.catalog.send_if_modified(|catalog| {
            let was_cold = catalog.cold.contains(&base.id());
            catalog.cold.retain(|object| !was_cold || object.timeline != base.timeline);
            was_cold
        });
    }

    /// An intact replacement may have the tag of the damaged object, if that is a checksum of the
    /// uploaded bytes.
    pub(crate) async fn delete_damage_verdict(&self, object: ObjectId) -> Result<(), Fatal> {
        if !self.catalog.borrow().is_damaged(object) {
            return Ok(());
        }
        let verdict = self.catalog.borrow().damage_of(object);
        self.save_verdicts().await?;
        self.delete_notes([verdict].into()).await
    }

    /// Deletes the bases first, so that an interruption leaves no range with a part of its log.
    pub(crate) async fn delete(&self, objects: &Catalog) -> Result<(), Fatal> {
        self.store.delete_bases(objects).await?;
        // Deleting a long log takes a while, in which a listing would report its bases as lost.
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

    /// Without this note, readers would order a new timeline by the clock until it is linked, and
    /// a failover would not find it.
    pub(crate) async fn store_pending_link(&self, timeline: Timeline) -> Result<(), Fatal> {
        let is_known = {
            let catalog = self.catalog.borrow();
            catalog.bases_of(timeline).next().is_some() || catalog.origin(timeline).is_some()
        };
        if is_known {
            return Ok(());
        }
        let origin = Origin::Pending;
        self.store_note(Note::Link { timeline, origin }).await
    }

    /// Unlike a verdict, any other note counts only once it is stored.
    pub(crate) async fn store_note(&self, note: Note) -> Result<(), Fatal> {
        self.store.put_note(&note, Bytes::new()).await?;
        self.catalog.send_modify(|catalog| catalog.notes.extend([note]));
        Ok(())
    }
}
