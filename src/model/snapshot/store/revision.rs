//! Decodes and encodes the keys of bucket `key`. Each is a main and a sub revision, with an
//! optional tombstone mark.

use etcd_syncer_base::etcd::ids::Revision;

use super::RecordDecodeError;

/// The position of a record in the MVCC history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::snapshot) struct RecordKey {
    pub(in crate::snapshot) main: Revision,
    /// The change's position within the main revision, from 0.
    pub(in crate::snapshot) sub: u32,
    pub(in crate::snapshot) is_tombstone: bool,
}

impl RecordKey {
    /// Parses the 17-byte key of a put or the 18-byte key of a tombstone.
    ///
    /// # Source
    /// etcd `server/storage/mvcc/revision.go`, `BytesToBucketKey`.
    pub(in crate::snapshot) fn parse(key: &[u8]) -> Result<Self, RecordDecodeError> {
        let (revision, mark) = key.split_at_checked(REVISION_BYTES).unwrap_or((key, &[]));
        let is_tombstone = match mark {
            [] => false,
            [b't'] => true,
            [_] => {
                return Err(RecordDecodeError::Unknown("its revision ends with an unknown mark"));
            }
            [_, _, ..] => return Err(length(key)),
        };
        let (main, sub) = parse(revision).ok_or_else(|| length(key))??;
        // A sub revision is bounded by the number of keys, or of operations in a request.
        let sub = u32::try_from(sub).map_err(|_| RecordDecodeError::Range("its sub revision"))?;
        Ok(Self { main, sub, is_tombstone })
    }

    /// Encodes the key of a put. Bucket `meta` stores compact revisions in the same format.
    pub(in crate::snapshot) fn encode(main: Revision, sub: i64) -> Vec<u8> {
        [&main.0.to_be_bytes()[..], b"_", &sub.to_be_bytes()].concat()
    }

    /// Parses a revision in a value of bucket `meta`.
    pub(in crate::snapshot) fn parse_main(value: &[u8]) -> Result<Revision, RecordDecodeError> {
        let (main, _) = parse(value).ok_or_else(|| length(value))??;
        Ok(main)
    }
}

fn length(revision: &[u8]) -> RecordDecodeError {
    RecordDecodeError::Length { what: "its revision", bytes: revision.len() }
}

/// Parses the main and sub revision. None unless `bytes` has 17 bytes.
fn parse(bytes: &[u8]) -> Option<Result<(Revision, i64), RecordDecodeError>> {
    let (main, rest) = bytes.split_first_chunk()?;
    let (&separator, sub) = rest.split_first()?;
    let sub = sub.try_into().ok()?;
    let main = i64::from_be_bytes(*main);
    let sub = i64::from_be_bytes(sub);
    if separator != b'_' {
        return Some(Err(RecordDecodeError::Unknown("its revision has no underscore")));
    }
    if main < 0 || sub < 0 {
        return Some(Err(RecordDecodeError::Range("its revision")));
    }
    Some(Ok((Revision(main), sub)))
}

const REVISION_BYTES: usize = 17;

#[cfg(test)]
mod tests {
    use super::*;

    fn key(main: i64, sub: i64, mark: &[u8]) -> Vec<u8> {
        [&main.to_be_bytes()[..], b"_", &sub.to_be_bytes(), mark].concat()
    }

    #[test]
    fn revisions_are_read() {
        let record =
            |main, sub, is_tombstone| RecordKey { main: Revision(main), sub, is_tombstone };
        assert_eq!(RecordKey::parse(&key(3, 0, b"")).unwrap(), record(3, 0, false));
        assert_eq!(RecordKey::parse(&key(430, 7, b"t")).unwrap(), record(430, 7, true));
        let stored = b"\0\0\0\0\0\0\x01\xae_\0\0\0\0\0\0\0\0t";
        assert_eq!(RecordKey::parse(stored).unwrap(), record(430, 0, true));
        let most = key(i64::MAX, u32::MAX.into(), b"");
        assert_eq!(RecordKey::parse(&most).unwrap(), record(i64::MAX, u32::MAX, false));
        assert_eq!(RecordKey::parse_main(&key(9, 0, b"")).unwrap(), Revision(9));
        assert_eq!(RecordKey::encode(Revision(430), 7), key(430, 7, b""));
    }

    #[test]
    fn malformed_revisions_are_rejected() {
        for (bytes, problem) in [
            (b"".to_vec(), "0 bytes"),
            (key(3, 0, b"")[..16].to_vec(), "16 bytes"),
            (key(3, 0, b"tt"), "19 bytes"),
            (key(3, 0, b"u"), "unknown mark"),
            (key(-1, 0, b""), "out of range"),
            (key(3, -1, b"t"), "out of range"),
            (key(3, 1 << 32, b""), "sub revision is out of range"),
            ([&[0; 8][..], b"-", &[0; 8]].concat(), "no underscore"),
        ] {
            let error = RecordKey::parse(&bytes).unwrap_err().to_string();
            assert!(error.contains(problem), "{bytes:?}: {error}");
        }
        assert!(RecordKey::parse_main(&key(3, 0, b"t")).is_err());
    }
}
