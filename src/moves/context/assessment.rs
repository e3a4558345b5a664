//! `Assessment`, the state of both clusters that `promote` and `switch` start from, and the errors
//! for a standby that cannot be promoted. Only `require_free_space` does I/O.

use etcd_client::AlarmType;
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, Escape as _, Message, Side, message};
use etcd_syncer_command::old_primary::primary_status::PrimaryStatus;
use etcd_syncer_config::Fencing;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase, Promotion};
use etcd_syncer_replica::StoredRecord;
use etcd_syncer_replica::standby::Leases;

use super::clusters::{Clusters, replay_unfinished};
use super::lost_contact::LostContact;
use crate::step_order_and_deadlines::Start;

/// The facts gathered before anything is changed.
#[derive(Debug)]
pub struct Assessment {
    pub cluster: ClusterId,
    /// Its `frozen` field is cleared if the primary is no longer frozen, unless the standby is
    /// open.
    pub checkpoint: Checkpoint,
    /// A promotion that has already started, and the guard for writing its record.
    pub promotion: Option<StoredRecord<Promotion>>,
    pub primary: PrimaryStatus,
    /// The members that respond are still at the standby's freeze, and have nothing to recover.
    /// Unless they have a quorum, the others may have been unfrozen.
    pub are_survivors_frozen: bool,
    /// A failover is meant to fence the primary, and no instance holds the lock.
    pub is_unguarded: bool,
    /// Only some keys move, and their clients are stopped. A comparison of those keys then replaces
    /// the freeze, and the primary keeps serving the others.
    pub moves_stopped_keys: bool,
    /// The time to record for this choice of a primary.
    pub chosen_at: u64,
    /// See [`etcd_syncer_roles::Survey::repeats_blindly`].
    pub repeats_blindly: bool,
    /// See [`etcd_syncer_roles::Survey::has_leftover_freeze`].
    pub has_leftover_freeze: bool,
    /// Zero unless this is a failover, and no member vouches for the primary's last revision.
    pub lost_contact: LostContact,
}

impl Assessment {
    pub(crate) fn start(&self) -> Start {
        match &self.promotion {
            None => Start::Replicating,
            Some(stored) if stored.record.is_open() => Start::Open,
            Some(_) => Start::Fenced,
        }
    }

    /// True if an earlier command has opened the standby for clients.
    pub(crate) fn is_open(&self) -> bool {
        self.start() == Start::Open
    }

    /// True if a freeze or a comparison has shown that nothing is left to recover.
    pub(crate) fn has_every_write(&self) -> bool {
        self.checkpoint.frozen.is_some() || self.moves_stopped_keys
    }

    /// True if the primary accepts writes, and is not meant to keep serving other keys.
    pub(crate) fn has_rival(&self, fencing: Fencing) -> bool {
        self.primary.accepts_writes() && self.replaces_primary(fencing)
    }

    /// False if the primary is meant to keep serving the keys that the stream does not have.
    pub(crate) fn replaces_primary(&self, fencing: Fencing) -> bool {
        fencing.applies_to(&self.checkpoint.scope) || self.checkpoint.scope.has_all_keys()
    }

    /// True if the primary was emptied or restored since the checkpoint.
    pub(crate) fn has_other_history(&self) -> bool {
        let mut statuses = self.primary.statuses();
        statuses.any(|status| status.is_of_other_history(&self.checkpoint))
    }

    /// True if the members that respond rule out that others have accepted many more writes.
    pub(crate) fn knows_last_revision(&self) -> bool {
        let is_representative = self.primary.has_quorum() || self.primary.writability().is_known();
        let is_same_history = !self.has_other_history()
            && self.primary.revision() >= Some(self.checkpoint.revision.0);
        self.checkpoint.frozen.is_some() || is_representative && is_same_history
    }

    /// The number of entries that a surviving member has and the standby is missing.
    pub fn missing(&self) -> Option<u64> {
        self.missing_after(&self.checkpoint)
    }

    /// The number of entries by which the primary was ahead when the checkpoint was written.
    pub fn backlog(&self) -> Option<u64> {
        backlog(&self.checkpoint).filter(|_| !self.moves_stopped_keys)
    }

    /// True if a leader's snapshot was being installed when the checkpoint was written.
    pub fn has_unfinished_snapshot(&self) -> bool {
        self.checkpoint.phase != Phase::Streaming
            && self.checkpoint.source.traits().waits_for_snapshots
    }

    pub(crate) fn missing_after(&self, checkpoint: &Checkpoint) -> Option<u64> {
        if self.moves_stopped_keys {
            return Some(0);
        }
        if self.promotion.is_some() || self.are_survivors_frozen {
            return None;
        }
        let ahead =
            self.primary.statuses().map(|status| status.ahead_of(checkpoint).unwrap_or_default());
        ahead.max()
    }
}

/// `None` if the checkpoint records no backlog, or if the primary is frozen: entries after the
/// freeze have no effect.
pub(crate) fn backlog(checkpoint: &Checkpoint) -> Option<u64> {
    (checkpoint.frozen.is_none() && checkpoint.backlog > 0).then_some(checkpoint.backlog)
}

pub(crate) fn split_brain() -> Fatal {
    fatal![
        Cause::Failed,
        "SPLIT BRAIN: the promoted standby and the old primary both accept writes",
        hint = "stop the old primary's members, or freeze it with ",
        Command::syncer("promote --fence-primary")
    ]
    .with_id("split-brain")
}

pub fn unguarded_warning() -> Message {
    message![
        "no instance of this stream is active at the moment, and without one NOTHING WILL FREEZE \
         a primary that returns",
        hint = "unless etcd-syncer is starting or changing its direction, start it with a working \
                login"
    ]
}

/// The warning for a standby that is promoted with a half-installed snapshot.
pub(crate) const HALF_INSTALLED_WARNING: &str =
    "A SNAPSHOT IS HALF INSTALLED: some keys are older than others, and leases may be missing";

/// Fails if the standby is out of space. Nothing can be written then, and a running instance may
/// still have buffered entries that did not fit.
pub(crate) async fn require_free_space<S: Leases>(standby: &mut S) -> Result<(), Fatal> {
    let wait = "if etcd-syncer is running, wait until it has written its buffered entries \
                (`etcd-syncer status`), then run this command again";
    let error = out_of_space(&standby.alarms().await?);
    error.map_or(Ok(()), |error| Err(error.with_hint(wait)))
}

pub(crate) fn out_of_space(alarms: &[(MemberId, AlarmType)]) -> Option<Fatal> {
    let (member, _) = alarms.iter().find(|(_, kind)| *kind == AlarmType::Nospace)?;
    Some(fatal![
        Cause::StandbyRefuses,
        "member {member} of the standby is out of space",
        hint =
            "compact and defragment it or raise --quota-backend-bytes, then clear the alarm with ",
        Command::etcdctl(Side::Standby, "alarm disarm")
    ])
}

/// The error for a checkpoint that is not [promotable](Checkpoint::is_promotable).
pub(crate) fn not_promotable(checkpoint: &Checkpoint, clusters: &Clusters) -> Fatal {
    if !checkpoint.is_rejoining() {
        return half_installed(checkpoint, clusters);
    }
    fatal![
        Cause::CannotResume,
        "the standby has not finished its rejoin, and may lack EVERY WRITE since it was last the \
         primary",
        hint = "if the primary can be started again, do that, and finish the rejoin",
        hint = "if there is an archive, restore it instead (runbook restore.md)",
        hint = "to continue with the standby's outdated data, pass --accept-loss"
    ]
    .with_id("rejoin-unfinished")
}

fn half_installed(checkpoint: &Checkpoint, clusters: &Clusters) -> Fatal {
    let index = checkpoint.index;
    let stream = clusters.stream.in_quotes();
    fatal![
        Cause::CannotResume,
        "the standby is between two states of the primary: a snapshot is half installed (stream \
         {stream}, index {index})",
        hint = "let a running etcd-syncer finish it, or pass reachable members of the primary with \
                --primary-endpoints, or data directories of stopped members with --data-dir",
        hint = "if the --data-dir of etcd-syncer contains unfinished.db, change to that directory \
                and run ",
        replay_unfinished(checkpoint.primary),
        " (etcd 3.5 or later)",
        hint =
            "if nothing is left of the primary, pass --accept-loss to promote the standby as it is"
    ]
}
