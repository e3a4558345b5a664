//! Identifies a raft entry by its content, so that the checkpoint's entry can be recognized in the
//! primary's log. Pure.

/// The length and CRC-32C of an entry's data. etcd gives each request a unique id, so only entries
/// without data have the same content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Fingerprint(pub u64);

impl Fingerprint {
    /// Stands for the fingerprint of an entry that must have none. No entry has this length.
    pub const WITHHELD: Self = Self(u64::MAX);

    pub fn unless_withheld(self) -> Option<Self> {
        (self != Self::WITHHELD).then_some(self)
    }

    pub fn of(data: &[u8]) -> Self {
        Self(((data.len() as u64) << 32) | u64::from(crc32c::crc32c(data)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_data_has_different_fingerprints() {
        let all = [&b""[..], b"\0", b"\0\0", b"\x01"].map(Fingerprint::of);
        for (at, one) in all.iter().enumerate() {
            assert!(all[at + 1..].iter().all(|other| other != one), "{one:?}");
        }
    }
}
