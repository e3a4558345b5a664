//! How a switchover freezes the primary: it raises the NOSPACE and CORRUPT alarms for a nonexistent
//! member. The switchover creates that member id, and the resolver recognizes it in the log.
//!
//! Under the CORRUPT alarm etcd changes no key or lease, so the entry that raises it marks the last
//! state that the standby needs. Until the alarms are cleared etcd rejects later writes, except for
//! auth changes. Up to 3.5 it does not even check permissions for those, so the resolver defers
//! them until the freeze ends.
//!
//! A primary may have several standbys, but only one takes over its clients. The member id
//! therefore identifies the standby: only a switchover to that standby may resume or abort the
//! freeze.

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};

/// The upper 32 bits of a freeze's member id.
const FREEZE_ID_PREFIX: u64 = 0x5357_4348;

/// The owner of a freeze for all streams of a standby. No stream name contains NUL.
pub const ALL_STREAMS: &str = "\0all";

/// The action that `run` takes when the old primary accepts writes after a promotion. Stored in
/// [`super::reserved::guard_key`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardPolicy {
    /// Report the split brain.
    Alert,
    /// Report it, and freeze the old primary.
    Freeze,
}

impl GuardPolicy {
    pub fn encode(self) -> &'static [u8] {
        match self {
            Self::Alert => b"alert",
            Self::Freeze => b"freeze",
        }
    }

    /// An unknown value, written by a later release, does not permit changing the old primary.
    pub fn decode(value: &[u8]) -> Self {
        if value == Self::Freeze.encode() { Self::Freeze } else { Self::Alert }
    }

    /// The policy that an instance applies. A promotion with a flat file names no site, and stores
    /// that file's default. Once the sites are adopted, their own `default` counts too.
    #[must_use]
    pub fn in_effect(self, is_named: bool, default: Self) -> Self {
        match self {
            Self::Alert if !is_named => default,
            Self::Alert | Self::Freeze => self,
        }
    }
}

/// The member id for a new freeze on behalf of this standby and stream.
pub fn member(standby: ClusterId, stream: &str, random: u16) -> MemberId {
    let name = [&standby.0.to_be_bytes(), stream.as_bytes()].concat();
    let owner = u64::from(crc32c::crc32c(&name) & 0xffff);
    MemberId(FREEZE_ID_PREFIX << 32 | owner << 16 | u64::from(random))
}

/// True if `member` is the member id of a freeze.
pub fn is_member(member: MemberId) -> bool {
    member.0 >> 32 == FREEZE_ID_PREFIX
}

/// True if the freeze `id` belongs to this standby and stream.
pub fn is_for(id: MemberId, standby: ClusterId, stream: &str) -> bool {
    id.0 >> 16 == member(standby, stream, 0).0 >> 16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_freeze_belongs_to_one_standby() {
        let cluster = ClusterId(1);
        let other = ClusterId(2);
        let id = member(cluster, "s", 7);
        assert!(is_for(id, cluster, "s"));
        assert!(!is_for(id, other, "s"));
        assert!(!is_for(id, cluster, "t"));
        assert_ne!(id, member(cluster, "s", 8), "another freeze");
        // Other releases of etcd-syncer recognize a freeze by this constant.
        assert_eq!(id.0 >> 32, 0x5357_4348);
        assert!(is_member(id) && !is_member(MemberId(7)));
    }
}
