//! The section of the status page on the standby's users and roles, including what could not be
//! replicated. Pure.

use etcd_syncer_base::text::{Escape as _, Message, ToMessage as _};
use etcd_syncer_replica::AuthSyncStatus;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UsersPage {
    pub auth_enabled: bool,
    /// Why auth cannot be enabled in the standby, which has halted replication.
    pub enable_pending: Option<Message>,
    /// The number of users, including etcd-syncer's own.
    pub users: usize,
    pub roles: usize,
    /// Users that can log in to the primary but not in the same way to the standby.
    pub not_carried: Vec<UnreplicatedPasswordPage>,
    /// Permissions that the standby would reject.
    pub permissions_not_carried: Vec<PermissionPage>,
    /// True if the primary has a user with the same name as etcd-syncer's. That user is not
    /// replicated.
    pub our_name_is_taken: bool,
    /// About the users and roles that are not replicated, because others use the standby too.
    pub ownership_warnings: Vec<Message>,
}

/// A user whose password could not be replicated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreplicatedPasswordPage {
    pub user: String,
    pub why: Message,
}

/// A permission that could not be replicated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermissionPage {
    pub role: String,
    /// The key, escaped.
    pub key: String,
    /// The range end, escaped.
    pub range_end: String,
}

impl From<AuthSyncStatus> for UsersPage {
    fn from(view: AuthSyncStatus) -> Self {
        let shortfall = view.shortfall;
        let users = shortfall.passwords.into_iter();
        let permissions = shortfall.permissions.into_iter();
        Self {
            auth_enabled: view.enabled,
            enable_pending: shortfall.enable.map(|why| why.to_message()),
            users: view.users,
            roles: view.roles,
            not_carried: users.map(|(user, why)| UnreplicatedPasswordPage { user, why }).collect(),
            permissions_not_carried: permissions
                .map(|(role, permission)| PermissionPage {
                    role,
                    key: permission.key.escaped(),
                    range_end: permission.range_end.escaped(),
                })
                .collect(),
            our_name_is_taken: shortfall.is_own_user_taken,
            ownership_warnings: shortfall.ownership,
        }
    }
}
