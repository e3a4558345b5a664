//! Installs the archive's last state in a standby to which its writes cannot be replayed, as after
//! a gap. The state takes the same way as the snapshot of a surviving member.

use std::cmp::Reverse;
use std::io::{self, BufWriter, Write as _};

use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use etcd_syncer_archive::read::{LastState, LaterWrites, PastState, Reached, Remainder};
use etcd_syncer_archive::{ArchivedUsers, Standing, Timeline};
use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_command::files::temporary_database::TemporaryDatabase;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::Failure;
use etcd_syncer_source::watch::{adopt_checkpoint, install_saved};

use super::recovery_room::Room;
use crate::context::clusters::Clusters;

/// What etcd and the ledger add to one key.
const KEY_BYTES: usize = 96;
/// What the checkpoint and the journal add to a transaction.
const TRANSACTION_BYTES: usize = 2 << 10;

/// A timeline that may end after the standby's revision.
pub(super) struct Candidate {
    pub(super) remainder: Remainder,
    /// `None` if the timeline has no base.
    pub(super) state: Option<LastState>,
    /// True if the state is known to come from the standby's history.
    pub(super) is_related: bool,
}

impl Candidate {
    /// The timeline reaches at least this revision.
    pub(super) fn certain_revision(&self) -> Revision {
        if self.remainder.timeline.is_watch() {
            return Revision(self.remainder.last.0.cast_signed());
        }
        self.state.map(|state| state.base.content.revision).unwrap_or_default()
    }
}

/// The standby's position, as a timeline of its primary counts it.
pub(super) fn index_in(timeline: Timeline, checkpoint: &Checkpoint) -> RaftIndex {
    if timeline.is_watch() {
        RaftIndex(checkpoint.revision.0.unsigned_abs())
    } else {
        index_in_primary(checkpoint)
    }
}

/// The primary's raft index at the checkpoint, or a lower bound of it.
pub(crate) fn index_in_primary(checkpoint: &Checkpoint) -> RaftIndex {
    if checkpoint.source.traits().has_raft_index {
        return checkpoint.index;
    }
    let lead = checkpoint.source.index_lead().unwrap_or_default();
    RaftIndex(checkpoint.revision.0.unsigned_abs().saturating_add_signed(lead))
}

/// False for a standby whose ledger could not show that a state has another history.
pub(super) fn accepts_state(checkpoint: &Checkpoint) -> bool {
    checkpoint.index > Checkpoint::REJOIN_INDEX
        && !checkpoint.is_by_content()
        && !checkpoint.is_marked_diverged()
}

/// The furthest candidate comes first, but one whose state is in doubt only after all others.
pub(super) async fn candidates(
    archive: &LaterWrites,
    checkpoint: &Checkpoint,
) -> Result<Vec<Candidate>, Fatal> {
    let logs = archive.logs_after(index_in_primary(checkpoint)).await?;
    let watches = archive.watches_after(Revision(checkpoint.revision.0 + 1)).await?;
    // An interrupted installation has removed the learner, which names the standby's timeline.
    // Such a standby has no state to lose, and the installation still compares the histories.
    let was_interrupted = !checkpoint.is_consistent() && !checkpoint.source.traits().has_raft_index;
    let mut candidates = Vec::new();
    for remainder in logs.into_iter().chain(watches) {
        let state = archive.last_state(&remainder).await?;
        let may_be_later = match state {
            Some(state) => state.revision_bound > checkpoint.revision,
            // A lower bound of the standby's index would count entries that it has.
            None => remainder.timeline.is_watch() || checkpoint.source.traits().has_raft_index,
        };
        if may_be_later {
            candidates.push(Candidate {
                is_related: was_interrupted || archive.continues_history(remainder.timeline),
                remainder,
                state,
            });
        }
    }
    let rank = |state: LastState| (state.standing == Standing::Trusted, state.revision_bound);
    candidates.sort_by_key(|candidate| Reverse(candidate.state.map(rank)));
    Ok(candidates)
}

/// The users of a state, which are written separately because an installation skips them.
pub(super) fn users_of(past: &PastState, reached: &Reached, state: LastState) -> ArchivedUsers {
    // Until its first poll, a watch has only the users of its base.
    let without_poll =
        if reached.timeline.is_watch() { state.base.content.time } else { reached.time };
    let time = reached.users_until.or(reached.users_polled_at).unwrap_or(without_poll);
    ArchivedUsers { auth: past.state.auth().clone(), polled_at: time, complete_at: time }
}

/// A half-installed state cannot be promoted, so nothing is written unless everything fits.
pub(super) async fn install(
    clusters: &Clusters,
    checkpoint: &Checkpoint,
    past: PastState,
    compacted: &mut Option<i64>,
) -> Result<(), Fatal> {
    let scope = checkpoint.checked_scope()?;
    let standby = clusters.standby().await?;
    let mut room = Room::measure(standby, &scope).await?;
    let replicated = checkpoint.revision;
    let saved = tokio::task::spawn_blocking(move || SavedState::of(&past, &scope, replicated))
        .await
        .map_err(|_| Fatal::panicked())??;

    room.make_for(&[saved.changed_bytes], compacted).await?;
    require_request_fits(clusters, saved.largest_bytes + TRANSACTION_BYTES).await?;

    let mut replica = clusters.continue_stream().await?;
    adopt_checkpoint(&mut replica);
    install_saved(*replica, saved.database.path()).await
}

async fn require_request_fits(clusters: &Clusters, bytes: usize) -> Result<(), Fatal> {
    let standby = clusters.standby().await?;
    let key = reserved::checkpoint_key(&clusters.stream);
    // etcd checks a request's size before its condition, and this condition never holds.
    let probe = Txn::new()
        .when([Compare::version(key.clone(), CompareOp::Less, 0)])
        .and_then([TxnOp::put(key, vec![0; bytes], None)]);
    match standby.cluster().txn(&probe).await {
        Ok(_) => Ok(()),
        Err(Failure::TooLarge(_)) if standby.can_propose(bytes).await => Ok(()),
        Err(Failure::TooLarge(why)) => {
            let enough = (bytes + TRANSACTION_BYTES).next_multiple_of(1 << 10);
            let why = message![why, hint = "set --max-request-bytes={enough} on the standby"];
            Err(Failure::TooLarge(why).into())
        }
        Err(failure) => Err(failure.into()),
    }
}

struct SavedState {
    database: TemporaryDatabase,
    /// The total size of the keys that the standby lacks, and that of the largest one.
    changed_bytes: u64,
    largest_bytes: usize,
}

impl SavedState {
    fn of(past: &PastState, scope: &Scope, replicated: Revision) -> Result<Self, Fatal> {
        let directory = tempfile::env::temp_dir();
        let failed = |error: io::Error| {
            let text = format!("cannot write to TMPDIR ({}): {error}", directory.display());
            Fatal::new(Cause::Failed, text)
        };
        let database = TemporaryDatabase::create_in(&directory).map_err(failed)?;
        let out = BufWriter::new(database.as_file());
        past.write_database(past.state.position().revision, out)
            .and_then(|mut out| out.flush())
            .map_err(failed)?;
        let mut saved = Self { database, changed_bytes: 0, largest_bytes: 0 };
        for (key, meta) in past.state.keys() {
            if meta.modified > replicated && scope.contains(key) {
                let bytes = key.len() + past.value(meta)?.len() + KEY_BYTES;
                saved.changed_bytes += bytes as u64;
                saved.largest_bytes = saved.largest_bytes.max(bytes);
            }
        }
        Ok(saved)
    }
}
