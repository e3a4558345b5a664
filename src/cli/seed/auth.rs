//! Decides the users and the auth setting of a seed. A seed of a primary with auth starts with auth
//! enabled, and contains the user as which etcd-syncer logs in to the standby.

use bytes::Bytes;
use etcd_syncer_archive::BCRYPT_COST;
use etcd_syncer_base::etcd::secret::Secret;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_config::OwnLogin;
use etcd_syncer_model::pipeline::plan::auth::{
    StandbyLogin, check_login, with_auth_enabled, with_role_root,
};
use etcd_syncer_model::pipeline::resolve::{AuthState, Login, Password, User};

const SET_LOGIN: &str = "set the standby's password-file or cert in the configuration file, or set \
                         ETCD_SYNCER_STANDBY_PASSWORD, and run this command again";

/// `hidden_root` is set if the primary has auth enabled, but `primary` lacks its users. `login` is
/// needed only with auth, so its error counts only then.
pub(super) fn auth_of_seed(
    primary: &AuthState,
    hidden_root: Option<Login>,
    login: &Result<OwnLogin, Message>,
) -> Result<AuthState, Fatal> {
    let mut auth = match hidden_root {
        Some(root) => with_auth_enabled(primary, root),
        None => primary.clone(),
    };
    if !auth.is_enabled() {
        return Ok(auth);
    }
    let OwnLogin { user: name, access, password } =
        login.clone().map_err(|why| Fatal::new(Cause::Usage, why))?;
    check_login(primary, &name, access).map_err(|why| Fatal::new(Cause::Failed, why))?;
    let user = match (access, password) {
        (StandbyLogin::Certificate, _) => {
            let new = User { password: Password::None, login: Login::NoPassword, roles: vec![] };
            auth.users().get(&name).cloned().unwrap_or(new)
        }
        (StandbyLogin::Password, Some(password)) => {
            let hash = bcrypt::hash(password.expose(), BCRYPT_COST)
                .map_err(|error| fatal![Cause::Failed, "cannot hash the password: {error}"])?;
            let password = Password::Hash(Secret::new(Bytes::from(hash)));
            User { password, login: Login::Password, roles: Vec::new() }
        }
        _ if hidden_root.is_some() => {
            return Err(fatal![
                Cause::Usage,
                "the seed would have auth enabled but no user that can log in, because \
                 --primary-user may not read the users",
                hint = SET_LOGIN
            ]);
        }
        (StandbyLogin::NoPassword | StandbyLogin::Password, _) => {
            let notice = message![
                "the seed has auth enabled, and only the primary's users",
                hint = "use one of them with role root as --standby-user",
                hint = "or {SET_LOGIN}"
            ];
            tracing::warn!(event = "seed-without-login", "{notice}");
            return Ok(auth);
        }
    };
    auth.insert_user(name, with_role_root(user));
    Ok(auth)
}
