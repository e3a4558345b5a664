//! The task that continuously replays the instance's timeline from the store, as `restore` would,
//! and publishes up to which time the archive is restorable. IO.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_net::backoff::Backoff;
use futures_util::future::OptionFuture;
use itertools::Itertools as _;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::note::{Note, Origin};
use crate::object::{Base, Object};
use crate::range::Range;
use crate::read::{Loader, Replay, Until};
use crate::read_error::{Obstacle, ReadError};
use crate::run::Run;
use crate::write::inventory::Inventory;
use crate::write::status::{Restorable, Rival, Task};

const RETRY_AFTER_MIN: Duration = Duration::from_secs(2);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Verifier {
    inventory: Arc<Inventory>,
    loader: Loader,
    /// The verified state, which is rolled forward with each new segment.
    current: Option<Box<Replay>>,
    /// The newest base, while it is being loaded. A large base takes minutes, during which
    /// `current` continues.
    loading: Option<Loading>,
    backoff: Backoff,
    /// The wait before the next base is loaded.
    delay: Duration,
}

struct Loading {
    base: Object<Base>,
    task: AbortOnDropHandle<Result<Box<Replay>, ReadError>>,
}

impl Verifier {
    pub(crate) fn new(inventory: Arc<Inventory>, loader: Loader) -> Self {
        Self {
            inventory,
            loader,
            current: None,
            loading: None,
            backoff: Backoff::new(RETRY_AFTER_MIN, RETRY_AFTER_MAX),
            delay: Duration::ZERO,
        }
    }

    pub(crate) async fn run(mut self) {
        let mut changes = self.inventory.catalog.subscribe();
        let mut timelines = self.inventory.timeline.subscribe();
        loop {
            changes.mark_unchanged();
            timelines.mark_unchanged();
            if let Some(note) = self.corrected_link() {
                let stored = self.inventory.store_note(note).await;
                self.report(stored);
            }
            let unread = self.update_status();
            if let Some(replay) = self.current.as_mut().filter(|_| !unread.is_empty()) {
                match replay.roll(&unread.iter().collect_vec(), Until::End).await {
                    Ok(_) if self.loading.is_none() => self.report(Ok(())),
                    Ok(_) => {}
                    Err(failure) => self.handle_failed_roll(failure).await,
                }
                continue;
            }
            let loading =
                OptionFuture::from(self.loading.as_mut().map(|loading| &mut loading.task));
            let loaded = tokio::select! {
                biased;
                Some(loaded) = loading => loaded,
                Ok(()) = changes.changed() => continue,
                Ok(()) = timelines.changed() => continue,
                else => return,
            };
            self.loading = None;
            match loaded.unwrap_or_else(|_| Err(Fatal::panicked().into())) {
                Ok(replay) => {
                    self.current = Some(replay);
                    self.report(Ok(()));
                }
                Err(failure) => self.report(self.inventory.handle_read_failure(failure).await),
            }
        }
    }

    /// Returns a corrected link if an operator has chosen this primary again after it was replaced.
    /// A link is derived from a first base, so only the verified state shows a later promotion.
    fn corrected_link(&self) -> Option<Note> {
        let replay = self.current.as_ref()?;
        let catalog = self.inventory.catalog.borrow();
        catalog.link_of_chosen_primary(replay.base.timeline, replay.opened()?)
    }

    /// Reports a failure to apply a segment. The verified state is discarded unless a retry can
    /// continue from it.
    async fn handle_failed_roll(&mut self, failure: ReadError) {
        let can_continue = matches!(
            failure.obstacle(),
            Obstacle::Unavailable | Obstacle::Missing | Obstacle::NoKey
        );
        self.current.take_if(|_| !can_continue);
        self.report(self.inventory.handle_read_failure(failure).await);
        self.update_status();
        if can_continue {
            sleep(RETRY_AFTER_MIN).await;
        }
    }

    fn report(&mut self, result: Result<(), Fatal>) {
        if result.is_ok() {
            self.backoff.reset();
            self.delay = Duration::ZERO;
        } else {
            self.delay = self.backoff.next_wait();
        }
        let result = result.map_err(|error| message!["cannot verify the archive: ", error]);
        Task::Verification.report(&self.inventory.status, result);
    }

    /// Compares the verified state with the catalog, publishes the result, and starts to load a
    /// newer base. Returns the segments that follow the verified state.
    fn update_status(&mut self) -> Vec<Object<Run>> {
        let inventory = Arc::clone(&self.inventory);
        let Some(timeline) = *inventory.timeline.borrow() else {
            self.current = None;
            self.loading = None;
            inventory.status.send_if_modified(|status| status.restorable.take().is_some());
            return Vec::new();
        };
        let catalog = inventory.catalog.borrow();
        let ranges = catalog.usable_ranges();
        let own = ranges.iter().filter(|range| range.timeline() == timeline).collect_vec();
        let verified = self.current.as_deref().and_then(|replay| {
            let range = own.iter().find(|range| leads_to(range, replay))?;
            Some((*range, replay))
        });
        let unread = verified.map(|(range, replay)| {
            let unread = range.segments.iter().filter(|segment| replay.needs(segment));
            unread.map(|segment| **segment).collect_vec()
        });
        // Until its link is stored, `restore` cannot tell that this timeline is the latest.
        let is_linked = catalog.origin(timeline) != Some(Origin::Pending);
        let ends = catalog.ends(&ranges).into_iter().map(|end| Rival {
            timeline: end.timeline(),
            until: end.until,
            promoted_at: catalog.promoted_over(end.timeline(), timeline),
        });
        let rivals = ends.filter(|end| {
            !catalog.are_joined(end.timeline, timeline) && is_linked && !own.is_empty()
        });
        let is_current = verified.is_some_and(|(range, _)| catalog.reaches_end_of_log(range));
        // Until the stored log reaches a base, entries from before its time may be unverified.
        let reported = verified.filter(|(range, _)| is_linked && !range.segments.is_empty());
        let reported = reported.map(|(range, replay)| {
            restorable(range, replay, catalog.gapless_since(&ranges, range))
        });
        let ancestry = catalog.ancestry(timeline);
        let history = ranges.iter().filter(|range| ancestry.contains(&range.timeline()));
        inventory.status.send_modify(|status| {
            status.oldest = history.map(Range::from).min();
            // After a change of feed, the previous feed's range is reported until the new range is
            // verified.
            let earlier = status.restorable.filter(|earlier| {
                let is_intact = |range: &Range<'_>| {
                    range.timeline() == earlier.timeline && range.until >= earlier.until
                };
                earlier.timeline != timeline
                    && (earlier.timeline.is_watch() || timeline.is_watch())
                    && ranges.iter().any(is_intact)
            });
            status.restorable = reported.filter(|_| is_current).or(earlier).or(reported);
            status.needs_base = !is_current || !is_linked;
            status.obstacle.take_if(|_| is_current);
            status.rivals = rivals.collect();
        });
        self.current.take_if(|_| unread.is_none());
        match own.last() {
            Some(newest) => self.load_last_base(newest),
            None => self.loading = None,
        }
        unread.unwrap_or_default()
    }

    /// Starts a task that loads the range's last base and applies its log, unless that base is
    /// already loaded or being loaded.
    fn load_last_base(&mut self, range: &Range<'_>) {
        let base = *range.last_base();
        self.loading.take_if(|loading| loading.base != base);
        let is_loaded = self.current.as_ref().is_some_and(|replay| replay.base == base);
        if is_loaded || self.loading.is_some() {
            return;
        }
        let log =
            range.segments.iter().filter(|segment| segment.content.last >= base.content.index);
        let log = log.map(|segment| **segment).collect_vec();
        let loader = self.loader.clone();
        let delay = self.delay;
        let inventory = Arc::clone(&self.inventory);
        let task = tokio::spawn(Box::pin(async move {
            inventory.sleep_unless_recovered(delay).await;
            let mut replay = Box::new(Replay::start(&loader, base).await?);
            replay.roll(&log.iter().collect_vec(), Until::End).await?;
            Ok(replay)
        }));
        let task = AbortOnDropHandle::new(task);
        self.loading = Some(Loading { base, task });
    }
}

/// Returns true if a restore from the range would still arrive at the replay's state.
fn leads_to(range: &Range<'_>, replay: &Replay) -> bool {
    // A restore also applies a new etcd version to the entries shortly before it was noticed.
    let mut unread = range.segments.iter().filter(|segment| replay.needs(segment));
    let has_same_versions = replay.versions.is_none_or(|versions| {
        unread.all(|segment| {
            segment.content.versions.is_none_or(|own| own.union(versions) == versions)
        })
    });
    range.bases.contains(&&replay.base) && replay.index() <= range.last && has_same_versions
}

/// Returns the times that the replay has shown to be restorable.
fn restorable(range: &Range<'_>, replay: &Replay, from: Timestamp) -> Restorable {
    let reached = replay.reached(Until::End);
    // Entries that arrive late extend a range, but do not make it current.
    let until = reached.complete_until.unwrap_or(reached.time);
    // The time may precede the range, or belong to a lost segment without entries.
    let until = if range.moments(until).is_empty() {
        until.min(range.until).max(range.from())
    } else {
        until
    };
    Restorable { timeline: range.timeline(), from: from.min(until), until }
}
