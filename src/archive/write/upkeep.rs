//! The work on stored objects: joins and links the timeline that the instance archives, compares
//! each base with the log before it, and deletes expired objects. IO.

use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use etcd_syncer_net::backoff::Backoff;
use itertools::Itertools as _;
use tokio::time::{Instant, timeout_at};

use super::archiver::Archiver;
use super::inventory::Inventory;
use super::link_timelines::Linker;
use super::recording::Recording;
use super::status::Task;
use crate::note::{Course, Link, Note, Origin, Verdict};
use crate::object::{Base, Object, Segment, Timeline};
use crate::read::{CONFIRMED_WITHIN, compare_with_log, differs};
use crate::read_error::ReadError;
use crate::retention::Retention;

const RETRY_AFTER_MIN: Duration = Duration::from_secs(2);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
const EXPIRE_EVERY: Duration = Duration::from_secs(3600);

pub(super) struct Upkeep<'a> {
    pub(super) archiver: &'a Archiver,
    pub(super) timeline: Timeline,
    pub(super) recording: &'a Recording,
}

struct Comparison {
    previous: Object<Base>,
    log: Vec<Object<Segment>>,
    base: Object<Base>,
}

impl Upkeep<'_> {
    /// One job runs at a time, so that no object expires while it is being read.
    pub(super) async fn run(&self) {
        let status = &self.inventory().status;
        let mut changes = self.inventory().catalog.subscribe();
        let mut backoff = Backoff::new(RETRY_AFTER_MIN, RETRY_AFTER_MAX);
        let expire_every = EXPIRE_EVERY.min(self.archiver.settings.retention / 2);
        let mut next_expiry = Instant::now();
        let mut linker = Linker::new(self.archiver, self.timeline, Some(self.recording));
        loop {
            changes.mark_unchanged();
            let linked = self.link(&mut linker).await;
            let linked = linked.map_err(|error| message!["cannot link the timeline: ", error]);
            let mut has_failed = Task::Link.report(status, linked).is_none();
            let compared = self.compare().await;
            has_failed |= compared.is_err();
            Task::Comparison.report(status, compared.and_then(|()| self.last_comparison()));
            if next_expiry <= Instant::now() {
                let expired = Task::Retention.report(status, self.expire().await);
                match expired {
                    Some(()) => next_expiry = Instant::now() + expire_every,
                    None => has_failed = true,
                }
            }
            if has_failed {
                self.inventory().pause(backoff.next_wait()).await;
            } else {
                backoff.reset();
                let _is_expiry_due = timeout_at(next_expiry, changes.changed()).await;
            }
        }
    }

    fn inventory(&self) -> &Inventory {
        &self.archiver.inventory
    }

    async fn link(&self, linker: &mut Linker<'_>) -> Result<(), Fatal> {
        linker.link().await?;
        for note in self.forks() {
            self.inventory().store_link(note).await?;
        }
        Ok(())
    }

    /// Corrects the links by which other clusters claim to replace a primary that is still running.
    fn forks(&self) -> Vec<Note> {
        let confirmed_at = self.recording.confirmed_at();
        if confirmed_at.is_none_or(|at| at.elapsed() > CONFIRMED_WITHIN) {
            return Vec::new();
        }
        let catalog = self.inventory().catalog.borrow();
        let timelines = catalog.bases.iter().map(|base| base.timeline).dedup();
        let forks = timelines.filter_map(|timeline| {
            let link = catalog
                .link(timeline)
                .filter(|link| catalog.are_joined(link.predecessor, self.timeline))?;
            let origin = Origin::Follows(Link {
                course: Course::Forks,
                ..link
            });
            (link.course != Course::Forks).then_some(Note::Link { timeline, origin })
        });
        forks.collect()
    }

    async fn compare(&self) -> Result<(), Fatal> {
        while let Some(Comparison {
            previous,
            log,
            base,
        }) = self.next_comparison()
        {
            let log = log.iter().collect_vec();
            let compared = compare_with_log(&self.archiver.loader, previous, &log, base);
            let verdict = match compared.await {
                Ok(None) => Verdict::Matches,
                Ok(Some(what)) => {
                    tracing::error!(
                        event = "archive-base-differs",
                        "{}",
                        differs(&base, Some(&what))
                    );
                    Verdict::Differs
                }
                Err(failure) => {
                    self.inventory().learn_from(failure).await?;
                    continue;
                }
            };
            let object = base.id();
            self.inventory()
                .add_verdict(Note::Verdict { object, verdict });
            self.inventory().save_verdicts().await?;
        }
        Ok(())
    }

    /// The newest base that has a log before it and no verdict.
    fn next_comparison(&self) -> Option<Comparison> {
        let catalog = self.inventory().catalog.borrow();
        let is_open = |base: &Object<Base>| {
            let mut verdicts = [Verdict::Matches, Verdict::Differs].into_iter();
            !verdicts.any(|verdict| catalog.has_verdict(base.id(), verdict))
        };
        catalog
            .bases_of(self.timeline)
            .skip(1)
            .find(|base| is_open(base))?;
        let range = catalog.last_usable_range(self.timeline)?;
        let (base, previous) = range
            .bases
            .iter()
            .rev()
            .tuple_windows()
            .find(|(base, _)| is_open(base))?;
        Some(Comparison {
            previous: **previous,
            log: range.segments.iter().map(|segment| **segment).collect(),
            base: **base,
        })
    }

    /// A difference is reported until a later base matches, also after a restart.
    fn last_comparison(&self) -> Result<(), Fatal> {
        let catalog = self.inventory().catalog.borrow();
        let newest_first = catalog.bases_of(self.timeline).rev();
        let mut since_match =
            newest_first.take_while(|base| !catalog.has_verdict(base.id(), Verdict::Matches));
        let differing = since_match.find(|base| catalog.has_verdict(base.id(), Verdict::Differs));
        differing.map_or(Ok(()), |base| Err(differs(base, None)))
    }

    /// Needs no upload, so that it can free a full store.
    async fn expire(&self) -> Result<(), Fatal> {
        self.inventory().refresh().await?;
        while let Err(failure) = self.delete_expired().await {
            self.inventory().learn_from(failure).await?;
        }
        Ok(())
    }

    async fn delete_expired(&self) -> Result<(), ReadError> {
        let Some(own) = self.find_own_timeline().await? else {
            return Ok(());
        };
        let Inventory { store, catalog, .. } = self.inventory();
        let retention = Retention {
            period: self.archiver.settings.retention,
            now: self.archiver.settings.clock.now(),
            stalled_for: self.archiver.stalled_for(),
        };
        let expired = catalog.borrow().expired(own, retention);
        // No base is deleted unless the oldest remaining one is still intact.
        let remaining = {
            let catalog = catalog.borrow();
            let ancestry = catalog.ancestry(own);
            let mut bases = catalog
                .usable_ranges()
                .into_iter()
                .flat_map(|range| range.bases);
            bases
                .find(|base| ancestry.contains(&base.timeline) && !expired.bases.contains(base))
                .copied()
        };
        if let Some(base) = remaining.filter(|_| !expired.bases.is_empty()) {
            store.patient().get(base, &mut |_| Ok(())).await?;
        }
        store.delete(&expired).await?;
        catalog.send_modify(|catalog| catalog.remove(&expired));
        Ok(())
    }

    /// A full store may not accept the first base of a new timeline. A timeline with the same
    /// learner then stands in for it.
    async fn find_own_timeline(&self) -> Result<Option<Timeline>, ReadError> {
        let last_bases = {
            let catalog = self.inventory().catalog.borrow();
            if catalog.bases_of(self.timeline).next().is_some() {
                return Ok(Some(self.timeline));
            }
            let ranges = catalog.usable_ranges();
            catalog
                .ends(&ranges)
                .iter()
                .map(|end| *end.last_base())
                .collect_vec()
        };
        let Some(learner) = self.recording.learner else {
            return Ok(None);
        };
        for base in last_bases {
            if base.timeline.cluster == self.timeline.cluster
                && self
                    .archiver
                    .loader
                    .load(base)
                    .await?
                    .membership
                    .has_ever_had(learner)
            {
                return Ok(Some(base.timeline));
            }
        }
        Ok(None)
    }
}
