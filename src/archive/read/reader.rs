//! Opens an archive for a command, and reads the state at a target. IO.

use std::borrow::Cow;
use std::sync::Arc;

use etcd_syncer_base::etcd::ids::{ClusterId, Revision};
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use etcd_syncer_base::time::Timestamp;

use super::loader::{Loader, ReadProgress};
use super::past_state::PastState;
use super::replay::{ArchivedState, Reached, Replay};
use crate::catalog::Catalog;
use crate::note::Relation;
use crate::object::{Base, Object, ObjectId, Timeline};
use crate::range::Range;
use crate::read_error::{Obstacle, ReadError};
use crate::restore_point::{Choice, Target};
use crate::run::Run;
use crate::segment_timing::{SEGMENT_STEP_MAX, UPLOAD_DELAY_MAX};
use crate::span::Span;
use crate::store::{Listing, Store};

pub struct Reader {
    pub store: Store,
    pub catalog: Catalog,
    /// Set if `catalog` has only the group of the chosen timeline.
    unfiltered: Option<Catalog>,
    /// The time of the oldest base that has a log.
    pub log_begins: Option<Timestamp>,
    /// No restorable revision of any timeline is higher.
    pub revision_bound: Revision,
    /// The end of the range that has the highest revision.
    pub revision_bound_at: Timestamp,
    pub(super) loader: Loader,
}

/// A replay that has stopped at its target.
pub(super) struct Replayed {
    pub(super) replay: Replay,
    pub(super) reached: Reached,
}

impl Reader {
    /// `version` decides the entries that the recorded versions apply differently.
    pub async fn open(
        store: Store,
        timeline: Option<Timeline>,
        version: Option<Version>,
    ) -> Result<Self, Fatal> {
        let store = store.patient();
        let listing = Listing::of(store.list().await?);
        Self::of(store, listing, timeline, version).await
    }

    /// Like `open`, but takes the older segments from the summaries, if the archive has any.
    pub async fn open_summarised(
        store: Store,
        timeline: Option<Timeline>,
        version: Option<Version>,
    ) -> Result<Self, Fatal> {
        let store = store.patient();
        let listing = Listing::of(store.list_summarised(&Catalog::default()).await?);
        Self::of(store, listing, timeline, version).await
    }

    /// Like `open_summarised`, but may omit the states before `target`.
    pub async fn open_for(
        target: Target,
        store: Store,
        timeline: Option<Timeline>,
        version: Option<Version>,
    ) -> Result<Self, Fatal> {
        let store = store.patient();
        let listing = store.list_for(target).await?;
        Self::of(store, listing, timeline, version).await
    }

    async fn of(
        store: Store,
        Listing { mut catalog, log_begins }: Listing,
        timeline: Option<Timeline>,
        version: Option<Version>,
    ) -> Result<Self, Fatal> {
        match (catalog.has_objects(), catalog.plain_warning()) {
            (false, None) => return Err(store.not_found().await),
            (false, Some(_)) => return Err(store.not_encrypted()),
            (true, None) => {}
            (true, Some(warning)) => tracing::warn!("WARNING: {warning}"),
        }
        store.check_has_any_key(&catalog)?;
        if let Err(error) = store.check_has_all_keys(&catalog) {
            tracing::warn!("WARNING: {}", error.message.cause());
        }
        let points = catalog.long_term.iter().map(Range::of_base);
        let highest = points.chain(catalog.ranges()).max_by_key(Range::revision_bound);
        let revision_bound = highest.as_ref().map(Range::revision_bound);
        let revision_bound_at = highest.map(|range| range.until);
        let unfiltered = timeline.map(|_| catalog.clone());
        if let Some(timeline) = timeline {
            catalog.keep_only(timeline)?;
        }
        Ok(Self {
            loader: Loader::for_command(store.clone(), version),
            store,
            catalog,
            unfiltered,
            log_begins,
            revision_bound: revision_bound.unwrap_or_default(),
            revision_bound_at: revision_bound_at.unwrap_or_default(),
        })
    }

    /// If the chosen timeline began after `time`, chooses its predecessor of that time instead.
    /// What a predecessor has recorded beside the chosen timeline is not part of its history.
    pub fn go_back_to(&mut self, chosen: Timeline, time: Timestamp) -> Result<(), Fatal> {
        let mut catalog = self.whole_catalog().clone();
        catalog.keep_only(catalog.ancestor_at(chosen, time).unwrap_or(chosen))?;
        self.catalog = catalog;
        Ok(())
    }

    pub fn progress(&self) -> Arc<ReadProgress> {
        Arc::clone(&self.loader.progress)
    }

    /// Includes the timelines that were not chosen.
    pub fn whole_catalog(&self) -> &Catalog {
        self.unfiltered.as_ref().unwrap_or(&self.catalog)
    }

    /// The cluster in which the history continues, if a promotion has taken it from `cluster`.
    pub fn replacement_of(&self, cluster: ClusterId) -> Option<ClusterId> {
        let catalog = self.whole_catalog();
        let ranges = catalog.ranges();
        let mut ends = catalog.ends(&ranges).into_iter().map(Range::timeline);
        if ends.clone().any(|end| end.cluster == cluster) {
            return None;
        }
        let successor = ends.rfind(|end| {
            let mut links = catalog.links_before(*end);
            links.any(|link| {
                link.relation == Relation::Promoted && link.predecessor.cluster == cluster
            })
        });
        successor.map(|end| end.cluster)
    }

    pub async fn state_of_base(&self, base: Object<Base>) -> Result<PastState, Fatal> {
        Ok(self.loader.load(base).await?)
    }

    /// The caller must act on the state's standing.
    pub async fn state_at(&self, target: Target) -> Result<ArchivedState, Fatal> {
        let Replayed { replay, reached } = self.replay_to(target).await?;
        Ok(ArchivedState { past: replay.past, reached })
    }

    /// Does without a damaged segment if others lead to the same state.
    pub(super) async fn replay_to(&self, target: Target) -> Result<Replayed, Fatal> {
        let chosen = self.catalog.choose(target)?.range;
        self.warn_of_other_clusters(chosen.timeline());
        if target == Target::Latest {
            self.warn_of_later_branch(&chosen);
        }
        let mut catalog = Cow::Borrowed(&self.catalog);
        loop {
            let failure = match self.read(&catalog, target).await {
                Ok(state) => return Ok(state),
                Err(failure) => failure,
            };
            let (Obstacle::Damaged(object), Some(span)) = (failure.obstacle(), &failure.span)
            else {
                return Err(failure.error);
            };
            let is_new = catalog.to_mut().notes.insert(self.catalog.damage_of(object));
            if !is_new || !catalog.choose(target).is_ok_and(|other| !needs(&other, object, span)) {
                return Err(failure.error);
            }
            let why = failure.error.message.cause();
            tracing::warn!("{why}; starting again without that object");
        }
    }

    /// The clients may have returned to a replaced primary without a link that shows it.
    fn warn_of_later_branch(&self, chosen: &Range<'_>) {
        let ancestry = self.catalog.ancestry(chosen.timeline());
        let later = self.catalog.ranges().into_iter().rfind(|other| {
            other.until > chosen.until
                && !ancestry.contains(&other.timeline())
                && self.catalog.replaces(chosen.timeline(), other.timeline())
        });
        if let Some(other) = later.as_ref().map(Range::timeline) {
            let warning = message![
                "WARNING: a replaced primary was archived after this state",
                hint = "if that cluster has had the clients since, pass --timeline={other}"
            ];
            tracing::warn!("{warning}");
        }
    }

    fn warn_of_other_clusters(&self, chosen: Timeline) {
        let ranges = self.catalog.ranges();
        let is_unrelated = |other: Timeline| {
            !self.catalog.are_joined(other, chosen)
                && !self.catalog.replaces(chosen, other)
                && !self.catalog.replaces(other, chosen)
                && self.catalog.abandoned_at(other).is_none()
        };
        if let Some(other) = ranges.iter().map(Range::timeline).rfind(|other| is_unrelated(*other))
        {
            let warning = message![
                "WARNING: this state is that of timeline {chosen}, which is not known to be of the \
                 same cluster as timeline {other}",
                hint = "choose with --timeline"
            ];
            tracing::warn!("{warning}");
        }
    }

    /// Turns to another timeline of the group if one fails, or may lack writes. No timeline has a
    /// write from after the target, so the highest revision is the best result.
    async fn read(&self, catalog: &Catalog, target: Target) -> Result<Replayed, ReadError> {
        let choices = catalog.choices(target)?;
        let mut best: Option<Replayed> = None;
        let mut failures = Vec::new();
        for choice in &choices {
            let reached = best.as_ref().map(|best| best.reached);
            if reached.is_some_and(|reached| !may_improve(&reached, choice, target)) {
                continue;
            }
            match self.read_from_any_base(catalog, choice, target).await {
                Ok(read)
                    if Some(read.reached.revision) > reached.map(|reached| reached.revision) =>
                {
                    best = Some(read);
                }
                Ok(_) => {}
                Err(failure) => failures.push((&choice.range, failure)),
            }
        }
        for (range, failure) in failures {
            let Some(Replayed { reached, .. }) = &best else {
                return Err(failure);
            };
            let is_latest = target == Target::Latest;
            if is_latest && !stands_in_for(reached, range, failure.obstacle()) {
                return Err(failure);
            }
            let why = failure.error.message.cause();
            if is_latest && range.until > reached.time {
                tracing::warn!("WARNING: this state may lack writes after {}: {why}", reached.time);
            } else {
                tracing::debug!("another timeline does not help: {why}");
            }
        }
        best.ok_or_else(|| catalog.not_restorable(target).into())
    }

    pub(super) async fn start(
        &self,
        catalog: &Catalog,
        base: &Object<Base>,
    ) -> Result<Replay, ReadError> {
        let mut replay = Replay::start(&self.loader, *base).await?;
        replay.skipped = catalog.unusable();
        replay.may_omit_users = true;
        Ok(replay)
    }
}

/// True if the end of one timeline can replace the end of a joined range that cannot be read.
fn stands_in_for(reached: &Reached, unread: &Range<'_>, obstacle: Obstacle) -> bool {
    // A log that cannot be evaluated keeps arriving beside the watch that replaces it.
    let may_be_idle =
        reached.revision >= unread.revision_bound() || matches!(obstacle, Obstacle::Undecidable(_));
    let lead_max = if may_be_idle { SEGMENT_STEP_MAX } else { UPLOAD_DELAY_MAX };
    reached.revision >= unread.certain_revision() && unread.until.since(reached.time) <= lead_max
}

fn may_improve(reached: &Reached, other: &Choice<'_>, target: Target) -> bool {
    let may_lack_writes = match target {
        Target::Latest => true,
        Target::Time(_) => reached.complete_until.is_some(),
        Target::Revision(_) => false,
    };
    may_lack_writes && other.range.revision_bound() > reached.revision
}

/// True if the choice reads the segment `object`, which lies at `span`.
fn needs(choice: &Choice<'_>, object: ObjectId, span: &Span) -> bool {
    let has_object =
        |run: &Object<Run>| run.id() == object || run.is_folded() && run.span().encloses(span);
    let mut log = choice.range.segments.iter();
    log.any(|run| has_object(run) && run.content.last > choice.base.content.index)
}
