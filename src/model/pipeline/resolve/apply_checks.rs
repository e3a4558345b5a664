//! etcd's apply layers: the auth and alarm checks that a request must pass before it is executed. A
//! request that fails any of them has no effect at all.
//!
//! # Source
//! etcd `server/etcdserver/apply_auth.go`, `apply.go`, `corrupt.go`, `quota.go`, 3.4 to 3.7.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use etcd_syncer_base::etcd::pb::etcdpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use super::auth::{KeyAccess, PermissionCheck};
use super::error::NoEffect::{self, Because};
use super::request_class::RequestClass;
use super::state::PrimaryState;
use super::way::{Applier, Way};
use crate::pipeline::entry::Header;

type Checked = Result<(), NoEffect>;

/// The checks as one particular member performs them.
pub(super) struct ApplyChecks<'a> {
    /// The state before the entry.
    pub(super) state: &'a PrimaryState,
    pub(super) way: &'a Way,
}

impl ApplyChecks<'_> {
    /// Runs the checks in etcd's order: the admin check for auth changes, the CORRUPT layer, the
    /// NOSPACE layer, and then the permissions for keys.
    pub(super) fn check(&self, request: RequestClass<'_>, header: &Header) -> Checked {
        let access = PermissionCheck { auth: &self.state.auth, way: self.way, header };
        if self.way.layers.auth && matches!(request, RequestClass::Admin(_)) {
            access.admin()?;
        }
        if self.way.layers.corrupt && is_stopped_when_corrupt(request) {
            return Err(Because("corrupt alarm"));
        }
        if self.way.layers.capped && self.takes_space(request) {
            return Err(Because("no space alarm"));
        }
        if self.way.layers.auth {
            return self.permit(access, request);
        }
        Ok(())
    }

    /// True for the requests that the NOSPACE alarm rejects (`applierV3Capped`).
    fn takes_space(&self, request: RequestClass<'_>) -> bool {
        match request {
            RequestClass::Put(_) | RequestClass::LeaseGrant(_) => true,
            RequestClass::Txn(txn) => self.has_put(txn),
            RequestClass::DeleteRange(_)
            | RequestClass::Compaction(_)
            | RequestClass::LeaseRevoke(_)
            | RequestClass::LeaseCheckpoint
            | RequestClass::Alarm(_)
            | RequestClass::Admin(_)
            | RequestClass::Range
            | RequestClass::MemberStarted
            | RequestClass::Nothing(_) => false,
        }
    }

    /// True if either branch has a put, no matter which one would run. Every put has a nonzero
    /// quota cost.
    fn has_put(&self, txn: &TxnRequest) -> bool {
        let nested_cost = self.way.rules.nested_puts_cost;
        let mut ops = txn.success.iter().chain(&txn.failure);
        ops.any(|op| match &op.request {
            Some(Request::RequestPut(_)) => true,
            Some(Request::RequestTxn(inner)) => nested_cost && self.has_put(inner),
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => false,
        })
    }

    fn permit(&self, access: PermissionCheck<'_>, request: RequestClass<'_>) -> Checked {
        match request {
            RequestClass::Put(put) => self.permit_put(access, put),
            RequestClass::DeleteRange(delete) => permit_delete(access, delete),
            RequestClass::Txn(txn) => self.permit_txn(access, txn, self.way.view),
            RequestClass::LeaseRevoke(revoke) => self.permit_lease(access, LeaseId(revoke.id)),
            // A Range has no effect anyway, and auth changes have passed the admin check. etcd
            // checks no permission for the others when it applies them.
            RequestClass::Range
            | RequestClass::Admin(_)
            | RequestClass::Compaction(_)
            | RequestClass::LeaseGrant(_)
            | RequestClass::LeaseCheckpoint
            | RequestClass::Alarm(_)
            | RequestClass::MemberStarted
            | RequestClass::Nothing(_) => Ok(()),
        }
    }

    /// A put needs write access to its key and to all keys of its lease, and read access for
    /// `prev_kv`. `ignore_value` and `ignore_lease` need no read access (`checkPutAuth`).
    fn permit_put(&self, access: PermissionCheck<'_>, put: &PutRequest) -> Checked {
        access.keys(&put.key, &NO_END, KeyAccess::Write)?;
        self.permit_lease(access, LeaseId(put.lease))?;
        if put.prev_kv {
            access.keys(&put.key, &NO_END, KeyAccess::Read)?;
        }
        Ok(())
    }

    /// Attaching a key to a lease, or revoking the lease, needs write access to all of the lease's
    /// keys. An unknown or empty lease passes with any credentials.
    fn permit_lease(&self, access: PermissionCheck<'_>, lease: LeaseId) -> Checked {
        let Some(lease) = self.state.lease(lease) else {
            return Ok(());
        };
        if self.way.rules.admin_skips_lease_keys && access.admin().is_ok() {
            return Ok(());
        }
        for key in lease.keys() {
            access.keys(&Bytes::copy_from_slice(key), &NO_END, KeyAccess::Write)?;
        }
        Ok(())
    }

    /// Every compare needs read access, and the requests of both branches are checked, no matter
    /// which one would run (`checkTxnAuth`).
    fn permit_txn(&self, access: PermissionCheck<'_>, txn: &TxnRequest, view: Applier) -> Checked {
        for compare in &txn.compare {
            access.keys(&compare.key, &compare.range_end, KeyAccess::Read)?;
        }
        for op in txn.success.iter().chain(&txn.failure) {
            self.permit_op(access, op, view)?;
        }
        Ok(())
    }

    fn permit_op(&self, access: PermissionCheck<'_>, op: &RequestOp, view: Applier) -> Checked {
        match &op.request {
            Some(Request::RequestRange(range)) if view == Applier::Proposer => {
                access.keys(&range.key, &range.range_end, KeyAccess::Read)
            }
            Some(Request::RequestRange(_)) => Ok(()),
            Some(Request::RequestPut(put)) if self.way.rules.txn_puts_checked_fully => {
                self.permit_put(access, put)
            }
            Some(Request::RequestPut(put)) => access.keys(&put.key, &NO_END, KeyAccess::Write),
            Some(Request::RequestDeleteRange(delete)) => permit_delete(access, delete),
            // No member drops the Ranges of a nested Txn.
            Some(Request::RequestTxn(inner)) if self.way.rules.nested_ops_checked => {
                self.permit_txn(access, inner, Applier::Proposer)
            }
            Some(Request::RequestTxn(_)) | None => Ok(()),
        }
    }
}

/// A delete needs write access to the whole range, and read access for `prev_kv`.
fn permit_delete(access: PermissionCheck<'_>, delete: &DeleteRangeRequest) -> Checked {
    access.keys(&delete.key, &delete.range_end, KeyAccess::Write)?;
    if delete.prev_kv {
        access.keys(&delete.key, &delete.range_end, KeyAccess::Read)?;
    }
    Ok(())
}

/// True for the requests that the CORRUPT alarm rejects (`applierV3Corrupt`). These include
/// LeaseRevoke, so no lease expires while the alarm is active.
fn is_stopped_when_corrupt(request: RequestClass<'_>) -> bool {
    match request {
        RequestClass::Range
        | RequestClass::Put(_)
        | RequestClass::DeleteRange(_)
        | RequestClass::Txn(_)
        | RequestClass::Compaction(_)
        | RequestClass::LeaseGrant(_)
        | RequestClass::LeaseRevoke(_) => true,
        RequestClass::LeaseCheckpoint
        | RequestClass::Alarm(_)
        | RequestClass::Admin(_)
        | RequestClass::MemberStarted
        | RequestClass::Nothing(_) => false,
    }
}

const NO_END: Bytes = Bytes::new();
