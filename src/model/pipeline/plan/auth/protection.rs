//! The rules that keep a standby as well protected as its primary, and its own users intact. The
//! replica, `attach` and `seed` refuse with the same reasons.

use etcd_syncer_base::text::{Escape as _, Message, ToMessage, message};

use super::{Name, Names, ROOT, list_of_names};
use crate::pipeline::resolve::{AuthState, Login, Password, User};

/// How etcd-syncer authenticates to the standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StandbyLogin {
    /// No credentials, which only works while auth is disabled.
    NoPassword,
    /// A client certificate whose common name is etcd-syncer's user.
    Certificate,
    /// A password, which etcd-syncer sets itself while auth is still disabled.
    Password,
}

/// Why a stream cannot enable auth in its standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CannotEnable {
    NoLogin,
    /// etcd enables auth only while user root has role root.
    NoRoot,
    /// The stream does not replicate all users, or others use the standby too.
    NotAllUsers,
    /// A watch source has no permission to read the users.
    HiddenUsers,
}

const ENABLE_BY_HAND: &str = "give the standby its users, including root and --standby-user with \
                              role root, and run `etcdctl auth enable` there";

impl ToMessage for CannotEnable {
    fn to_message(&self) -> Message {
        let why = match self {
            Self::NoLogin => message![
                "no login for the standby is configured",
                hint = "set --standby-password-file to a file with a new password, or set \
                        --standby-cert"
            ],
            Self::NoRoot => {
                message!["user root of the primary lacks role root", hint = ENABLE_BY_HAND]
            }
            Self::NotAllUsers => message![
                "this stream does not own all of the standby's users, and could lock out clients",
                hint = ENABLE_BY_HAND,
                hint = "or, if the standby serves only this primary and the stream is not shared, \
                        set --users=all"
            ],
            Self::HiddenUsers => message![
                "--primary-user may not read the users",
                hint = "grant role root to --primary-user",
                hint = "or {ENABLE_BY_HAND}"
            ],
        };
        message!["the primary has auth enabled, and the standby would be open to anyone: ", why]
            .with_id("standby-without-auth")
    }
}

/// `auth` with auth enabled, before the stream has the primary's current users. If user root is
/// missing, it gets the option `root` and no usable password.
pub fn with_auth_enabled(auth: &AuthState, root: Login) -> AuthState {
    let mut enabled = auth.clone();
    enabled.enabled = true;
    let has_password = |login| login != Login::NoPassword;
    let known = auth.users().get(ROOT);
    let known = known.filter(|user| has_password(user.login) == has_password(root));
    let user = User { password: Password::None, login: root, roles: Vec::new() };
    enabled.insert_user(ROOT.to_owned(), with_role_root(known.cloned().unwrap_or(user)));
    enabled
}

pub fn with_role_root(mut user: User) -> User {
    if let Err(place) = user.roles.binary_search(&ROOT.to_owned()) {
        user.roles.insert(place, ROOT.to_owned());
    }
    user
}

/// True if the user has only some permissions. A user without any role is still being set up.
pub fn is_limited_user(auth: &AuthState, name: &str) -> bool {
    let roles = auth.users().get(name).map(|user| &user.roles);
    roles.is_some_and(|roles| !roles.is_empty() && roles.iter().all(|role| role != ROOT))
}

/// Refuses a certificate whose user is limited in the primary, because that user gets role root in
/// the standby.
pub fn check_login(primary: &AuthState, name: &str, access: StandbyLogin) -> Result<(), Message> {
    if access != StandbyLogin::Certificate || !is_limited_user(primary, name) {
        return Ok(());
    }
    Err(message![
        format!(
            "--standby-cert is the certificate of user {}, which lacks role root in the primary \
             and would get it in the standby",
            name.in_quotes()
        ),
        hint = "issue a certificate that only etcd-syncer uses, or set --standby-password-file"
    ]
    .with_id("login-of-an-application"))
}

/// Refuses to replace `names`, which the standby had before any user was replicated. Root and
/// etcd-syncer's `logins` do not count, because a standby with auth must have them.
pub fn check_own_names(mut names: Names, logins: &[String]) -> Result<(), Message> {
    names.retain(|name| match name {
        Name::User(name) => name != ROOT && !logins.contains(name),
        Name::Role(name) => name != ROOT,
    });
    if names.is_empty() {
        return Ok(());
    }
    Err(message![
        format!(
            "the primary's users and roles would replace the standby's own {}",
            list_of_names(&names)
        ),
        hint = "if no client needs them, delete them in the standby with `etcdctl user delete \
                NAME` and `etcdctl role delete NAME`"
    ]
    .with_id("standby-has-own-users"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_user(name: &str, roles: &[&str]) -> AuthState {
        let mut auth = AuthState::new(false, 5);
        let roles = roles.iter().map(|role| (*role).to_owned()).collect();
        let password = Password::Digest([1; 16]);
        auth.insert_user(name.to_owned(), User { password, login: Login::Password, roles });
        auth
    }

    #[test]
    fn only_the_certificate_of_a_limited_user_is_refused() {
        for (roles, access, is_allowed) in [
            (&["shop"][..], StandbyLogin::Certificate, false),
            (&["shop"], StandbyLogin::Password, true),
            (&["root", "shop"], StandbyLogin::Certificate, true),
            (&[], StandbyLogin::Certificate, true),
        ] {
            let checked = check_login(&with_user("own", roles), "own", access);
            assert_eq!(checked.is_ok(), is_allowed, "{roles:?}, {access:?}");
        }
    }

    #[test]
    fn enabling_auth_early_keeps_the_known_users() {
        let enabled = with_auth_enabled(&with_user("app", &["shop"]), Login::NoPassword);
        assert!(enabled.is_enabled());
        assert_eq!(Vec::from_iter(enabled.users().keys()), ["app", ROOT]);
        assert_eq!(enabled.users()[ROOT].login, Login::NoPassword);

        let enabled = with_auth_enabled(&with_user(ROOT, &["shop"]), Login::Password);
        assert_eq!(enabled.users()[ROOT].password, Password::Digest([1; 16]));
        assert_eq!(enabled.users()[ROOT].roles, [ROOT, "shop"]);
    }
}
