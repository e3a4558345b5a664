//! etcd's apply rules for LeaseGrant and LeaseRevoke.
//!
//! Keepalives are not in the raft log. When a lease expires, the leader proposes an ordinary
//! LeaseRevoke, and repeats it for as long as the lease exists.

use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pb::etcdpb::LeaseGrantRequest;

use super::effect::Effect;
use super::error::NoEffect::{self, Because};
use super::mvcc_writes::EntryWriter;
use super::state::PrimaryState;

/// etcd rejects id 0, an existing id and a TTL above `TTL_MAX`. Negative ids are valid. A TTL below
/// the minimum, including zero or less, is raised to it. A grant creates no revision.
///
/// # Source
/// etcd `server/lease/lessor.go`, `Grant`.
pub(super) fn grant(state: &PrimaryState, request: &LeaseGrantRequest) -> Result<Effect, NoEffect> {
    let id = LeaseId(request.id);
    if id == LeaseId(0) {
        return Err(Because("lease id 0"));
    }
    if request.ttl > TTL_MAX {
        return Err(Because("lease ttl too large"));
    }
    if state.lease(id).is_some() {
        return Err(Because("lease exists already"));
    }
    let ttl = request.ttl.max(state.settings.lease_ttl_min);
    Ok(Effect::Grant(id, ttl))
}

/// Removes a lease and deletes all its keys in one revision. Revoking a lease without keys creates
/// no revision, and revoking an unknown lease has no effect.
///
/// # Source
/// etcd `server/lease/lessor.go`, `Revoke`.
pub(super) fn revoke(state: &PrimaryState, id: LeaseId) -> Result<Effect, NoEffect> {
    let lease = state.lease(id).ok_or(Because("lease not found"))?;
    let mut writer = EntryWriter::new(state)?;
    for range in state.ranges_of(lease.keys()).iter() {
        writer.delete(range.clone());
    }
    Ok(Effect::Revoke(id, writer.finish()))
}

const TTL_MAX: i64 = 9_000_000_000;
