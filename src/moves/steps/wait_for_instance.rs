//! Waits until a running instance has written everything that it received from a lost primary.
//! `promote` calls this before it takes over the stream.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_command::old_primary::primary_status::PrimaryStatus;
use etcd_syncer_command::stream::wait_for_stream::{
    StoredCheckpoint, checkpoint, stored_checkpoint,
};
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::standby::{EtcdStandby, Leases as _, lock_lease_id};
use tokio::time::Instant;

/// A checkpoint that has not changed for this long includes everything that the instance buffered.
const IDLE_FOR: Duration = Duration::from_secs(1);
/// The checkpoint must also be unchanged for this many polls: a standby that is slow for this
/// command also delays the instance's signal.
const IDLE_POLLS: u32 = 5;
const POLL_EVERY: Duration = Duration::from_millis(100);
/// A checkpoint that keeps changing for this long indicates a running primary, unless the primary
/// is known to be lost.
const PROGRESS_MAX: Duration = Duration::from_secs(10);
/// How long the standby may stay unchanged while the instance signals that it has more to write.
const BUSY_MAX: Duration = Duration::from_secs(60);
/// The time limit for writing the backlog of a lost primary.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(600);

/// Notices that the instance is changing users. The checkpoint stands still meanwhile, for minutes
/// if the standby has many passwords to hash.
struct AuthProgress {
    revision: Option<u64>,
    polled_at: Instant,
    changed_at: Instant,
}

impl AuthProgress {
    /// Each poll is an entry in the standby's log.
    const POLL_EVERY: Duration = Duration::from_secs(10);

    async fn poll_if_due(&mut self, standby: &EtcdStandby) {
        if self.polled_at.elapsed() < Self::POLL_EVERY {
            return;
        }
        match standby.cluster().auth_status().await {
            Ok(status) => {
                let revision = status.map(|(_, revision)| revision);
                if self.revision.is_some() && revision > self.revision {
                    self.changed_at = Instant::now();
                }
                self.revision = self.revision.max(revision);
            }
            Err(failure) => tracing::warn!(%failure, "cannot read the standby's auth revision"),
        }
        self.polled_at = Instant::now();
    }
}

/// Asks the instance to merge its backlog, and waits until the instance has finished or the
/// checkpoint stops changing. Returns the checkpoint's index.
pub(crate) async fn wait_until_idle(
    standby: &mut EtcdStandby,
    stream: &str,
    primary: &PrimaryStatus,
    force: bool,
) -> Result<RaftIndex, Fatal> {
    let started = Instant::now();
    let is_lost = !primary.members.is_empty() && !primary.accepts_writes();
    let mut last_written_at = 0;
    let mut last_change = started;
    let mut last_busy = started;
    let mut idle_polls = 0;
    let mut auth = AuthProgress { revision: None, polled_at: started, changed_at: started };
    loop {
        idle_polls += 1;
        if request_merging(standby, stream).await {
            last_busy = Instant::now();
            idle_polls = 0;
        }
        let is_drained = is_drained(standby, stream).await;
        let StoredCheckpoint { checkpoint, written_at } =
            stored_checkpoint(standby, stream).await?;
        if written_at != last_written_at {
            last_written_at = written_at;
            last_change = Instant::now();
            idle_polls = 0;
        }
        let is_idle = last_change.max(last_busy).elapsed() >= IDLE_FOR && idle_polls >= IDLE_POLLS;
        if is_drained || is_idle || (force && started.elapsed() >= PROGRESS_MAX) {
            return Ok(checkpoint.index);
        }
        auth.poll_if_due(standby).await;
        if last_change.max(auth.changed_at).elapsed() >= BUSY_MAX {
            return Err(fatal![
                Cause::Failed,
                "an instance has buffered entries of the primary, but has written none for \
                 {BUSY_MAX:?}",
                hint = "see `etcd-syncer status` and run this command again, or pass --force and \
                        lose those entries"
            ]);
        }
        if started.elapsed() >= BACKLOG_TIMEOUT
            || (!is_lost && last_change > last_busy + PROGRESS_MAX)
        {
            return Err(fatal![
                Cause::Failed,
                "replication has not stopped: the primary accepts writes, or etcd-syncer is still \
                 writing buffered entries",
                hint = "pass the members of a lost primary with --primary-endpoints to wait for \
                        those entries, or pass --force and lose all later writes"
            ]);
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// True if no instance holds the lock, or the holder signals that it has written everything. After
/// a failure, the caller judges by the checkpoint alone.
async fn is_drained(standby: &mut EtcdStandby, stream: &str) -> bool {
    let leases = [lock_lease_id(stream), LeaseSignal::Drained.lease(stream)];
    let found = standby.query_leases(&leases).await;
    matches!(found.as_deref(), Ok([None, _] | [_, Some(_)]))
}

/// True if a running instance is finishing the half-installed snapshot, or has just finished it.
pub(crate) async fn is_being_completed(
    standby: &mut EtcdStandby,
    stream: &str,
) -> Result<bool, Fatal> {
    let started = Instant::now();
    while started.elapsed() < 2 * IDLE_FOR {
        if LeaseSignal::Busy.is_raised(standby, stream).await?
            || checkpoint(standby, stream).await?.is_consistent()
        {
            return Ok(true);
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    Ok(false)
}

/// Asks the instance to merge its backlog. Returns true if the instance signals that it has more to
/// write. A failure does not abort a promotion, because the caller polls again.
pub(crate) async fn request_merging(standby: &mut EtcdStandby, stream: &str) -> bool {
    let signalling = async {
        LeaseSignal::Hurry.raise(standby, stream).await?;
        LeaseSignal::Busy.is_raised(standby, stream).await
    };
    signalling.await.unwrap_or_else(|failure| {
        tracing::warn!(%failure, "cannot signal etcd-syncer to merge its backlog");
        false
    })
}
