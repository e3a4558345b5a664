//! Rewrites a stream's checkpoint without claiming the stream: to request a resync from a snapshot,
//! to record that the primary's history has diverged, or to fence a writer that has no lock.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, ToMessage, message};
use etcd_syncer_model::ledger::checkpoint::{self, Checkpoint, Holder};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::backoff::Backoff;

use crate::standby::{EtcdStandby, Failure, Guard, Standby, Transaction, TxnOutcome};
use crate::unreadable_checkpoint_hint;

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ResyncError {
    Standby(#[from] Failure),
    #[error(transparent)]
    Other(#[from] Fatal),
}

impl ToMessage for ResyncError {
    fn to_message(&self) -> Message {
        match self {
            Self::Standby(failure) => message!["cannot query the standby: ", failure],
            Self::Other(fatal) => fatal.to_message(),
        }
    }
}

impl ResyncError {
    pub fn cause(&self) -> Cause {
        match self {
            Self::Standby(Failure::Refused(_)) => Cause::StandbyRefuses,
            Self::Standby(_) => Cause::Failed,
            Self::Other(fatal) => fatal.cause,
        }
    }
}

/// Attempts while another process keeps advancing the checkpoint.
const ATTEMPTS_MAX: u32 = 50;
const FIRST_WAIT: Duration = Duration::from_millis(5);
const LONGEST_WAIT: Duration = Duration::from_millis(200);

/// Marks the stream for a resync: the next instance compares a snapshot of the primary with the
/// standby's keys. This fences a running instance. Until the snapshot arrives, the standby can
/// still be promoted. Returns the previous checkpoint.
///
/// # Errors
/// [`ResyncError`]. Nothing was changed, unless a response was lost. Safe to repeat.
pub async fn resync(mut standby: EtcdStandby, stream: &str) -> Result<Checkpoint, ResyncError> {
    standby.cluster().find_reachable_endpoint().await?;
    mark_for_resync(&mut standby, stream, None).await
}

/// Fails as `resync` would for this stream, but changes nothing.
pub async fn check<S: Standby>(standby: &mut S, stream: &str) -> Result<(), ResyncError> {
    let found = rewrite(standby, stream, |_| false).await?;
    require_snapshots(&found, stream)
}

fn require_snapshots(checkpoint: &Checkpoint, stream: &str) -> Result<(), ResyncError> {
    match checkpoint.scope.mode.traits().foreign_primary {
        Some(_) => Err(fatal![
            Cause::Usage,
            "stream {stream:?} replicates ZooKeeper, which has no snapshots",
            hint = "use `etcd-syncer check --repair`"
        ]
        .into()),
        None => Ok(()),
    }
}

/// Like `resync`, for any `Standby`. `holder` is set if the caller holds the lock.
pub async fn mark_for_resync<S: Standby>(
    standby: &mut S,
    stream: &str,
    holder: Option<&Holder>,
) -> Result<Checkpoint, ResyncError> {
    change(standby, stream, holder, Checkpoint::request_resync).await
}

/// Records that the primary's history has diverged from the standby's. The standby is not modified
/// until an operator runs [`resync`].
pub async fn mark_diverged<S: Standby>(
    standby: &mut S,
    stream: &str,
    holder: &Holder,
) -> Result<Checkpoint, ResyncError> {
    change(standby, stream, Some(holder), Checkpoint::mark_diverged).await
}

/// Like `mark_diverged`, for a caller without the lock. Changes nothing unless `is_disproved`
/// accepts the checkpoint, which may have been replaced since the caller found its evidence.
/// Returns true if this call has marked it.
pub async fn mark_diverged_if<S: Standby>(
    standby: &mut S,
    stream: &str,
    is_disproved: impl Fn(&Checkpoint) -> bool,
) -> Result<bool, ResyncError> {
    let must_mark = |found: &Checkpoint| !found.is_marked_diverged() && is_disproved(found);
    let edit = |checkpoint: &mut Checkpoint| {
        let must_mark = must_mark(checkpoint);
        checkpoint.mark_diverged();
        must_mark
    };
    Ok(must_mark(&rewrite(standby, stream, edit).await?))
}

/// Fences the process that writes the stream. While it keeps advancing the checkpoint, there is no
/// time to load the ledger. `holder` is set if the caller holds the lock.
pub async fn fence_writer<S: Standby>(
    standby: &mut S,
    stream: &str,
    holder: Option<&Holder>,
) -> Result<Checkpoint, ResyncError> {
    change(standby, stream, holder, |_| {}).await
}

async fn change<S: Standby>(
    standby: &mut S,
    stream: &str,
    holder: Option<&Holder>,
    apply: impl Fn(&mut Checkpoint),
) -> Result<Checkpoint, ResyncError> {
    let edit = |checkpoint: &mut Checkpoint| {
        apply(checkpoint);
        checkpoint.holder = holder.cloned();
        true
    };
    rewrite(standby, stream, edit).await
}

/// Stores the edited checkpoint if `edit` returns true. Returns the previous checkpoint.
async fn rewrite<S: Standby>(
    standby: &mut S,
    stream: &str,
    edit: impl Fn(&mut Checkpoint) -> bool,
) -> Result<Checkpoint, ResyncError> {
    let key = reserved::checkpoint_key(stream);
    let mut backoff = Backoff::new(FIRST_WAIT, LONGEST_WAIT);
    for _ in 0..ATTEMPTS_MAX {
        let stored = standby.read(&key).await?;
        let stored = stored.ok_or_else(|| {
            fatal![
                Cause::Failed,
                "the standby has no checkpoint for stream {stream:?}, so there is nothing to \
                 resync",
                hint = "specify the stream with --stream"
            ]
        })?;
        let found = Checkpoint::decode(&stored.value).map_err(|why| {
            if why == checkpoint::CheckpointError::Promoted {
                fatal![
                    Cause::Failed,
                    "this cluster was promoted, so stream {stream:?} has ended and there is \
                     nothing to resync"
                ]
            } else {
                fatal![
                    Cause::ForeignCheckpoint,
                    "cannot read the checkpoint of stream {stream:?}: {why}",
                    hint = unreadable_checkpoint_hint(stream)
                ]
            }
        })?;
        let mut marked = found.clone();
        if !edit(&mut marked) {
            return Ok(found);
        }
        if marked.resync {
            require_snapshots(&found, stream)?;
        }
        marked.writer = fastrand::u64(1..);
        marked.batch = 0;
        let transaction = Transaction {
            replaces: Some(stored.value),
            is_link: false,
            links: Vec::new(),
            guard: Guard::WrittenAt(stored.mod_revision),
            checkpoint_key: key.clone(),
            checkpoint: marked.encode().into(),
            writes: Vec::new(),
        };
        match standby.write(&transaction).await? {
            TxnOutcome::Applied(_) => return Ok(found),
            TxnOutcome::GuardFailed | TxnOutcome::Partial { .. } | TxnOutcome::Unconfirmed => {
                tokio::time::sleep(backoff.next_wait()).await;
            }
        }
    }
    Err(fatal![
        Cause::Failed,
        "the checkpoint changed {ATTEMPTS_MAX} times during the resync",
        hint = "stop this stream's instances, then run the command again"
    ]
    .into())
}
