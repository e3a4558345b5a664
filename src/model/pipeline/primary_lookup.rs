//! Queries the primary about an entry that the log alone does not decide. The resolver makes the
//! request through `Polled::LookUp`, and the replica performs the lookup. Pure.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::etcd::pb::etcdpb::AuthRoleGrantPermissionRequest;
use etcd_syncer_base::text::{Command, Message, message};

use super::entry::{self, Entry, Op};
use super::resolve::{
    DisplayKey, Evidence, LookupVerdict, Permission, PrimaryState, Question, Reading, Resolution,
    ResolveError, ResolveProblem, Values, WriteReport,
};
use super::version_tracking::LOOK_AHEAD_BYTES_MAX;
use super::{CommittedEntry, PipelineError};

#[derive(Clone, Debug)]
pub enum Query {
    /// A question for every member, to which at least `members_min` must respond.
    Members { question: Question, members_min: usize },
    /// The values that these keys have in the state. They are outside the stream's scope.
    Values(Vec<Bytes>),
    /// The current permissions of this role.
    Role(String),
}

#[derive(Clone, Debug)]
pub enum Response {
    Write(Box<WriteReport>),
    Current(Vec<Reading>),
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
    evidence: Evidence,
    role: Option<RoleReading>,
}

impl PrimaryLookup {
    pub(super) fn provide(&mut self, response: Result<Response, Message>, values: &mut Values) {
        self.pending = None;
        match response {
            Ok(Response::Write(report)) => self.evidence.writes.push(*report),
            Ok(Response::Current(readings)) => self.evidence.readings = readings,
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
        let (index, kind) = (entry.index, entry.op.kind());
        let key = DisplayKey(keys.into_iter().next().unwrap_or_default());
        let message = message![
            "cannot evaluate entry {index} ({kind}): it has a less-than or greater-than comparison \
             on the value of {key}, which is outside the stream's scope, and the primary did not \
             provide that value: ",
            why
        ];
        Err(PipelineError::Undetermined(message.with_id("value-out-of-scope")))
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
        let halt = |why: Message| Err(ambiguous(&error, &why));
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
        let has_all = queue.back().is_some_and(|last| last.entry.index >= reading.committed);
        Ok(has_all.then(|| reading.permissions.clone()))
    }

    /// Resolves `entry`, the first of `queue`, which the primary may have applied in several ways.
    /// Returns `None` while waiting for a lookup or for later entries.
    pub(super) fn resolve(
        &mut self,
        state: &mut PrimaryState,
        entry: &Entry,
        queue: &VecDeque<CommittedEntry>,
        values: &Values,
        error: ResolveError,
    ) -> Result<Option<Resolution>, PipelineError> {
        let members_min = if matches!(error.problem, ResolveProblem::MembersDisagree(_)) {
            state.settings().voters / 2 + 1
        } else {
            1
        };
        let halt = |why: Message| Err(ambiguous(&error, &why));
        if let Some(why) = &self.failure {
            return halt(why.clone());
        }
        let mut bytes = 0;
        let later = queue.iter().skip(1).map(move |next| {
            bytes += next.entry.data.len();
            let decoded = entry::decode(&next.entry).ok()?;
            let keeps_rules = next.members.is_none() && decoded.op.started_member().is_none();
            (keeps_rules && bytes <= LOOK_AHEAD_BYTES_MAX).then_some(decoded)
        });
        match state.find_outcome(entry, later, values, &self.evidence) {
            LookupVerdict::Settled(outcome) => Ok(Some(state.resolve_as(*outcome, entry, values)?)),
            LookupVerdict::NeedsValues(keys) => Ok(Some(Resolution::NeedsValues(keys))),
            LookupVerdict::NeedsEvidence(question) => {
                self.pending = Some(Query::Members { question, members_min });
                Ok(None)
            }
            LookupVerdict::NeedsEntries => Ok(None),
            LookupVerdict::Inconclusive => {
                halt("neither its history nor its current state shows the result".into())
            }
            LookupVerdict::Contradictory => halt(members_differ("no result fits all its members")),
        }
    }
}

/// The reason for a halt if the members' reports contradict each other.
pub fn members_differ(finding: &str) -> Message {
    message![
        finding,
        hint = "first compare the members with ",
        Command::syncer("check --members"),
        ", and replace the incorrect ones"
    ]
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

fn ambiguous(error: &ResolveError, why: &Message) -> PipelineError {
    let message =
        message!["querying the primary did not determine the outcome (", why.cause(), "): ", error];
    PipelineError::Undetermined(why.hints().fold(message, Message::with_hint))
}
