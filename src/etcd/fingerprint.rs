//! Identifies a raft entry by its content.

/// The length and the checksum of an entry's data. etcd numbers its requests, so no two entries are
/// alike but those without data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub u64);

impl Fingerprint {
    #[must_use]
    pub fn of(data: &[u8]) -> Self {
        Self(((data.len() as u64) << 32) | u64::from(crc32c::crc32c(data)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_bit_or_byte_more_makes_another_one() {
        let all = [&b""[..], b"\0", b"\0\0", b"\x01"].map(Fingerprint::of);
        for (at, one) in all.iter().enumerate() {
            assert!(all[at + 1..].iter().all(|other| other != one), "{one:?}");
        }
    }
}
