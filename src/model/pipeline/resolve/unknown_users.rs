//! Lets a restore continue past a change of users or roles that cannot be decided. The users then
//! stay as they were before that change, and a later entry is evaluated only if its effect cannot
//! depend on the changes that were left out.

use std::collections::BTreeSet;

use super::auth::{AdminRequest, AuthState};
use super::evidence::Subject;
use super::request_class::RequestClass;
use crate::pipeline::entry::Entry;

/// The users and roles whose permissions the omitted entries may have changed.
#[derive(Clone, Debug, Default)]
pub struct UnknownUsers {
    users: BTreeSet<String>,
    roles: BTreeSet<String>,
    /// Each of these entries may have raised the auth revision.
    omitted: u64,
}

impl UnknownUsers {
    /// Returns false, and records nothing, unless the entry can change only users or roles.
    pub fn omit(&mut self, entry: &Entry) -> bool {
        let RequestClass::Admin(request) = RequestClass::of(&entry.op) else {
            return false;
        };
        if matches!(request, AdminRequest::Enable | AdminRequest::Disable) {
            return false;
        }
        match Subject::named_by(request) {
            Some(Subject::User(name)) => self.users.extend([name]),
            Some(Subject::Role(name)) => self.roles.extend([name]),
            Some(Subject::Lease(_) | Subject::Compaction(_) | Subject::AuthStatus) | None => {}
        }
        self.omitted += 1;
        true
    }

    /// True if the omitted entries may decide whether the primary accepted this one. `auth` is the
    /// state before them.
    pub fn may_affect(&self, entry: &Entry, auth: &AuthState) -> bool {
        match RequestClass::of(&entry.op) {
            RequestClass::Admin(_) => true,
            RequestClass::Put(_)
            | RequestClass::DeleteRange(_)
            | RequestClass::Txn(_)
            | RequestClass::LeaseRevoke(_) => {
                let name = &entry.header.username;
                let mut roles = auth.users().get(name).into_iter().flat_map(|user| &user.roles);
                let has_changed =
                    self.users.contains(name) || roles.any(|role| self.roles.contains(role));
                let possibly_stale = auth.revision()..auth.revision().saturating_add(self.omitted);
                auth.is_enabled()
                    && (has_changed || possibly_stale.contains(&entry.header.auth_revision))
            }
            RequestClass::Compaction(_)
            | RequestClass::LeaseGrant(_)
            | RequestClass::LeaseCheckpoint
            | RequestClass::Alarm(_)
            | RequestClass::Range
            | RequestClass::MemberStarted
            | RequestClass::Nothing(_) => false,
        }
    }
}
