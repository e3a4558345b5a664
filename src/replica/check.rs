//! Compares the standby's keys with the ledger, a page at a time between batches, and repairs
//! changes that other clients made to them. IO.
//!
//! Nothing else writes the keys of a stream, so a difference is a client's mistake, or damage.
//! [`super::stray`] notices a client's write within seconds; this comparison finds what left no
//! trace in the standby's history, and has it saved and repaired in the same way.
//!
//! `check --repair` asks for a comparison at once by a key of its own, which is deleted at the end.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::compare::{Difference, differences};
use super::standby::{Auth, Leases, Pages, Standby};
use super::stray::{KEYS_PER_REPAIR, corrections};
use super::{CommitError, Replica, ReplicaOptions, WriteError};
use crate::client::Members;
use crate::etcd::range::KeyRange;
use crate::pipeline::plan::Write;
use crate::pipeline::reserved;
use crate::pipeline::scope::Mode;
use crate::text::Escape as _;

/// Time between two pages: so the standby reads some 10 MB a second.
const PAGE_EVERY: Duration = Duration::from_millis(100);
/// Writes wait while a page is read, so slow pages get only one part in so many of the time.
const TIME_SHARE: u32 = 10;
const PAGE_EVERY_MAX: Duration = Duration::from_secs(2);
/// The time between two pages while `check --repair` waits for it.
const PAGE_EVERY_ASKED: Duration = Duration::from_millis(5);
/// After the start, and after something was mended.
const SOON: Duration = Duration::from_secs(60);
/// How often to see whether `check --repair` asks for a comparison.
const LOOK_EVERY: Duration = Duration::from_secs(3);
/// How often to put back the shared keys that other writers have deleted.
const PUT_BACK_EVERY: Duration = Duration::from_millis(50);
/// Comparisons for one request, as long as each of them mends something and leaves something.
const PASSES_MAX: u32 = 5;

/// The schedule and the progress of the checks.
#[derive(Debug)]
pub(super) struct Checks {
    every: Option<Duration>,
    next: Instant,
    /// When to look for a request.
    look: Instant,
    /// There is a request, and so many comparisons were made for that.
    asked: Option<u32>,
    /// Ranges of the standby that are still to be looked at, the next one last.
    rest: Vec<KeyRange>,
    pages: Option<Pages>,
    found: Checked,
    /// How many keys had strayed when the comparison began.
    strayed_before: usize,
    /// None unless the scope is shared.
    put_back: Option<Instant>,
    /// Keys whose values a ZooKeeper source is to bring again.
    damaged: Vec<Bytes>,
}

/// The result of a comparison of all keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    pub keys: usize,
    /// Keys that others had put, changed, deleted or attached to a lease.
    pub differed: usize,
    /// Those of them that are still so.
    pub left: usize,
    /// Keys with a lease that an aligned standby created in another revision than the primary.
    pub strayed: usize,
    /// When all were seen.
    pub finished: Option<Instant>,
}

impl Checked {
    /// Another comparison may find less.
    fn is_mending(&self) -> bool {
        self.differed > self.left
    }
}

impl Checks {
    pub(super) fn new(options: &ReplicaOptions) -> Self {
        let every = options.check_every;
        let first = every.unwrap_or_default().min(SOON);
        let now = Instant::now();
        Self {
            every,
            next: now + first,
            look: now,
            asked: None,
            rest: Vec::new(),
            pages: None,
            found: Checked::default(),
            strayed_before: 0,
            put_back: options.scope.is_shared().then_some(now),
            damaged: Vec::new(),
        }
    }

    /// When to look next.
    pub(super) fn due(&self) -> Option<Instant> {
        self.comparison_due().into_iter().chain(self.put_back).min()
    }

    fn comparison_due(&self) -> Option<Instant> {
        let is_on = self.every.is_some() || self.asked.is_some();
        is_on.then(|| self.next.min(self.look))
    }
}

impl<S: Standby + Leases> Replica<S> {
    /// Looks at the next page, if it is time and everything that was resolved is written.
    pub async fn check_some(
        &mut self,
        primary: Option<&Members>,
        stop: &CancellationToken,
    ) -> Result<(), CommitError> {
        self.tend_strays(primary, stop).await?;
        let now = Instant::now();
        if self.checks.put_back.is_some_and(|due| due <= now) {
            self.checks.put_back = Some(now + PUT_BACK_EVERY);
            self.put_back_deleted().await?;
        }
        if self.checks.comparison_due().is_none_or(|due| due > now) {
            return Ok(());
        }
        if self.checks.look <= now {
            // Users are mended before the first page.
            let looked = stop.run_until_cancelled(self.look_for_request()).await;
            return Ok(looked.transpose().map(drop)?);
        }
        self.checks.next = now
            + match self.checks.asked {
                Some(_) => PAGE_EVERY_ASKED,
                None => PAGE_EVERY,
            };
        if self.pipeline.is_ahead() {
            return Ok(());
        }
        if self.checks.rest.is_empty() {
            self.begin_check();
        }
        // While the standby is down this waits, and nothing is lost by leaving it.
        let Some(differences) = stop.run_until_cancelled(self.next_page()).await else {
            return Ok(());
        };
        if self.checks.asked.is_none() {
            let rested = now + (now.elapsed() * TIME_SHARE).min(PAGE_EVERY_MAX);
            self.checks.next = self.checks.next.max(rested);
        }
        self.mend(differences?, primary).await?;
        if self.checks.rest.is_empty() {
            self.finish_check().await?;
        }
        Ok(())
    }

    /// Compares all keys, users and roles now, and repairs the differences.
    ///
    /// # Errors
    /// If another process writes the stream, or the standby refuses.
    pub async fn mend_all(&mut self, primary: &Members) -> Result<Checked, CommitError>
    where
        S: Auth,
    {
        if self.state().auth().is_used() {
            self.reconcile().await?;
            if self.ledger.has_news() {
                self.repair(Vec::new()).await?;
            }
        }
        self.put_back_deleted().await?;
        for _ in 0..PASSES_MAX {
            self.begin_check();
            while !self.checks.rest.is_empty() {
                let differences = self.next_page().await?;
                self.mend(differences, Some(primary)).await?;
            }
            if self.checks.found.left == 0 || !self.checks.found.is_mending() {
                break;
            }
        }
        Ok(self.checks.found)
    }

    async fn look_for_request(&mut self) -> Result<(), WriteError> {
        let key = reserved::repair_key(&self.options.stream);
        let request = self.writer.read(&key).await?;
        let now = Instant::now();
        self.checks.look = now + LOOK_EVERY;
        if request.is_some() && self.checks.asked.is_none() {
            tracing::info!("somebody asks for a comparison of the standby with the ledger");
            self.check_now();
        }
        Ok(())
    }

    /// Has [`Self::check_some`] begin a comparison, and hurry.
    pub fn check_now(&mut self) {
        self.checks.asked = Some(0);
        self.checks.next = Instant::now();
        // Pages compared before the request do not count.
        self.checks.rest.clear();
        self.auth.read_again();
    }

    /// The keys that a ZooKeeper source is to write again.
    pub fn take_damaged(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.checks.damaged)
    }

    fn begin_check(&mut self) {
        let parts = self.options.scope.parts();
        self.checks.rest = parts.map(|(_, standby)| standby.clone()).collect();
        self.checks.rest.reverse();
        self.checks.pages = None;
        self.checks.found = Checked::default();
        self.checks.strayed_before = self.strayed;
    }

    async fn finish_check(&mut self) -> Result<(), CommitError> {
        self.tending.note_compared();
        // Keys that an earlier page left may have been repaired since.
        if self.tracks_strays() && self.tending.is_settled() {
            self.checks.found.left = 0;
        }
        let checks = &mut self.checks;
        let now = Instant::now();
        checks.found.finished = Some(now);
        let found = checks.found;
        // Those that strayed meanwhile may be counted twice, until the next comparison.
        self.strayed = found.strayed + self.strayed - checks.strayed_before;
        let every = checks.every.unwrap_or_default();
        checks.next = now
            + if found.is_mending() {
                every.min(SOON)
            } else {
                every
            };
        let before = self.shown.follow.borrow().checked;
        // The status has every one of them; that all is as before is no news.
        if (found.differed, found.left) != (before.differed, before.left)
            || before.finished.is_none()
        {
            tracing::info!(
                keys = found.keys,
                differed = found.differed,
                left = found.left,
                "checked all keys of the standby"
            );
        }
        self.shown.follow.send_modify(|view| view.checked = found);
        let Some(passes) = checks.asked else {
            return Ok(());
        };
        if found.left > 0 && found.is_mending() && passes + 1 < PASSES_MAX {
            checks.asked = Some(passes + 1);
            checks.next = now;
            return Ok(());
        }
        checks.asked = None;
        let key = reserved::repair_key(&self.options.stream);
        let done = vec![Write::Delete(KeyRange::single(&key))];
        self.repair(done).await
    }

    /// The differences in the next page, up to as many as are repaired at once.
    async fn next_page(&mut self) -> Result<Vec<Difference>, WriteError> {
        let Some(range) = self.checks.rest.pop() else {
            return Ok(Vec::new());
        };
        let pages = self.checks.pages.take();
        let mut pages = pages.unwrap_or_else(|| Pages::new(range.clone()));
        let page = self.writer.page(&mut pages).await?;
        let strayed = page.iter().filter(|there| self.has_strayed(there));
        self.checks.found.strayed += strayed.count();
        let seen = pages.rest().and_then(|rest| range.without(rest).pop());
        let seen = seen.unwrap_or(range);
        let names: Vec<_> = page.iter().map(|there| there.key.clone()).collect();
        let scope = &self.options.scope;
        let mut differing = differences(scope, self.pipeline.state(), &seen, page);
        let later = differing.get(KEYS_PER_REPAIR).map(|it| it.name.clone());
        differing.truncate(KEYS_PER_REPAIR);
        self.checks.found.keys += match later {
            Some(later) => {
                pages.seek(&later);
                names.partition_point(|name| *name < later)
            }
            None => names.len(),
        };
        if let Some(rest) = pages.rest() {
            self.checks.rest.push(rest.clone());
            self.checks.pages = Some(pages);
        }
        Ok(differing)
    }

    async fn mend(
        &mut self,
        differences: Vec<Difference>,
        primary: Option<&Members>,
    ) -> Result<(), CommitError> {
        let count = differences.len();
        if count == 0 {
            return Ok(());
        }
        tracing::error!(
            keys = count,
            first = differences.first().map(|it| it.name.escaped()),
            "somebody else changed keys of the standby"
        );
        self.checks.found.differed += count;
        if self.tracks_strays() {
            let names: Vec<_> = differences.into_iter().map(|it| it.name).collect();
            self.checks.found.left += Box::pin(self.repair_strays(&names, primary)).await?;
            return Ok(());
        }
        let needed = differences.iter().filter_map(Difference::needs_value);
        let keys: Vec<_> = needed.map(|(key, _)| key.clone()).collect();
        let writes = corrections(differences, self.pipeline.state(), primary).await;
        match self.options.scope.prefixes().mode {
            Mode::ZooKeeper => self.checks.damaged.extend(keys),
            Mode::Exclusive | Mode::Shared => self.checks.found.left += count - writes.len(),
        }
        if !writes.is_empty() {
            self.repair(writes).await?;
        }
        Ok(())
    }
}
