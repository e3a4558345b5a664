//! Remembers the passwords set in the standby, which never reveals them.

use std::collections::{BTreeMap, BTreeSet};

use super::{AuthCall, FirstPassword, NewPassword};
use crate::pipeline::resolve::{AuthState, DigestKey, Login, Password, User};

/// The password that this stream set for each user of the standby, where it set one.
#[derive(Clone, Debug, Default)]
pub struct Given(BTreeMap<String, Told>);

#[derive(Clone, Debug)]
struct Told {
    may_log_in: bool,
    password: StandbyPassword,
}

/// A user's password in the standby.
#[derive(Clone, Debug)]
pub(super) enum StandbyPassword {
    /// This, which is never [`Password::None`] or an empty one.
    Password(Password),
    /// A random password, or none at all: the user cannot log in with it.
    Unusable,
    /// Unusable, while the primary has this one. A process that ended before it could say so may
    /// have set a later one.
    Without(Password),
    /// One of several, as an answer was lost.
    Unsure,
}

impl Given {
    /// The passwords set by earlier processes, if they brought the standby to `state`, which holds
    /// digests only. The users in `not_carried` have a random password there.
    #[must_use]
    pub fn restored(state: &AuthState, not_carried: &BTreeSet<String>) -> Self {
        let users = state.users().iter();
        Self(
            users
                .map(|(name, user)| {
                    let is_carried = !not_carried.contains(name);
                    (name.clone(), Told::of(user, is_carried))
                })
                .collect(),
        )
    }

    /// True if the user was made or adopted by this stream.
    #[must_use]
    pub fn knows(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Takes over a user that is there already. Its password is set anew.
    pub fn adopt(&mut self, name: &str, may_log_in: bool) {
        let password = StandbyPassword::Unsure;
        let told = Told {
            may_log_in,
            password,
        };
        self.0.insert(name.to_owned(), told);
    }

    /// Notes a call that was done.
    pub fn note(&mut self, call: &AuthCall) {
        match call {
            AuthCall::AddUser { name, first } => {
                let may_log_in = *first != FirstPassword::Nothing;
                let password = StandbyPassword::Unusable;
                let told = Told {
                    may_log_in,
                    password,
                };
                self.0.insert(name.clone(), told);
            }
            AuthCall::DeleteUser { name } => {
                self.0.remove(name);
            }
            AuthCall::SetPassword { name, password } => {
                self.set(name, StandbyPassword::of(password))
            }
            AuthCall::Enable
            | AuthCall::Disable
            | AuthCall::GrantRole { .. }
            | AuthCall::RevokeRole { .. }
            | AuthCall::AddRole { .. }
            | AuthCall::DeleteRole { .. }
            | AuthCall::GrantPermission { .. }
            | AuthCall::RevokePermission { .. } => {}
        }
    }

    /// Notes a call that was done or not.
    pub fn doubt(&mut self, call: &AuthCall) {
        match call {
            // The user of that name may be another one than before.
            AuthCall::AddUser { name, .. } | AuthCall::DeleteUser { name } => {
                self.0.remove(name);
            }
            AuthCall::SetPassword { name, .. } => self.set(name, StandbyPassword::Unsure),
            AuthCall::Enable
            | AuthCall::Disable
            | AuthCall::GrantRole { .. }
            | AuthCall::RevokeRole { .. }
            | AuthCall::AddRole { .. }
            | AuthCall::DeleteRole { .. }
            | AuthCall::GrantPermission { .. }
            | AuthCall::RevokePermission { .. } => {}
        }
    }

    fn set(&mut self, name: &str, password: StandbyPassword) {
        if let Some(told) = self.0.get_mut(name) {
            told.password = password;
        }
    }

    /// True if the user was made by this stream, and the way it is wanted.
    pub(super) fn is_made_for(&self, name: &str, wanted: &User) -> bool {
        let told = self.0.get(name);
        told.is_some_and(|told| told.may_log_in == may_log_in(wanted))
    }

    /// The user's password; unsure for an unknown user.
    pub(super) fn held(&self, name: &str) -> &StandbyPassword {
        self.0
            .get(name)
            .map_or(&StandbyPassword::Unsure, |told| &told.password)
    }
}

impl Told {
    fn of(user: &User, is_carried: bool) -> Self {
        let may_log_in = may_log_in(user);
        let password = match &user.password {
            Password::None => StandbyPassword::Unusable,
            Password::Hash(hash) if hash.expose().is_empty() => StandbyPassword::Unusable,
            _ if !may_log_in || user.password.is_empty_clear() => StandbyPassword::Unusable,
            password @ (Password::Hash(_) | Password::Clear(_) | Password::Digest(_)) => {
                if is_carried {
                    StandbyPassword::Password(password.clone())
                } else {
                    StandbyPassword::Without(password.clone())
                }
            }
        };
        Self {
            may_log_in,
            password,
        }
    }
}

impl StandbyPassword {
    fn of(password: &NewPassword) -> Self {
        match password {
            NewPassword::Random | NewPassword::Ours => Self::Unusable,
            NewPassword::Hash(hash) => Self::Password(Password::Hash(hash.clone())),
            NewPassword::Clear(clear) => Self::Password(Password::Clear(clear.clone())),
        }
    }

    /// True if this is known to be the wanted password.
    pub(super) fn is(&self, wanted: &Password, key: &DigestKey) -> bool {
        match (self, wanted) {
            (Self::Password(Password::Digest(held)), Password::Hash(hash)) => {
                key.digest(hash.expose()).to_bytes() == *held
            }
            (Self::Password(held), _) => held == wanted,
            (Self::Unusable | Self::Without(_) | Self::Unsure, _) => false,
        }
    }

    /// True if no client can log in with it, or only with the wanted one.
    pub(super) fn is_unusable(&self, wanted: &Password, key: &DigestKey) -> bool {
        match self {
            Self::Unusable => true,
            Self::Without(lacked) => Self::Password(lacked.clone()).is(wanted, key),
            Self::Password(_) | Self::Unsure => false,
        }
    }
}

/// Whether a password lets the user in.
pub(super) fn may_log_in(user: &User) -> bool {
    match user.login {
        Login::Password | Login::Unspecified => true,
        Login::NoPassword => false,
    }
}
