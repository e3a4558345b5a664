//! Limits the number of elements in a ledger record before it is decoded. Pure.
//!
//! An element of two bytes takes about a hundred once decoded, and almost none when compressed, so
//! a small record could otherwise exhaust memory.

use etcd_syncer_base::etcd::wire::{Wire, WireFields};

use super::envelope::RecordError;

/// The remaining budget.
#[derive(Clone, Copy)]
struct Limits {
    /// Messages, strings and byte strings. A journal has one for each key of a revoked lease, and a
    /// chunk has one for each of its leases.
    elements: usize,
    /// Numbers, mostly in the key columns. Each key has at most seven, plus 16 bytes of digest.
    numbers: usize,
}

const LIMITS: Limits = Limits { elements: 4 << 20, numbers: 32 << 20 };

#[derive(Clone, Copy)]
enum Kind {
    /// A packed repeated field of varints.
    Packed,
    /// A nested message, with its packed and message fields. Each unlisted field counts as one
    /// element or one number.
    Message(&'static [(u64, Kind)]),
}

/// Field numbers as in `proto/ledger.proto`.
const PART: &[(u64, Kind)] = &[
    (2, Kind::Packed),
    (4, Kind::Message(KEYS)),
    (6, Kind::Message(AUTH)),
    (7, Kind::Message(ALARMS)),
    (8, Kind::Message(&[])),
];
const KEYS: &[(u64, Kind)] = &[
    (1, Kind::Packed),
    (2, Kind::Packed),
    (4, Kind::Packed),
    (5, Kind::Packed),
    (6, Kind::Packed),
    (7, Kind::Packed),
];
const AUTH: &[(u64, Kind)] = &[(3, Kind::Message(&[])), (4, Kind::Message(&[]))];
const ALARMS: &[(u64, Kind)] = &[(2, Kind::Packed)];

/// Fails if `body` has more elements or numbers than any record that etcd-syncer writes.
pub(super) fn check(body: &[u8]) -> Result<(), RecordError> {
    LIMITS.after(body, PART).map(drop)
}

impl Limits {
    fn after(mut self, message: &[u8], kinds: &[(u64, Kind)]) -> Result<Self, RecordError> {
        let mut fields = WireFields::of(message);
        while let Some((number, wire)) =
            fields.next_field().map_err(|_| RecordError::Malformed("not a protobuf message"))?
        {
            let content = match wire {
                Wire::Delimited(content) => content,
                Wire::Varint(_) | Wire::Fixed => {
                    take(&mut self.numbers, 1)?;
                    continue;
                }
            };
            let kind = kinds.iter().find(|(known, _)| *known == number);
            match kind.map(|(_, kind)| *kind) {
                Some(Kind::Packed) => {
                    // Only the last byte of a varint has its continuation bit clear.
                    let count = content.iter().filter(|byte| **byte < 0x80).count();
                    take(&mut self.numbers, count)?;
                }
                Some(Kind::Message(inner)) => {
                    take(&mut self.elements, 1)?;
                    self = self.after(content, inner)?;
                }
                None => take(&mut self.elements, 1)?,
            }
        }
        Ok(self)
    }
}

fn take(left: &mut usize, count: usize) -> Result<(), RecordError> {
    let rest = left.checked_sub(count);
    *left = rest.ok_or(RecordError::Malformed("too many parts"))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FEW: Limits = Limits { elements: 40, numbers: 320 };

    fn check(body: &[u8]) -> Result<(), RecordError> {
        FEW.after(body, PART).map(drop)
    }

    #[test]
    fn body_with_too_many_elements_is_rejected() {
        let too_many = Err(RecordError::Malformed("too many parts"));
        let empty = |number: u8| [number << 3 | 2, 0].repeat(FEW.elements);
        assert_eq!(check(&empty(1)), Ok(()));
        assert_eq!(check(&[empty(1), empty(5)].concat()), too_many);
        let single = [2 << 3, 1].repeat(FEW.numbers + 1);
        assert_eq!(check(&single), too_many);
        assert_eq!(check(&single[..2 * FEW.numbers]), Ok(()));
        let length = |bytes: usize| {
            let mut length = Vec::new();
            prost::encoding::encode_varint(bytes.try_into().unwrap(), &mut length);
            length
        };
        let within = |number: u8, content: &[u8]| {
            [&[number << 3 | 2], &length(content.len())[..], content].concat()
        };
        assert_eq!(check(&within(2, &vec![1; FEW.numbers])), Ok(()));
        assert_eq!(check(&within(2, &vec![1; FEW.numbers + 1])), too_many);
        let column = within(6, &vec![1; FEW.numbers + 1]);
        assert_eq!(check(&within(4, &column)), too_many);
        let auth = |content: &[u8]| check(&within(6, content));
        for content in [empty(3), empty(4), within(3, &empty(6)), within(4, &empty(3))] {
            assert_eq!(auth(&content), too_many);
        }
        assert_eq!(check(&within(7, &empty(1))), too_many);
        assert_eq!(check(b"\x0a\x05"), Err(RecordError::Malformed("not a protobuf message")));
    }
}
