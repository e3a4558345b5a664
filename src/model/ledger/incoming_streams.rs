//! Finds the streams that write into a primary, and the keys that they own there, in the ledger of
//! that primary's standby. Pure.
//!
//! The records of those streams are not replicated. But the ledger has the name, the mod revision
//! and a digest of every key of the primary, so it still describes them after the primary is lost.

use std::collections::BTreeMap;

use bytes::Bytes;
use itertools::Itertools as _;

use super::OwnershipRecord;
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
    /// True if none of the other keys belongs to the stream.
    pub is_complete: bool,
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
    /// As in the primary, `stream` owns each key that has the same mod revision as its copy.
    pub fn of(primary: &PrimaryState, stream: &str) -> Self {
        let copies = reserved::copies(stream);
        let owned = primary.keys_in(&copies).filter_map(|(name, copy)| {
            let key = name.strip_prefix(copies.start().as_ref())?;
            let public = primary.key(key)?;
            (public.modified == copy.modified).then(|| (Bytes::copy_from_slice(key), public.digest))
        });
        let settled = primary.digest_key().digest(&OwnershipRecord::Settled.encode());
        let is_settled = primary
            .key(&reserved::ownership_key(stream))
            .is_none_or(|record| record.digest == settled);
        Self {
            keys: owned.collect(),
            is_complete: is_settled && primary.key(&reserved::checkpoint_key(stream)).is_some(),
        }
    }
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
        assert_eq!(RecordedOwnership::of(&state, "other"), RecordedOwnership::default());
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
