//! The fixed ids of the leases that serve as a stream's locks and its claim in the standby. Pure.

use etcd_syncer_base::etcd::ids::{ClusterId, LeaseId};
use xxhash_rust::xxh3::xxh3_64;

/// The id of the lease that serves as a stream's lock.
pub fn lock_lease_id(stream: &str) -> LeaseId {
    // etcd accepts any positive id. 0 would make it choose one.
    LeaseId((xxh3_64(stream.as_bytes()) >> 1).max(1).cast_signed())
}

/// The id of the lease that stands for a stream's first checkpoint in an unused cluster. A key
/// would take revision 2, which the primary's first write needs.
pub fn claim_lease_id(stream: &str, primary: ClusterId) -> LeaseId {
    lock_lease_id(&format!("{stream}\0claim {primary}"))
}

/// The id of a lease that prevents the standby from being opened for clients while the primary is
/// being unfrozen.
pub fn unfreeze_lease_id(stream: &str) -> LeaseId {
    // Stream names contain no NUL, so this id does not collide with a stream's lock. The suffix
    // must stay as it is, so that commands of different versions exclude each other.
    lock_lease_id(&format!("{stream}\0thaw"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_stream_has_a_lock_of_its_own() {
        assert_eq!(lock_lease_id("default"), lock_lease_id("default"));
        assert_ne!(lock_lease_id("default"), lock_lease_id("other"));
        assert!(lock_lease_id("").0 > 0);
    }
}
