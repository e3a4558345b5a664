//! The effects of lease requests.

use super::effect::Effect;
use super::error::NoEffect::{self, Because};
use super::state::PrimaryState;
use super::write::EntryWriter;
use crate::etcd::ids::LeaseId;
use crate::etcd::pb::etcdpb::LeaseGrantRequest;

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

/// Ends a lease and deletes the keys attached to it, if there are any.
pub(super) fn revoke(state: &PrimaryState, id: LeaseId) -> Result<Effect, NoEffect> {
    let lease = state.lease(id).ok_or(Because("lease not found"))?;
    let mut writer = EntryWriter::new(state)?;
    for range in state.ranges_of(lease.keys()).iter() {
        writer.delete(range.clone());
    }
    Ok(Effect::Revoke(id, writer.finish()))
}

const TTL_MAX: i64 = 9_000_000_000;
