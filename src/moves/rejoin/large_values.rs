//! Finds a value of the new primary that does not fit into a request to the old primary. Pure.

use bytes::Bytes;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::pipeline::resolve::{DisplayKey, PrimaryState};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_model::snapshot::bbolt::PageSource;
use etcd_syncer_model::snapshot::{self, DatabaseError, LiveKey};
use indicatif::HumanBytes;

/// Allows for the checkpoint and the ledger record in the same request.
const METADATA_BYTES: u64 = 2 << 10;
/// The margin of the advised limit.
const SPARE_BYTES: u64 = 64 << 10;

/// Ordered by size.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OversizedPut {
    request_bytes: u64,
    key: Bytes,
}

impl OversizedPut {
    /// The largest put above `limit` that updating `old` to the database `new` needs. A replay also
    /// writes values that have since been overwritten or deleted.
    pub(super) fn find(
        new: &impl PageSource,
        old: &PrimaryState,
        scope: &Scope,
        replays: bool,
        limit: u64,
    ) -> Result<Option<Self>, DatabaseError> {
        let oversized = |key: &[u8], value_bytes: u64| {
            // The ledger record repeats the key.
            let request_bytes = 2 * key.len() as u64 + value_bytes + METADATA_BYTES;
            (request_bytes > limit && scope.contains(key))
                .then(|| Self { request_bytes, key: Bytes::copy_from_slice(key) })
        };
        let mut largest = None;
        if replays {
            snapshot::revisions(new, old.position().revision, |revision| {
                let puts = revision.keys.iter().filter_map(|(key, version)| {
                    oversized(key, version.as_ref()?.value.len() as u64)
                });
                largest = puts.chain(largest.take()).max();
            })?;
            return Ok(largest);
        }
        let keys = snapshot::read(new)?.keys;
        let put_of = |live: LiveKey<'_>| oversized(live.key, live.value.bytes.into());
        // Digests are expensive, and rarely needed.
        if keys.iter().find_map(put_of).is_some() {
            let digests = snapshot::digests(new, &keys, old.digest_key())?;
            let changed = keys.iter().zip(digests).filter(|(live, digest)| {
                old.key(live.key).is_none_or(|meta| meta.digest != *digest)
            });
            largest = changed.filter_map(|(live, _)| put_of(live)).max();
        }
        Ok(largest)
    }

    pub(super) fn request_bytes(&self) -> usize {
        usize::try_from(self.request_bytes).unwrap_or(usize::MAX)
    }

    pub(super) fn into_error(self, old_limit: u64, new_limit: u64) -> Fatal {
        let advised = new_limit.max((self.request_bytes + SPARE_BYTES).next_multiple_of(1 << 10));
        let key = DisplayKey(self.key);
        let needed = HumanBytes(self.request_bytes);
        let limit = HumanBytes(old_limit);
        fatal![
            Cause::StandbyRefuses,
            "a value of key {key} is too large for the old primary: it needs a request of \
             {needed}, and the limit is {limit}",
            hint = "restart the old primary's members with --max-request-bytes={advised}"
        ]
        .with_id("standby-too-small")
    }
}
