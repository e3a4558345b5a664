//! Finds out from the listing which keys an encrypted archive needs. Pure.

use std::collections::BTreeMap;

use etcd_syncer_base::time::Timestamp;

use super::catalog::Catalog;
use super::encryption::KeyId;

/// The objects that one key has encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct KeyUse {
    pub key: KeyId,
    pub objects: usize,
    pub from: Timestamp,
    pub until: Timestamp,
}

impl Catalog {
    /// Empty unless the archive is encrypted.
    #[must_use]
    pub fn key_uses(&self) -> Vec<KeyUse> {
        let mut uses = BTreeMap::new();
        let mut count = |key: Option<KeyId>, time: Timestamp| {
            let Some(key) = key else { return };
            let known = uses.entry(key).or_insert(KeyUse {
                key,
                objects: 0,
                from: time,
                until: time,
            });
            known.objects += 1;
            known.from = known.from.min(time);
            known.until = known.until.max(time);
        };
        for base in self.bases.iter().chain(&self.long_term) {
            count(base.key, base.content.time);
        }
        for segment in &self.segments {
            count(segment.key, segment.content.time);
        }
        uses.into_values().collect()
    }

    /// True if one of the keys has encrypted any object.
    pub(super) fn uses_any_of(&self, keys: &[KeyId]) -> bool {
        let bases = self.bases.iter().chain(&self.long_term);
        let of_segments = self.segments.iter().rev().map(|segment| segment.key);
        let mut used = bases.map(|base| base.key).chain(of_segments).flatten();
        used.any(|key| keys.contains(&key))
    }
}
