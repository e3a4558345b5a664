//! Estimates what `rejoin` adds to the old primary's database, and decides how much of the
//! new primary's history fits. Pure.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::pipeline::resolve::{Lease, PrimaryState};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_model::snapshot::bbolt::PageSource;
use etcd_syncer_model::snapshot::{self, DatabaseError};
use etcd_syncer_replica::standby::Space;
use indicatif::HumanBytes;

/// What the ledger stores for a key, after compression.
const LEDGER_BYTES: u64 = 32;
/// The checkpoint and the journal record that accompany each replayed revision.
const REVISION_BYTES: u64 = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Copying {
    /// Replays the new primary's revisions, where that is possible.
    History,
    /// Writes each key at most once.
    CurrentKeys,
}

/// The bytes that are written to the old primary.
#[derive(Clone, Copy, Debug)]
pub(super) struct Growth {
    with_history: u64,
    without_history: u64,
}

impl Growth {
    /// An upper estimate that needs no download, for a new primary with a database of `bytes` that
    /// is `revisions` ahead. Each leased key may be written twice.
    pub(super) fn at_most(bytes: u64, revisions: u64) -> u64 {
        bytes.saturating_mul(2).saturating_add(revisions.saturating_mul(REVISION_BYTES))
    }

    /// `old` is the old primary's state, and `new` the new primary's database.
    pub(super) fn of(
        new: &impl PageSource,
        old: &PrimaryState,
        scope: &Scope,
        can_replay: bool,
    ) -> Result<Self, DatabaseError> {
        let contents = snapshot::read(new)?;
        let digests = snapshot::digests(new, &contents.keys, old.digest_key())?;
        let record = |key: &[u8], value_bytes: u64| {
            if scope.contains(key) {
                key.len() as u64 + value_bytes + Space::RECORD_BYTES + LEDGER_BYTES
            } else {
                LEDGER_BYTES
            }
        };
        let current = |key: &[u8]| {
            let value_bytes = contents.keys.find(key).map_or(0, |live| live.value.bytes);
            record(key, value_bytes.into())
        };
        // Detaching a key stores its value again.
        let always =
            old.leases().flat_map(|(_, lease)| Lease::keys(lease)).map(current).sum::<u64>()
                + old.keys().len() as u64 * LEDGER_BYTES;
        let mut differences: u64 = old
            .keys()
            .filter(|(key, _)| contents.keys.find(key).is_none())
            .map(|(key, _)| record(key, 0))
            .sum();
        for (live, digest) in contents.keys.iter().zip(digests) {
            differences += match old.key(live.key) {
                Some(meta) if meta.digest == digest && can_replay => 0,
                Some(meta) if meta.digest == digest => LEDGER_BYTES,
                Some(_) | None => record(live.key, live.value.bytes.into()),
            };
        }
        let mut history = 0;
        if can_replay {
            snapshot::revisions(new, old.position().revision, |revision| {
                history += REVISION_BYTES;
                for (key, version) in &revision.keys {
                    history += record(
                        key,
                        version.as_ref().map_or(0, |version| version.value.len() as u64),
                    );
                }
            })?;
        }
        Ok(Self {
            with_history: always + history.max(differences),
            without_history: always + differences,
        })
    }

    /// Fails if not even the current keys fit.
    pub(super) fn choose(self, space: Space) -> Result<Copying, Fatal> {
        if space.has_room_for(self.with_history) {
            return Ok(Copying::History);
        }
        if space.has_room_for(self.without_history) {
            return Ok(Copying::CurrentKeys);
        }
        let needed = Space::taken_by(self.without_history);
        let why = format!(
            "the new primary's changes may take {}, but only {} is free",
            HumanBytes(needed),
            HumanBytes(space.free())
        );
        Err(too_small(space, &why, needed))
    }
}

/// Fails if `attach` would refuse the old primary for a new primary whose database uses `bytes`.
pub(super) fn require_quota(space: Space, bytes: u64) -> Result<(), Fatal> {
    let as_copy = Space { used: bytes, ..space };
    if !as_copy.is_nearly_full() {
        return Ok(());
    }
    let why = format!("the new primary's database uses {}", HumanBytes(bytes));
    Err(too_small(space, &why, Space::taken_by(bytes)))
}

/// Fails if a member that was full, and whose file has this size, would soon be full again. A
/// frozen cluster cannot be compacted.
pub(super) fn require_space_again(space: Space, file_bytes: u64) -> Result<(), Fatal> {
    let file = Space { used: file_bytes, ..space };
    if file.is_nearly_full() {
        Err(too_small(file, "it has the alarm NOSPACE", file_bytes))
    } else {
        Ok(())
    }
}

fn too_small(space: Space, why: &str, needed: u64) -> Fatal {
    let quota = HumanBytes(space.quota);
    // The advised quota leaves room for growth.
    let advised = (space.used + 2 * needed).next_multiple_of(1 << 20);
    fatal![
        Cause::StandbyRefuses,
        "the old primary may exceed its quota of {quota}: {why}",
        hint = "restart the old primary's members with --quota-backend-bytes={advised}"
    ]
    .with_id("standby-too-small")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_given_up_before_the_rejoin_is_refused() {
        let growth = Growth { with_history: 20_000_000, without_history: 1_000_000 };
        let choose = |quota| growth.choose(Space { used: 500, quota });
        assert_eq!(choose(40_000_500).unwrap(), Copying::History);
        assert_eq!(choose(40_000_499).unwrap(), Copying::CurrentKeys);
        let error = choose(2_000_499).unwrap_err().to_string();
        let advised = error.rsplit('=').next().unwrap().parse().unwrap();
        assert_eq!(choose(advised).unwrap(), Copying::CurrentKeys);
    }
}
