//! Reads the ledger of a stream while the stream goes on. IO.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::claim::{Wanted, ledger_of};
use super::following;
use super::standby::Standby;
use crate::exit::{Exit, Fatal};
use crate::ledger::checkpoint::Checkpoint;
use crate::pipeline::reserved;
use crate::pipeline::resolve::PrimaryState;

/// The primary state at a checkpoint.
#[derive(Debug)]
pub struct RecordedState {
    pub checkpoint: Checkpoint,
    /// As it is stored, which may be in an older format.
    pub record: Bytes,
    /// The standby's revision that wrote it: there the standby's keys are those of the state.
    pub written_at: i64,
    pub state: PrimaryState,
    /// Users whose password the standby does not have.
    pub not_carried: BTreeSet<String>,
}

/// Attempts at reading a ledger that changes meanwhile.
const LOADS_MAX: usize = 5;

/// The primary as a standby knew it at a checkpoint that no longer moves.
pub async fn state_at<S: Standby>(
    standby: &mut S,
    stream: &str,
    checkpoint: &Checkpoint,
    wanted: Wanted,
) -> Result<PrimaryState, Fatal> {
    let loaded = ledger_of(standby, stream, checkpoint, wanted).await?;
    Ok(loaded.state)
}

/// Reads the whole ledger, or only its leases and users.
///
/// # Errors
/// If the standby has no such stream or refuses to be read; with [`Exit::CannotResume`] if the
/// ledger is damaged.
pub async fn known<S: Standby>(
    standby: &mut S,
    stream: &str,
    wanted: Wanted,
) -> Result<RecordedState, Fatal> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let stored = standby.read(&reserved::checkpoint_key(stream)).await;
        let stored = stored?.ok_or_else(|| {
            let message = format!("the standby has no stream {stream:?}: name it with --stream");
            Fatal::new(Exit::CannotTell, message)
        })?;
        let mut checkpoint = following(&stored.value, Exit::CannotTell)?;
        checkpoint.landed_at(stored.mod_revision);
        match ledger_of(standby, stream, &checkpoint, wanted).await {
            Ok(loaded) => {
                return Ok(RecordedState {
                    checkpoint,
                    record: stored.value,
                    written_at: stored.mod_revision,
                    state: loaded.state,
                    not_carried: loaded.ledger.not_carried().clone(),
                });
            }
            // The stream goes on meanwhile, and may have folded records together.
            Err(error) if attempts == LOADS_MAX => return Err(error),
            Err(_) => {}
        }
    }
}
