//! Newtypes for raft indexes, terms, revisions and ids, so that they cannot be mixed up. Pure.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty), $format:literal) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash,
            serde::Serialize, serde::Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $format, self.0)
            }
        }
    };
}

number!(
    /// The position of an entry in the primary's raft log. The first entry has index 1; 0 means
    /// none.
    RaftIndex(u64),
    "{}"
);
number!(
    /// A raft term; 0 means none.
    Term(u64),
    "{}"
);
number!(
    /// A revision of an etcd keyspace. An empty keyspace is at revision 1.
    Revision(i64),
    "{}"
);
number!(
    /// A lease id; 0 means no lease. Displayed in hexadecimal, as in etcd's tools.
    LeaseId(i64),
    "{:x}"
);
number!(
    /// A member id. Displayed as in etcd: hexadecimal, without leading zeros.
    MemberId(u64),
    "{:x}"
);
number!(
    /// A cluster id. Displayed as in etcd: hexadecimal, without leading zeros.
    ClusterId(u64),
    "{:x}"
);

impl RaftIndex {
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The number of entries in `self + 1 ..= other`; 0 if `other` is not ahead.
    pub fn distance_to(self, other: Self) -> u64 {
        other.0.saturating_sub(self.0)
    }
}

impl MemberId {
    /// Parses 1 to 16 hexadecimal digits, as in URLs and headers.
    pub fn parse_hex(text: &str) -> Option<Self> {
        parse_hex(text).map(Self)
    }
}

impl ClusterId {
    /// The primary of a stream that was replayed from a saved snapshot, which records no id.
    pub const UNKNOWN: Self = Self(0);

    pub fn parse_hex(text: &str) -> Option<Self> {
        parse_hex(text).map(Self)
    }
}

/// Serializes an id as the string that etcdctl prints, because JSON readers may round a 64-bit
/// number.
pub fn as_text<S: serde::Serializer>(
    id: &impl fmt::Display,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_str(id)
}

pub(crate) fn parse_hex(text: &str) -> Option<u64> {
    if text.is_empty() || text.len() > 16 || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    u64::from_str_radix(text, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_hexadecimal_without_leading_zeros() {
        let id = MemberId(0x0535_bc51_9408_92e3);
        assert_eq!(id.to_string(), "535bc51940892e3");
        assert_eq!(MemberId::parse_hex("535bc51940892e3"), Some(id));
        for bad in ["", "+1", "0x1", "535bc51940892e3535bc51940892e3", "g"] {
            assert_eq!(MemberId::parse_hex(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn distance_to_an_earlier_index_is_zero() {
        assert_eq!(RaftIndex(3).distance_to(RaftIndex(10)), 7);
        assert_eq!(RaftIndex(10).distance_to(RaftIndex(3)), 0);
    }
}
