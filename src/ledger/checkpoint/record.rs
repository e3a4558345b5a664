//! The checkpoint: the record in the standby that says up to which entry the standby holds the
//! primary's effects. Pure.

use raft::eraftpb::ConfState;

use super::{Deletion, Holder, LedgerExtent, Numbering, RecordedSource};
use crate::etcd::fingerprint::Fingerprint;
use crate::etcd::ids::{ClusterId, LeaseId, MemberId, RaftIndex, Revision, Term};
use crate::exit::{Exit, Fatal};
use crate::pipeline::Span;
use crate::pipeline::plan::{Update, UpdateOrigin};
use crate::pipeline::scope::{Prefixes, Scope};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub source: RecordedSource,
    pub primary: ClusterId,
    /// Our member in it.
    pub member: MemberId,
    /// The standby holds the effects of exactly the entries up to here; 0 before the first.
    pub index: RaftIndex,
    pub term: Term,
    /// Of the same one; none if only a snapshot of it was seen.
    pub fingerprint: Option<Fingerprint>,
    /// The primary's voters at that index.
    pub voters: Vec<MemberId>,
    /// The primary's learners at that index.
    pub learners: Vec<MemberId>,
    /// The primary's revision at that index.
    pub revision: Revision,
    /// The primary's compact revision there, -1 before the first compaction.
    pub compact_revision: Revision,
    pub phase: Phase,
    /// The process that wrote this record, drawn at random when it started.
    pub writer: u64,
    /// Number of the batch among those of that writer, from 1; 0 for the first contact.
    pub batch: u64,
    /// Where the primary's state at the index is kept.
    pub ledger: LedgerExtent,
    /// Set while keys of the standby may still have leases, as an older version gave them. The
    /// lease named here may have ended there already, with its keys.
    pub detaching: Option<LeaseId>,
    /// Which keys are replicated, and under which names.
    pub scope: Prefixes,
    /// When it was written, in seconds since 1970; 0 if that is not known.
    pub time: u64,
    /// The releases of etcd that may apply the next entry, unless a member starts before it.
    pub releases: Option<Span>,
    /// Set if the primary was frozen at that index, for a switch-over: the member of its alarms.
    /// The standby has all its keys and leases then, as long as it stays so.
    pub frozen: Option<MemberId>,
    /// The replica that wrote it; none if something else did, such as a replay.
    pub holder: Option<Holder>,
    pub numbering: Numbering,
    /// The standby held the entries up to here before it was emptied, and does not yet again; else
    /// 0.
    pub held_before: RaftIndex,
    /// Keys of the next entry may be gone already. It comes first for the next writer.
    pub deletion: Option<Deletion>,
    /// A snapshot is to be compared with the standby's own keys, which are whole until then.
    pub resync: bool,
    /// The primary is known to be at least so many entries ahead. Its clients have
    /// seen them, even if the standby never gets them.
    pub backlog: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Following the log: the standby is consistent at the checkpoint's index.
    Streaming,
    /// A snapshot of the primary is being installed, or must be: the standby is somewhere between
    /// the checkpoint's index and the snapshot's, and not consistent.
    Installing {
        /// The snapshot's index; 0 if none is known yet.
        index: RaftIndex,
        term: Term,
        /// The state to compare the snapshot with.
        basis: Basis,
    },
}

impl Phase {
    /// A snapshot must be compared with the standby's own keys, and none is known yet.
    pub const BY_CONTENT: Self = Self::Installing {
        index: RaftIndex(0),
        term: Term(0),
        basis: Basis::Content,
    };
}

/// The source of truth for a standby's contents while a snapshot is being installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// The ledger, which is kept up to date with each key that is written.
    Ledger,
    /// The standby's own keys: of some the ledger knows nothing.
    Content,
    /// The ledger, and the snapshot's history is replayed in order: the standby holds the primary's
    /// keys as they were at the checkpoint's revision.
    Revisions,
}

/// In the place of our member id.
const OF_ANOTHER_HISTORY: MemberId = MemberId(u64::MAX);

impl Checkpoint {
    /// # Errors
    /// If the stored prefixes are not a valid scope for this version.
    pub fn checked_scope(&self) -> Result<Scope, Fatal> {
        let scope = Scope::new(self.scope.clone());
        scope.map_err(|error| Fatal::new(Exit::ForeignCheckpoint, error.to_string()))
    }

    /// Of a standby that holds nothing of the primary yet, and that was never written. The
    /// ledger is empty, and its digests are made with `digest_key`.
    #[must_use]
    pub fn beginning(primary: ClusterId, digest_key: [u8; 32], scope: Prefixes) -> Self {
        Self {
            source: RecordedSource::Raft,
            primary,
            member: MemberId(0),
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
            releases: None,
            frozen: None,
            holder: None,
            numbering: Numbering::Own,
            fingerprint: None,
            held_before: RaftIndex(0),
            deletion: None,
            resync: false,
            backlog: 0,
        }
    }

    #[must_use]
    pub fn is_watched(&self) -> bool {
        matches!(self.source, RecordedSource::Watch(_))
    }

    /// Revisions up to a later one; 0 for an earlier one.
    #[must_use]
    pub fn distance_to(&self, revision: Revision) -> u64 {
        u64::try_from(revision.0 - self.revision.0).unwrap_or(0)
    }

    /// A snapshot at this index and revision is installed next. The backlog may reach beyond it.
    pub fn expect_snapshot(&mut self, index: RaftIndex, revision: Revision) {
        let revisions = self.distance_to(revision);
        let covered = match self.source {
            _ if self.is_by_content() => self.backlog,
            RecordedSource::Raft => index.0.saturating_sub(self.index.0),
            RecordedSource::Watch(_) | RecordedSource::ZooKeeper(_) => revisions,
        };
        self.backlog = revisions + self.backlog.saturating_sub(covered);
    }

    /// Moves it past an update.
    pub fn advance(&mut self, update: &Update) {
        self.backlog = self.backlog.saturating_sub(match update.origin {
            // A watch of a prefix passes the revisions of other keys in one update.
            UpdateOrigin::Entry(..) => self.distance_to(update.position.revision).max(1),
            UpdateOrigin::History | UpdateOrigin::Installed(_) => {
                self.distance_to(update.position.revision)
            }
            UpdateOrigin::Difference | UpdateOrigin::Correction => 0,
        });
        match update.origin {
            UpdateOrigin::Entry(term, fingerprint) => {
                (self.term, self.fingerprint) = (term, Some(fingerprint))
            }
            UpdateOrigin::Installed(term) => {
                // A snapshot with a term is a place in the raft log again.
                if term > Term(0) {
                    self.source = RecordedSource::Raft;
                }
                (self.term, self.fingerprint) = (term, None);
                (self.phase, self.releases) = (Phase::Streaming, None);
            }
            UpdateOrigin::History => {
                self.revision = update.position.revision;
                return self.install_by(Basis::Revisions);
            }
            UpdateOrigin::Difference => return self.install_by(Basis::Ledger),
            UpdateOrigin::Correction => return,
        }
        self.index = update.position.index;
        self.revision = update.position.revision;
        self.compact_revision = update.position.compact_revision;
        self.frozen = update.frozen;
        if let Some(members) = &update.members {
            self.set_members(members);
        }
        if self.held_before <= self.index {
            self.held_before = RaftIndex(0);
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
        let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect();
        self.voters = ids(&members.voters);
        self.learners = ids(&members.learners);
    }

    /// Notes that the primary has another history than the standby: the next process,
    /// and as whichever member, does not go on by itself.
    pub fn disown(&mut self) {
        self.member = OF_ANOTHER_HISTORY;
    }

    #[must_use]
    pub fn is_disowned(&self) -> bool {
        self.member == OF_ANOTHER_HISTORY
    }

    /// True if a member with this raft index and revision is known to be of another history. Each
    /// revision takes an entry, so in one history the lead of the index never falls.
    #[must_use]
    pub fn is_other_history(&self, index: RaftIndex, revision: Revision) -> bool {
        let lead = index.0.cast_signed().saturating_sub(revision.0);
        let has_fallen = matches!(self.source, RecordedSource::Watch(Some(known)) if lead < known);
        self.is_disowned() || (revision > self.revision && has_fallen)
    }

    /// Has the next process that follows the primary compare a snapshot with the standby's own
    /// keys.
    pub fn wants_resync(&mut self) {
        if self.is_whole() {
            self.resync = true;
        } else {
            self.phase = Phase::BY_CONTENT;
        }
    }

    /// True if a snapshot is being compared with the standby's own keys, or must be.
    #[must_use]
    pub fn is_by_content(&self) -> bool {
        match self.phase {
            Phase::Installing { basis, .. } => basis == Basis::Content,
            Phase::Streaming => false,
        }
    }

    /// True if the standby holds the primary's keys as they were at one moment, so that it can be
    /// promoted.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        match self.phase {
            Phase::Installing { basis, .. } => basis == Basis::Revisions,
            Phase::Streaming => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipeline::resolve::{Change, Position};

    #[test]
    fn a_snapshot_leaves_the_backlog_that_lies_beyond_it() {
        for (index, revision, left) in [(3_000, 3_001, 6_000), (9_000, 11, 0), (20_000, 15_000, 0)]
        {
            let mut held = Checkpoint::beginning(ClusterId(1), [0; 32], Prefixes::default());
            held.backlog = 9_000;
            held.expect_snapshot(RaftIndex(index), Revision(revision));
            for (origin, revision) in [
                (UpdateOrigin::History, 5),
                (UpdateOrigin::Difference, revision),
                (UpdateOrigin::Installed(Term(1)), revision),
            ] {
                let position = Position {
                    revision: Revision(revision),
                    ..Position::START
                };
                held.advance(&Update::new(origin, position, Change::default()));
            }
            assert_eq!(held.backlog, left);
        }
    }
}
