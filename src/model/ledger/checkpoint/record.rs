//! The checkpoint's fields, and how each update advances them. The checkpoint records up to which
//! entry the standby has replicated the primary. Pure.

use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::ids::{ClusterId, LeaseId, MemberId, RaftIndex, Revision, Term};
use etcd_syncer_base::etcd::log_position::{LogPosition, MemberIds};
use etcd_syncer_base::exit::{Cause, Fatal};
use raft::eraftpb::ConfState;

use super::{Deletion, Holder, LedgerExtent, Merged, RecordedLearner, RecordedSource};
use crate::pipeline::VersionRange;
use crate::pipeline::plan::{Update, UpdateOrigin};
use crate::pipeline::scope::{Prefixes, Scope};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub source: RecordedSource,
    pub primary: ClusterId,
    pub member: RecordedLearner,
    /// The standby contains the effects of exactly the entries up to this index; 0 before the first
    /// entry.
    pub index: RaftIndex,
    pub term: Term,
    /// The fingerprint of the entry at `index`; None if that entry arrived only as part of a
    /// snapshot.
    pub fingerprint: Option<Fingerprint>,
    /// The primary's voters at that index.
    pub voters: Vec<MemberId>,
    /// The primary's learners at that index.
    pub learners: Vec<MemberId>,
    /// The primary's revision at that index.
    pub revision: Revision,
    /// The primary's compact revision at that index; -1 before the first compaction.
    pub compact_revision: Revision,
    pub phase: Phase,
    /// The id of the instance that wrote this record, chosen at random when it started.
    pub writer: u64,
    /// The batch's sequence number for that writer, from 1; 0 for the stream's initial checkpoint.
    pub batch: u64,
    /// The ledger records that contain the primary state at `index`.
    pub ledger: LedgerExtent,
    /// Set while keys in the standby may still be attached to leases, as an older etcd-syncer
    /// release wrote them. The lease given here may already have been revoked in the standby, with
    /// its keys.
    pub detaching: Option<LeaseId>,
    /// Which keys are replicated, and how their prefixes are rewritten.
    pub scope: Prefixes,
    /// When this record was written, in Unix seconds; 0 if unknown.
    pub time: u64,
    /// The range of etcd versions that may apply the next entry, unless a member starts before that
    /// entry.
    pub etcd_versions: Option<VersionRange>,
    /// Set if the primary was frozen for a switchover at `index`: the member id in the freeze's
    /// alarms. While the primary remains frozen, the standby has all of its keys and leases.
    pub frozen: Option<MemberId>,
    /// The instance that wrote this record; None for other writers, such as a replay from files.
    pub holder: Option<Holder>,
    pub numbering: Numbering,
    /// The index that the standby had reached before it was emptied; 0 once it has caught up with
    /// that index, or if it was never emptied.
    pub index_before_reset: RaftIndex,
    /// A bulk deletion in progress: keys that the next entry deletes may already be gone. The next
    /// writer must finish it first.
    pub deletion: Option<Deletion>,
    /// A resync was requested: a snapshot is to be compared with the standby's actual keys. The
    /// standby remains consistent until then.
    pub resync: bool,
    /// The primary is known to be at least this many entries ahead. Its clients have seen those
    /// entries, even if the standby never receives them.
    pub backlog: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Following the log: the standby is consistent at the checkpoint's index.
    Streaming,
    /// A snapshot of the primary is being installed, or must be. The standby is somewhere between
    /// the checkpoint's index and the snapshot's, and is not consistent at either.
    Installing {
        /// The snapshot's index; 0 if none is known yet.
        index: RaftIndex,
        term: Term,
        /// The state to compare the snapshot with.
        basis: Basis,
    },
}

impl Phase {
    /// A snapshot must be compared with the standby's actual keys, and no snapshot has been
    /// received yet.
    pub const BY_CONTENT: Self =
        Self::Installing { index: RaftIndex(0), term: Term(0), basis: Basis::Content };
}

/// The source of truth for a standby's contents while a snapshot is being installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// The ledger, which is updated with each key that is written.
    Ledger,
    /// The standby's actual keys, because the ledger does not describe all of them.
    Content,
    /// The ledger, while the snapshot's history is replayed in order. The standby contains the
    /// primary's keys as of the checkpoint's revision.
    Revisions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Numbering {
    /// The standby has its own revisions, as few as possible. It never becomes aligned again.
    Own,
    /// The standby was restored from a database of the primary, or started empty. It gets one
    /// transaction per revision.
    Aligned {
        /// The revisions in which the standby's history differs from the primary's.
        merged: Option<Merged>,
        /// The revision at which this record is expected to commit. Cleared when
        /// [`Checkpoint::note_committed_at`] has compared it with the actual revision.
        meant_for: Option<i64>,
    },
}

impl Numbering {
    /// The initial value for a new stream.
    pub fn new(is_aligned: bool) -> Self {
        if is_aligned { Self::Aligned { merged: None, meant_for: None } } else { Self::Own }
    }
}

impl Checkpoint {
    /// Only the checkpoint of a raft source is a position in the primary's log.
    pub fn log_position(&self) -> LogPosition {
        LogPosition {
            index: self.index,
            term: self.term,
            fingerprint: self.fingerprint,
            members: MemberIds { voters: self.voters.clone(), learners: self.learners.clone() },
        }
    }

    /// # Errors
    /// If the stored prefixes are not a valid scope for this release.
    pub fn checked_scope(&self) -> Result<Scope, Fatal> {
        let scope = Scope::new(self.scope.clone());
        scope.map_err(|error| Fatal::new(Cause::ForeignCheckpoint, error))
    }

    /// The checkpoint of a standby to which nothing has been replicated yet. The ledger is empty,
    /// and its digests use `digest_key`.
    pub fn initial(primary: ClusterId, digest_key: [u8; 32], scope: Prefixes) -> Self {
        Self {
            source: RecordedSource::default(),
            primary,
            member: RecordedLearner::None,
            index: RaftIndex(0),
            term: Term(0),
            voters: Vec::new(),
            learners: Vec::new(),
            revision: Revision(1),
            compact_revision: Revision(-1),
            phase: Phase::Streaming,
            writer: 0,
            batch: 0,
            ledger: LedgerExtent::empty(digest_key),
            detaching: None,
            scope,
            time: 0,
            etcd_versions: None,
            frozen: None,
            holder: None,
            numbering: Numbering::Own,
            fingerprint: None,
            index_before_reset: RaftIndex(0),
            deletion: None,
            resync: false,
            backlog: 0,
        }
    }

    /// How many revisions `revision` is ahead of the checkpoint; 0 if it is not ahead.
    pub fn distance_to(&self, revision: Revision) -> u64 {
        u64::try_from(revision.0 - self.revision.0).unwrap_or(0)
    }

    /// Recomputes `backlog` before a snapshot at this index and revision is installed: the
    /// revisions up to the snapshot, plus any known backlog beyond it.
    pub fn expect_snapshot(&mut self, index: RaftIndex, revision: Revision) {
        let revisions = self.distance_to(revision);
        let covered = if self.is_by_content() {
            self.backlog
        } else if self.source.traits().has_raft_index {
            index.0.saturating_sub(self.index.0)
        } else {
            revisions
        };
        self.backlog = revisions + self.backlog.saturating_sub(covered);
    }

    /// Moves the checkpoint past an update.
    pub fn advance(&mut self, update: &Update) {
        self.backlog = self.backlog.saturating_sub(match update.origin {
            // A watch on a prefix skips the revisions of other keys in a single update.
            UpdateOrigin::Entry(..) => self.distance_to(update.position.revision).max(1),
            UpdateOrigin::History | UpdateOrigin::Installed(_) => {
                self.distance_to(update.position.revision)
            }
            UpdateOrigin::Reconstructed | UpdateOrigin::Difference | UpdateOrigin::Correction => 0,
        });
        match update.origin {
            UpdateOrigin::Entry(term, fingerprint) => {
                self.term = term;
                self.fingerprint = fingerprint.unless_withheld();
            }
            UpdateOrigin::Installed(term) => {
                self.source.note_installed(term);
                self.term = term;
                self.fingerprint = None;
                self.phase = Phase::Streaming;
                self.etcd_versions = None;
            }
            UpdateOrigin::History => {
                self.revision = update.position.revision;
                return self.install_by(Basis::Revisions);
            }
            UpdateOrigin::Reconstructed | UpdateOrigin::Difference => {
                return self.install_by(Basis::Ledger);
            }
            UpdateOrigin::Correction => return,
        }
        self.index = update.position.index;
        self.revision = update.position.revision;
        self.compact_revision = update.position.compact_revision;
        self.frozen = update.frozen;
        if let Some(members) = &update.members {
            self.set_members(members);
        }
        if self.index_before_reset <= self.index {
            self.index_before_reset = RaftIndex(0);
        }
    }

    /// Moves the checkpoint past the bulk deletion. Call once its lease has been revoked.
    pub fn finish_deletion(&mut self) {
        let Some(done) = self.deletion.take() else {
            return;
        };
        // In any other phase a snapshot must be installed anyway, so the position is not advanced.
        if self.phase == Phase::Streaming {
            self.index = done.index;
            self.term = done.term;
            self.fingerprint = done.fingerprint.unless_withheld();
            self.revision = done.revision;
            self.ledger.next_journal = done.next_journal;
        }
        if self.index_before_reset <= self.index {
            self.index_before_reset = RaftIndex(0);
        }
    }

    fn install_by(&mut self, basis: Basis) {
        let (index, term) = match self.phase {
            _ if self.is_by_content() => return,
            Phase::Installing { index, term, .. } => (index, term),
            Phase::Streaming => (RaftIndex(0), Term(0)),
        };
        self.phase = Phase::Installing { index, term, basis };
    }

    pub fn set_members(&mut self, members: &ConfState) {
        MemberIds { voters: self.voters, learners: self.learners } = members.into();
    }

    /// Records that the primary's history has diverged from the standby's, so that no later
    /// instance resumes automatically, whatever its member id.
    pub fn mark_diverged(&mut self) {
        self.member = RecordedLearner::Diverged;
    }

    pub fn is_marked_diverged(&self) -> bool {
        self.member == RecordedLearner::Diverged
    }

    /// True if a member with this raft index and revision is known to have a different history.
    /// Each revision takes at least one entry, so within one history the index's lead over the
    /// revision never shrinks.
    pub fn is_other_history(&self, index: RaftIndex, revision: Revision) -> bool {
        let lead = index.0.cast_signed().saturating_sub(revision.0);
        let has_fallen = self.source.index_lead().is_some_and(|least| lead < least);
        self.is_marked_diverged() || (revision > self.revision && has_fallen)
    }

    /// Requests a resync: the next instance that replicates compares a snapshot with the standby's
    /// actual keys.
    pub fn request_resync(&mut self) {
        if self.is_consistent() {
            self.resync = true;
        } else {
            self.phase = Phase::BY_CONTENT;
        }
    }

    /// True if a snapshot is being compared with the standby's actual keys, or must be.
    pub fn is_by_content(&self) -> bool {
        match self.phase {
            Phase::Installing { basis, .. } => basis == Basis::Content,
            Phase::Streaming => false,
        }
    }

    /// True if the standby contains the primary's keys as of one point in time, so that it can be
    /// promoted.
    pub fn is_consistent(&self) -> bool {
        match self.phase {
            Phase::Installing { basis, .. } => basis == Basis::Revisions,
            Phase::Streaming => true,
        }
    }

    /// The index in the first checkpoint of a rejoin, which knows no position in the primary's log.
    pub const REJOIN_INDEX: RaftIndex = RaftIndex(1);

    /// The primary's voters and learners at the checkpoint's index.
    pub fn conf_state(&self) -> ConfState {
        self.log_position().members.conf_state()
    }

    /// True if the standby is a former primary that has not yet received the data of the new one.
    pub fn is_rejoining(&self) -> bool {
        self.phase != Phase::Streaming && self.index == Self::REJOIN_INDEX
    }

    /// True if a failover loses at most the writes that replication had not reached yet.
    pub fn is_promotable(&self) -> bool {
        self.is_consistent() && !self.is_rejoining()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipeline::resolve::{Change, Position};

    #[test]
    fn backlog_beyond_a_snapshot_remains_after_its_installation() {
        for (index, revision, left) in [(3_000, 3_001, 6_000), (9_000, 11, 0), (20_000, 15_000, 0)]
        {
            let mut held = Checkpoint::initial(ClusterId(1), [0; 32], Prefixes::default());
            held.backlog = 9_000;
            held.expect_snapshot(RaftIndex(index), Revision(revision));
            for (origin, revision) in [
                (UpdateOrigin::History, 5),
                (UpdateOrigin::Difference, revision),
                (UpdateOrigin::Installed(Term(1)), revision),
            ] {
                let position = Position { revision: Revision(revision), ..Position::START };
                held.advance(&Update::new(origin, position, Change::default()));
            }
            assert_eq!(held.backlog, left);
        }
    }
}
