//! Decodes and encodes the values of bucket `key`. Each is a `KeyValue` message with one version of
//! a key.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::pb::storagepb;
use etcd_syncer_base::etcd::wire::WireFields;
use prost::Message as _;

use super::{RecordDecodeError, RecordKey, bytes, signed};

/// A `KeyValue` record, with the location of the value in place of the value. A tombstone stores
/// only the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::snapshot) struct KeyRecord<'a> {
    pub(in crate::snapshot) key: &'a [u8],
    pub(in crate::snapshot) created: Revision,
    pub(in crate::snapshot) modified: Revision,
    /// The number of writes since the key was created, starting at 1.
    pub(in crate::snapshot) version: i64,
    /// 0 if the key has no lease.
    pub(in crate::snapshot) lease: LeaseId,
    /// Offset of the value within the record.
    pub(in crate::snapshot) value_at: usize,
    pub(in crate::snapshot) value_bytes: usize,
}

impl<'a> KeyRecord<'a> {
    pub(in crate::snapshot) fn decode(record: &'a [u8]) -> Result<Self, RecordDecodeError> {
        let mut found = Self::default();
        let mut fields = WireFields::of(record);
        while let Some((field, wire)) = fields.next_field()? {
            match field {
                1 => found.key = bytes(field, wire)?,
                2 => found.created = Revision(signed(field, wire)?),
                3 => found.modified = Revision(signed(field, wire)?),
                4 => found.version = signed(field, wire)?,
                5 => {
                    let value = bytes(field, wire)?;
                    found.value_bytes = value.len();
                    found.value_at = record.len() - fields.rest_bytes() - value.len();
                }
                LEASE => found.lease = LeaseId(signed(field, wire)?),
                _ => {}
            }
        }
        Ok(found)
    }

    /// Validates the record against its key in the bucket.
    pub(in crate::snapshot) fn check(&self, at: RecordKey) -> Result<(), RecordDecodeError> {
        match (at.is_tombstone, self.key) {
            (true, []) => Err(RecordDecodeError::Unknown("it is a tombstone without a key")),
            (true, _) => Ok(()),
            (false, _) => self.check_put(at.main),
        }
    }

    fn check_put(&self, main: Revision) -> Result<(), RecordDecodeError> {
        if self.key.is_empty() {
            return Err(RecordDecodeError::Unknown("it is a put without a key"));
        }
        if self.modified != main {
            return Err(RecordDecodeError::Mismatch("revisions"));
        }
        if !(1..=main.0).contains(&self.created.0) {
            return Err(RecordDecodeError::Range("its create revision"));
        }
        if self.version < 1 {
            return Err(RecordDecodeError::Range("its version"));
        }
        Ok(())
    }
}

/// Copies a record without its lease field.
pub(in crate::snapshot) fn without_lease(record: &[u8]) -> Result<Vec<u8>, RecordDecodeError> {
    let mut kept = Vec::with_capacity(record.len());
    let mut fields = WireFields::of(record);
    let mut start = 0;
    while let Some((field, _)) = fields.next_field()? {
        let end = record.len() - fields.rest_bytes();
        if field != LEASE {
            kept.extend_from_slice(record.get(start..end).unwrap_or_default());
        }
        start = end;
    }
    Ok(kept)
}

/// Encodes the record of a key that is created at `revision`.
pub(in crate::snapshot) fn put(key: Bytes, value: Bytes, revision: Revision) -> Vec<u8> {
    let record = storagepb::KeyValue {
        key,
        create_revision: revision.0,
        mod_revision: revision.0,
        version: 1,
        value,
        lease: 0,
    };
    record.encode_to_vec()
}

const LEASE: u64 = 6;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_put_is_read() {
        let stored = b"\x0a\x05key/2\x10\x03\x18\x03\x20\x01\x2a\x05val-2";
        let record = KeyRecord::decode(stored).unwrap();
        let expected = KeyRecord {
            key: b"key/2",
            created: Revision(3),
            modified: Revision(3),
            version: 1,
            lease: LeaseId(0),
            value_at: 15,
            value_bytes: 5,
        };
        assert_eq!(record, expected);
        assert!(record.check_put(Revision(3)).is_ok());
        assert!(record.check_put(Revision(4)).is_err());
        let leased = KeyRecord::decode(b"\x2a\x00\x30\x07\x0a\x01k\x3d\0\0\0\0").unwrap();
        assert_eq!((leased.key, leased.lease), (&b"k"[..], LeaseId(7)));
        assert_eq!((leased.value_at, leased.value_bytes), (2, 0));
    }

    #[test]
    fn record_is_encoded_and_its_lease_can_be_stripped() {
        let written = put("key/2".into(), "val-2".into(), Revision(3));
        assert_eq!(written, b"\x0a\x05key/2\x10\x03\x18\x03\x20\x01\x2a\x05val-2");
        for lease in [&b""[..], b"\x30\x07", b"\x30\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"] {
            let leased = [&written, lease].concat();
            assert_eq!(without_lease(&leased).unwrap(), written);
            let leased = [lease, &written].concat();
            assert_eq!(without_lease(&leased).unwrap(), written);
        }
        assert!(without_lease(b"\x30").is_err());
    }

    #[test]
    fn tombstone_contains_only_the_key() {
        let record = KeyRecord::decode(b"\x0a\x07key/145").unwrap();
        let expected = KeyRecord { key: b"key/145", ..KeyRecord::default() };
        assert_eq!(record, expected);
    }

    #[test]
    fn invalid_records_are_rejected() {
        assert!(KeyRecord::decode(b"\x0a\x07key").is_err());
        assert!(KeyRecord::decode(b"\x08\x07").is_err());
        assert!(KeyRecord::decode(b"\x12\x00").is_err());
        for (created, version) in [(0, 1), (4, 1), (-1, 1), (3, 0), (3, -1)] {
            let record = KeyRecord {
                key: b"k",
                created: Revision(created),
                modified: Revision(3),
                version,
                ..KeyRecord::default()
            };
            assert!(record.check_put(Revision(3)).is_err(), "{created} {version}");
        }
        assert!(KeyRecord::default().check_put(Revision(0)).is_err());
    }
}
