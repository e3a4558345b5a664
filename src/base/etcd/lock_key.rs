//! Recognises the keys of etcd's locks and elections, whose create revisions decide the holder.
//!
//! # Source
//! etcd `client/v3/concurrency`: a session's key is `PREFIX/LEASE`, with the lease in hexadecimal.

use super::ids::LeaseId;

#[must_use]
pub fn is_lock_key(key: &[u8], lease: LeaseId) -> bool {
    let name = || key.rsplit(|byte| *byte == b'/').next();
    lease.0 != 0 && name() == Some(format!("{:x}", lease.0).as_bytes())
}
