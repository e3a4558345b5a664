//! The audit: compares the standby's keys with the ledger, one page at a time between batches, and
//! repairs the differences. The directory also contains the comparison of a page.
//!
//! Only the stream should write its keys, so a difference is a client's mistake or corruption.
//! [`super::stray`] detects a client's write within seconds. The audit finds changes that left no
//! trace in the standby's history, and saves and repairs them in the same way.
//!
//! `check --repair` requests an immediate audit by writing a reserved key, which is deleted when
//! the audit completes.

pub mod diff;

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::stray::{KEYS_PER_REPAIR, corrections};
use super::{CommitError, Replica, ReplicaOptions, WriteError};
use crate::client::MemberClients;
use crate::etcd::range::KeyRange;
use crate::pipeline::plan::Write;
use crate::pipeline::reserved;
use crate::standby::{Auth, Leases, Pages, Standby};
use crate::text::Escape as _;
use diff::{Difference, differences};

/// The interval between pages, which limits reads to about 10 MB per second.
const PAGE_EVERY: Duration = Duration::from_millis(100);
/// Writes wait while a page is read, so the interval is at least this multiple of a page's
/// duration, up to `PAGE_EVERY_MAX`.
const TIME_SHARE: u32 = 10;
const PAGE_EVERY_MAX: Duration = Duration::from_secs(2);
/// The interval between pages while `check --repair` is waiting.
const PAGE_EVERY_ON_REQUEST: Duration = Duration::from_millis(5);
/// The longest delay of the first audit, and of the audit after a repair.
const SOON: Duration = Duration::from_secs(60);
/// How often to poll for a request from `check --repair`.
const REQUEST_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How often to restore shared keys that other writers have deleted.
const PUT_BACK_EVERY: Duration = Duration::from_millis(50);
/// The maximum number of passes per request. A pass is repeated if it repaired some keys and left
/// others.
const PASSES_MAX: u32 = 5;

/// The schedule and progress of the audit.
#[derive(Debug)]
pub(super) struct Auditor {
    every: Option<Duration>,
    next: Instant,
    /// When to poll for a request next.
    look: Instant,
    /// The number of completed passes for the current request, if there is one.
    asked: Option<u32>,
    /// A stack of the standby ranges that remain to be compared.
    rest: Vec<KeyRange>,
    pages: Option<Pages>,
    found: AuditResult,
    /// The number of leased keys with a different create revision when the pass started.
    strayed_before: usize,
    /// When to restore deleted shared keys next. `None` unless the scope is shared.
    put_back: Option<Instant>,
    /// Keys whose values a ZooKeeper source must write again.
    damaged: Vec<Bytes>,
}

/// The result of one audit pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuditResult {
    pub keys: usize,
    /// Keys that other clients had created, changed, deleted or attached to a lease.
    pub differed: usize,
    /// Differing keys that were not repaired.
    pub left: usize,
    /// Leased keys whose create revision in an aligned standby differs from the primary's.
    pub misaligned_leased_keys: usize,
    /// When the pass completed.
    pub finished: Option<Instant>,
}

impl AuditResult {
    /// True if the pass repaired some keys, so that another pass may find fewer differences.
    fn has_repaired(&self) -> bool {
        self.differed > self.left
    }
}

impl Auditor {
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
            found: AuditResult::default(),
            strayed_before: 0,
            put_back: options.scope.is_shared().then_some(now),
            damaged: Vec::new(),
        }
    }

    /// When the audit next has work to do.
    pub(super) fn due(&self) -> Option<Instant> {
        self.comparison_due().into_iter().chain(self.put_back).min()
    }

    fn comparison_due(&self) -> Option<Instant> {
        let is_on = self.every.is_some() || self.asked.is_some();
        is_on.then(|| self.next.min(self.look))
    }
}

impl<S: Standby + Leases> Replica<S> {
    /// Handles stray writes and deleted shared keys. Then compares the next page, if it is due and
    /// all resolved entries are written.
    pub async fn audit_step(
        &mut self,
        primary: Option<&MemberClients>,
        stop: &CancellationToken,
    ) -> Result<(), CommitError> {
        self.handle_strays(primary, stop).await?;
        let now = Instant::now();
        if self.auditor.put_back.is_some_and(|due| due <= now) {
            self.auditor.put_back = Some(now + PUT_BACK_EVERY);
            self.restore_deleted_keys().await?;
        }
        if self.auditor.comparison_due().is_none_or(|due| due > now) {
            return Ok(());
        }
        if self.auditor.look <= now {
            // Return after polling, so that users are repaired before the first page.
            let looked = stop.run_until_cancelled(self.poll_repair_request()).await;
            return Ok(looked.transpose().map(drop)?);
        }
        self.auditor.next = now
            + match self.auditor.asked {
                Some(_) => PAGE_EVERY_ON_REQUEST,
                None => PAGE_EVERY,
            };
        if self.pipeline.has_unbatched_writes() {
            return Ok(());
        }
        if self.auditor.rest.is_empty() {
            self.begin_pass();
        }
        // This waits while the standby is down. Cancelling it loses nothing.
        let Some(differences) = stop.run_until_cancelled(self.next_page()).await else {
            return Ok(());
        };
        if self.auditor.asked.is_none() {
            let rested = now + (now.elapsed() * TIME_SHARE).min(PAGE_EVERY_MAX);
            self.auditor.next = self.auditor.next.max(rested);
        }
        self.repair_keys(differences?, primary).await?;
        if self.auditor.rest.is_empty() {
            self.finish_pass().await?;
        }
        Ok(())
    }

    /// Compares all keys, users and roles now, and repairs the differences.
    ///
    /// # Errors
    /// If another process writes the stream, or the standby refuses.
    pub async fn audit_and_repair(
        &mut self,
        primary: &MemberClients,
    ) -> Result<AuditResult, CommitError>
    where
        S: Auth,
    {
        if self.state().auth().is_used() {
            self.reconcile_auth().await?;
            if self.ledger.needs_journal() {
                self.repair(Vec::new()).await?;
            }
        }
        self.restore_deleted_keys().await?;
        for _ in 0..PASSES_MAX {
            self.begin_pass();
            while !self.auditor.rest.is_empty() {
                let differences = self.next_page().await?;
                self.repair_keys(differences, Some(primary)).await?;
            }
            if self.auditor.found.left == 0 || !self.auditor.found.has_repaired() {
                break;
            }
        }
        Ok(self.auditor.found)
    }

    async fn poll_repair_request(&mut self) -> Result<(), WriteError> {
        let key = reserved::repair_key(&self.options.stream);
        let request = self.writer.read(&key).await?;
        let now = Instant::now();
        self.auditor.look = now + REQUEST_POLL_INTERVAL;
        if request.is_some() && self.auditor.asked.is_none() {
            tracing::info!("somebody asks for a comparison of the standby with the ledger");
            self.request_audit();
        }
        Ok(())
    }

    /// Makes [`Self::audit_step`] start a new pass immediately, at the faster rate.
    pub fn request_audit(&mut self) {
        self.auditor.asked = Some(0);
        self.auditor.next = Instant::now();
        // Pages compared before the request do not count.
        self.auditor.rest.clear();
        self.auth.schedule_reread();
    }

    /// Takes the keys that a ZooKeeper source must write again.
    pub fn take_damaged(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.auditor.damaged)
    }

    fn begin_pass(&mut self) {
        let parts = self.options.scope.parts();
        self.auditor.rest = parts.map(|(_, standby)| standby.clone()).collect();
        self.auditor.rest.reverse();
        self.auditor.pages = None;
        self.auditor.found = AuditResult::default();
        self.auditor.strayed_before = self.misaligned_leased_keys;
    }

    async fn finish_pass(&mut self) -> Result<(), CommitError> {
        self.stray_repair.note_compared();
        // Keys that were left unrepaired on an earlier page may have been repaired since.
        if self.tracks_strays() && self.stray_repair.is_settled() {
            self.auditor.found.left = 0;
        }
        let checks = &mut self.auditor;
        let now = Instant::now();
        checks.found.finished = Some(now);
        let found = checks.found;
        // Keys that got a different create revision during the pass may be counted twice, until the
        // next pass.
        self.misaligned_leased_keys =
            found.misaligned_leased_keys + self.misaligned_leased_keys - checks.strayed_before;
        let every = checks.every.unwrap_or_default();
        checks.next = now
            + if found.has_repaired() {
                every.min(SOON)
            } else {
                every
            };
        let before = self.status.follow.borrow().last_audit;
        // The status shows every result, so log only the first one and changes.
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
        self.status
            .follow
            .send_modify(|view| view.last_audit = found);
        let Some(passes) = checks.asked else {
            return Ok(());
        };
        if found.left > 0 && found.has_repaired() && passes + 1 < PASSES_MAX {
            checks.asked = Some(passes + 1);
            checks.next = now;
            return Ok(());
        }
        checks.asked = None;
        let key = reserved::repair_key(&self.options.stream);
        let done = vec![Write::Delete(KeyRange::single(&key))];
        self.repair(done).await
    }

    /// The differences in the next page, at most `KEYS_PER_REPAIR`.
    async fn next_page(&mut self) -> Result<Vec<Difference>, WriteError> {
        let Some(range) = self.auditor.rest.pop() else {
            return Ok(Vec::new());
        };
        let pages = self.auditor.pages.take();
        let mut pages = pages.unwrap_or_else(|| Pages::new(range.clone()));
        let page = self.writer.page(&mut pages).await?;
        let strayed = page.iter().filter(|there| self.is_misaligned(there));
        self.auditor.found.misaligned_leased_keys += strayed.count();
        let seen = pages.rest().and_then(|rest| range.without(rest).pop());
        let seen = seen.unwrap_or(range);
        let names: Vec<_> = page.iter().map(|there| there.key.clone()).collect();
        let scope = &self.options.scope;
        let mut differing = differences(scope, self.pipeline.state(), &seen, page);
        let later = differing.get(KEYS_PER_REPAIR).map(|it| it.name.clone());
        differing.truncate(KEYS_PER_REPAIR);
        self.auditor.found.keys += match later {
            Some(later) => {
                pages.seek(&later);
                names.partition_point(|name| *name < later)
            }
            None => names.len(),
        };
        if let Some(rest) = pages.rest() {
            self.auditor.rest.push(rest.clone());
            self.auditor.pages = Some(pages);
        }
        Ok(differing)
    }

    async fn repair_keys(
        &mut self,
        differences: Vec<Difference>,
        primary: Option<&MemberClients>,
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
        self.auditor.found.differed += count;
        if self.tracks_strays() {
            let names: Vec<_> = differences.into_iter().map(|it| it.name).collect();
            self.auditor.found.left += Box::pin(self.repair_strays(&names, primary)).await?;
            return Ok(());
        }
        let needed = differences.iter().filter_map(Difference::needs_value);
        let keys: Vec<_> = needed.map(|(key, _)| key.clone()).collect();
        let writes = corrections(differences, self.pipeline.state(), primary).await;
        match self
            .options
            .scope
            .prefixes()
            .mode
            .traits()
            .source_repairs_keys
        {
            true => self.auditor.damaged.extend(keys),
            false => self.auditor.found.left += count - writes.len(),
        }
        if !writes.is_empty() {
            self.repair(writes).await?;
        }
        Ok(())
    }
}
