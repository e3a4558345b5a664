//! Logs the changes to the standby's users and roles, and what cannot be replicated.

use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_model::pipeline::plan::auth::{AuthCall, AuthNotReplicated, KnownPasswords};

pub(crate) fn sending(call: &AuthCall, passwords: &KnownPasswords) {
    tracing::debug!(call = call.kind(), "changing the standby's users and roles");
    if let AuthCall::DeleteUser { name } = call
        && !passwords.knows(name)
    {
        tracing::info!(
            event = "standby-user-replaced",
            user = %name.escaped(),
            "deleting or replacing a user of the standby, to match the primary"
        );
    }
}

/// Logs the calls that change who can access the standby at all.
pub(crate) fn applied(call: &AuthCall, own_user: &str) {
    if *call == AuthCall::Enable {
        tracing::info!("enabled auth on the standby");
    } else if *call == AuthCall::Disable {
        tracing::info!(event = "auth-disabled", "disabled auth on the standby");
    } else if let AuthCall::AddUser { name, .. } = call
        && name == own_user
    {
        tracing::info!(user = name, "created etcd-syncer's user on the standby");
    }
}

/// Logs what `new` has in addition to `old`.
pub(crate) fn shortfall(old: &AuthNotReplicated, new: &AuthNotReplicated, own_user: &str) {
    for (user, why) in new.passwords.iter().filter(|password| !old.passwords.contains(password)) {
        tracing::warn!(
            user = %user.escaped(),
            reason = %why,
            "cannot replicate this user's password"
        );
    }
    let refused = new.permissions.iter();
    for (role, permission) in refused.filter(|permission| !old.permissions.contains(permission)) {
        tracing::warn!(
            role = %role.escaped(),
            key = %permission.key.escaped(),
            range_end = %permission.range_end.escaped(),
            "cannot replicate this permission: the standby would reject it"
        );
    }
    for warning in new.ownership.iter().filter(|warning| !old.ownership.contains(warning)) {
        tracing::warn!(event = "users-not-replicated", "{warning}");
    }
    if new.is_own_user_taken && !old.is_own_user_taken {
        let warning = message![
            "a user of the primary is not replicated because it has the same name as etcd-syncer's \
             user on the standby",
            hint = "to replicate it, set a different --standby-user"
        ];
        tracing::warn!(user = own_user, "{warning}");
    }
}
