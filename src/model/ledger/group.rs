//! Groups: ledger records that store the changes of several consecutive revisions, to make ordered
//! writes cheaper. Pure.
//!
//! One journal per revision would cost the standby a put, and later a deletion, on top of the key
//! and the checkpoint. Instead, the first transaction of a run stores the changes of all but the
//! last revision as a group, and each checkpoint records how many of them are applied. The last
//! transaction writes one ordinary journal for the whole run. If the run is interrupted, the next
//! transaction of any instance writes that journal.
//!
//! A group is kept until the journals are folded into a new base, for readers that have an older
//! checkpoint.

use etcd_syncer_base::etcd::wire::{Wire, WireFields};
use prost::encoding::{WireType, encode_key, encode_varint};

use super::change_codec;
use super::envelope::RecordError;
use crate::pipeline::resolve::{Change, DigestKey};

/// With fewer changes a group saves no put.
const CHANGES_MIN: usize = 2;
/// Keeps the first transaction, and the last transaction's journal, far below the request size
/// limit.
const BYTES_MAX: usize = 32 << 10;

/// The body of a group: a protobuf message with each change in the repeated field 1.
#[derive(Debug)]
pub struct Group {
    pub(super) body: Vec<u8>,
    changes: usize,
}

impl Group {
    /// Groups as many of the leading changes as fit. None if that would save nothing.
    pub(super) fn of<'a>(
        changes: impl Iterator<Item = &'a Change>,
        digest_key: &DigestKey,
    ) -> Option<Self> {
        let mut changes = changes.peekable();
        // An empty change needs no record.
        changes.peek().filter(|first| !first.is_empty())?;
        let mut body = Vec::new();
        let mut count = 0;
        let mut journals = 0;
        // A stored auth change has digests in place of passwords, so it must not be merged again.
        for change in changes.take_while(|change| change.auth.is_none() && change.alarms.is_none())
        {
            let encoded = change_codec::encode(change, None, digest_key);
            if body.len() + encoded.len() > BYTES_MAX {
                break;
            }
            encode_key(1, WireType::LengthDelimited, &mut body);
            encode_varint(encoded.len() as u64, &mut body);
            body.extend(encoded);
            count += 1;
            journals += usize::from(!change.is_empty());
        }
        (journals >= CHANGES_MIN).then_some(Self { body, changes: count })
    }

    pub fn changes(&self) -> usize {
        self.changes
    }
}

/// Decodes the first `count` changes of a group and merges them into one.
pub(super) fn merged(body: &[u8], count: u32) -> Result<Change, RecordError> {
    let mut fields = WireFields::of(body);
    let mut merged = Change::default();
    for _ in 0..count {
        let Ok(Some((1, Wire::Delimited(encoded)))) = fields.next_field() else {
            return Err(RecordError::Malformed("too few changes"));
        };
        merged.merge(&change_codec::decode(encoded)?.change);
    }
    Ok(merged)
}
