//! The changes of consecutive revisions in one record. Pure.
//!
//! A journal for each revision would cost the standby a put, and later a deletion, on top of the
//! key and the checkpoint. So the first transaction of a run stores the changes of all but the
//! last, and each checkpoint says how many of them count. The last transaction writes one ordinary
//! journal for the whole run. If the run is cut short, the next transaction of any process does.
//!
//! A group stays until the journals are folded, for readers that hold an older checkpoint.

use prost::encoding::{WireType, encode_key, encode_varint};

use super::part;
use super::record::RecordError;
use crate::etcd::wire::{Wire, WireFields};
use crate::pipeline::resolve::{Change, DigestKey};

/// With fewer changes a group saves no put.
const CHANGES_MIN: usize = 2;
/// Keeps the first transaction, and the journal of the last, far below the size of a request.
const BYTES_MAX: usize = 32 << 10;

/// The body of a group: each change as field 1 of a protobuf message.
#[derive(Debug)]
pub struct Group {
    pub(super) body: Vec<u8>,
    changes: usize,
}

impl Group {
    /// Groups as many of the first changes as fit. None if that saves nothing.
    pub(super) fn of<'a>(
        changes: impl Iterator<Item = &'a Change>,
        digest_key: &DigestKey,
    ) -> Option<Self> {
        let (mut body, mut count) = (Vec::new(), 0);
        // A stored change of users has digests in place of passwords, and must not be merged again.
        for change in changes.take_while(|it| it.auth.is_none() && it.alarms.is_none()) {
            let encoded = part::encode(change, None, digest_key);
            if body.len() + encoded.len() > BYTES_MAX {
                break;
            }
            encode_key(1, WireType::LengthDelimited, &mut body);
            encode_varint(encoded.len() as u64, &mut body);
            body.extend(encoded);
            count += 1;
        }
        (count >= CHANGES_MIN).then_some(Self {
            body,
            changes: count,
        })
    }

    #[must_use]
    pub fn changes(&self) -> usize {
        self.changes
    }
}

/// The first `count` changes of a body, as one.
pub(super) fn merged(body: &[u8], count: u32) -> Result<Change, RecordError> {
    let (mut fields, mut merged) = (WireFields::of(body), Change::default());
    for _ in 0..count {
        let Ok(Some((1, Wire::Delimited(encoded)))) = fields.next() else {
            return Err(RecordError::Malformed("too few changes"));
        };
        merged.merge(&part::decode(encoded)?.0);
    }
    Ok(merged)
}
