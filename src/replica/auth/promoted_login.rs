//! Names and recognises the user that a promotion creates for etcd-syncer. Pure.

use std::collections::BTreeSet;

use etcd_syncer_model::pipeline::plan::auth::ROOT;
use etcd_syncer_model::pipeline::resolve::AuthState;

const SUFFIX: &str = "-promoted";

/// The name of the user that replaces the stream's user in a promoted standby.
pub fn promoted_user(own_user: &str) -> String {
    format!("{own_user}{SUFFIX}")
}

/// Goes by the name and the role, because a failover may not know the primary's login.
pub(crate) fn is_promoted_user(primary: &AuthState, name: &str) -> bool {
    let user = primary.users().get(name);
    name.ends_with(SUFFIX) && user.is_some_and(|user| user.roles.iter().any(|role| role == ROOT))
}

/// The users with `unreplicated` passwords that need a new one. The login of a promoted primary
/// does not, because it is not used in the standby.
pub fn locked_out_users(primary: &AuthState, unreplicated: &BTreeSet<String>) -> BTreeSet<String> {
    let mut users = unreplicated.clone();
    users.retain(|name| !is_promoted_user(primary, name));
    users
}

#[cfg(test)]
mod tests {
    use etcd_syncer_model::pipeline::resolve::{Login, Password, User};

    use super::*;

    #[test]
    fn only_the_login_of_a_promoted_primary_needs_no_new_password() {
        let mut primary = AuthState::new(true, 1);
        for (name, role) in [("ads-promoted", "ads"), ("berlin-promoted", ROOT), (ROOT, ROOT)] {
            let user = User {
                password: Password::None,
                login: Login::Password,
                roles: vec![role.to_owned()],
            };
            primary.insert_user(name.to_owned(), user);
        }
        let all = primary.users().keys().cloned().collect();
        let locked_out = Vec::from_iter(locked_out_users(&primary, &all));
        assert_eq!(locked_out, ["ads-promoted", ROOT]);
    }
}
