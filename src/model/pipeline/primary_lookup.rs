//! Queries the primary about an entry that the log alone does not decide. The resolver makes the
//! request through `Polled::LookUp`, and the replica performs the lookup. Pure.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::etcd::pb::etcdpb::AuthRoleGrantPermissionRequest;
use etcd_syncer_base::text::Message;

use super::entry::{self, Entry, Op};
use super::resolve::{
    Change, DisplayKey, Evidence, LookupVerdict, Permission, PrimaryState, Resolution,
    ResolveError, Values,
};
use super::version_tracking::LOOK_AHEAD_BYTES_MAX;
use super::{CommittedEntry, PipelineError};

#[derive(Clone, Debug)]
pub enum Query {
    /// Whether the primary contains this write at the state's next revision.
    Write(Box<Change>),
    /// The values that these keys have in the state. They are outside the stream's scope.
    Values(Vec<Bytes>),
    /// The current permissions of this role.
    Role(String),
}

#[derive(Clone, Debug)]
pub enum Response {
    Write(Box<Evidence>),
    /// Each requested key with its value.
    Values(BTreeMap<Bytes, Bytes>),
    Role(RoleReading),
}

#[derive(Clone, Debug)]
pub struct RoleReading {
    pub permissions: Vec<Permission>,
    /// An upper bound for the index at which the role was read.
    pub committed: RaftIndex,
}

/// The lookups for the next entry.
#[derive(Debug, Default)]
pub(super) struct PrimaryLookup {
    /// Why the primary cannot be queried.
    failure: Option<Message>,
    pub(super) pending: Option<Query>,
    evidence: Vec<Evidence>,
    role: Option<RoleReading>,
}

impl PrimaryLookup {
    pub(super) fn provide(&mut self, response: Result<Response, Message>, values: &mut Values) {
        self.pending = None;
        match response {
            Ok(Response::Write(evidence)) => self.evidence.push(*evidence),
            Ok(Response::Values(found)) => {
                for (key, value) in found {
                    values.insert(key, Some(value));
                }
            }
            Ok(Response::Role(reading)) => self.role = Some(reading),
            Err(why) => self.failure = Some(why),
        }
    }

    /// Requests the values of `keys`, which `entry` compares.
    pub(super) fn request_values(
        &mut self,
        entry: &Entry,
        keys: Vec<Bytes>,
    ) -> Result<(), PipelineError> {
        let Some(why) = &self.failure else {
            self.pending = Some(Query::Values(keys));
            return Ok(());
        };
        Err(PipelineError::OutOfScope {
            index: entry.index,
            kind: entry.op.kind(),
            key: DisplayKey(keys.into_iter().next().unwrap_or_default()),
            why: Box::new(why.clone()),
        })
    }

    /// The permissions that show the outcome of the grant `entry`, the first of `queue`. Returns
    /// `None` while waiting for a lookup or for later entries.
    ///
    /// etcd keeps no history of roles, so the current permissions count only if no later entry may
    /// have changed the granted range.
    pub(super) fn permissions_after(
        &mut self,
        entry: &Entry,
        queue: &VecDeque<CommittedEntry>,
        error: ResolveError,
    ) -> Result<Option<Vec<Permission>>, PipelineError> {
        let Op::AuthRoleGrantPermission(grant) = &entry.op else {
            return Err(error.into());
        };
        let halt = |why: Message| Err(PipelineError::Ambiguous(error, Box::new(why)));
        if let Some(why) = &self.failure {
            return halt(why.clone());
        }
        let Some(reading) = &self.role else {
            self.pending = Some(Query::Role(grant.name.clone()));
            return Ok(None);
        };
        let mut bytes = 0;
        let later = queue.iter().skip(1).map(|next| &next.entry);
        for next in later.take_while(|next| next.index <= reading.committed) {
            bytes += next.data.len();
            let is_unrelated = entry::decode(next).is_ok_and(|next| !may_change(&next.op, grant));
            if !is_unrelated || bytes > LOOK_AHEAD_BYTES_MAX {
                return halt("a later entry may have changed that permission".into());
            }
        }
        let has_all = queue
            .back()
            .is_some_and(|last| last.entry.index >= reading.committed);
        Ok(has_all.then(|| reading.permissions.clone()))
    }

    /// Resolves `entry`, the first of `queue`, which the possible etcd versions apply differently.
    /// Returns `None` while waiting for a lookup or for later entries.
    pub(super) fn resolve(
        &mut self,
        state: &mut PrimaryState,
        entry: &Entry,
        queue: &VecDeque<CommittedEntry>,
        values: &Values,
        halt: ResolveError,
    ) -> Result<Option<Resolution>, PipelineError> {
        let halt = |why: Message| Err(PipelineError::Ambiguous(halt, Box::new(why)));
        if let Some(why) = &self.failure {
            return halt(why.clone());
        }
        let mut bytes = 0;
        let later = queue.iter().skip(1).map(|next| {
            bytes += next.entry.data.len();
            let decoded = entry::decode(&next.entry).ok()?;
            let keeps_rules = next.members.is_none() && decoded.op.started_member().is_none();
            (keeps_rules && bytes <= LOOK_AHEAD_BYTES_MAX).then_some(decoded)
        });
        Ok(
            match state.infer_rules(entry, later, values, &self.evidence) {
                LookupVerdict::By(rules) => Some(state.resolve_by(rules, entry, values)?),
                LookupVerdict::NeedsValues(keys) => Some(Resolution::NeedsValues(keys)),
                LookupVerdict::NeedsEvidence(write) => {
                    self.pending = Some(Query::Write(write));
                    None
                }
                LookupVerdict::NeedsEntries => None,
                LookupVerdict::Inconclusive => {
                    return halt("its history does not distinguish this entry from others".into());
                }
            },
        )
    }
}

/// True if `op` may change the permissions for the role and range of `grant`.
#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "no other operation changes the permissions of an existing role"
)]
fn may_change(op: &Op, grant: &AuthRoleGrantPermissionRequest) -> bool {
    let is_granted = |role: &str, key: &[u8], range_end: &[u8]| {
        let mut granted = grant.perm.iter();
        role == grant.name && granted.any(|perm| perm.key == key && perm.range_end == range_end)
    };
    match op {
        Op::AuthRoleGrantPermission(other) => {
            let mut granted = other.perm.iter();
            granted.any(|perm| is_granted(&other.name, &perm.key, &perm.range_end))
        }
        Op::AuthRoleRevokePermission(revoke) => {
            is_granted(&revoke.role, &revoke.key, &revoke.range_end)
        }
        Op::AuthRoleDelete(delete) => delete.role == grant.name,
        _ => false,
    }
}
