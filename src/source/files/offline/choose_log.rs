//! Chooses the authoritative log among those of several stopped members, by raft's election rule.
//! Pure.
//!
//! An entry is committed when a majority of the voters has it. The most up-to-date log of any
//! majority, by last term and then by length, therefore contains every committed entry. Its other
//! entries may have been committed, and a cluster started from these members would commit them.
//!
//! A log counts only up to the first conf change after which the available logs are no longer a
//! majority: later commits may be in the missing logs.
//!
//! # Source
//! raft `log.go`, `isUpToDate`; `raft.go`, `becomeLeader` and `maybeCommit`.

use std::collections::BTreeSet;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};

/// The order is that of an election: the log with the greater last entry is more up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    pub term: Term,
    pub index: RaftIndex,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterChange {
    pub index: RaftIndex,
    pub voters: BTreeSet<MemberId>,
}

/// The properties of one member's log that an election depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub member: MemberId,
    pub last: EntryId,
    /// The voters after each membership change beyond the known commit index, in ascending order.
    pub changes: Vec<VoterChange>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Election {
    /// The candidate whose log contains all entries up to `bound`; `None` without a majority.
    pub winner: Option<usize>,
    /// The last entry that is treated as committed.
    pub bound: RaftIndex,
}

/// Decides which log is authoritative, and up to which index. All entries up to `known` are
/// committed, and `voters` is the membership at that index.
pub fn decide(known: RaftIndex, voters: &BTreeSet<MemberId>, candidates: &[Candidate]) -> Election {
    let present: BTreeSet<MemberId> = candidates.iter().map(|log| log.member).collect();
    let is_majority =
        |voters: &BTreeSet<MemberId>| voters.intersection(&present).count() * 2 > voters.len();
    let undecided = Election { winner: None, bound: known };
    if !is_majority(voters) {
        return undecided;
    }
    let mut electorate = voters.clone();
    loop {
        let eligible =
            candidates.iter().enumerate().filter(|(_, log)| electorate.contains(&log.member));
        let Some((winner, log)) = eligible.max_by_key(|(_, log)| log.last) else {
            return undecided;
        };
        // The best log may add voters whose logs are more up to date still.
        let before = electorate.len();
        electorate.extend(log.changes.iter().flat_map(|change| &change.voters));
        if electorate.len() > before {
            continue;
        }
        let majority_lost = log.changes.iter().find(|change| !is_majority(&change.voters));
        return Election {
            winner: Some(winner),
            bound: majority_lost.map_or(log.last.index, |change| change.index),
        };
    }
}
