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
    pub fn key_uses(&self) -> Vec<KeyUse> {
        let mut uses = BTreeMap::new();
        let bases = self.bases.iter().chain(&self.long_term);
        let of_bases = bases.filter_map(|base| {
            Some(KeyUse {
                key: base.key?,
                objects: 1,
                from: base.content.time,
                until: base.content.time,
            })
        });
        let of_runs = self.segments.iter().filter_map(|run| {
            Some(KeyUse {
                key: run.key?,
                objects: run.content.segments as usize,
                from: run.content.first_time,
                until: run.content.time,
            })
        });
        for found in of_bases.chain(of_runs) {
            let known = uses.entry(found.key).or_insert(KeyUse { objects: 0, ..found });
            known.objects += found.objects;
            known.from = known.from.min(found.from);
            known.until = known.until.max(found.until);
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
