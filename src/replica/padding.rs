//! How many owed revisions are padded before the next batch. Pure.
//!
//! New entries wait for a round of padding, and the standby idles between two rounds. So rounds are
//! short while the primary writes and little is owed, and grow while it rests.

use std::time::Duration;

use crate::etcd::ids::Revision;

/// Beyond the revisions that the latest batches have added, so that the debt shrinks.
const EXTRA: i64 = 64;
/// A large debt would keep a promotion waiting, so each round also pays one part in so many of it.
const DEBT_SHARE: i64 = 32;
const ROUND_MAX: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct Padding {
    /// The checkpoint's revision in the last round.
    held: Revision,
    /// The most revisions in a round, so that it takes about [`ROUND_MAX`].
    limit: i64,
    last: i64,
}

impl Default for Padding {
    fn default() -> Self {
        Self {
            held: Revision(0),
            limit: 4 * EXTRA,
            last: EXTRA,
        }
    }
}

impl Padding {
    /// The size of the next round, for a checkpoint at revision `held`.
    pub(super) fn round(&mut self, held: Revision, owed: i64) -> i64 {
        let added = held.0 - std::mem::replace(&mut self.held, held).0;
        let wanted = if added > 0 {
            added + owed / DEBT_SHARE + EXTRA
        } else {
            2 * self.last + EXTRA
        };
        self.last = wanted.min(self.limit).min(owed);
        self.last
    }

    pub(super) fn note(&mut self, took: Duration) {
        if took > ROUND_MAX {
            self.limit = (self.limit * 3 / 4).max(4 * EXTRA);
        } else {
            self.limit = self.limit.max(self.last * 3 / 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pays a debt on a standby that pads 10 revisions a millisecond, while the primary makes
    /// `rate` of them. Returns the milliseconds of each round.
    fn rounds(rate: i64) -> Vec<i64> {
        let (mut padding, mut held, mut at) = (Padding::default(), 100_000, 0);
        let mut all = Vec::new();
        while at < held && all.len() < 10_000 {
            held += rate * all.last().unwrap_or(&0);
            let count = padding.round(Revision(held), held - at);
            let millis = 3 + count / 10;
            padding.note(Duration::from_millis(millis as u64));
            at += count;
            all.push(millis);
        }
        assert_eq!(at, held, "at {rate} a millisecond");
        all
    }

    #[test]
    fn every_debt_is_paid_and_entries_wait_little() {
        for rate in 0..10 {
            let all = rounds(rate);
            assert!(all.iter().all(|millis| *millis <= 400), "{rate}: {all:?}");
            let ends_short = all.iter().rev().take(10).all(|millis| *millis <= 30);
            assert!(ends_short || !(1..=5).contains(&rate), "{rate}: {all:?}");
        }
        assert!(rounds(0).iter().sum::<i64>() < 10_200);
    }
}
