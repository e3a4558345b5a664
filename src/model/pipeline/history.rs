//! Decides from their keys whether a later state continues the history of an earlier one. Pure.
//!
//! Within one history, a key and a revision determine the write and its value. So the earlier state
//! must have every write that the later state has from the earlier revision or before. A key that
//! only the earlier state has proves nothing, because it may have been deleted since.
//!
//! Equal keys are weak evidence, because a script can write them again to an emptied cluster. Each
//! caller therefore has its own policy for [`History::Same`] and [`History::Unknown`].

use etcd_syncer_base::etcd::ids::Revision;

use super::resolve::{KeyMeta, PrimaryState};

/// The verdict on one key, or on several. Of several verdicts, the greatest applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum History {
    Unknown,
    Same,
    Different,
}

/// What must be equal. The choice depends on what can differ within one history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// For two states of one cluster. Compares everything but the lease, because a database may
    /// name a lease that no longer exists.
    SameCluster,
    /// For two archived states, of which the later may be a promoted standby's. A key that was
    /// written since is no evidence: a promotion writes the leased keys again, and some of them
    /// have another create revision in the standby. Leases are compared, because a script that
    /// refills a cluster gets other lease IDs.
    UnchangedKeys,
    /// For a cluster that may descend from a standby with merged revisions, where a key's create
    /// revision and version may differ. Compares only the mod revision and the value.
    LastWrite,
    /// For a cluster without a learner, whose keys may all have been written since. Compares only
    /// the create revision.
    Creation,
}

impl Comparison {
    /// The verdict on all `later` keys, whose digests must have the key of `earlier`.
    pub fn of_keys<'a>(
        self,
        later: impl IntoIterator<Item = (&'a [u8], KeyMeta)>,
        earlier: &PrimaryState,
    ) -> History {
        let revision = earlier.position().revision;
        let mut history = History::Unknown;
        for (key, meta) in later {
            history = history.max(self.of_key(&meta, earlier.key(key), revision));
            if history == History::Different {
                break;
            }
        }
        history
    }

    /// The verdict on one key. `earlier` is that key at `revision`, if it existed then.
    pub fn of_key(self, later: &KeyMeta, earlier: Option<&KeyMeta>, revision: Revision) -> History {
        if later.created > revision {
            return History::Unknown;
        }
        if later.modified <= revision {
            return verdict(earlier.is_some_and(|earlier| self.are_equal(later, earlier)));
        }
        let has_same_creation = earlier.is_some_and(|earlier| earlier.created == later.created);
        match self {
            Self::Creation => verdict(has_same_creation),
            Self::SameCluster if !has_same_creation => History::Different,
            Self::SameCluster | Self::UnchangedKeys | Self::LastWrite => History::Unknown,
        }
    }

    fn are_equal(self, later: &KeyMeta, earlier: &KeyMeta) -> bool {
        match self {
            Self::SameCluster => KeyMeta { lease: earlier.lease, ..*later } == *earlier,
            Self::UnchangedKeys => later == earlier,
            Self::LastWrite => later.modified == earlier.modified && later.digest == earlier.digest,
            Self::Creation => later.created == earlier.created,
        }
    }
}

fn verdict(is_equal: bool) -> History {
    if is_equal { History::Same } else { History::Different }
}

/// Searches for any past that a cluster shares with a sample of keys. Unlike a [`Comparison`], this
/// also accepts a cluster that is older than the sample, or that has diverged from it since.
#[derive(Debug, Default)]
pub struct SharedPast {
    /// The lowest revision at which the two are known to have written different values. From there
    /// on, equal create revisions are a coincidence.
    diverged_at: Option<Revision>,
}

impl SharedPast {
    /// True if the cluster's key `found` shows a shared past. Pass the sample's keys in the order
    /// of their creation.
    pub fn is_shown_by(&mut self, sampled: &KeyMeta, found: &KeyMeta) -> bool {
        if !Comparison::Creation.are_equal(sampled, found) {
            return false;
        }
        if found.modified != sampled.modified {
            return self.diverged_at.is_none_or(|diverged_at| sampled.created < diverged_at);
        }
        let is_same_write = Comparison::LastWrite.are_equal(sampled, found);
        if !is_same_write && self.diverged_at.is_none_or(|known| sampled.modified < known) {
            self.diverged_at = Some(sampled.modified);
        }
        is_same_write
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::LeaseId;

    use super::History::{Different as D, Same as S, Unknown as U};
    use super::*;
    use crate::pipeline::resolve::Digest;

    /// The revision of the earlier state.
    const REVISION: Revision = Revision(10);
    const COLUMNS: [Comparison; 4] = [
        Comparison::SameCluster,
        Comparison::UnchangedKeys,
        Comparison::LastWrite,
        Comparison::Creation,
    ];

    fn key(created: i64, modified: i64) -> KeyMeta {
        KeyMeta {
            created: Revision(created),
            modified: Revision(modified),
            version: 2,
            lease: LeaseId(1),
            digest: Digest::from_bytes([1; 16]),
        }
    }

    fn with_other_value(meta: KeyMeta) -> KeyMeta {
        KeyMeta { digest: Digest::from_bytes([2; 16]), ..meta }
    }

    #[test]
    fn each_comparison_has_its_verdict_on_a_key_that_both_states_have() {
        let earlier = key(5, 8);
        // The last column is the verdict of `SharedPast`.
        let cases = [
            ("equal", earlier, [S, S, S, S], true),
            ("other lease", KeyMeta { lease: LeaseId(2), ..earlier }, [S, D, S, S], true),
            ("other version", KeyMeta { version: 3, ..earlier }, [D, D, S, S], true),
            ("other create revision", key(6, 8), [D, D, S, D], false),
            ("other mod revision", key(5, 9), [D, D, D, S], true),
            ("written at the revision itself", key(5, 10), [D, D, D, S], true),
            ("other value", with_other_value(earlier), [D, D, D, S], false),
            ("written since", key(5, 11), [U, U, U, S], true),
            ("written since, other create revision", key(6, 11), [D, U, U, D], false),
            ("deleted and created again since", key(11, 11), [U, U, U, U], false),
        ];
        for (case, later, expected, is_shared) in cases {
            let found = COLUMNS.map(|column| column.of_key(&later, Some(&earlier), REVISION));
            assert_eq!(found, expected, "{case}");
            assert_eq!(SharedPast::default().is_shown_by(&earlier, &later), is_shared, "{case}");
        }
    }

    #[test]
    fn each_comparison_has_its_verdict_on_a_key_that_the_earlier_state_lacks() {
        let cases = [
            ("unchanged since", key(5, 8), [D, D, D, D]),
            ("created at the revision itself", key(10, 10), [D, D, D, D]),
            ("written since", key(5, 11), [D, U, U, D]),
            ("created since", key(11, 11), [U, U, U, U]),
        ];
        for (case, later, expected) in cases {
            let found = COLUMNS.map(|column| column.of_key(&later, None, REVISION));
            assert_eq!(found, expected, "{case}");
        }
    }

    #[test]
    fn equal_create_revisions_after_a_divergence_are_a_coincidence() {
        let mut search = SharedPast::default();
        assert!(!search.is_shown_by(&key(3, 6), &with_other_value(key(3, 6))));
        assert!(!search.is_shown_by(&key(6, 7), &key(6, 8)));
        assert!(search.is_shown_by(&key(5, 7), &key(5, 8)));
        assert!(search.is_shown_by(&key(9, 9), &key(9, 9)));
    }
}
