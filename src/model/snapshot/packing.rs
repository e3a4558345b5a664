//! Recognises by its first bytes how a file was compressed, encrypted or bundled. A database starts
//! with zeros, so it matches no signature. Pure.

/// A format that may enclose a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Packing {
    Age,
    Bzip2,
    Gzip,
    Lz4,
    Tar,
    Xz,
    Zip,
    Zlib,
    Zstd,
}

const TAR_MAGIC_OFFSET: usize = 257;

impl Packing {
    /// How much of a file [`Packing::of`] needs.
    pub const START_BYTES: usize = 512;

    pub fn of(start: &[u8]) -> Option<Self> {
        // A tar file starts with a file name, which could resemble any other signature.
        if start.get(TAR_MAGIC_OFFSET..).is_some_and(|rest| rest.starts_with(b"ustar")) {
            return Some(Self::Tar);
        }
        match after_skippable_frame(start) {
            [0x1f, 0x8b, ..] => Some(Self::Gzip),
            [0x78, 0x01 | 0x5e | 0x9c | 0xda, ..] => Some(Self::Zlib),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Some(Self::Zstd),
            [0x04, 0x22, 0x4d, 0x18, ..] => Some(Self::Lz4),
            [0xfd, b'7', b'z', b'X', b'Z', ..] => Some(Self::Xz),
            [b'B', b'Z', b'h', ..] => Some(Self::Bzip2),
            [b'P', b'K', 3, 4, ..] => Some(Self::Zip),
            text if text.starts_with(b"age-encryption.org/") => Some(Self::Age),
            text if text.starts_with(b"-----BEGIN AGE ENCRYPTED FILE-----") => Some(Self::Age),
            _ => None,
        }
    }
}

/// zstd and LZ4 share this kind of frame. `pzstd` starts its output with one, and so does an
/// encrypted base of an archive.
fn after_skippable_frame(start: &[u8]) -> &[u8] {
    let [0x50..=0x5f, 0x2a, 0x4d, 0x18, frame @ ..] = start else {
        return start;
    };
    let rest = frame.split_first_chunk().and_then(|(length, content)| {
        content.get(usize::try_from(u32::from_le_bytes(*length)).ok()?..)
    });
    rest.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skippable_frame_does_not_decide_the_format() {
        let after_frame = |next: &[u8]| Packing::of(&[b"P*M\x18\x02\0\0\0ab", next].concat());
        assert_eq!(after_frame(b"\x28\xb5\x2f\xfd"), Some(Packing::Zstd));
        assert_eq!(after_frame(b"\x04\x22\x4d\x18"), Some(Packing::Lz4));
        assert_eq!(Packing::of(b"P*M\x18\xff\xff\xff\xffab"), None);
    }

    #[test]
    fn the_first_name_in_a_tar_file_is_no_signature() {
        let mut start = b"BZh.db".to_vec();
        start.resize(TAR_MAGIC_OFFSET, 0);
        start.extend(b"ustar");
        assert_eq!(Packing::of(&start), Some(Packing::Tar));
    }
}
