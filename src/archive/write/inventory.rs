//! What an instance knows about its store: the last listing, its own changes since, and the objects
//! that it could not read. IO.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use etcd_syncer_base::time::Timestamp;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::status::{ArchiveStatus, Task};
use crate::catalog::Catalog;
use crate::note::{Note, Origin, Verdict};
use crate::object::{Content, Object, Segment, Tag, Timeline};
use crate::read_error::{Obstacle, ReadError};
use crate::store::{Store, Tail};

/// A longer listing takes more requests, and is repeated less often.
const LIST_TAIL_AFTER_MIN: Duration = Duration::from_secs(10);
const LIST_TAIL_AFTER_MAX: Duration = Duration::from_secs(45);
const LIST_DELAY_PER_OBJECT: Duration = Duration::from_millis(5);
const LIST_ALL_EVERY: Duration = Duration::from_secs(900);
/// One undecidable entry costs a base. If another follows within this time, a watch is cheaper.
const UNDECIDABLE_AGAIN_WITHIN: Duration = Duration::from_secs(900);
const UNDECIDABLE_FOR: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Inventory {
    pub(super) store: Store,
    pub(super) catalog: watch::Sender<Catalog>,
    pub(super) status: watch::Sender<ArchiveStatus>,
    /// The timeline that the instance records, or has recorded last.
    pub(super) timeline: watch::Sender<Option<Timeline>>,
    /// When a listing last had a new segment of each timeline from another process.
    pub(super) sightings: watch::Sender<BTreeMap<Timeline, Instant>>,
    /// A listing may show this segment before its upload has returned.
    pub(super) uploading: watch::Sender<Option<Object<Segment>>>,
    is_listed: AtomicBool,
    /// When entries were found to be undecidable, the latest time first.
    undecided_at: watch::Sender<[Option<Instant>; 2]>,
    /// Notified when uploads succeed again.
    pub(super) recovered: Notify,
    /// Verdicts that count although the store has not accepted them yet.
    unsaved: watch::Sender<BTreeSet<Note>>,
}

impl Inventory {
    pub(super) fn new(store: Store, status: watch::Sender<ArchiveStatus>) -> Self {
        Self {
            store,
            catalog: watch::Sender::default(),
            status,
            timeline: watch::Sender::default(),
            sightings: watch::Sender::default(),
            uploading: watch::Sender::default(),
            is_listed: AtomicBool::new(false),
            undecided_at: watch::Sender::default(),
            recovered: Notify::new(),
            unsaved: watch::Sender::default(),
        }
    }

    /// Adds an object that this instance has stored.
    pub(super) fn add(&self, name: &str, bytes: u64, tag: Tag) {
        self.catalog
            .send_modify(|catalog| catalog.add(name, bytes, tag));
    }

    /// False until a listing of this process has succeeded.
    pub(super) fn is_listed(&self) -> bool {
        self.is_listed.load(Ordering::Relaxed)
    }

    pub(super) fn own_watch(&self) -> Option<Timeline> {
        self.timeline
            .borrow()
            .filter(|timeline| timeline.is_watch())
    }

    pub(super) fn is_often_undecidable(&self) -> bool {
        let [last, previous] = *self.undecided_at.borrow();
        last.zip(previous).is_some_and(|(last, previous)| {
            last.elapsed() < UNDECIDABLE_FOR && last - previous < UNDECIDABLE_AGAIN_WITHIN
        })
    }

    /// Looks for new segments with one request. `with_bases` adds requests if there are any.
    pub(super) async fn list_news(
        &self,
        known: Object<Segment>,
        with_bases: bool,
    ) -> Result<(), Fatal> {
        let mut listed = self.store.list_after(&known).await?;
        let is_new = self.note_sightings(&listed);
        if is_new {
            self.catalog.send_modify(|catalog| {
                // Keep the known tags, so that a later listing still notices an overwritten object,
                // and reads it again.
                listed
                    .tags
                    .retain(|object, _| !catalog.tags.contains_key(object));
                catalog.extend(listed);
            });
        }
        if is_new && with_bases {
            let tail = Tail {
                timeline: known.timeline,
                after: known.content.after,
            };
            self.refresh_part(Some(tail)).await?;
        }
        Ok(())
    }

    /// Returns true if the listing has a new segment of another process.
    fn note_sightings(&self, listed: &Catalog) -> bool {
        if !self.is_listed() {
            return false;
        }
        let known = self.catalog.borrow();
        let own = *self.uploading.borrow();
        let new = listed
            .segments
            .iter()
            .filter(|segment| !known.segments.contains(segment) && own.as_ref() != Some(segment));
        let sightings: Vec<_> = new
            .map(|segment| (segment.timeline, Instant::now()))
            .collect();
        let is_new = !sightings.is_empty();
        self.sightings.send_modify(|all| all.extend(sightings));
        is_new
    }

    /// Ends early if the store recovers, so that no task's error outlasts an outage.
    pub(super) async fn pause(&self, duration: Duration) {
        let _has_recovered = timeout(duration, self.recovered.notified()).await;
    }

    /// Notices within a minute that an object of the latest state was deleted or overwritten, as
    /// by an operator or a bucket's lifecycle rule.
    pub(super) async fn keep_listing(&self) {
        let mut listed_all = Instant::now();
        let mut pause = LIST_TAIL_AFTER_MIN;
        let mut known_start = None;
        loop {
            // Another instance's watch ends just after a new range begins, outside of the tail.
            let start = self.start_of_own_range();
            let is_new_range = start.is_some() && start != known_start;
            self.pause(pause).await;
            let Some(timeline) = *self.timeline.borrow() else {
                continue;
            };
            let listing = async {
                let notes = self.catalog.borrow().notes.clone();
                let objects = self.refresh_part(Some(self.tail_of(timeline))).await?;
                let delay = LIST_DELAY_PER_OBJECT * u32::try_from(objects).unwrap_or(u32::MAX);
                pause = LIST_TAIL_AFTER_MAX.min(LIST_TAIL_AFTER_MIN + delay);
                // Another instance's note announces objects outside of the tail.
                let has_other_notes = self.catalog.borrow().notes != notes;
                if has_other_notes || is_new_range || listed_all.elapsed() >= LIST_ALL_EVERY {
                    self.refresh().await?;
                    known_start = start;
                    listed_all = Instant::now();
                }
                self.save_verdicts().await
            };
            Task::Listing.report(&self.status, listing.await);
        }
    }

    /// `None` in an archive that has only one timeline.
    fn start_of_own_range(&self) -> Option<Timestamp> {
        let timeline = (*self.timeline.borrow())?;
        let catalog = self.catalog.borrow();
        let has_others = catalog.bases.iter().any(|base| base.timeline != timeline);
        let range = catalog.last_usable_range(timeline).filter(|_| has_others)?;
        Some(range.first.content.time)
    }

    fn tail_of(&self, timeline: Timeline) -> Tail {
        let catalog = self.catalog.borrow();
        let range = catalog.last_usable_range(timeline);
        let index = range
            .map(|range| range.last_base().content.index)
            .unwrap_or_default();
        let first = catalog
            .segments_of(timeline)
            .find(|segment| segment.content.last >= index);
        Tail {
            timeline,
            after: first.map_or(index, |segment| segment.content.after.min(index)),
        }
    }

    pub(super) async fn refresh(&self) -> Result<(), Fatal> {
        self.refresh_part(None).await.map(drop)
    }

    /// Returns the number of listed objects.
    async fn refresh_part(&self, tail: Option<Tail>) -> Result<usize, Fatal> {
        let before = self.known_part(tail);
        let listed = match tail {
            Some(tail) => self.store.list_tail(tail).await?,
            None => self.store.list().await?,
        };
        // The comparison with `before` keeps the uploads and deletions that the listing has missed.
        let gone = before.without(&listed);
        let mut added = listed.without(&before);
        let mut damage = Vec::new();
        for base in &listed.bases {
            damage.extend(self.read_if_overwritten(*base, &listed).await?);
        }
        for segment in &listed.segments {
            damage.extend(self.read_if_overwritten(*segment, &listed).await?);
        }
        let count = listed.tags.len();
        self.note_sightings(&added);
        self.is_listed.store(true, Ordering::Relaxed);
        added.tags = listed.tags;
        self.catalog.send_modify(|known| {
            let own = *self.timeline.borrow();
            for base in gone
                .bases
                .intersection(&known.bases)
                .filter(|base| Some(base.timeline) == own)
            {
                tracing::warn!(event = "base-missing", %base, "a base has disappeared");
            }
            known.remove(&gone);
            known.extend(added);
        });
        damage
            .iter()
            .for_each(|failure| self.mark_unusable(failure));
        Ok(count)
    }

    fn known_part(&self, tail: Option<Tail>) -> Catalog {
        let known = self.catalog.borrow();
        let bases = known
            .bases
            .iter()
            .filter(|base| tail.is_none_or(|tail| base.timeline == tail.timeline));
        let segments = known.segments.iter().filter(|segment| {
            tail.is_none_or(|tail| {
                segment.timeline == tail.timeline && segment.content.after >= tail.after
            })
        });
        Catalog {
            bases: bases.copied().collect(),
            segments: segments.copied().collect(),
            notes: &known.notes - &self.unsaved.borrow(),
            ..Catalog::default()
        }
    }

    /// Returns the damage, if there is any.
    async fn read_if_overwritten<C: Content>(
        &self,
        object: Object<C>,
        listed: &Catalog,
    ) -> Result<Option<ReadError>, Fatal> {
        let known = self.catalog.borrow().tags.get(&object.id()).copied();
        if known.is_none() || known.as_ref() == listed.tags.get(&object.id()) {
            return Ok(None);
        }
        match self.store.get(object, &mut |_| Ok(())).await {
            Ok(()) => Ok(None),
            Err(failure) if matches!(failure.obstacle, Obstacle::Damaged(_)) => Ok(Some(failure)),
            Err(failure) => Err(failure.error),
        }
    }

    /// Returns `Ok` if the failure was explained, so that another attempt can avoid it.
    pub(super) async fn learn_from(&self, failure: ReadError) -> Result<(), Fatal> {
        match failure.obstacle {
            Obstacle::Damaged(_) | Obstacle::Undecidable(_) => {
                self.mark_unusable(&failure);
                self.save_verdicts().await
            }
            Obstacle::NeedsValues => Ok(()),
            Obstacle::Missing => self.refresh().await.and(Err(failure.error)),
            Obstacle::Unavailable | Obstacle::Local => Err(failure.error),
        }
    }

    /// The object then counts as a gap, after which the instance takes a base.
    pub(super) fn mark_unusable(&self, failure: &ReadError) {
        let note = match failure.obstacle {
            Obstacle::Damaged(object) => self.catalog.borrow().damage_of(object),
            Obstacle::Undecidable(object) => {
                self.undecided_at
                    .send_modify(|times| *times = [Some(Instant::now()), times[0]]);
                Note::Verdict {
                    object,
                    verdict: Verdict::Undecidable,
                }
            }
            Obstacle::Missing | Obstacle::Unavailable | Obstacle::NeedsValues | Obstacle::Local => {
                return;
            }
        };
        let why = failure.error.message.cause();
        tracing::warn!(
            event = "archive-unrestorable",
            "a part of the archive cannot be restored: {why}"
        );
        self.status
            .send_modify(|status| status.obstacle = Some(message!["{why}"]));
        self.add_verdict(note);
    }

    pub(super) fn add_verdict(&self, note: Note) {
        self.unsaved.send_modify(|unsaved| unsaved.extend([note]));
        self.catalog
            .send_modify(|catalog| catalog.notes.extend([note]));
    }

    pub(super) async fn save_verdicts(&self) -> Result<(), Fatal> {
        let notes = self.unsaved.borrow().clone();
        for note in notes {
            self.store.put_note(&note).await?;
            self.unsaved
                .send_modify(|unsaved| unsaved.retain(|other| *other != note));
        }
        Ok(())
    }

    /// Without this note, readers would order a new timeline by the clock until it is linked, and
    /// a failover would not find it.
    pub(super) async fn announce(&self, timeline: Timeline) -> Result<(), Fatal> {
        let is_known = {
            let catalog = self.catalog.borrow();
            catalog.bases_of(timeline).next().is_some() || catalog.origin(timeline).is_some()
        };
        if is_known {
            return Ok(());
        }
        let origin = Origin::Pending;
        self.store_link(Note::Link { timeline, origin }).await
    }

    /// Unlike a verdict, a link counts only once it is stored.
    pub(super) async fn store_link(&self, note: Note) -> Result<(), Fatal> {
        self.store.put_note(&note).await?;
        self.catalog
            .send_modify(|catalog| catalog.notes.extend([note]));
        Ok(())
    }
}
