//! The effects of lease requests.

use super::change::Change;
use super::error::ResolveProblem;
use super::state::{Lease, PrimaryState};
use super::write::EntryWriter;
use crate::etcd::ids::LeaseId;
use crate::etcd::pb::etcdpb::LeaseGrantRequest;

/// Why a grant is refused.
///
/// # Source
/// etcd `server/lease/lessor.go`, `Grant`.
pub(super) fn grant_refusal(
    state: &PrimaryState,
    request: &LeaseGrantRequest,
) -> Option<&'static str> {
    if request.id == 0 {
        return Some("lease id 0");
    }
    if request.ttl > TTL_MAX {
        return Some("lease ttl too large");
    }
    state
        .lease(LeaseId(request.id))
        .map(|_| "lease exists already")
}

pub(super) fn granted_ttl(state: &PrimaryState, request: &LeaseGrantRequest) -> i64 {
    request.ttl.max(state.settings.lease_ttl_min)
}

/// The deletes of the keys attached to a lease; None if there are none.
pub(super) fn deletes(state: &PrimaryState, id: LeaseId) -> Result<Option<Change>, ResolveProblem> {
    let mut writer = EntryWriter::new(state)?;
    let attached = state.lease(id).into_iter().flat_map(Lease::keys);
    for range in state.ranges_of(attached).iter() {
        writer.delete(range.clone());
    }
    Ok(writer.finish())
}

const TTL_MAX: i64 = 9_000_000_000;
