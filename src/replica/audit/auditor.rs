//! `Auditor` schedules the passes of the audit, compares their pages with the ledger, and counts
//! the results.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;
use tokio::time::Instant;

use super::page_read::{PageRead, TimedPage};
use crate::ReplicaOptions;
use crate::errors::write_error::WriteError;
use crate::keys::key_diff::{Difference, differences};
use crate::standby::{Failure, KeyValue, Pages, Standby};
use crate::stray::KEYS_PER_REPAIR;
use crate::writer::exactly_once_writer::StreamWriter;

/// The interval between pages, which limits reads to about 10 MB per second.
pub(super) const PAGE_EVERY: Duration = Duration::from_millis(100);
/// To spare a busy standby, the interval is at least this multiple of a read's duration, up to
/// `PAGE_EVERY_MAX`.
const TIME_SHARE: u32 = 10;
const PAGE_EVERY_MAX: Duration = Duration::from_secs(2);
/// The interval between pages while `check --repair` is waiting.
const PAGE_EVERY_ON_REQUEST: Duration = Duration::from_millis(5);
/// The longest delay of the first audit, and of the audit after a repair.
const SOON: Duration = Duration::from_secs(60);
/// How often to poll for a request from `check --repair`.
const REQUEST_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How often to restore shared keys that other writers have deleted.
const RESTORE_EVERY: Duration = Duration::from_millis(50);
/// The maximum number of passes per request. A pass is repeated if it repaired some keys and left
/// others.
pub(super) const PASSES_MAX: u32 = 5;

/// The schedule and progress of the audit.
#[derive(Debug)]
pub(crate) struct Auditor {
    every: Option<Duration>,
    next: Instant,
    /// When to poll for a request next.
    next_poll: Instant,
    /// The number of completed passes for the current request, if there is one.
    request_passes: Option<u32>,
    /// A stack of the standby ranges that remain to be compared.
    rest: Vec<Pages>,
    /// The next page of the last range.
    read: Option<PageRead>,
    /// The result of the current pass so far, or of the last one.
    pub(super) found: AuditResult,
    /// The number of leased keys with a different create revision when the pass started.
    pub(super) misaligned_at_start: usize,
    /// When to restore deleted shared keys next. `None` unless the scope is shared.
    next_restore: Option<Instant>,
    /// Keys whose values a ZooKeeper source must write again.
    pub(super) damaged: Vec<Bytes>,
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

    /// True if the pass repaired some keys and left others, which another pass may repair.
    pub(super) fn needs_another_pass(&self) -> bool {
        self.left > 0 && self.has_repaired()
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum AuditStep {
    /// Poll for a request from `check --repair`.
    PollRequest,
    ComparePage,
}

impl Auditor {
    pub(crate) fn new(options: &ReplicaOptions) -> Self {
        let every = options.check_every;
        let first = every.unwrap_or_default().min(SOON);
        let now = Instant::now();
        Self {
            every,
            next: now + first,
            next_poll: now,
            request_passes: None,
            rest: Vec::new(),
            read: None,
            found: AuditResult::default(),
            misaligned_at_start: 0,
            next_restore: options.scope.is_shared().then_some(now),
            damaged: Vec::new(),
        }
    }

    /// When the audit next has work to do.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.comparison_due().into_iter().chain(self.next_restore).min()
    }

    fn comparison_due(&self) -> Option<Instant> {
        let is_on = self.every.is_some() || self.request_passes.is_some();
        is_on.then(|| self.next.min(self.next_poll))
    }

    /// True if deleted shared keys must be restored now. Schedules the next time.
    pub(super) fn take_restore_due(&mut self, now: Instant) -> bool {
        let is_due = self.next_restore.is_some_and(|due| due <= now);
        if is_due {
            self.next_restore = Some(now + RESTORE_EVERY);
        }
        is_due
    }

    /// The step that is due, if any. If it is a page, schedules the following one.
    pub(super) fn take_step(&mut self, now: Instant) -> Option<AuditStep> {
        if self.comparison_due()? > now {
            return None;
        }
        if self.next_poll <= now {
            return Some(AuditStep::PollRequest);
        }
        self.next = now
            + match self.request_passes {
                Some(_) => PAGE_EVERY_ON_REQUEST,
                None => PAGE_EVERY,
            };
        Some(AuditStep::ComparePage)
    }

    /// Postpones the next page in proportion to the time that the last one `took`.
    fn pause_after_page(&mut self, took: Duration) {
        if self.request_passes.is_none() {
            let until = Instant::now() + (took * TIME_SHARE).min(PAGE_EVERY_MAX);
            self.next = self.next.max(until);
        }
    }

    /// True if `check --repair` has made a new request.
    pub(super) async fn poll_request(
        &mut self,
        writer: &mut StreamWriter<impl Standby>,
        stream: &str,
    ) -> Result<bool, WriteError> {
        let request = writer.read(&reserved::repair_key(stream)).await?;
        self.next_poll = Instant::now() + REQUEST_POLL_INTERVAL;
        Ok(request.is_some() && self.request_passes.is_none())
    }

    /// Schedules a new pass immediately, at the faster rate.
    pub(super) fn request_pass(&mut self) {
        self.request_passes = Some(0);
        self.next = Instant::now();
        // Pages compared before the request do not count.
        self.rest.clear();
        self.read = None;
    }

    pub(super) fn has_pages_left(&self) -> bool {
        !self.rest.is_empty()
    }

    pub(super) fn begin_pass(&mut self, scope: &Scope, misaligned_leased_keys: usize) {
        let pages = |range: &KeyRange| Pages::new(range.clone(), Landmarks::unavailable());
        self.rest = scope.parts().map(|(_, standby)| pages(standby)).collect();
        self.rest.reverse();
        self.read = None;
        self.found = AuditResult::default();
        self.misaligned_at_start = misaligned_leased_keys;
    }

    /// Schedules the next pass, and logs the result if it differs from the `previous` one. True if
    /// this was the last pass for a request, whose key must now be deleted.
    pub(super) fn finish_pass(&mut self, previous: AuditResult) -> bool {
        let now = Instant::now();
        self.found.finished = Some(now);
        let found = self.found;
        let every = self.every.unwrap_or_default();
        self.next = now + if found.has_repaired() { every.min(SOON) } else { every };
        // The status shows every result, so log only the first one and changes.
        if (found.differed, found.left) != (previous.differed, previous.left)
            || previous.finished.is_none()
        {
            tracing::info!(
                event = "audit-finished",
                keys = found.keys,
                differed = found.differed,
                left = found.left,
                "checked all keys of the standby"
            );
        }
        match self.request_passes.take() {
            Some(passes) if found.needs_another_pass() && passes + 1 < PASSES_MAX => {
                self.request_passes = Some(passes + 1);
                self.next = now;
                false
            }
            Some(_) => true,
            None => false,
        }
    }

    /// Starts to read the next page, unless that has begun. True if the read has finished.
    pub(super) fn read_page(
        &mut self,
        standby: &impl Standby,
        checkpoint: &Checkpoint,
        scope: &Scope,
        state: &PrimaryState,
    ) -> bool {
        if let (None, Some(pages)) = (&self.read, self.rest.last_mut()) {
            pages.pager.end_next_page(|rest, limit| {
                let (key, _) = state.keys_in(&scope.range_to_primary(rest)?).nth(limit)?;
                scope.to_standby(&Bytes::copy_from_slice(key))
            });
            let start = |request| PageRead::start(standby, request, checkpoint.revision);
            self.read = pages.pager.request().map(start);
        }
        self.read.as_ref().is_none_or(PageRead::is_finished)
    }

    /// The differences in the page of [`Self::read_page`], at most `KEYS_PER_REPAIR`. `None` if the
    /// page must be read again.
    pub(super) async fn compare_page(
        &mut self,
        writer: &mut StreamWriter<impl Standby>,
        checkpoint: &Checkpoint,
        scope: &Scope,
        state: &PrimaryState,
    ) -> Result<Option<Vec<Difference>>, WriteError> {
        let (Some(mut read), Some(pages)) = (self.read.take(), self.rest.last_mut()) else {
            return Ok(Some(Vec::new()));
        };
        let TimedPage { keys: page, took } = match read.page().await {
            Ok(page) => page,
            Err(failure @ Failure::Refused(_)) => return Err(WriteError::Refused(failure)),
            Err(failure) if pages.shrink_after(&failure) => return Ok(None),
            Err(failure) => {
                // This waits while the standby is down, and reports that.
                writer.check_fence().await?;
                tracing::warn!(error = %failure, "cannot read keys for the audit, retrying");
                self.pause_after_page(PAGE_EVERY_MAX);
                return Ok(None);
            }
        };
        if checkpoint.is_aligned() {
            let is_counted = |kv: &&KeyValue| is_misaligned(scope, state, kv, read.revision);
            self.found.misaligned_leased_keys += page.iter().filter(is_counted).count();
        }
        let seen = pages.advance(&read.request, &page);
        let names: Vec<_> = page.iter().map(|kv| kv.key.clone()).collect();
        let mut suspects = suspects(scope, state, &seen, page, read.revision);
        self.found.keys += match suspects.get(KEYS_PER_REPAIR) {
            Some(later) => {
                pages.pager.seek(later);
                names.partition_point(|name| name < later)
            }
            None => names.len(),
        };
        suspects.truncate(KEYS_PER_REPAIR);
        self.rest.pop_if(|pages| pages.is_finished());
        self.pause_after_page(took);
        confirm(writer, scope, state, &suspects).await.map(Some)
    }
}

/// The keys in which a page differs from `state`, except those that the stream has written since
/// `read_at`.
fn suspects(
    scope: &Scope,
    state: &PrimaryState,
    range: &KeyRange,
    page: Vec<KeyValue>,
    read_at: Revision,
) -> Vec<Bytes> {
    let is_old = |difference: &Difference| {
        difference.expected.as_ref().is_none_or(|expected| expected.meta.modified <= read_at)
    };
    differences(scope, state, range, page)
        .into_iter()
        .filter(is_old)
        .map(|difference| difference.name)
        .collect()
}

/// Reads the suspects again, because the stream may have deleted or repaired them meanwhile.
async fn confirm(
    writer: &mut StreamWriter<impl Standby>,
    scope: &Scope,
    state: &PrimaryState,
    suspects: &[Bytes],
) -> Result<Vec<Difference>, WriteError> {
    let mut found = BTreeMap::new();
    writer.read_each(suspects, |kv, _| found.extend([(kv.key.clone(), kv)])).await?;
    let compare = |name| {
        let page = Vec::from_iter(found.remove(name));
        differences(scope, state, &KeyRange::single(name), page)
    };
    let differing: Vec<_> = suspects.iter().flat_map(compare).collect();
    // After a promotion or a takeover, the differences are not stray writes.
    if !differing.is_empty() {
        writer.check_fence().await?;
    }
    Ok(differing)
}

/// True if the standby's key is leased and its create revision differs from the primary's. A key
/// that was created after `read_at` was counted when it was written.
fn is_misaligned(scope: &Scope, state: &PrimaryState, kv: &KeyValue, read_at: Revision) -> bool {
    let meta = scope.to_primary(&kv.key).and_then(|key| state.key(&key));
    let meta = meta.filter(|meta| meta.created <= read_at);
    meta.is_some_and(|meta| meta.created != kv.created && state.lease(meta.lease).is_some())
}
