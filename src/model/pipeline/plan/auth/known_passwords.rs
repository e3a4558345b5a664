//! Remembers the passwords that the stream has set on the standby. etcd never returns a password or
//! its hash, so `reconcile` relies on this record.

use std::collections::{BTreeMap, BTreeSet};

use super::{AuthCall, FirstPassword, NewPassword};
use crate::pipeline::resolve::{AuthState, DigestKey, Login, Password, User};

/// For each standby user that this stream created or adopted, what is known about its password.
#[derive(Clone, Debug, Default)]
pub struct KnownPasswords(BTreeMap<String, KnownUser>);

#[derive(Clone, Debug)]
struct KnownUser {
    may_log_in: bool,
    password: StandbyPassword,
}

/// A user's password on the standby.
#[derive(Clone, Debug)]
pub(super) enum StandbyPassword {
    /// This password, which is never [`Password::None`] or empty.
    Password(Password),
    /// A random password or none, so the user cannot log in with a password.
    Unusable,
    /// Unusable, while the primary has this password. An instance that exited before recording it
    /// may have set a later password.
    NotReplicated(Password),
    /// Unknown, for example because a response was lost.
    Unsure,
}

impl KnownPasswords {
    /// Reconstructs the passwords that earlier instances set, assuming that they brought the
    /// standby to `state`, which contains only digests. The users in `unreplicated` have a random
    /// password there.
    pub fn restored(state: &AuthState, unreplicated: &BTreeSet<String>) -> Self {
        let users = state.users().iter();
        Self(
            users
                .map(|(name, user)| {
                    let is_replicated = !unreplicated.contains(name);
                    (name.clone(), KnownUser::of(user, is_replicated))
                })
                .collect(),
        )
    }

    /// True if this stream created or adopted the user.
    pub fn knows(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Adopts a user that already exists on the standby. Its password will be set again.
    pub fn adopt(&mut self, name: &str, may_log_in: bool) {
        let password = StandbyPassword::Unsure;
        let told = KnownUser { may_log_in, password };
        self.0.insert(name.to_owned(), told);
    }

    /// Records that another stream has given the user its wanted password.
    pub(super) fn assume(&mut self, name: &str, user: &User) {
        self.0.insert(name.to_owned(), KnownUser::of(user, true));
    }

    /// Compares a user with the record that streams share. After a contradiction, or without
    /// `may_log_in`, the user will be created again.
    pub(super) fn compare(&mut self, name: &str, may_log_in: Option<bool>) {
        match (self.0.get(name).map(|known| known.may_log_in), may_log_in) {
            (None, Some(recorded)) => self.adopt(name, recorded),
            (known, recorded) if known != recorded => drop(self.0.remove(name)),
            _ => {}
        }
    }

    /// Records a call that succeeded.
    pub fn note(&mut self, call: &AuthCall) {
        match call {
            AuthCall::AddUser { name, first } => {
                let may_log_in = *first != FirstPassword::NoPassword;
                let password = StandbyPassword::Unusable;
                let told = KnownUser { may_log_in, password };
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

    /// Records a call whose outcome is unknown.
    pub fn note_uncertain(&mut self, call: &AuthCall) {
        match call {
            // The name may now refer to a different user.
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

    /// True if this stream created the user with the wanted `no_password` option, which etcd cannot
    /// change later.
    pub(super) fn was_created_for(&self, name: &str, wanted: &User) -> bool {
        let told = self.0.get(name);
        told.is_some_and(|told| told.may_log_in == may_log_in(wanted))
    }

    /// The user's password; `Unsure` for an unknown user.
    pub(super) fn password_of(&self, name: &str) -> &StandbyPassword {
        self.0.get(name).map_or(&StandbyPassword::Unsure, |told| &told.password)
    }
}

impl KnownUser {
    fn of(user: &User, is_replicated: bool) -> Self {
        let may_log_in = may_log_in(user);
        let password = match &user.password {
            Password::None => StandbyPassword::Unusable,
            Password::Hash(hash) if hash.expose().is_empty() => StandbyPassword::Unusable,
            _ if !may_log_in || user.password.is_empty_plaintext() => StandbyPassword::Unusable,
            password @ (Password::Hash(_) | Password::Clear(_) | Password::Digest(_)) => {
                if is_replicated {
                    StandbyPassword::Password(password.clone())
                } else {
                    StandbyPassword::NotReplicated(password.clone())
                }
            }
        };
        Self { may_log_in, password }
    }
}

impl StandbyPassword {
    fn of(password: &NewPassword) -> Self {
        match password {
            NewPassword::Random | NewPassword::OwnUser => Self::Unusable,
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
            (Self::Unusable | Self::NotReplicated(_) | Self::Unsure, _) => false,
        }
    }

    /// True if no client can log in, except possibly with the wanted password.
    pub(super) fn is_unusable(&self, wanted: &Password, key: &DigestKey) -> bool {
        match self {
            Self::Unusable => true,
            Self::NotReplicated(lacked) => Self::Password(lacked.clone()).is(wanted, key),
            Self::Password(_) | Self::Unsure => false,
        }
    }
}

/// Whether the user can log in with a password.
pub(super) fn may_log_in(user: &User) -> bool {
    match user.login {
        Login::Password | Login::Unspecified => true,
        Login::NoPassword => false,
    }
}
