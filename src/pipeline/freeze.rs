//! How a planned switch-over freezes a primary: by two alarms for a member that does not exist.
//!
//! A primary under the alarm CORRUPT changes no key and no lease, so the entry that raises it marks
//! the last state that the standby must have. Later requests are refused until the alarms are
//! cleared, but for changes of users. Up to 3.5 these are not even checked then, so they wait for
//! that.
//!
//! A primary may have several standbys, and gives its clients to one of them. So the member's id
//! says for which one that is: only a switch-over to the same one goes on with it or takes it back.

use crate::etcd::ids::{ClusterId, MemberId};

/// The upper half of such a member's id.
const MARK: u64 = 0x5357_4348;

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
    #[must_use]
    pub fn encode(self) -> &'static [u8] {
        match self {
            Self::Alert => b"alert",
            Self::Freeze => b"freeze",
        }
    }

    /// A value of a later version is no permission to change the old primary.
    #[must_use]
    pub fn decode(value: &[u8]) -> Self {
        match value == Self::Freeze.encode() {
            true => Self::Freeze,
            false => Self::Alert,
        }
    }
}

/// A member id for a new freeze, for the standby that this stream writes.
#[must_use]
pub fn member(standby: ClusterId, stream: &str, random: u16) -> MemberId {
    let name = [&standby.0.to_be_bytes(), stream.as_bytes()].concat();
    let owner = u64::from(crc32c::crc32c(&name) & 0xffff);
    MemberId(MARK << 32 | owner << 16 | u64::from(random))
}

/// True if alarms for this member freeze a primary.
#[must_use]
pub fn is_member(member: MemberId) -> bool {
    member.0 >> 32 == MARK
}

/// True if they do so for this standby.
#[must_use]
pub fn is_for(id: MemberId, standby: ClusterId, stream: &str) -> bool {
    id.0 >> 16 == member(standby, stream, 0).0 >> 16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_freeze_belongs_to_one_standby() {
        let (one, other) = (ClusterId(1), ClusterId(2));
        let id = member(one, "s", 7);
        assert!(is_for(id, one, "s"));
        assert!(!is_for(id, other, "s"));
        assert!(!is_for(id, one, "t"));
        assert_ne!(id, member(one, "s", 8), "another freeze");
        // Syncers of other versions know it by that.
        assert_eq!(id.0 >> 32, 0x5357_4348);
        assert!(is_member(id) && !is_member(MemberId(7)));
    }
}
