//! Stream helpers for `check`, `promote` and `switch`: read the checkpoint, wait until a running
//! instance reaches a position, and build the options for writing to the stream briefly.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Revision};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase, SourceTraits};
use etcd_syncer_model::pipeline::plan::CompactionPolicy;
use etcd_syncer_model::pipeline::{HistoryPolicy, liveness_probe, reserved};
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_replica::standby::{EtcdStandby, Leases as _, Standby as _, lock_lease_id};
use etcd_syncer_replica::{LeaseSignal, RevisionMode};
use tokio::time::Instant;

/// How long the checkpoint may stay unchanged before the standby has reached the goal.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for reaching the goal while the checkpoint keeps changing.
const BEHIND_MAX: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(10);
/// The time limit for a requested poll of the primary's users.
const POLLED_WITHIN: Duration = Duration::from_secs(60);
const SIGNAL_CHECK_EVERY: Duration = Duration::from_millis(100);

pub struct StoredCheckpoint {
    pub checkpoint: Checkpoint,
    /// The mod revision of the checkpoint's key.
    pub written_at: i64,
}

pub async fn checkpoint(standby: &mut EtcdStandby, stream: &str) -> Result<Checkpoint, Fatal> {
    Ok(stored_checkpoint(standby, stream).await?.checkpoint)
}

/// Reads the checkpoint of an existing stream. Fails if the standby has been promoted.
pub async fn stored_checkpoint(
    standby: &mut EtcdStandby,
    stream: &str,
) -> Result<StoredCheckpoint, Fatal> {
    let stored = standby.read(&reserved::checkpoint_key(stream)).await;
    let gone = || fatal![Cause::Promoted, "another command has just promoted this standby"];
    let stored = stored?.ok_or_else(gone)?;
    let checkpoint = etcd_syncer_replica::decode_active_checkpoint(&stored.value, Cause::Promoted)?;
    Ok(StoredCheckpoint { checkpoint, written_at: stored.mod_revision })
}

/// Extends an error that exchanged options can cause. With sites, the records decide the direction.
pub fn with_direction_hint(error: Fatal, standby: &ClusterConfig) -> Fatal {
    if standby.topology().is_pair() {
        return error;
    }
    error.with_hint(
        "if that cluster is the one that clients use, the direction is wrong: swap the --primary-* \
         and --standby-* options",
    )
}

/// The traits of the stream's current source, which the checkpoint may not record yet.
pub async fn source_traits(standby: &mut EtcdStandby, stream: &str) -> Result<SourceTraits, Fatal> {
    // The order matters: the instance lowers the signal only after it has changed the checkpoint.
    match etcd_syncer_source::announced_traits(standby, stream).await? {
        Some(traits) => Ok(traits),
        None => Ok(checkpoint(standby, stream).await?.source.traits()),
    }
}

/// Asks the running instance to poll the users, which it does only after it has verified the
/// primary's history. Returns the reason if the instance did not poll.
pub async fn request_poll(
    standby: &mut EtcdStandby,
    stream: &str,
) -> Result<Option<Message>, Fatal> {
    LeaseSignal::Poll.raise(standby, stream).await?;
    let what = "waiting for etcd-syncer to poll the primary's users";
    log_if_slow(what, wait_for_poll(standby, stream)).await
}

async fn wait_for_poll(standby: &mut EtcdStandby, stream: &str) -> Result<Option<Message>, Fatal> {
    let began = Instant::now();
    while LeaseSignal::Poll.renew(standby, stream).await?
        && source_traits(standby, stream).await?.polls_users_and_leases
    {
        if began.elapsed() > POLLED_WITHIN || !standby.is_granted(lock_lease_id(stream)).await? {
            let why = message![
                "the standby is not replicating: no etcd-syncer instance is watching the primary",
                hint = "see `etcd-syncer status`"
            ];
            return Ok(Some(why));
        }
        tokio::time::sleep(SIGNAL_CHECK_EVERY).await;
    }
    Ok(None)
}

/// Asks a watch source to write its checkpoint, which it defers while no key in scope changes.
pub struct CheckpointRequest<'a> {
    stream: &'a str,
    next: Instant,
}

impl<'a> CheckpointRequest<'a> {
    /// The first request is delayed, because a checkpoint that is not deferred arrives by itself.
    pub fn new(stream: &'a str) -> Self {
        let next = Instant::now() + SIGNAL_CHECK_EVERY;
        Self { stream, next }
    }

    /// Sends the request if it is due. The caller's time limit reports a failing standby.
    pub async fn repeat(&mut self, standby: &mut EtcdStandby, checkpoint: &Checkpoint) {
        if Instant::now() < self.next || !checkpoint.source.traits().polls_users_and_leases {
            return;
        }
        self.next = Instant::now() + STALL_TIMEOUT / 2;
        if let Err(failure) = LeaseSignal::Poll.raise(standby, self.stream).await {
            tracing::warn!(%failure, "cannot ask etcd-syncer to write its checkpoint");
        }
    }
}

/// A position in the primary's history that the standby must reach.
#[derive(Clone, Copy)]
pub enum Goal {
    /// Reached when the checkpoint is at this index, or when the instance has acknowledged the
    /// liveness probe with this member id. In the second case, the standby is missing only entries
    /// without a revision.
    Entry(MemberId, RaftIndex),
    Revision(Revision),
}

/// Waits until the standby has reached the goal. Returns the reason if that takes too long.
pub async fn wait_for_goal(
    standby: &mut EtcdStandby,
    stream: &str,
    goal: Goal,
) -> Result<Option<Message>, Fatal> {
    let began = Instant::now();
    let mut last_written_at = 0;
    let mut last_change = began;
    let mut request = CheckpointRequest::new(stream);
    loop {
        let StoredCheckpoint { checkpoint, written_at } =
            stored_checkpoint(standby, stream).await?;
        let is_reached = match goal {
            Goal::Entry(probe, index) => {
                checkpoint.index >= index
                    || standby.is_granted(liveness_probe::ack_lease(probe)).await?
            }
            Goal::Revision(revision) => {
                checkpoint.phase == Phase::Streaming && checkpoint.revision >= revision
            }
        };
        if is_reached {
            return Ok(None);
        }
        // During a snapshot installation the index is constant, but the checkpoint is rewritten.
        if written_at > last_written_at {
            last_written_at = written_at;
            last_change = Instant::now();
        }
        if last_change.elapsed() > STALL_TIMEOUT || began.elapsed() > BEHIND_MAX {
            return Ok(Some(lag_message(&checkpoint, goal)));
        }
        request.repeat(standby, &checkpoint).await;
        tokio::time::sleep(POLL_EVERY).await;
    }
}

fn lag_message(checkpoint: &Checkpoint, goal: Goal) -> Message {
    let positions = match goal {
        Goal::Entry(_, index) => format!("index {}, and the primary at {index}", checkpoint.index),
        Goal::Revision(revision) => {
            format!("revision {}, and the primary at {revision}", checkpoint.revision)
        }
    };
    match checkpoint.phase {
        Phase::Streaming => message![
            "the standby is not catching up: it is at {positions}",
            hint = "check that etcd-syncer is running, with `etcd-syncer status`"
        ],
        Phase::Installing { .. } => message![
            "the standby is not ready: a snapshot of the primary is being installed",
            hint = "see `etcd-syncer status`"
        ],
    }
}

/// Options for writing to an existing stream, with its scope and revision numbering unchanged and
/// the default batch size.
pub fn options(
    standby: &ClusterConfig,
    stream: &str,
    checkpoint: &Checkpoint,
) -> Result<etcd_syncer_replica::ReplicaOptions, Fatal> {
    let scope = checkpoint.checked_scope()?;
    Ok(etcd_syncer_replica::ReplicaOptions {
        stream: stream.to_owned(),
        scope: Arc::new(scope),
        history: HistoryPolicy::Last,
        batch_ops_max: 1_000,
        batch_bytes_max: 1 << 20,
        compaction: CompactionPolicy::None,
        users: None,
        is_configured: false,
        revisions: RevisionMode::Same,
        exact_replay_max: etcd_syncer_replica::FILES_REPLAY_LIMIT,
        check_every: None,
        stray_file: None,
        obeys_resync: false,
        user: standby.user.clone(),
        access: standby.access,
        is_primary_login: false,
        site: standby.site().map(str::to_owned),
    })
}
