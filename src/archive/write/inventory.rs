//! What an instance knows about its store: the last listing, its own changes since, and the objects
//! that it could not read. IO.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::listing_budget::{Extent, ListingBudget};
use super::status::{ArchiveStatus, Concern};
use crate::catalog::Catalog;
use crate::coverage::Coverage;
use crate::encoding::Encoder;
use crate::note::{Note, Origin, Verdict};
use crate::object::{Base, Content, Object, ObjectId, Segment, Tag, Timeline};
use crate::read_error::{Obstacle, ReadError};
use crate::store::{Part, Store, Tail};

/// How many segments `Extent::Newest` has.
const NEWEST_SEGMENTS: usize = 50;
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
    pub(super) budget: watch::Sender<ListingBudget>,
    /// The states that were restorable, and that this instance has not deleted.
    pub(super) lost: watch::Sender<Coverage>,
    /// The encrypted objects that another writer has added since the first listing.
    pub(super) unchecked: watch::Sender<Catalog>,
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
            budget: watch::Sender::default(),
            lost: watch::Sender::default(),
            unchecked: watch::Sender::default(),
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

    /// Fails with the key file of another archive. The entries then wait in the spool, so that the
    /// right file is all that the operator must provide.
    pub(super) async fn encoder(&self) -> Result<Encoder, Fatal> {
        if self.store.is_encrypted() && !self.catalog.borrow().has_objects() {
            let listed = self.store.list_for_key_checks().await?;
            self.store.check_has_any_key(&listed)?;
        }
        self.store.check_has_any_key(&self.catalog.borrow())?;
        Ok(self.store.encoder())
    }

    /// False until this process has listed the archive. It knows only its own uploads until then.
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
            self.refresh_part(Part::Tail(tail)).await?;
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

    fn newest_of(&self, timeline: Timeline) -> Part {
        let catalog = self.catalog.borrow();
        match catalog.segments_of(timeline).nth_back(NEWEST_SEGMENTS) {
            Some(segment) => Part::After(*segment),
            None => Part::Tail(Tail {
                timeline,
                after: RaftIndex(0),
            }),
        }
    }

    pub(super) async fn refresh(&self) -> Result<(), Fatal> {
        self.refresh_and_count(Part::All, Extent::All).await
    }

    pub(super) async fn refresh_extent(
        &self,
        timeline: Timeline,
        extent: Extent,
    ) -> Result<(), Fatal> {
        let part = match extent {
            Extent::Newest => self.newest_of(timeline),
            Extent::SinceBase => Part::Tail(self.tail_of(timeline)),
            Extent::All => Part::All,
        };
        self.refresh_and_count(part, extent).await
    }

    async fn refresh_and_count(&self, part: Part, extent: Extent) -> Result<(), Fatal> {
        let objects = self.refresh_part(part).await?;
        self.budget
            .send_modify(|budget| budget.note(extent, objects, Instant::now()));
        Ok(())
    }

    /// Changes the catalog, and notes the states that this makes unrestorable.
    fn shrink(&self, change: impl FnOnce(&mut Catalog)) {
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

    /// Returns the number of listed objects.
    async fn refresh_part(&self, part: Part) -> Result<usize, Fatal> {
        let before = self.known_part(part);
        let listed = self.store.list_part(part).await?;
        // The comparison with `before` keeps the uploads and deletions that the listing has missed.
        let gone = before.without(&listed);
        let mut added = listed.without(&before);
        let mut damage = Vec::new();
        for base in listed.bases.iter().chain(&listed.long_term) {
            damage.extend(self.read_if_overwritten(*base, &listed).await?);
        }
        for segment in &listed.segments {
            damage.extend(self.read_if_overwritten(*segment, &listed).await?);
        }
        let count = listed.tags.len() + listed.notes.len();
        self.note_sightings(&added);
        self.note_foreign_objects(part, &listed, &added);
        self.is_listed.store(true, Ordering::Relaxed);
        added.tags = listed.tags;
        let has_lost_objects = gone.has_objects();
        let update = |known: &mut Catalog| {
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
        };
        if has_lost_objects {
            self.shrink(update);
        } else {
            self.catalog.send_modify(update);
        }
        damage
            .iter()
            .for_each(|failure| self.mark_unusable(failure));
        Ok(count)
    }

    /// Anyone who can write to the store can give a forged object a name with a valid checksum.
    fn note_foreign_objects(&self, part: Part, listed: &Catalog, added: &Catalog) {
        let warning = listed.plain_warning();
        if warning.is_some() || matches!(part, Part::All) {
            Concern::PlainObjects.report(&self.status, warning);
        }
        if self.store.is_encrypted() && self.is_listed() && self.timeline.borrow().is_some() {
            let foreign = added.without(&self.catalog.borrow());
            self.unchecked.send_modify(|all| all.extend(foreign));
        }
    }

    fn known_part(&self, part: Part) -> Catalog {
        let known = self.catalog.borrow();
        let bases = known.bases.iter().filter(|base| part.includes_base(base));
        let long_term = known
            .long_term
            .iter()
            .filter(|base| part.includes_base(base));
        let segments = known
            .segments
            .iter()
            .filter(|segment| part.includes_segment(segment));
        Catalog {
            bases: bases.copied().collect(),
            segments: segments.copied().collect(),
            long_term: long_term.copied().collect(),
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
        match self.store.check(object).await {
            Ok(()) => Ok(None),
            Err(failure) if failure.obstacle == Obstacle::NoKey => Ok(None),
            Err(failure)
                if matches!(failure.obstacle, Obstacle::Damaged(_) | Obstacle::Cold(_)) =>
            {
                Ok(Some(failure))
            }
            Err(failure) => Err(failure.error),
        }
    }

    /// Returns `Ok` if the failure was explained, so that another attempt can avoid it.
    pub(super) async fn learn_from(&self, failure: ReadError) -> Result<(), Fatal> {
        match failure.obstacle {
            Obstacle::Damaged(_) | Obstacle::Undecidable(_) | Obstacle::Cold(_) => {
                self.mark_unusable(&failure);
                self.save_verdicts().await
            }
            Obstacle::NeedsValues => Ok(()),
            Obstacle::Missing => self.refresh().await.and(Err(failure.error)),
            Obstacle::NoKey | Obstacle::Unavailable | Obstacle::Local => Err(failure.error),
        }
    }

    /// The object then counts as a gap, after which the instance takes a base.
    pub(super) fn mark_unusable(&self, failure: &ReadError) {
        match failure.obstacle {
            Obstacle::Damaged(object) => {
                let note = self.catalog.borrow().damage_of(object);
                self.unsaved.send_modify(|unsaved| unsaved.extend([note]));
                self.shrink(|catalog| catalog.notes.extend([note]));
            }
            Obstacle::Cold(object) if self.catalog.borrow().cold.contains(&object) => return,
            Obstacle::Cold(object) => self.shrink(|catalog| catalog.cold.extend([object])),
            Obstacle::Undecidable(object) => {
                self.undecided_at
                    .send_modify(|times| *times = [Some(Instant::now()), times[0]]);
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
        self.status
            .send_modify(|status| status.obstacle = Some(message!["{why}"]));
    }

    /// Once a cold base is readable, the timeline's other cold objects get another attempt too.
    pub(super) fn mark_readable(&self, base: &Object<Base>) {
        self.catalog.send_if_modified(|catalog| {
            let was_cold = catalog.cold.contains(&base.id());
            catalog
                .cold
                .retain(|object| !was_cold || object.timeline != base.timeline);
            was_cold
        });
    }

    /// An intact replacement may have the tag of the damaged object, if that is a checksum of the
    /// uploaded bytes.
    pub(super) async fn withdraw_damage(&self, object: ObjectId) -> Result<(), Fatal> {
        if !self.catalog.borrow().is_damaged(object) {
            return Ok(());
        }
        let verdict = Catalog {
            notes: [self.catalog.borrow().damage_of(object)].into(),
            ..Catalog::default()
        };
        self.save_verdicts().await?;
        self.store.delete(&verdict).await?;
        self.catalog.send_modify(|catalog| catalog.remove(&verdict));
        Ok(())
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
        self.store_note(Note::Link { timeline, origin }).await
    }

    /// Unlike a verdict, any other note counts only once it is stored.
    pub(super) async fn store_note(&self, note: Note) -> Result<(), Fatal> {
        self.store.put_note(&note).await?;
        self.catalog
            .send_modify(|catalog| catalog.notes.extend([note]));
        Ok(())
    }
}
