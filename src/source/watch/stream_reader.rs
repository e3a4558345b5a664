//! Reads one watch in a task that never waits for the standby, and closes the watch when it falls
//! behind or stalls. A linearizable read every second shows which revision the watch must reach.
//! IO.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_net::client::{Failure, Watch, WatchMessage};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::WatchedPrimary;
use super::events::{Interruption, RevisionEvents, RevisionSequence};
use super::primary::OpenedWatch;

const HEAD_READ_INTERVAL: Duration = Duration::from_secs(1);
/// A watch that is behind and delivers nothing for this many reads is abandoned.
const SILENT_READS_MAX: u32 = 15;
/// After this many reads, check for a namespace if there are at most `FEW_KEYS` keys, which are
/// cheap to read.
const SILENT_READS_EARLY: u32 = 2;
const FEW_KEYS: usize = 10_000;
/// A watch that has fallen this many revisions further behind than at its start is abandoned.
const LAG_GROWTH_MAX: i64 = 20_000;
/// grpc-proxy drops progress requests and logs an error for each. No more are sent after reads have
/// had to substitute for the response this many times.
const UNANSWERED_MAX: u32 = 3;
const REVISIONS_PER_TAKE: usize = 1_000;

/// An open watch. Dropping it closes the watch.
pub struct Reader {
    /// The watch delivers every revision after this one.
    pub(super) start: Revision,
    revisions: mpsc::UnboundedReceiver<RevisionEvents>,
    task: AbortOnDropHandle<Result<Infallible, Interruption>>,
}

impl Reader {
    /// Watches from revision `from`, whose events etcd resends, or from the current revision.
    pub(super) async fn open(
        primary: &WatchedPrimary,
        from: Option<Revision>,
    ) -> Result<Self, Interruption> {
        let is_dense = primary.sees_all_keys();
        let trusts_progress = !is_dense && orders_progress(primary).await;
        let OpenedWatch { watch, head } = primary.open_watch(from).await?;
        let start = from.unwrap_or(head);
        let (sender, revisions) = mpsc::unbounded_channel();
        let task = ReaderTask {
            primary: primary.clone(),
            sequence: RevisionSequence { last: start, repeats: from.is_some(), is_dense },
            start,
            behind_max: head.0 - start.0 + LAG_GROWTH_MAX,
            trusts_progress,
            has_progress: false,
            unanswered: 0,
            counted: None,
            sender,
        };
        let task = AbortOnDropHandle::new(tokio::spawn(Box::pin(task.run(watch))));
        Ok(Self { start, revisions, task })
    }

    pub(super) fn has_more(&self) -> bool {
        !self.revisions.is_empty() || self.revisions.is_closed()
    }

    /// Returns at least one revision or, after the last one, the error that ended the watch. Cancel
    /// safe. Must not be called again after an error.
    pub(super) async fn take(&mut self) -> Result<Vec<RevisionEvents>, Interruption> {
        let mut revisions = Vec::new();
        if self.revisions.recv_many(&mut revisions, REVISIONS_PER_TAKE).await > 0 {
            return Ok(revisions);
        }
        match (&mut self.task).await {
            Ok(Err(interruption)) => Err(interruption),
            Err(error) => Err(Interruption::Unreachable(Message::plain(error))),
        }
    }
}

async fn orders_progress(primary: &WatchedPrimary) -> bool {
    let status = primary.status().await.ok().flatten();
    let version = status.and_then(|status| status.parsed_version());
    version.is_some_and(Version::sends_progress_after_events)
}

struct ReaderTask {
    primary: WatchedPrimary,
    sequence: RevisionSequence,
    start: Revision,
    behind_max: i64,
    trusts_progress: bool,
    /// The server has responded to a progress request on this watch.
    has_progress: bool,
    /// How often a read has substituted for a progress response.
    unanswered: u32,
    /// The revision and key count of the last such read.
    counted: Option<KeyCount>,
    sender: mpsc::UnboundedSender<RevisionEvents>,
}

#[derive(Clone, Copy)]
struct KeyCount {
    revision: Revision,
    count: usize,
}

impl ReaderTask {
    async fn run(mut self, mut watch: Watch) -> Result<Infallible, Interruption> {
        let primary = &self.primary.clone();
        let head_after = |pause| async move {
            tokio::time::sleep(pause).await;
            (Instant::now(), primary.head().await)
        };
        let mut next_head = pin!(head_after(HEAD_READ_INTERVAL));
        let mut silent_reads = 0;
        loop {
            tokio::select! {
                watched = watch.receive() => {
                    silent_reads = 0;
                    if let Err(end) = self.accept(watched) {
                        drop(watch);
                        if let Interruption::Gap { last, .. } = end {
                            primary.check_visible(Revision(last.0 + 1), usize::MAX).await?;
                        }
                        return Err(end);
                    }
                }
                (queried_at, head) = &mut next_head => {
                    let head = head?;
                    primary.progress.send_modify(|progress| progress.note_head(head, queried_at));
                    self.check_progress(&mut watch, head, silent_reads).await?;
                    silent_reads = if head > self.sequence.last { silent_reads + 1 } else { 0 };
                    // Read again sooner, so that an idle prefix does not count as lagging.
                    let needs_read = !self.sequence.is_dense && !self.has_progress;
                    let is_urgent = needs_read && silent_reads == 1;
                    let divisor = if is_urgent { 2 } else { 1 };
                    next_head.set(head_after(HEAD_READ_INTERVAL / divisor));
                }
            }
        }
    }

    fn accept(&mut self, watched: Result<WatchMessage, Failure>) -> Result<(), Interruption> {
        let revisions = match watched {
            Ok(WatchMessage::Events(events)) => self.sequence.accept(events)?,
            Ok(WatchMessage::Progress(revision)) if self.trusts_progress => {
                self.has_progress = true;
                Vec::from_iter(self.sequence.skip_to(revision))
            }
            Ok(WatchMessage::Progress(_)) => Vec::new(),
            Ok(WatchMessage::Compacted(revision)) => {
                return Err(Interruption::NeedsCopy(message![
                    "the primary has compacted its history up to revision {revision}"
                ]));
            }
            Err(Failure::TooLarge(why)) => return Err(Interruption::NeedsCopy(why)),
            Err(failure) => return Err(failure.into()),
        };
        self.deliver(revisions)
    }

    fn deliver(&self, revisions: Vec<RevisionEvents>) -> Result<(), Interruption> {
        let now = Instant::now();
        for group in revisions {
            let payload: usize =
                group.events.iter().map(|event| event.key.len() + event.value.len()).sum();
            self.primary.progress.send_modify(|progress| {
                // Do not count the resent revision: if it filled the buffer, it would close every
                // new watch.
                if group.revision > self.start {
                    progress.note_received(group.revision, group.bytes(), now);
                }
                if group.touches(&self.primary.scope) {
                    progress.last_in_scope = progress.last_in_scope.max(group.revision);
                }
                progress.received_bytes += payload as u64;
            });
            // Dropping the `Reader` aborts this task along with the receiver.
            let _aborted = self.sender.send(group);
        }
        if self.primary.progress.borrow().held_bytes > self.primary.held_bytes_max {
            Err(Interruption::BufferFull)
        } else {
            Ok(())
        }
    }

    /// Checks that the watch is advancing towards `head`, the revision that a read has returned.
    async fn check_progress(
        &mut self,
        watch: &mut Watch,
        head: Revision,
        silent_reads: u32,
    ) -> Result<(), Interruption> {
        let behind = head.0 - self.sequence.last.0;
        if behind <= 0 {
            return Ok(());
        }
        let keys_max = match silent_reads {
            SILENT_READS_EARLY => Some(FEW_KEYS),
            SILENT_READS_MAX => Some(usize::MAX),
            _ => None,
        };
        if let Some(keys_max) = keys_max.filter(|_| self.sequence.is_dense) {
            let next = Revision(self.sequence.last.0 + 1);
            self.primary.check_visible(next, keys_max).await?;
        }
        if silent_reads >= SILENT_READS_MAX {
            return Err(Interruption::NeedsCopy(message![
                "the watch does not deliver revision {head}"
            ]));
        }
        if self.sequence.is_dense {
            return if behind > self.behind_max {
                Err(Interruption::NeedsCopy(message![
                    "the watch has fallen {behind} revisions behind"
                ]))
            } else {
                Ok(())
            };
        }
        if self.trusts_progress && (self.has_progress || self.unanswered < UNANSWERED_MAX) {
            watch.request_progress().await?;
        }
        if !self.has_progress && silent_reads > 0 && self.is_unchanged(head).await? {
            self.unanswered = self.unanswered.saturating_add(1);
            let skipped = self.sequence.skip_to(head);
            self.deliver(Vec::from_iter(skipped))?;
        }
        Ok(())
    }

    /// True if no key of the prefix was written or deleted since the last event.
    async fn is_unchanged(&mut self, head: Revision) -> Result<bool, Interruption> {
        let primary = &self.primary;
        let last = self.sequence.last;
        let compacted =
            || Interruption::NeedsCopy(message!["the primary has compacted revision {last}"]);
        let count = match self.counted {
            Some(KeyCount { revision, count }) if revision == last => count,
            Some(_) | None => primary.count_at(last).await?.ok_or_else(compacted)?,
        };
        let is_same = primary.is_same_at(head, last, count).await?;
        let is_unchanged = is_same.ok_or_else(compacted)?;
        self.counted = is_unchanged.then_some(KeyCount { revision: head, count });
        Ok(is_unchanged)
    }
}
