//! Encodes keys and their metadata for a ledger record: in columns, and with each key's prefix
//! shared with the previous key. Pure.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::pb::ledgerpb;
use itertools::izip;

use super::envelope::RecordError;
use crate::pipeline::resolve::{Digest, KeyMeta};

/// Limits the total size of a record's keys after their prefixes are expanded, so that a malformed
/// record cannot exhaust memory.
const KEYS_BYTES_MAX: usize = 256 << 20;
const DIGEST_BYTES: usize = 16;

pub(super) fn encode<'a>(rows: impl Iterator<Item = (&'a [u8], &'a KeyMeta)>) -> ledgerpb::Keys {
    let mut keys = ledgerpb::Keys::default();
    let mut rests = Vec::new();
    let mut digests = Vec::new();
    let mut last: &[u8] = &[];
    let mut last_modified = 0_i64;
    for (key, meta) in rows {
        let shared = key.iter().zip(last).take_while(|(a, b)| a == b).count();
        let rest = key.get(shared..).unwrap_or_default();
        keys.shared.push(u32::try_from(shared).unwrap_or(u32::MAX));
        keys.rest.push(u32::try_from(rest.len()).unwrap_or(u32::MAX));
        rests.extend_from_slice(rest);
        let created = meta.created.0;
        let modified = meta.modified.0;
        keys.modified.push(modified.wrapping_sub(last_modified));
        keys.created.push(modified.wrapping_sub(created));
        keys.version.push(meta.version);
        keys.lease.push(meta.lease.0);
        digests.extend(meta.digest.to_bytes());
        last = key;
        last_modified = modified;
    }
    if keys.lease.iter().all(|lease| *lease == 0) {
        keys.lease.clear();
    }
    keys.rests = rests.into();
    keys.digests = digests.into();
    keys
}

pub(super) fn decode(keys: &ledgerpb::Keys) -> Result<Vec<(Bytes, KeyMeta)>, RecordError> {
    let count = keys.shared.len();
    let columns = [keys.rest.len(), keys.modified.len(), keys.created.len(), keys.version.len()];
    let has_leases = !keys.lease.is_empty();
    if columns.iter().any(|column| *column != count)
        || (has_leases && keys.lease.len() != count)
        || keys.digests.len() != count * DIGEST_BYTES
    {
        return Err(RecordError::Malformed("columns differ in length"));
    }
    let mut rows = Vec::with_capacity(count);
    let mut rests = keys.rests.clone();
    let mut last = Bytes::new();
    let mut last_modified = 0_i64;
    let mut total = 0_usize;
    let digests = keys.digests.chunks_exact(DIGEST_BYTES);
    let columns =
        izip!(&keys.shared, &keys.rest, &keys.modified, &keys.created, &keys.version, digests);
    for (row, (shared, rest, modified, created, version, digest)) in columns.enumerate() {
        let shared = usize::try_from(*shared).unwrap_or(usize::MAX);
        let rest = usize::try_from(*rest).unwrap_or(usize::MAX);
        if shared > last.len() || rest > rests.len() {
            return Err(RecordError::Malformed("a key is out of bounds"));
        }
        total += shared + rest;
        if total > KEYS_BYTES_MAX {
            return Err(RecordError::Malformed("too many keys"));
        }
        let rest = rests.split_to(rest);
        let key: Bytes = if shared == 0 {
            rest
        } else {
            [last.get(..shared).unwrap_or_default(), &rest].concat().into()
        };
        if row > 0 && key <= last {
            return Err(RecordError::Malformed("keys are out of order"));
        }
        last_modified = last_modified.wrapping_add(*modified);
        let meta = KeyMeta {
            created: Revision(last_modified.wrapping_sub(*created)),
            modified: Revision(last_modified),
            version: *version,
            lease: LeaseId(keys.lease.get(row).copied().unwrap_or_default()),
            digest: Digest::from_bytes(digest.try_into().unwrap_or_default()),
        };
        last = key.clone();
        rows.push((key, meta));
    }
    if !rests.is_empty() {
        return Err(RecordError::Malformed("trailing bytes after the keys"));
    }
    Ok(rows)
}
