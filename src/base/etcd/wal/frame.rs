//! Parses the length field that precedes each WAL record, and detects the zeroed sectors of a torn
//! write. Pure.

pub(super) const LENGTH_BYTES: u64 = 8;
/// Frames start at multiples of this, so that a length field never spans two sectors.
pub(super) const ALIGNMENT: u64 = 8;
/// The unit that a disk writes atomically.
pub(super) const SECTOR_BYTES: u64 = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Length {
    /// A zero length: unwritten space.
    End,
    /// Lengths in bytes.
    Frame { record: u64, padding: u64 },
    /// A value that etcd never writes.
    Invalid,
}

const RECORD_MASK: u64 = (1 << 56) - 1;
pub(super) const PADDED: u64 = 1 << 63;
const UNUSED: u64 = 0b1111 << 59;

impl Length {
    pub(super) fn of(bytes: [u8; 8]) -> Self {
        let field = u64::from_le_bytes(bytes);
        if field == 0 {
            return Self::End;
        }
        let record = field & RECORD_MASK;
        let padding = (field >> 56) & 0b111;
        let says_padding = field & PADDED != 0;
        let aligned = (record + padding).is_multiple_of(ALIGNMENT);
        if record == 0 || field & UNUSED != 0 || says_padding != (padding != 0) || !aligned {
            return Self::Invalid;
        }
        Self::Frame { record, padding }
    }
}

/// True if the part of `data` within any one sector is all zeros, which indicates that the sector
/// was not written. `data` starts at `offset` in the file.
pub(super) fn has_zeroed_sector(data: &[u8], offset: u64) -> bool {
    let sector = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let (first, rest) = data.split_at(sector(SECTOR_BYTES - offset % SECTOR_BYTES).min(data.len()));
    let mut parts = std::iter::once(first).chain(rest.chunks(sector(SECTOR_BYTES)));
    !data.is_empty() && parts.any(|part| part.iter().all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_field_encodes_record_and_padding_sizes() {
        let of = |field: u64| Length::of(field.to_le_bytes());
        assert_eq!(of(0), Length::End);
        let frame = |record, padding| Length::Frame { record, padding };
        assert_eq!(of(0x8400_0000_0000_0004), frame(4, 4));
        assert_eq!(of(0x8100_0000_0000_001f), frame(31, 1));
        assert_eq!(of(16), frame(16, 0));
        let most = (1 << 56) - 8;
        assert_eq!(of(most), frame(most, 0));
    }

    #[test]
    fn a_length_that_no_etcd_writes_is_invalid() {
        for field in [
            4,
            0x8000_0000_0000_0008,
            0x8300_0000_0000_0004,
            0x0400_0000_0000_0004,
            0x8800_0000_0000_0008,
            0xc400_0000_0000_0004,
            0x8000_0000_0000_0000,
            u64::MAX,
        ] {
            assert_eq!(Length::of(field.to_le_bytes()), Length::Invalid, "{field:x}");
        }
    }

    #[test]
    fn a_zero_sector_is_found_wherever_it_lies() {
        let mut data = vec![1; 2000];
        assert!(!has_zeroed_sector(&data, 8));
        assert!(!has_zeroed_sector(&[], 8));
        // The sectors of a frame at offset 8 are 0..504, 504..1016, 1016..1528 and 1528..2000.
        data[504..1016].fill(0);
        assert!(has_zeroed_sector(&data, 8));
        assert!(has_zeroed_sector(&data, 512 * 7 + 8));
        assert!(!has_zeroed_sector(&data, 16), "that part is of two sectors");
        data[504] = 1;
        assert!(!has_zeroed_sector(&data, 8));
        data[1528..].fill(0);
        assert!(has_zeroed_sector(&data, 8), "the last piece is a part of one");
        assert!(!has_zeroed_sector(&[0, 0, 1], 8));
        assert!(has_zeroed_sector(&[0, 0, 1], 510));
    }
}
