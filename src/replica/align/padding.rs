//! Sizes the rounds of padding that bring an aligned standby up to the primary's revision after a
//! merge. Pure.
//!
//! New entries wait while a round is written, and the standby is idle between rounds. So rounds are
//! short while the primary is busy and little is owed, and grow while the primary is idle.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::Revision;

/// Added to the revisions that the latest batches left owed, so that the deficit shrinks.
const EXTRA: i64 = 64;
/// A large deficit would delay a promotion, so each round also pads the deficit divided by this.
const DEBT_SHARE: i64 = 32;
const ROUND_MAX: Duration = Duration::from_millis(250);
/// This much padding takes about 30 MB in the standby until it is compacted.
const UNCOMPACTED_MAX: i64 = 250_000;

#[derive(Debug)]
pub(crate) struct Padding {
    /// The checkpoint's revision at the last round.
    revision: Revision,
    /// The maximum size of a round, adjusted so that a round takes about [`ROUND_MAX`].
    limit: i64,
    last: i64,
    uncompacted: i64,
}

impl Default for Padding {
    fn default() -> Self {
        Self { revision: Revision(0), limit: 4 * EXTRA, last: EXTRA, uncompacted: 0 }
    }
}

impl Padding {
    /// The size of the next round, when the checkpoint is at `revision`.
    pub(super) fn next_round(&mut self, revision: Revision, owed: i64) -> i64 {
        let added = revision.0 - std::mem::replace(&mut self.revision, revision).0;
        let wanted =
            if added > 0 { added + owed / DEBT_SHARE + EXTRA } else { 2 * self.last + EXTRA };
        self.last = wanted.min(self.limit).min(owed);
        self.uncompacted += self.last;
        self.last
    }

    /// True once for every [`UNCOMPACTED_MAX`] revisions.
    pub(super) fn take_compaction_due(&mut self) -> bool {
        let is_due = self.uncompacted >= UNCOMPACTED_MAX;
        if is_due {
            self.uncompacted = 0;
        }
        is_due
    }

    /// A round need not be shorter than a chain, whose time is mostly that of its round trips.
    pub(super) fn record_duration(&mut self, took: Duration, chain_len: usize) {
        if took > ROUND_MAX {
            let fewest = i64::try_from(chain_len).unwrap_or_default().max(4 * EXTRA);
            self.limit = (self.limit * 3 / 4).max(fewest);
        } else {
            self.limit = self.limit.max(self.last * 3 / 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a standby that pads 10 revisions per millisecond while the primary creates `rate`
    /// per millisecond. Returns the duration of each round in milliseconds.
    fn rounds(rate: i64) -> Vec<i64> {
        let mut padding = Padding::default();
        let mut revision = 100_000;
        let mut at = 0;
        let mut all = Vec::new();
        while at < revision && all.len() < 10_000 {
            revision += rate * all.last().unwrap_or(&0);
            let count = padding.next_round(Revision(revision), revision - at);
            let millis = 3 + count / 10;
            padding.record_duration(Duration::from_millis(millis as u64), 1);
            at += count;
            all.push(millis);
        }
        assert_eq!(at, revision, "at {rate} a millisecond");
        all
    }

    #[test]
    fn padding_catches_up_in_short_rounds() {
        for rate in 0..10 {
            let all = rounds(rate);
            assert!(all.iter().all(|millis| *millis <= 400), "{rate}: {all:?}");
            let ends_short = all.iter().rev().take(10).all(|millis| *millis <= 30);
            assert!(ends_short || !(1..=5).contains(&rate), "{rate}: {all:?}");
        }
        assert!(rounds(0).iter().sum::<i64>() < 10_200);
    }
}
