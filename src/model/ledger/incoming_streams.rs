//! Finds the streams that write into a primary, and the keys that they own there, in the ledger of
//! that primary's standby. Pure.
//!
//! The records of those streams are not replicated. But the ledger has the name, the mod revision
//! and a digest of every key of the primary, so it still describes them after the primary is lost.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use itertools::Itertools as _;

use super::{KeyDecision, OwnershipRecord};
use crate::pipeline::reserved;
use crate::pipeline::resolve::{Digest, PrimaryState};

/// A stream that replicates into the primary.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct IncomingStream {
    pub name: String,
    /// The stream shares its keys with the primary's clients. Otherwise the primary is its standby.
    pub is_shared: bool,
    /// The stream has `sites`, and writes to whichever site is the primary.
    pub follows_moves: bool,
}

/// The keys that a shared stream owned in the primary.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RecordedOwnership {
    /// The digest of each key's value.
    pub keys: BTreeMap<Bytes, Digest>,
    /// The keys of the other shared streams, unless an operator has decided to leave them.
    pub of_other_streams: BTreeSet<Bytes>,
    /// True if all remaining keys belong to applications.
    pub is_complete: bool,
    /// True if the stream held back all deletions, because ZooKeeper had another tree.
    pub had_other_tree: bool,
}

impl IncomingStream {
    /// All streams of the primary that were not promoted there.
    pub fn all(primary: &PrimaryState) -> Vec<Self> {
        let has = |key: Bytes| primary.key(&key).is_some();
        let records = reserved::range();
        let names = primary.keys_in(&records);
        names
            .filter_map(|(key, _)| reserved::stream_of(key))
            .dedup()
            .filter(|name| has(reserved::checkpoint_key(name)) && !has(reserved::open_key(name)))
            .map(|name| {
                let is_shared = has(reserved::ownership_key(name))
                    || primary.keys_in(&reserved::copies(name)).next().is_some();
                Self {
                    name: name.to_owned(),
                    is_shared,
                    follows_moves: is_shared && has(reserved::site_key(name)),
                }
            })
            .collect()
    }
}

impl RecordedOwnership {
    pub fn of(primary: &PrimaryState, stream: &str) -> Self {
        let settled = primary.digest_key().digest(&OwnershipRecord::Settled.encode());
        let is_settled = primary
            .key(&reserved::ownership_key(stream))
            .is_none_or(|record| record.digest == settled);
        let others = IncomingStream::all(primary)
            .into_iter()
            .filter(|other| other.name != stream && !has_settled(primary, stream, &other.name));
        Self {
            keys: owned_keys(primary, stream),
            of_other_streams: others
                .flat_map(|other| owned_keys(primary, &other.name).into_keys())
                .collect(),
            is_complete: is_settled && primary.key(&reserved::checkpoint_key(stream)).is_some(),
            had_other_tree: primary.key(&reserved::other_tree_key(stream)).is_some(),
        }
    }
}

/// As in the primary, `stream` owns each key that has the same mod revision as its copy.
fn owned_keys(primary: &PrimaryState, stream: &str) -> BTreeMap<Bytes, Digest> {
    let copies = reserved::copies(stream);
    let owned = primary.keys_in(&copies).filter_map(|(name, copy)| {
        let key = name.strip_prefix(copies.start().as_ref())?;
        let public = primary.key(key)?;
        (public.modified == copy.modified).then(|| (Bytes::copy_from_slice(key), public.digest))
    });
    owned.collect()
}

fn has_settled(primary: &PrimaryState, stream: &str, other: &str) -> bool {
    let settled = primary.digest_key().digest(&KeyDecision::Settled.encode());
    let decision = primary.key(&reserved::decision_key(stream, other));
    decision.zip(primary.key(&reserved::shared_mark_key(other))).is_some_and(|(decision, mark)| {
        decision.digest == settled && decision.modified > mark.modified
    })
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::Revision;

    use super::*;
    use crate::pipeline::resolve::{DigestKey, KeyMeta, Position, ResolverSettings, Rules};

    struct Key {
        name: String,
        modified: i64,
        value: Bytes,
    }

    fn key(name: &str, modified: i64) -> Key {
        Key { name: name.replace('@', reserved::PREFIX), modified, value: Bytes::new() }
    }

    fn primary(keys: impl IntoIterator<Item = Key>) -> PrimaryState {
        let settings = ResolverSettings {
            digest_key: DigestKey::new(&[1; 32]),
            lease_ttl_min: 2,
            rules: Rules::newest(),
            voters: 1,
        };
        let mut state = PrimaryState::new(settings, Position::START);
        for key in keys {
            let meta = KeyMeta {
                modified: Revision(key.modified),
                ..KeyMeta::of_value(state.digest_key().digest(&key.value))
            };
            state.restore_key(key.name.as_bytes(), meta);
        }
        state
    }

    #[test]
    fn promoted_streams_are_left_out_and_only_a_shared_one_follows_moves() {
        let names = [
            "@chain/checkpoint",
            "@chain/site",
            "@default/checkpoint",
            "@default/open",
            "@flat/checkpoint",
            "@flat/copy/a",
            "@owners",
            "@zk/checkpoint",
            "@zk/copy/a",
            "@zk/site",
        ];
        let stream = |name: &str, is_shared, follows_moves| IncomingStream {
            name: name.to_owned(),
            is_shared,
            follows_moves,
        };
        assert_eq!(
            IncomingStream::all(&primary(names.map(|name| key(name, 2)))),
            [stream("chain", false, false), stream("flat", true, false), stream("zk", true, true),]
        );
    }

    #[test]
    fn a_stream_owns_only_the_keys_that_it_wrote_last() {
        let state = primary([
            key("@zk/checkpoint", 9),
            key("@zk/copy/deleted", 3),
            key("@zk/copy/overwritten", 3),
            key("@zk/copy/owned", 3),
            key("foreign", 3),
            key("overwritten", 4),
            key("owned", 3),
        ]);
        let recorded = RecordedOwnership::of(&state, "zk");
        assert_eq!(Vec::from_iter(recorded.keys.into_keys()), ["owned"]);
        assert!(recorded.is_complete);
        let unknown = RecordedOwnership::of(&state, "other");
        assert!(unknown.keys.is_empty() && !unknown.is_complete);
    }

    #[test]
    fn a_decision_about_another_stream_holds_until_that_runs_again() {
        for (decision, marked_at, keys) in [
            (KeyDecision::Settled, 4, 0),
            (KeyDecision::Settled, 6, 1),
            (KeyDecision::Adopting, 4, 1),
        ] {
            let state = primary([
                Key { value: decision.encode(), ..key("@new/decision/old", 5) },
                key("@old/checkpoint", 3),
                key("@old/copy/owned", 3),
                key("@shared=old", marked_at),
                key("owned", 3),
            ]);
            assert_eq!(RecordedOwnership::of(&state, "new").of_other_streams.len(), keys);
        }
    }

    #[test]
    fn ownership_is_incomplete_until_an_earlier_move_is_settled() {
        for record in OwnershipRecord::examples() {
            let stored = Key { value: record.encode(), ..key("@zk/ownership", 2) };
            let state = primary([key("@zk/checkpoint", 2), stored]);
            let is_complete = RecordedOwnership::of(&state, "zk").is_complete;
            assert_eq!(is_complete, record == OwnershipRecord::Settled);
        }
    }
}
