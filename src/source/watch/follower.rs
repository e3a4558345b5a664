//! The main loop of the watch source: keeps a watch open from the mirror's revision, reopens it
//! after errors, and sends the resulting updates to the replica. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::text::{ToMessage as _, message};
use etcd_syncer_config::WatchSettings;
use etcd_syncer_model::pipeline::plan::Update;
use etcd_syncer_model::pipeline::resolve::Change;
use etcd_syncer_net::backoff::Backoff;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::audit::Audit;
use super::events::RevisionEvents;
use super::leases::{self, Ttls};
use super::{IdleScope, Interruption, Mirror, Reader, UserPoller, WatchedPrimary};

/// How long a revision may be delayed by fetching the TTLs of its leases.
const TTL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a resumed watch may take to resend the events of the mirror's revision.
const RESEND_TIMEOUT: Duration = Duration::from_secs(15);
/// A full copy is used when the standby is missing more keys than this, and more than
/// `CATCH_UP_KEYS_PER_REVISION` for each revision that `--watch-catch-up-max` allows.
const CATCH_UP_KEYS: usize = 100_000;
const CATCH_UP_KEYS_PER_REVISION: usize = 10;
const FLUSH_CHECK_EVERY: Duration = Duration::from_millis(100);
const FIRST_WAIT: Duration = Duration::from_millis(50);
const LONGEST_WAIT: Duration = Duration::from_secs(2);

pub struct Follower<'a> {
    pub(super) primary: &'a WatchedPrimary,
    pub(super) options: WatchSettings,
    pub(super) mirror: Mutex<Mirror>,
    idle: Mutex<IdleScope>,
    updates: mpsc::UnboundedSender<Vec<Update>>,
    /// The maximum index while the primary has auth enabled, but its users have not been read.
    pub(super) auth_from: watch::Sender<RaftIndex>,
}

impl<'a> Follower<'a> {
    pub fn new(
        primary: &'a WatchedPrimary,
        options: WatchSettings,
        mirror: Mirror,
        idle: IdleScope,
        updates: mpsc::UnboundedSender<Vec<Update>>,
        auth_from: watch::Sender<RaftIndex>,
    ) -> Self {
        let mirror = Mutex::new(mirror);
        Self { primary, options, mirror, idle: Mutex::new(idle), updates, auth_from }
    }

    /// Replicates until an error that reopening the watch cannot fix. `reader` is the watch that
    /// was open during a copy, if any.
    pub async fn run(self, reader: Option<Reader>, users: &mut UserPoller) -> Interruption {
        self.publish_auth();
        self.flush();
        let end = tokio::select! {
            end = self.watch(reader) => end,
            end = self.poll(users) => end,
            never = self.flush_when_due() => match never {},
        };
        self.flush();
        end
    }

    async fn flush_when_due(&self) -> Infallible {
        loop {
            sleep(FLUSH_CHECK_EVERY).await;
            let progress = &self.primary.progress;
            if self.idle.lock().is_due(&progress.borrow(), Instant::now()) {
                self.flush();
            }
        }
    }

    /// Sends the deferred updates.
    fn flush(&self) {
        let updates = self.idle.lock().release(Vec::new());
        self.forward(updates);
    }

    pub(super) fn mirror(&self) -> MutexGuard<'_, Mirror> {
        self.mirror.lock()
    }

    pub(super) fn send(&self, updates: impl FnOnce(&mut Mirror) -> Vec<Update>) {
        let updates = updates(&mut self.mirror());
        if !updates.is_empty() {
            let updates = self.idle.lock().release(updates);
            self.forward(updates);
        }
    }

    fn forward(&self, updates: Vec<Update>) {
        let progress = &self.primary.progress;
        let deferred = self.idle.lock().range();
        progress.send_modify(|progress| {
            if let Some(previous) = progress.deferred
                && deferred.is_none()
            {
                progress.released = previous.last;
            }
            progress.deferred = deferred;
        });
        if updates.is_empty() {
            return;
        }
        if let Some(last) = updates.iter().rfind(|update| update.change.has_auth_changes()) {
            progress.send_modify(|progress| progress.users_changed = last.position.index);
        }
        // A replica that has stopped reports the reason itself.
        let _ended = self.updates.send(updates);
    }

    async fn watch(&self, mut reader: Option<Reader>) -> Interruption {
        let progress = &self.primary.progress;
        let mut backoff = Backoff::new(FIRST_WAIT, LONGEST_WAIT);
        let mut last_gap = None;
        loop {
            let Err(end) = self.session(reader.take()).await;
            let is_gap = matches!(end, Interruption::Gap { .. });
            if progress.borrow().verified.is_some() {
                backoff.reset();
            }
            if is_gap || progress.borrow().error.is_none() {
                tracing::warn!(reason = %end, "the watch was interrupted");
            }
            progress.send_modify(|progress| {
                progress.interruptions += u64::from(progress.error.is_none());
                progress.gaps += u64::from(is_gap);
                progress.verified = None;
                progress.error = Some(end.to_message());
            });
            match end {
                Interruption::BufferFull => {
                    let half = self.primary.held_bytes_max / 2;
                    // `self.primary` keeps the sender alive, so this returns only when the buffer
                    // has drained.
                    drop(
                        progress.subscribe().wait_for(|progress| progress.held_bytes <= half).await,
                    );
                }
                Interruption::Gap { last, .. } if last_gap.replace(last) == Some(last) => {
                    return end;
                }
                Interruption::Gap { .. }
                | Interruption::Unreachable(_)
                | Interruption::NoWatch(_)
                | Interruption::Refused(_) => {
                    self.primary.cluster.switch_endpoint();
                    sleep(backoff.next_wait()).await;
                }
                Interruption::File(_)
                | Interruption::Snapshot(_)
                | Interruption::Namespace(_)
                | Interruption::AuthEnabled
                | Interruption::NeedsCopy(_)
                | Interruption::NewHistory(_)
                | Interruption::OtherCluster { .. } => return end,
            }
        }
    }

    /// Opens one watch and processes its events until it fails.
    async fn session(&self, reader: Option<Reader>) -> Result<Infallible, Interruption> {
        let primary = self.primary;
        let replicated = self.mirror().revision();
        let queried_at = Instant::now();
        let mut reader = reader.filter(|reader| reader.start <= replicated);
        let head = primary.head().await;
        if head.is_err() {
            // The watch that was open during a copy may have buffered the last revisions of a lost
            // primary.
            while let Some(reader) = reader.as_mut().filter(|reader| reader.has_more()) {
                self.accept(reader.take().await?).await?;
            }
        }
        let head = head?;
        if head < replicated {
            return Err(Interruption::NewHistory(
                message![
                    "the primary is at revision {head}, but the standby has replicated revision \
                     {replicated}"
                ]
                .with_id("history-lower-revision"),
            ));
        }
        primary.check_history().await?;
        primary.progress.send_modify(|progress| progress.note_head(head, queried_at));
        let mut reader = match reader {
            Some(reader) => reader,
            None => self.resume(replicated, head).await?,
        };
        primary.progress.send_modify(|progress| progress.error = None);
        tracing::info!(
            revision = %replicated,
            endpoint = primary.cluster.endpoint(),
            "watching the primary"
        );
        // Before 3.4.36 and 3.5.18, etcd loses deletions if a compaction occurs while a watch
        // catches up. Only the key count reveals that.
        while self.mirror().revision() < head || !self.check_key_count(primary).await? {
            self.accept(reader.take().await?).await?;
        }
        primary.progress.send_modify(|progress| progress.verified = Some(head));
        self.flush();
        if self.mirror().position().index.0 == 0 {
            // Send an empty update, so that the stream of an empty primary also counts as started.
            self.send(|mirror| vec![mirror.update(Change::default())]);
        }
        loop {
            self.accept(reader.take().await?).await?;
        }
    }

    /// Opens a watch at the mirror's revision, and verifies that the resent events of that
    /// revision, and all keys in scope, match the mirror.
    async fn resume(&self, replicated: Revision, head: Revision) -> Result<Reader, Interruption> {
        let primary = self.primary;
        let behind = head.0 - replicated.0;
        if behind.unsigned_abs() > self.options.catch_up_max as u64 {
            return Err(Interruption::NeedsCopy(message![
                "the standby is {behind} revisions behind, more than --watch-catch-up-max"
            ]));
        }
        // No key is known yet, so a count or an audit would walk all keys in one request.
        if replicated.0 <= 1 && behind > 0 && primary.is_large().await? {
            let why = "the standby is empty, and the primary's database is not small";
            return Err(Interruption::NeedsCopy(why.into()));
        }
        let landmarks = self.mirror().keys.landmarks();
        primary.landmarks.send_replace(landmarks);
        // A few revisions can contain a whole database. A watch would buffer it in memory that the
        // allocator does not return; a copy goes through a file.
        if behind > 0
            && let Some(keys) = primary.count_at(head).await?
        {
            let missing = keys.saturating_sub(self.mirror().keys.len());
            let allowed = CATCH_UP_KEYS_PER_REVISION.saturating_mul(self.options.catch_up_max);
            if missing > allowed.max(CATCH_UP_KEYS) {
                return Err(Interruption::NeedsCopy(message![
                    "the standby is missing {missing} keys, too many to catch up with a watch"
                ]));
            }
        }
        // A compaction at a revision drops that revision's deletions, and a watched prefix may have
        // no event there.
        let previous = Revision(replicated.0 - 1);
        if !primary.sees_all_keys() || !primary.has_revision(previous).await? {
            Audit::new(primary).finish(primary, &self.mirror).await?;
            return Reader::open(primary, Some(replicated)).await;
        }
        let mut reader = Reader::open(primary, Some(replicated)).await?;
        let revisions = timeout(RESEND_TIMEOUT, reader.take()).await.unwrap_or(Ok(Vec::new()))?;
        let repeated = revisions.first().filter(|first| first.revision == replicated);
        let is_same =
            repeated.map(|repeated| self.mirror().matches_last_revision(repeated, &primary.scope));
        if is_same == Some(true) {
            // Large reads would delay the watch on a shared connection.
            Audit::new(primary).finish(&primary.with_own_connection(), &self.mirror).await?;
            self.accept(revisions).await?;
            return Ok(reader);
        }
        if is_same.is_none() {
            drop(reader);
            primary.check_visible(replicated, usize::MAX).await?;
        }
        Err(if is_same.is_some() && primary.has_revision(previous).await? {
            Interruption::NewHistory(
                message!["revision {replicated} has different events on the primary"]
                    .with_id("history-other-events"),
            )
        } else {
            Interruption::NeedsCopy(message![
                "the primary no longer has the events of revision {replicated}"
            ])
        })
    }

    async fn accept(&self, mut revisions: Vec<RevisionEvents>) -> Result<(), Interruption> {
        let replicated = self.mirror().revision();
        revisions.retain(|group| group.revision > replicated);
        let ttls = self.ttls(&revisions).await;
        let confirmed = self.primary.keep_confirmed(&mut revisions).await;
        let sees_all_keys = self.primary.sees_all_keys();
        let advance = |events| self.mirror().advance(events, &ttls, sees_all_keys);
        let updates = revisions.iter().map(advance).collect();
        let bytes = revisions.iter().map(RevisionEvents::bytes).sum();
        let updates = if self.primary.progress.borrow().may_defer {
            self.idle.lock().push(updates, bytes, Instant::now())
        } else {
            self.idle.lock().release(updates)
        };
        self.forward(updates);
        confirmed
    }

    /// Returns no TTLs if the primary does not respond in time. The keys are replicated anyway, as
    /// they may be the last writes of a lost primary.
    async fn ttls(&self, revisions: &[RevisionEvents]) -> Ttls {
        let leases = {
            let mirror = self.mirror();
            leases::possibly_keyless(&mirror.keys, &mirror.leases, revisions)
        };
        if leases.is_empty() {
            return Ttls::new();
        }
        match timeout(TTL_TIMEOUT, self.primary.cluster.granted_ttls(leases)).await {
            Ok(Ok(ttls)) => ttls,
            Ok(Err(_)) | Err(_) => {
                tracing::debug!(
                    "cannot read lease TTLs from the primary, retrying at the next poll"
                );
                Ttls::new()
            }
        }
    }
}
