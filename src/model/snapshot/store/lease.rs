//! Decodes the records of buckets `lease` and `alarm`.

use etcd_syncer_base::etcd::ids::{LeaseId, MemberId};
use etcd_syncer_base::etcd::pb::storagepb;
use prost::Message as _;

use super::{RecordDecodeError, u64_be};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseRecord {
    pub id: LeaseId,
    /// The granted TTL in seconds.
    pub ttl: i64,
    /// The remaining seconds at etcd's last lease checkpoint; 0 if there was none.
    pub remaining: i64,
}

pub(in crate::snapshot) fn lease(
    key: &[u8],
    value: &[u8],
) -> Result<LeaseRecord, RecordDecodeError> {
    let id = u64_be("the key of a lease", key)?.cast_signed();
    let stored = storagepb::Lease::decode(value)?;
    if stored.id != id {
        return Err(RecordDecodeError::Mismatch("leases"));
    }
    if id == 0 {
        return Err(RecordDecodeError::Range("the id of a lease"));
    }
    Ok(LeaseRecord { id: LeaseId(id), ttl: stored.ttl, remaining: stored.remaining_ttl })
}

/// Decodes an alarm, which etcd stores entirely in the record's key: the member, and the type (1
/// for NOSPACE, 2 for CORRUPT).
pub(in crate::snapshot) fn alarm(
    key: &[u8],
    value: &[u8],
) -> Result<(MemberId, i32), RecordDecodeError> {
    let stored = storagepb::Alarm::decode(key)?;
    let kind = i32::try_from(stored.r#type).map_err(|_| RecordDecodeError::Range("its type"))?;
    if !value.is_empty() {
        return Err(RecordDecodeError::Length {
            what: "the value of an alarm",
            bytes: value.len(),
        });
    }
    Ok((MemberId(stored.member_id), kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_read() {
        let id = 0x76fd_a1f8_234a_72df_i64;
        let value = b"\x08\xdf\xe5\xa9\x9a\x82\xbf\xe8\xfe\x76\x10\x90\x1c";
        let found = lease(&id.to_be_bytes(), value).unwrap();
        let expected = LeaseRecord { id: LeaseId(id), ttl: 3600, remaining: 0 };
        assert_eq!(found, expected);
        let found = lease(&11_i64.to_be_bytes(), b"\x08\x0b\x10\xd0\x0f\x18\xa4\x0d").unwrap();
        assert_eq!((found.ttl, found.remaining), (2000, 1700));
    }

    #[test]
    fn an_alarm_is_read_from_its_key() {
        let key = b"\x08\xdb\xa5\xdf\x81\xde\xe8\x84\x97\x9d\x01\x10\x01";
        let member = MemberId(0x9d2e_1345_e037_d2db);
        assert_eq!(alarm(key, b"").unwrap(), (member, 1));
        assert_eq!(alarm(b"\x10\x02", b"").unwrap(), (MemberId(0), 2));
        assert!(alarm(key, b"x").is_err());
        assert!(alarm(b"\x10\xff\xff\xff\xff\x0f", b"").is_err());
    }

    #[test]
    fn lease_id_must_match_the_record_key() {
        assert!(lease(&12_i64.to_be_bytes(), b"\x08\x0b\x10\x3c").is_err());
        assert!(lease(&0_i64.to_be_bytes(), b"\x10\x3c").is_err());
        assert!(lease(b"1234567", b"\x08\x0b\x10\x3c").is_err());
    }
}
