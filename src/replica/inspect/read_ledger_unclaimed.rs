//! Reads a stream's ledger without claiming the stream, for commands that run while an instance is
//! replicating.

use std::collections::BTreeSet;

use bytes::Bytes;
use etcd_syncer_base::etcd::pager::Landmarks;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::ledger::{Ledger, Loaded};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::{AuthState, PrimaryState};

use super::{LedgerParts, load_ledger};
use crate::decode_active_checkpoint;
use crate::standby::Standby;

/// The primary state at a checkpoint.
#[derive(Debug)]
pub struct RecordedState {
    pub checkpoint: Checkpoint,
    /// The stored bytes of the checkpoint, which may be in an older format.
    pub record: Bytes,
    /// The checkpoint's mod revision. At this standby revision, the keys match `state`.
    pub written_at: i64,
    pub state: PrimaryState,
    /// The landmarks cover all keys of the primary, even if `state` has only the leased ones.
    pub landmarks: Landmarks,
    ledger: Ledger,
}

impl RecordedState {
    /// Users whose passwords could not be replicated.
    pub fn unreplicated_passwords(&self) -> &BTreeSet<String> {
        self.ledger.unreplicated_passwords()
    }

    pub(super) fn into_loaded(self) -> Loaded {
        Loaded { state: self.state, ledger: self.ledger, landmarks: self.landmarks }
    }
}

/// Attempts to read a ledger that is being modified.
const LOADS_MAX: usize = 5;

/// Loads the primary state at a checkpoint that is no longer advancing.
pub async fn state_at<S: Standby>(
    standby: &mut S,
    stream: &str,
    checkpoint: &Checkpoint,
    wanted: LedgerParts,
) -> Result<PrimaryState, Fatal> {
    let loaded = load_ledger(standby, stream, checkpoint, wanted, None).await?;
    Ok(loaded.state)
}

/// Like [`state_at`], for the users and roles, and the users whose passwords were not replicated.
pub async fn auth_at<S: Standby>(
    standby: &mut S,
    stream: &str,
    checkpoint: &Checkpoint,
) -> Result<(AuthState, BTreeSet<String>), Fatal> {
    let loaded = load_ledger(standby, stream, checkpoint, LedgerParts::Leases, None).await?;
    Ok((loaded.state.auth().clone(), loaded.ledger.unreplicated_passwords().clone()))
}

/// Reads the current checkpoint and its ledger: all of it, or only leases and users.
///
/// # Errors
/// If the standby has no such stream or rejects the reads; with [`Cause::LedgerDamaged`] if the
/// ledger is damaged.
pub async fn read_recorded_state<S: Standby>(
    standby: &mut S,
    stream: &str,
    wanted: LedgerParts,
) -> Result<RecordedState, Fatal> {
    read_since(standby, stream, wanted, None).await
}

pub(super) async fn read_since<S: Standby>(
    standby: &mut S,
    stream: &str,
    wanted: LedgerParts,
    mut earlier: Option<Loaded>,
) -> Result<RecordedState, Fatal> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let stored = standby.read(&reserved::checkpoint_key(stream)).await;
        let stored = stored?.ok_or_else(|| {
            fatal![
                Cause::CannotTell,
                "the standby has no stream {stream:?}",
                hint = "specify the stream with --stream"
            ]
        })?;
        let mut checkpoint = decode_active_checkpoint(&stored.value, Cause::CannotTell)?;
        checkpoint.note_committed_at(stored.mod_revision);
        match load_ledger(standby, stream, &checkpoint, wanted, earlier.take()).await {
            Ok(loaded) => {
                return Ok(RecordedState {
                    checkpoint,
                    record: stored.value,
                    written_at: stored.mod_revision,
                    state: loaded.state,
                    landmarks: loaded.landmarks,
                    ledger: loaded.ledger,
                });
            }
            // The running instance may have folded ledger records during the read, so retry.
            Err(error) if attempts == LOADS_MAX => return Err(error),
            Err(_) => {}
        }
    }
}
