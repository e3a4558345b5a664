//! Chooses the authoritative log among several. Pure.
//!
//! An entry is committed when a majority of the voters has it. So the best log of any majority, by
//! last term and then by length, holds every committed entry; this is why raft elects its owner.
//! Its other entries may have been committed, and a cluster started from these members would commit
//! them.
//!
//! A log counts only up to the first conf change after which the logs given are no majority: later
//! commits may be in the missing logs.
//!
//! # Source
//! raft `log.go`, `isUpToDate`; `raft.go`, `becomeLeader` and `maybeCommit`.

use std::collections::BTreeSet;

use crate::etcd::ids::{MemberId, RaftIndex, Term};

/// One member's log, as far as an election looks at it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub member: MemberId,
    /// Term and index of its last entry.
    pub last: (Term, RaftIndex),
    /// The voters after each change of the membership after the known commit index, ascending.
    pub changes: Vec<(RaftIndex, BTreeSet<MemberId>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Election {
    /// The candidate whose log holds everything up to `bound`; None without a majority.
    pub winner: Option<usize>,
    /// The last entry that counts.
    pub bound: RaftIndex,
}

/// Decides which log counts, and how far. All that lies up to `known` is committed, and `voters`
/// are those as of that index.
#[must_use]
pub fn decide(known: RaftIndex, voters: &BTreeSet<MemberId>, candidates: &[Candidate]) -> Election {
    let present: BTreeSet<MemberId> = candidates.iter().map(|log| log.member).collect();
    let is_majority =
        |voters: &BTreeSet<MemberId>| voters.intersection(&present).count() * 2 > voters.len();
    let undecided = Election {
        winner: None,
        bound: known,
    };
    if !is_majority(voters) {
        return undecided;
    }
    let mut electorate = voters.clone();
    loop {
        let entitled = candidates.iter().enumerate();
        let entitled = entitled.filter(|(_, log)| electorate.contains(&log.member));
        let Some((winner, log)) = entitled.max_by_key(|(_, log)| log.last) else {
            return undecided;
        };
        // The best log may name voters whose logs are better still.
        let before = electorate.len();
        electorate.extend(log.changes.iter().flat_map(|(_, voters)| voters));
        if electorate.len() > before {
            continue;
        }
        let mut changes = log.changes.iter();
        let lost = changes.find(|(_, voters)| !is_majority(voters));
        return Election {
            winner: Some(winner),
            bound: lost.map_or(log.last.1, |(index, _)| *index),
        };
    }
}
