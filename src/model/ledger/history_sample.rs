//! A few keys of a primary with their revisions and the digests of their values. A promotion stores
//! them, so that the old primary can be told from another cluster with the same cluster id.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use prost::Message as _;

use crate::pipeline::reserved;
use crate::pipeline::resolve::{Digest, KeyMeta, PrimaryState};

const KEYS: usize = 16;
/// Clients wait while the sample is taken, so it looks at no more keys than this.
const CANDIDATES: usize = 10_000;
const KEY_BYTES_MAX: usize = 1_024;

/// Each record has the digest in place of the value.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HistorySample(pub Vec<KeyValue>);

impl HistorySample {
    pub fn of(state: &PrimaryState) -> Self {
        Self::choose(state.keys())
    }

    /// Chooses evenly from the newer half: an installer writes the same first keys to every
    /// cluster.
    fn choose<'a>(keys: impl Iterator<Item = (&'a [u8], &'a KeyMeta)>) -> Self {
        let own = reserved::range();
        let mut keys: Vec<_> = keys
            .filter(|(key, _)| key.len() <= KEY_BYTES_MAX && !own.contains(key))
            .take(CANDIDATES)
            .collect();
        keys.sort_by_key(|(_, meta)| meta.created);
        let newer = keys.split_off(keys.len() / 2);
        let chosen = newer.iter().step_by(newer.len().div_ceil(KEYS).max(1));
        let records = chosen.map(|(key, meta)| KeyValue {
            key: Bytes::copy_from_slice(key),
            create_revision: meta.created.0,
            mod_revision: meta.modified.0,
            value: Bytes::copy_from_slice(&meta.digest.to_bytes()),
            ..KeyValue::default()
        });
        Self(records.collect())
    }

    /// The keys in the order of their creation, without versions and leases. Omits a record whose
    /// digest is damaged.
    pub fn keys(&self) -> impl Iterator<Item = (&Bytes, KeyMeta)> {
        self.0.iter().filter_map(|record| {
            let digest = Digest::from_bytes(record.value[..].try_into().ok()?);
            let meta = KeyMeta {
                created: Revision(record.create_revision),
                modified: Revision(record.mod_revision),
                ..KeyMeta::of_value(digest)
            };
            Some((&record.key, meta))
        })
    }

    /// Each key is an `mvccpb.KeyValue` after its length.
    pub fn encode(&self) -> Bytes {
        self.0.iter().flat_map(KeyValue::encode_length_delimited_to_vec).collect()
    }

    /// Ends at the first damaged record: a smaller sample only identifies the primary less well.
    pub fn decode(mut value: Bytes) -> Self {
        let records = std::iter::from_fn(|| KeyValue::decode_length_delimited(&mut value).ok());
        Self(records.collect())
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::{LeaseId, Revision};

    use super::*;
    use crate::pipeline::resolve::Digest;

    fn created_at(revision: i64) -> KeyMeta {
        KeyMeta {
            created: Revision(revision),
            modified: Revision(300),
            version: 2,
            lease: LeaseId(0),
            digest: Digest::from_bytes(*b"0123456789abcdef"),
        }
    }

    #[test]
    fn a_stored_sample_is_read() {
        let stored =
            Bytes::from_static(b"\x1a\x0a\x01a\x10\x07\x18\xac\x02\x2a\x100123456789abcdef");
        let sample = HistorySample::choose([(&b"a"[..], &created_at(7))].into_iter());
        assert_eq!(sample.encode(), stored);
        assert_eq!(HistorySample::decode(stored), sample);
    }

    #[test]
    fn the_sample_is_spread_over_the_newer_half() {
        let keys = Vec::from_iter((0..100).map(|at| (format!("k{}", 199 - at), created_at(at))));
        let sample = HistorySample::choose(keys.iter().map(|(key, meta)| (key.as_bytes(), meta)));
        let created: Vec<i64> = sample.0.iter().map(|key| key.create_revision).collect();
        assert_eq!(created, Vec::from_iter((50..100).step_by(4)));
        assert_eq!(HistorySample::choose([].into_iter()).0, []);
    }
}
