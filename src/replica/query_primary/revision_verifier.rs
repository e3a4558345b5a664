//! Verifies that the replicated entries produce the same revisions as the primary's members report,
//! which is the evidence for "in sync". The raft source supplies the members' readings. Pure.
//!
//! etcd's `Status` does not read the applied index and the revision atomically, so each member is
//! queried twice. Its revisions must lie between the revision of the entry applied at the first
//! response and that of the last entry committed at the second. If nothing was committed in
//! between, both bounds are equal.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Revision};
use etcd_syncer_base::text::{Command, Message, ToMessage, message};
use etcd_syncer_net::client::StatusReading;
use tokio::time::Instant;

/// The primary's revision after each recently replicated entry.
#[derive(Clone, Debug, Default)]
pub struct RevisionHistory {
    /// The starting point, followed by each entry that created a revision, in ascending order.
    revisions: VecDeque<(RaftIndex, Revision)>,
    last: RaftIndex,
}

/// Covers three seconds at 20,000 entries per second, and takes 1 MiB.
const REVISIONS_MAX: usize = 1 << 16;

impl RevisionHistory {
    pub fn beginning(index: RaftIndex, revision: Revision) -> Self {
        Self { revisions: VecDeque::from([(index, revision)]), last: index }
    }

    /// Records a replicated entry and the revision after it.
    pub fn push(&mut self, index: RaftIndex, revision: Revision) {
        self.last = index;
        if self.revisions.back().is_none_or(|(_, last)| *last != revision) {
            self.revisions.push_back((index, revision));
        }
        if self.revisions.len() > REVISIONS_MAX {
            self.revisions.pop_front();
        }
    }

    /// The index of the last replicated entry.
    pub fn last(&self) -> RaftIndex {
        self.last
    }

    /// The revision after an entry. `None` if the entry is too old, or not replicated yet.
    fn at(&self, index: RaftIndex) -> Option<Revision> {
        let after = self.revisions.partition_point(|(entry, _)| *entry <= index);
        let (_, revision) = self.revisions.get(after.checked_sub(1)?)?;
        (index <= self.last).then_some(*revision)
    }

    fn compare(&self, reading: &StatusReading) -> Option<CheckResult> {
        let StatusReading { first, second, .. } = reading;
        let committed = second.committed.max(second.applied);
        let lowest = self.at(first.applied)?;
        let highest = self.at(committed)?;
        if second.revision < lowest || highest < first.revision {
            return Some(CheckResult::Different(RevisionMismatch {
                member: reading.member,
                index: second.applied,
                reported: second.revision,
                replicated: self.at(second.applied)?,
            }));
        }
        // Under load, one response in fifty is off by one entry, but hardly ever two in a row.
        let is_same =
            [first, second].iter().all(|sample| self.at(sample.applied) == Some(sample.revision));
        is_same.then_some(CheckResult::Same)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum CheckResult {
    Same,
    Different(RevisionMismatch),
}

/// The standby has diverged from the primary.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub struct RevisionMismatch {
    member: MemberId,
    index: RaftIndex,
    reported: Revision,
    replicated: Revision,
}

impl ToMessage for RevisionMismatch {
    fn to_message(&self) -> Message {
        let Self { member, index, reported, replicated } = self;
        message![
            "the standby differs from the primary: at index {index} member {member} has revision \
             {reported}, but the replicated entries produce revision {replicated}",
            hint = "if the primary was restored from a backup, the standby may have the only copy \
                    of later writes: promote it to keep them",
            hint = "to overwrite the standby instead, run ",
            Command::syncer("resync"),
            ", then restart etcd-syncer"
        ]
        .with_id("revision-mismatch")
    }
}

/// A member reported the same revision as the replicated entries produced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Agreement {
    pub at: Instant,
    pub member: MemberId,
    pub index: RaftIndex,
    pub revision: Revision,
}

#[derive(Clone, Debug, Default)]
pub struct RevisionVerifier {
    results: BTreeMap<MemberId, LastResult>,
    /// The highest commit index that a member reported. `None` while no member responds.
    pub committed: Option<RaftIndex>,
    pub last: Option<Agreement>,
    /// The standby's index from before the members reported `committed`.
    durable: RaftIndex,
    /// False until the first round of queries has completed.
    pub has_queried: bool,
}

#[derive(Clone, Debug)]
struct LastResult {
    result: CheckResult,
    /// How many times in a row the member has agreed, or differed.
    times: u32,
    at: Instant,
}

/// A difference is persistent once a member has reported it this many times in a row.
const PERSISTENT: u32 = 3;
/// A member's result expires after this time.
const RESULT_EXPIRY: Duration = Duration::from_secs(10);

impl RevisionVerifier {
    /// Records the members' readings. Call once `history` has caught up with them, or has stopped
    /// advancing. `durable` is the standby's durable index from before the members were queried.
    pub fn note(
        &mut self,
        now: Instant,
        history: &RevisionHistory,
        durable: RaftIndex,
        readings: &[StatusReading],
    ) {
        self.has_queried = true;
        self.durable = durable;
        self.committed = readings
            .iter()
            .map(|reading| reading.second.committed.max(reading.second.applied))
            .max();
        if readings.is_empty() {
            // The cluster that responds next may be a different one.
            self.last = None;
        }
        for reading in readings {
            let Some(result) = history.compare(reading) else {
                continue;
            };
            // A primary that was rolled back still matches an old part of the history.
            if result == CheckResult::Same && self.committed >= Some(durable) {
                self.last = Some(Agreement {
                    at: now,
                    member: reading.member,
                    index: reading.second.applied,
                    revision: reading.second.revision,
                });
            }
            let is_same = |other: &CheckResult| {
                (*other == CheckResult::Same) == (result == CheckResult::Same)
            };
            let times = match self.results.get(&reading.member) {
                Some(last) if is_same(&last.result) => last.times + 1,
                Some(_) | None => 1,
            };
            let last = LastResult { result, times, at: now };
            self.results.insert(reading.member, last);
        }
        self.results.retain(|_, last| now.saturating_duration_since(last.at) < RESULT_EXPIRY);
    }

    /// True if the members lack entries that the standby had before they were queried.
    pub fn is_primary_behind(&self) -> bool {
        self.committed.is_some_and(|committed| committed < self.durable)
    }

    /// Explains why the stream is not verified although it continues: a member reported a
    /// difference, but not persistently, or contrary to the other members.
    pub fn unverified_reason(&self) -> Option<Message> {
        let RevisionMismatch { member, index, reported, replicated } =
            self.differences(1).next()?;
        let advice = if self.differences(PERSISTENT).next().is_some() {
            message![
                "most members agree with the standby",
                hint = "remove this member from the primary and add it again"
            ]
        } else {
            message!["replication will halt if the difference persists"]
        };
        Some(message![
            "at index {index} member {member} has revision {reported}, but the replicated entries \
             produce revision {replicated}: ",
            advice
        ])
    }

    /// True if a member differs from the standby, and more members agree with the standby.
    pub fn has_outvoted_member(&self) -> bool {
        let differing = self.differences(1).count();
        differing > 0 && 2 * differing < self.results.len()
    }

    /// A persistent difference, unless most members agree with the standby. In that case the
    /// primary's members differ among themselves.
    pub fn difference(&self) -> Option<&RevisionMismatch> {
        let agree = self.results.values().filter(|last| last.result == CheckResult::Same);
        let differ = self.differences(PERSISTENT);
        (agree.count() <= differ.count()).then(|| self.differences(PERSISTENT).next()).flatten()
    }

    fn differences(&self, times_min: u32) -> impl Iterator<Item = &RevisionMismatch> {
        self.results.values().filter_map(move |last| match &last.result {
            CheckResult::Different(difference) if last.times >= times_min => Some(difference),
            CheckResult::Different(_) | CheckResult::Same => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_net::client::StatusSample;

    use super::*;

    fn sample((committed, applied, revision): (u64, u64, i64)) -> StatusSample {
        StatusSample {
            committed: RaftIndex(committed),
            applied: RaftIndex(applied),
            revision: Revision(revision),
        }
    }

    fn reading(member: u64, first: (u64, u64, i64), second: (u64, u64, i64)) -> StatusReading {
        StatusReading { member: MemberId(member), first: sample(first), second: sample(second) }
    }

    /// Indexes 10 to 15 have revisions 5 to 10. Entries 16 and 17 create no revision.
    fn history() -> RevisionHistory {
        let mut history = RevisionHistory::beginning(RaftIndex(10), Revision(5));
        for index in 11..=17 {
            history.push(RaftIndex(index), Revision(index.min(15) as i64 - 5));
        }
        history
    }

    #[test]
    fn history_covers_the_start_through_the_last_entry() {
        let history = history();
        let at = |index| history.at(RaftIndex(index)).map(|revision| revision.0);
        assert_eq!(
            [9, 10, 12, 15, 16, 17, 18].map(at),
            [None, Some(5), Some(7), Some(10), Some(10), Some(10), None]
        );
        assert_eq!(RevisionHistory::default().at(RaftIndex(0)), None);
        let mut long = RevisionHistory::default();
        for index in 1..=REVISIONS_MAX as u64 + 1 {
            long.push(RaftIndex(index), Revision(index as i64));
        }
        assert_eq!(long.revisions.len(), REVISIONS_MAX);
        assert_eq!(long.at(RaftIndex(1)), None, "forgotten");
        assert_eq!(long.at(RaftIndex(2)), Some(Revision(2)));
    }

    #[test]
    fn reading_matches_differs_or_is_inconclusive() {
        let same = Some("same");
        let different = Some("different");
        for (first, second, expected) in [
            ((17, 17, 10), (17, 17, 10), same),
            // An idle member must match exactly.
            ((17, 17, 11), (17, 17, 11), different),
            ((17, 17, 9), (17, 17, 9), different),
            // An entry is applied between the two responses.
            ((12, 12, 7), (13, 13, 8), same),
            // The next entry's revision is visible before the applied index advances.
            ((12, 12, 8), (13, 12, 8), None),
            ((13, 12, 8), (13, 13, 8), None),
            // A revision beyond the commit index, or before the applied index.
            ((12, 12, 9), (13, 13, 9), different),
            ((13, 13, 7), (14, 14, 7), different),
            // Outside the recorded history.
            ((17, 17, 10), (18, 18, 11), None),
            ((9, 9, 4), (9, 9, 4), None),
            // A member that has just started reports commit index 0.
            ((0, 17, 10), (0, 17, 10), same),
        ] {
            let result = history().compare(&reading(1, first, second));
            let result = result.map(|result| match result {
                CheckResult::Same => "same",
                CheckResult::Different(_) => "different",
            });
            assert_eq!(result, expected, "{first:?} {second:?}");
        }
    }

    #[test]
    fn persistent_difference_is_reported_unless_most_members_agree() {
        let good = (17, 17, 10);
        let bad = (17, 17, 11);
        let differing = |members: &[(u64, (u64, u64, i64))], rounds| {
            let mut verifier = RevisionVerifier::default();
            let now = Instant::now();
            let say = |(member, sample)| reading(member, sample, sample);
            let readings: Vec<_> = members.iter().copied().map(say).collect();
            for _ in 0..rounds {
                verifier.note(now, &history(), RaftIndex(17), &readings);
            }
            verifier
        };
        assert!(differing(&[(1, good)], 9).unverified_reason().is_none());
        let early = differing(&[(1, bad)], 2);
        assert!(early.unverified_reason().is_some() && early.difference().is_none());
        let shown = differing(&[(1, bad)], 3).difference().map(ToString::to_string);
        assert_eq!(
            shown.as_deref(),
            Some(
                "the standby differs from the primary: at index 17 member 1 has revision 11, but \
                 the replicated entries produce revision 10; hint: if the primary was restored \
                 from a backup, the standby may have the only copy of later writes: promote it \
                 to keep them; hint: to overwrite the standby instead, run `etcd-syncer resync`, \
                 then restart etcd-syncer"
            )
        );
        assert!(differing(&[(1, good), (2, bad)], 3).difference().is_some());
        let one_of_three = differing(&[(1, good), (2, bad), (3, good)], 3);
        assert!(one_of_three.difference().is_none() && one_of_three.unverified_reason().is_some());
        assert!(one_of_three.has_outvoted_member() && !early.has_outvoted_member());
    }

    #[test]
    fn old_results_expire_and_one_match_resets_the_count() {
        let mut verifier = RevisionVerifier::default();
        let now = Instant::now();
        let bad = [reading(1, (17, 17, 11), (17, 17, 11))];
        let good = [reading(1, (17, 17, 10), (17, 17, 10))];
        for readings in [&bad, &bad, &good, &bad, &bad] {
            verifier.note(now, &history(), RaftIndex(17), readings);
        }
        assert_eq!(verifier.committed, Some(RaftIndex(17)));
        assert!(verifier.difference().is_none());
        let agreed = verifier.last.map(|last| (last.index.0, last.revision.0, last.member.0));
        assert_eq!(agreed, Some((17, 10, 1)));
        // A member that was rolled back to index 12 matches the history at that index.
        let old = [reading(1, (12, 12, 7), (12, 12, 7))];
        verifier.last = None;
        verifier.note(now, &history(), RaftIndex(17), &old);
        assert!(verifier.last.is_none());
        verifier.note(now + RESULT_EXPIRY, &history(), RaftIndex(17), &[]);
        assert!(verifier.unverified_reason().is_none());
        assert_eq!(verifier.committed, None);
    }
}
