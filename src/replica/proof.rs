//! Compares the revisions that the replicated entries made with those of the primary's members.
//! Pure; the time is an argument.
//!
//! A member does not read its entry and its revision at one moment. Asked twice, it shows revisions
//! between that of the entry applied at the first answer and that of the last one committed at the
//! second; where nothing was committed meanwhile, both are one number.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use crate::client::Reading;
use crate::etcd::ids::{MemberId, RaftIndex, Revision};
use crate::text::{Command, Message, ToMessage, message};

/// Up to which revision the latest replicated entries led.
#[derive(Clone, Debug, Default)]
pub struct RevisionHistory {
    /// The entries that made a revision, ascending, and the place where the history begins.
    made: VecDeque<(RaftIndex, Revision)>,
    last: RaftIndex,
}

/// Three seconds at 20,000 entries per second, and 1 MiB.
const MADE_MAX: usize = 1 << 16;

impl RevisionHistory {
    #[must_use]
    pub fn beginning(index: RaftIndex, revision: Revision) -> Self {
        Self {
            made: VecDeque::from([(index, revision)]),
            last: index,
        }
    }

    /// The standby holds an entry, which led to this revision.
    pub fn push(&mut self, index: RaftIndex, revision: Revision) {
        self.last = index;
        if self.made.back().is_none_or(|(_, last)| *last != revision) {
            self.made.push_back((index, revision));
        }
        if self.made.len() > MADE_MAX {
            self.made.pop_front();
        }
    }

    /// The last entry that the standby holds.
    #[must_use]
    pub fn last(&self) -> RaftIndex {
        self.last
    }

    /// The revision after an entry; none if that is too old, or not replicated yet.
    fn at(&self, index: RaftIndex) -> Option<Revision> {
        let after = self.made.partition_point(|(made, _)| *made <= index);
        let (_, revision) = self.made.get(after.checked_sub(1)?)?;
        (index <= self.last).then_some(*revision)
    }

    fn compare(&self, reading: &Reading) -> Option<Word> {
        let Reading { first, second, .. } = reading;
        let committed = second.committed.max(second.applied);
        let (lowest, highest) = (self.at(first.applied)?, self.at(committed)?);
        if second.revision < lowest || highest < first.revision {
            return Some(Word::Different(Difference {
                member: reading.member,
                index: second.applied,
                theirs: second.revision,
                ours: self.at(second.applied)?,
            }));
        }
        // Under load one pair in fifty is off by an entry, and two in a row hardly ever.
        let is_same = [first, second]
            .iter()
            .all(|figures| self.at(figures.applied) == Some(figures.revision));
        is_same.then_some(Word::Same)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Word {
    Same,
    Different(Difference),
}

/// The standby has diverged from the primary.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub struct Difference {
    member: MemberId,
    index: RaftIndex,
    theirs: Revision,
    ours: Revision,
}

impl ToMessage for Difference {
    fn to_message(&self) -> Message {
        let (member, index, theirs, ours) = (self.member, self.index, self.theirs, self.ours);
        message![
            "the standby differs from the primary: at index {index} member {member} has revision \
             {theirs}, and the replicated entries made {ours}. If the primary was restored from a \
             backup, the standby may hold the only copy of later writes, which a promotion keeps. To \
             overwrite the standby instead, run ",
            Command::syncer("resync"),
            ", then start this process again"
        ]
    }
}

/// A member had the revision that the replicated entries made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Agreement {
    pub at: Instant,
    pub member: MemberId,
    pub index: RaftIndex,
    pub revision: Revision,
}

#[derive(Clone, Debug, Default)]
pub struct Proof {
    /// Each member's last result, how many times in a row it gave it, and when.
    said: BTreeMap<MemberId, (Word, u32, Instant)>,
    /// The highest index that a member named as committed; none while no member answers.
    pub committed: Option<RaftIndex>,
    pub last: Option<Agreement>,
    /// False until the first round has ended.
    pub has_asked: bool,
}

/// As often must a member say that it differs.
const PERSISTENT: u32 = 3;
/// A member's result no longer counts after this time.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);

impl Proof {
    /// Records the members' readings, once the history has caught up with them as far as it will.
    /// `held`: the standby's durable index before they were asked.
    pub fn note(
        &mut self,
        now: Instant,
        (history, held): (&RevisionHistory, RaftIndex),
        readings: &[Reading],
    ) {
        self.has_asked = true;
        let figures = readings.iter().map(|reading| reading.second);
        self.committed = figures.map(|f| f.committed.max(f.applied)).max();
        if readings.is_empty() {
            // The cluster that comes back may be another one.
            self.last = None;
        }
        for reading in readings {
            let Some(word) = history.compare(reading) else {
                continue;
            };
            // A primary that was rolled back still agrees with an old part of our history.
            if word == Word::Same && self.committed >= Some(held) {
                self.last = Some(Agreement {
                    at: now,
                    member: reading.member,
                    index: reading.second.applied,
                    revision: reading.second.revision,
                });
            }
            let is_same = |other: &Word| (*other == Word::Same) == (word == Word::Same);
            let before = self.said.get(&reading.member);
            let times = before.map_or(0, |(word, times, _)| if is_same(word) { *times } else { 0 });
            self.said.insert(reading.member, (word, times + 1, now));
        }
        self.said
            .retain(|_, (_, _, at)| now.saturating_duration_since(*at) < FORGOTTEN_AFTER);
    }

    /// Why nothing is proven, though the stream goes on: a member named a difference, perhaps once
    /// only, or it is not like the others.
    #[must_use]
    pub fn doubt(&self) -> Option<String> {
        let Difference {
            member,
            index,
            theirs,
            ours,
        } = self.differences(1).next()?;
        let advice = if self.differences(PERSISTENT).next().is_some() {
            "most members agree with the standby, so remove this one from the primary and add it again"
        } else {
            "the stream halts if that persists"
        };
        Some(format!(
            "at index {index} member {member} has revision {theirs}, and the replicated entries made \
             {ours}: {advice}"
        ))
    }

    /// A difference that persists, unless most members agree with the standby: then it is the
    /// primary's own members that differ.
    #[must_use]
    pub fn difference(&self) -> Option<&Difference> {
        let agree = self.said.values().filter(|(word, ..)| *word == Word::Same);
        let differ = self.differences(PERSISTENT);
        (agree.count() <= differ.count())
            .then(|| self.differences(PERSISTENT).next())
            .flatten()
    }

    fn differences(&self, times_min: u32) -> impl Iterator<Item = &Difference> {
        self.said
            .values()
            .filter_map(move |(word, times, _)| match word {
                Word::Different(difference) if *times >= times_min => Some(difference),
                Word::Different(_) | Word::Same => None,
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Figures;

    fn figures((committed, applied, revision): (u64, u64, i64)) -> Figures {
        Figures {
            committed: RaftIndex(committed),
            applied: RaftIndex(applied),
            revision: Revision(revision),
        }
    }

    fn reading(member: u64, first: (u64, u64, i64), second: (u64, u64, i64)) -> Reading {
        Reading {
            member: MemberId(member),
            first: figures(first),
            second: figures(second),
        }
    }

    /// Each entry makes a revision, from 5 at index 10 to 10 at 15; 16 and 17 make none.
    fn history() -> RevisionHistory {
        let mut history = RevisionHistory::beginning(RaftIndex(10), Revision(5));
        for index in 11..=17 {
            history.push(RaftIndex(index), Revision(index.min(15) as i64 - 5));
        }
        history
    }

    #[test]
    fn a_revision_is_known_from_the_beginning_to_the_last_entry() {
        let history = history();
        let at = |index| history.at(RaftIndex(index)).map(|revision| revision.0);
        assert_eq!(
            [9, 10, 12, 15, 16, 17, 18].map(at),
            [None, Some(5), Some(7), Some(10), Some(10), Some(10), None]
        );
        assert_eq!(RevisionHistory::default().at(RaftIndex(0)), None);
        let mut long = RevisionHistory::default();
        for index in 1..=MADE_MAX as u64 + 1 {
            long.push(RaftIndex(index), Revision(index as i64));
        }
        assert_eq!(long.made.len(), MADE_MAX);
        assert_eq!(long.at(RaftIndex(1)), None, "forgotten");
        assert_eq!(long.at(RaftIndex(2)), Some(Revision(2)));
    }

    #[test]
    fn a_reading_proves_contradicts_or_says_nothing() {
        let same = Some("same");
        let different = Some("different");
        for (first, second, expected) in [
            ((17, 17, 10), (17, 17, 10), same),
            // One number where nothing happens.
            ((17, 17, 11), (17, 17, 11), different),
            ((17, 17, 9), (17, 17, 9), different),
            // An entry in between.
            ((12, 12, 7), (13, 13, 8), same),
            // The revision of the next entry shows early.
            ((12, 12, 8), (13, 12, 8), None),
            ((13, 12, 8), (13, 13, 8), None),
            // A revision beyond the committed index, or before the applied one.
            ((12, 12, 9), (13, 13, 9), different),
            ((13, 13, 7), (14, 14, 7), different),
            // Not in the history.
            ((17, 17, 10), (18, 18, 11), None),
            ((9, 9, 4), (9, 9, 4), None),
            // A member that was just started names no committed entry.
            ((0, 17, 10), (0, 17, 10), same),
        ] {
            let word = history().compare(&reading(1, first, second));
            let word = word.map(|word| match word {
                Word::Same => "same",
                Word::Different(_) => "different",
            });
            assert_eq!(word, expected, "{first:?} {second:?}");
        }
    }

    #[test]
    fn a_difference_that_persists_counts_unless_most_agree() {
        let (good, bad) = ((17, 17, 10), (17, 17, 11));
        let differing = |members: &[(u64, (u64, u64, i64))], rounds| {
            let (mut proof, now) = (Proof::default(), Instant::now());
            let say = |(member, figures)| reading(member, figures, figures);
            let readings: Vec<_> = members.iter().copied().map(say).collect();
            for _ in 0..rounds {
                proof.note(now, (&history(), RaftIndex(17)), &readings);
            }
            proof
        };
        assert!(differing(&[(1, good)], 9).doubt().is_none());
        let early = differing(&[(1, bad)], 2);
        assert!(early.doubt().is_some() && early.difference().is_none());
        let shown = differing(&[(1, bad)], 3)
            .difference()
            .map(ToString::to_string);
        assert_eq!(
            shown.as_deref(),
            Some(
                "the standby differs from the primary: at index 17 member 1 has revision 11, and the \
                 replicated entries made 10. If the primary was restored from a backup, the standby \
                 may hold the only copy of later writes, which a promotion keeps. To overwrite the \
                 standby instead, run `etcd-syncer resync`, then start this process again"
            )
        );
        assert!(differing(&[(1, good), (2, bad)], 3).difference().is_some());
        let one_of_three = differing(&[(1, good), (2, bad), (3, good)], 3);
        assert!(one_of_three.difference().is_none() && one_of_three.doubt().is_some());
    }

    #[test]
    fn what_was_said_long_ago_is_forgotten_and_one_good_word_counts() {
        let (mut proof, now) = (Proof::default(), Instant::now());
        let bad = [reading(1, (17, 17, 11), (17, 17, 11))];
        let good = [reading(1, (17, 17, 10), (17, 17, 10))];
        for readings in [&bad, &bad, &good, &bad, &bad] {
            proof.note(now, (&history(), RaftIndex(17)), readings);
        }
        assert_eq!(proof.committed, Some(RaftIndex(17)));
        assert!(proof.difference().is_none());
        let agreed = proof
            .last
            .map(|last| (last.index.0, last.revision.0, last.member.0));
        assert_eq!(agreed, Some((17, 10, 1)));
        // A member rolled back to index 12 has the revision that we had there.
        let old = [reading(1, (12, 12, 7), (12, 12, 7))];
        proof.last = None;
        proof.note(now, (&history(), RaftIndex(17)), &old);
        assert!(proof.last.is_none());
        proof.note(now + FORGOTTEN_AFTER, (&history(), RaftIndex(17)), &[]);
        assert!(proof.doubt().is_none());
        assert_eq!(proof.committed, None);
    }
}
