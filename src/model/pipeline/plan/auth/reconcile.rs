//! Computes the ordered list of calls that turns the standby's auth store into the wanted one.

use std::collections::BTreeSet;

use etcd_syncer_base::text::{Message, message};

use super::known_passwords::{StandbyPassword, may_log_in};
use super::roles::{in_rounds, permission_calls};
use super::{
    AuthCall, CannotEnable, FirstPassword, KnownPasswords, Name, Names, NewPassword, Permissions,
    ROOT, StandbyLogin, Store, WriteAccess,
};
use crate::pipeline::resolve::{AuthState, DigestKey, Password, Permission, User};

/// The inputs of a plan, apart from the two stores.
#[derive(Clone, Copy, Debug)]
pub struct ReconcileOptions<'a> {
    pub own_user: &'a str,
    pub access: StandbyLogin,
    pub digest_key: &'a DigestKey,
    /// The wanted state may be outdated, and the primary may have enabled auth since. If auth is
    /// enabled on the standby it then stays enabled, and the root user and role that it requires
    /// are kept.
    pub is_outdated: bool,
    /// In a standby that others use, the names that may be deleted. Auth then stays enabled too.
    pub managed: Option<&'a Names>,
    /// Applies while the standby has auth enabled. Otherwise the roles are the primary's.
    pub write_access: WriteAccess,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The calls to make, in order.
    pub calls: Vec<AuthCall>,
    /// Auth stays enabled only because of [`ReconcileOptions::is_outdated`].
    pub keeps_auth: bool,
    pub shortfall: AuthNotReplicated,
}

/// The items that cannot be replicated to the standby.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthNotReplicated {
    /// Users that cannot log in to the standby with their primary password, each with the reason.
    pub passwords: Vec<(String, Message)>,
    /// Permissions that the standby would reject, each with its role.
    pub permissions: Vec<(String, Permission)>,
    /// Why auth cannot be enabled on the standby although it is on the primary.
    pub enable: Option<CannotEnable>,
    /// True if the primary has a user with the same name as etcd-syncer's own.
    pub is_own_user_taken: bool,
    /// See [`Share::warnings`](super::Share::warnings).
    pub ownership: Vec<Message>,
}

/// Plans the calls that bring `store` to `wanted`. If they are interrupted at any point, a new plan
/// reaches the same state.
pub fn reconcile(
    wanted: &AuthState,
    given: &KnownPasswords,
    store: &Store,
    options: &ReconcileOptions<'_>,
) -> Plan {
    let mut draft = Draft {
        wanted,
        given,
        options,
        store: store.clone(),
        plan: Plan::default(),
        is_own_password_set: false,
    };
    draft.plan.shortfall.is_own_user_taken = wanted.users().contains_key(options.own_user);
    draft.plan.keeps_auth = options.is_outdated && store.enabled && !wanted.is_enabled();
    draft.ensure_own_user();
    draft.disable();
    draft.remove_users();
    draft.remove_roles();
    draft.roles();
    // Run each step for all users before the next step, as independent calls may run concurrently.
    let users = wanted.users().iter().filter(|(name, _)| *name != options.own_user);
    let added: Vec<bool> = users.clone().map(|(name, user)| draft.add_user(name, user)).collect();
    for ((name, user), is_new) in users.clone().zip(added) {
        if may_log_in(user) {
            draft.password(name, user, is_new);
        }
    }
    for (name, user) in users {
        draft.roles_of(name, user);
    }
    if wanted.is_enabled() && !draft.store.enabled {
        draft.enable(store.enabled);
    }
    draft.plan
}

/// A plan under construction, and the store as it will be after the calls planned so far.
struct Draft<'a> {
    wanted: &'a AuthState,
    given: &'a KnownPasswords,
    options: &'a ReconcileOptions<'a>,
    store: Store,
    plan: Plan,
    is_own_password_set: bool,
}

impl Draft<'_> {
    fn push(&mut self, call: AuthCall) {
        self.store.apply(&call);
        self.plan.calls.push(call);
    }

    /// True if the user is kept: etcd-syncer's own user, a root user that auth still needs, or one
    /// that this stream created to match the primary's.
    fn keeps_user(&self, name: &str) -> bool {
        let wanted = self.wanted.users().get(name);
        name == self.options.own_user
            || self.is_foreign(&Name::User(name.to_owned()))
            || self.is_kept_root(name)
            || wanted.is_some_and(|user| self.given.was_created_for(name, user))
    }

    /// True for the root user while auth is being kept enabled.
    fn is_kept_root(&self, name: &str) -> bool {
        self.keeps_auth() && name == ROOT
    }

    fn keeps_auth(&self) -> bool {
        self.plan.keeps_auth || (self.options.managed.is_some() && self.store.enabled)
    }

    fn is_foreign(&self, name: &Name) -> bool {
        self.options.managed.is_some_and(|managed| !managed.contains(name))
    }

    /// Ensures that etcd-syncer's own user exists and has the root role.
    fn ensure_own_user(&mut self) {
        let first = match self.options.access {
            StandbyLogin::NoPassword => return,
            StandbyLogin::Certificate => FirstPassword::NoPassword,
            StandbyLogin::Password => FirstPassword::OwnUser,
        };
        let name = self.options.own_user.to_owned();
        if !self.store.users.contains_key(&name) {
            self.is_own_password_set = true;
            self.push(AuthCall::AddUser { name, first });
        }
        self.grant_root_to_own_user();
    }

    fn grant_root_to_own_user(&mut self) {
        let ours = self.options.own_user;
        if self.store.users.contains_key(ours) && !self.store.is_root(ours) {
            self.push(AuthCall::GrantRole { user: ours.to_owned(), role: ROOT.to_owned() });
        }
    }

    /// etcd refuses to delete the root user while auth is enabled, so auth is disabled first. The
    /// primary must have done the same.
    fn disable(&mut self) {
        let root_is_another = self.store.users.contains_key(ROOT) && !self.keeps_user(ROOT);
        let is_needed = !self.wanted.is_enabled() || root_is_another;
        if self.store.enabled && is_needed && !self.keeps_auth() {
            self.push(AuthCall::Disable);
        }
    }

    fn remove_users(&mut self) {
        let names: Vec<String> = self.store.users.keys().cloned().collect();
        for name in names {
            if !self.keeps_user(&name) {
                self.push(AuthCall::DeleteUser { name });
            }
        }
    }

    fn remove_roles(&mut self) {
        let names: Vec<String> = self.store.roles.keys().cloned().collect();
        for name in names {
            // Role root has no definition, and etcd refuses to delete it while auth is enabled.
            // The users of others would also lose it.
            let is_needed = name == ROOT && (self.store.enabled || self.options.managed.is_some());
            let is_foreign = self.is_foreign(&Name::Role(name.clone()));
            if self.wanted.roles().contains_key(&name) || is_needed || is_foreign {
                continue;
            }
            let had_root = self.store.is_root(self.options.own_user);
            self.push(AuthCall::DeleteRole { name });
            if had_root {
                self.grant_root_to_own_user();
            }
        }
    }

    fn roles(&mut self) {
        let has_auth = self.wanted.is_enabled() || self.keeps_auth();
        let access = if has_auth { self.options.write_access } else { WriteAccess::Granted };
        let mut changes = Vec::new();
        for (name, role) in self.wanted.roles() {
            if !self.store.roles.contains_key(name) {
                self.push(AuthCall::AddRole { name: name.clone() });
            }
            // The root role needs no permissions, and etcd 3.6 reports one that was never granted.
            if name == ROOT {
                continue;
            }
            let wanted = access.apply(role.permissions());
            let stored = self.store.roles.get(name).map_or(&[][..], Vec::as_slice);
            changes.push(permission_calls(name, stored, &wanted));
            let effective = Permissions::of(&wanted);
            let rejected = effective.iter().filter(|permission| !permission.has_valid_range());
            self.plan.shortfall.permissions.extend(rejected.map(|it| (name.clone(), it)));
        }
        in_rounds(changes.into_iter()).into_iter().for_each(|call| self.push(call));
    }

    /// Returns true if the user had to be added.
    fn add_user(&mut self, name: &str, wanted: &User) -> bool {
        if self.store.users.contains_key(name) {
            return false;
        }
        let first =
            if may_log_in(wanted) { FirstPassword::Random } else { FirstPassword::NoPassword };
        let name = name.to_owned();
        self.push(AuthCall::AddUser { name, first });
        true
    }

    fn roles_of(&mut self, name: &str, wanted: &User) {
        let roles: BTreeSet<&String> = wanted.roles.iter().collect();
        let held = self.store.users.get(name).cloned().unwrap_or_default();
        for role in held.iter().filter(|role| !roles.contains(role)) {
            if self.is_kept_root(name) && role == ROOT {
                continue;
            }
            self.push(AuthCall::RevokeRole { user: name.to_owned(), role: role.clone() });
        }
        // etcd refuses to grant a role that does not exist, and such a role grants no access
        // anyway.
        let exists = |role: &&String| *role == ROOT || self.wanted.roles().contains_key(*role);
        let missing = roles.into_iter().filter(|role| !held.contains(*role));
        for role in missing.filter(exists).collect::<Vec<_>>() {
            self.push(AuthCall::GrantRole { user: name.to_owned(), role: role.clone() });
        }
    }

    fn password(&mut self, name: &str, wanted: &User, is_new: bool) {
        let held = if is_new { &StandbyPassword::Unusable } else { self.given.password_of(name) };
        if held.is(&wanted.password, self.options.digest_key) {
            return;
        }
        let new = replicable(&wanted.password, self.store.accepts_hashes).unwrap_or_else(|why| {
            self.plan.shortfall.passwords.push((name.to_owned(), why));
            None
        });
        // Without a new password, the previous one must stop working. If an earlier instance could
        // not replicate this password either, it has already replaced the previous one.
        let is_unusable = held.is_unusable(&wanted.password, self.options.digest_key);
        if let Some(password) = new.or((!is_unusable).then_some(NewPassword::Random)) {
            let name = name.to_owned();
            self.push(AuthCall::SetPassword { name, password });
        }
    }

    fn enable(&mut self, was_enabled: bool) {
        let shortfall = &mut self.plan.shortfall;
        if !self.store.is_root(ROOT) {
            shortfall.enable = Some(CannotEnable::NoRoot);
        } else if self.options.access == StandbyLogin::NoPassword && !was_enabled {
            shortfall.enable = Some(CannotEnable::NoLogin);
        } else {
            if self.options.access == StandbyLogin::Password && !self.is_own_password_set {
                self.push(AuthCall::SetPassword {
                    name: self.options.own_user.to_owned(),
                    password: NewPassword::OwnUser,
                });
            }
            self.push(AuthCall::Enable);
        }
    }
}

/// The password to set in the standby, or `None` if the user has none that works. The error says
/// why the standby cannot get the password.
fn replicable(password: &Password, takes_hashes: bool) -> Result<Option<NewPassword>, Message> {
    match password {
        Password::None => Ok(None),
        Password::Hash(hash) if hash.expose().is_empty() => Ok(None),
        Password::Hash(_) if !takes_hashes => Err(message![
            "the primary's log contains only the password's hash, and etcd 3.4 does not accept \
             hashes",
            hint = "upgrade the standby, or set the password there with `etcdctl user passwd` \
                    after clients have moved"
        ]),
        Password::Digest(_) if !takes_hashes && !password.was_plaintext() => Err(message![
            "etcd 3.4 does not accept password hashes, and this instance no longer has the hash",
            hint = "upgrade the standby, then change the password on the primary or resync"
        ]),
        Password::Hash(hash) => Ok(Some(NewPassword::Hash(hash.clone()))),
        Password::Clear(_) | Password::Digest(_) if password.is_empty_plaintext() => {
            Err(message!["the password is empty on the primary"])
        }
        Password::Clear(clear) => Ok(Some(NewPassword::Clear(clear.clone()))),
        Password::Digest(_) => Err(message![
            "the standby does not have the password, and this instance does not have its hash \
             because it started after the password was set",
            hint = "change the password on the primary, or resync"
        ]),
    }
}
