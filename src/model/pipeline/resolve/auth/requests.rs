//! etcd's apply rules for requests that change the auth store. The caller has already checked that
//! the user is an admin.
//!
//! Every successful request except AuthEnable increments the auth revision, which makes older
//! credentials stale. None changes the KV revision. While auth is enabled, the root user, the root
//! role and the link between them cannot be removed.
//!
//! # Source
//! etcd `auth/store.go`, 3.4 to 3.7.

use bytes::Bytes;
use etcd_syncer_base::etcd::base64;
use etcd_syncer_base::etcd::pb::etcdpb;
use etcd_syncer_base::etcd::secret::Secret;

use super::change::AuthChange;
use super::state::{AuthState, Login, Password, Permission, Role, User};
use super::{ROOT, permission_order};
use crate::pipeline::resolve::error::NoEffect::{self, Because, Problem};
use crate::pipeline::resolve::error::ResolveProblem;
use crate::pipeline::resolve::version_rules::Rules;
use crate::pipeline::resolve::way::Way;

/// A request that changes the auth store. Requires the root role while auth is enabled.
#[derive(Clone, Copy, Debug)]
pub(in crate::pipeline::resolve) enum AdminRequest<'a> {
    Enable,
    Disable,
    AddUser(&'a etcdpb::AuthUserAddRequest),
    DeleteUser(&'a etcdpb::AuthUserDeleteRequest),
    ChangePassword(&'a etcdpb::AuthUserChangePasswordRequest),
    GrantRole(&'a etcdpb::AuthUserGrantRoleRequest),
    RevokeRole(&'a etcdpb::AuthUserRevokeRoleRequest),
    AddRole(&'a etcdpb::AuthRoleAddRequest),
    DeleteRole(&'a etcdpb::AuthRoleDeleteRequest),
    GrantPermission(&'a etcdpb::AuthRoleGrantPermissionRequest),
    RevokePermission(&'a etcdpb::AuthRoleRevokePermissionRequest),
}

type Decided = Result<AuthChange, NoEffect>;

/// `reported` is the result of a lookup, for a grant that needs one.
pub(in crate::pipeline::resolve) fn decide(
    auth: &AuthState,
    way: &Way,
    request: AdminRequest<'_>,
    reported: Option<&[Permission]>,
) -> Decided {
    if auth.revision == u64::MAX {
        return Err(Problem(ResolveProblem::Overflow("the auth revision")));
    }
    match request {
        AdminRequest::Enable => enable(auth),
        AdminRequest::Disable => disable(auth),
        AdminRequest::AddUser(r) => add_user(auth, way, r),
        AdminRequest::DeleteUser(r) => delete_user(auth, &r.name),
        AdminRequest::ChangePassword(r) => change_password(auth, way, r),
        AdminRequest::GrantRole(r) => grant_role(auth, &r.user, &r.role),
        AdminRequest::RevokeRole(r) => revoke_role(auth, &r.name, &r.role),
        AdminRequest::AddRole(r) => add_role(auth, &r.name),
        AdminRequest::DeleteRole(r) => delete_role(auth, &r.role),
        AdminRequest::GrantPermission(r) => grant_permission(auth, &way.rules, r, reported),
        AdminRequest::RevokePermission(r) => revoke_permission(auth, r),
    }
}

fn next_revision(auth: &AuthState) -> AuthChange {
    AuthChange { revision: auth.revision + 1, ..auth.unchanged() }
}

fn set_user(auth: &AuthState, name: &str, user: Option<User>) -> AuthChange {
    AuthChange { users: [(name.to_owned(), user)].into(), ..next_revision(auth) }
}

fn set_role(auth: &AuthState, name: &str, role: Option<Role>) -> AuthChange {
    AuthChange { roles: [(name.to_owned(), role)].into(), ..next_revision(auth) }
}

fn enable(auth: &AuthState) -> Decided {
    if auth.enabled {
        return Err(Because("auth is enabled already"));
    }
    let root = auth.users.get(ROOT).ok_or(Because("root user does not exist"))?;
    if !root.is_root() {
        return Err(Because("root user does not have root role"));
    }
    // The only change that does not increment the auth revision.
    Ok(AuthChange { enabled: true, toggles: true, ..auth.unchanged() })
}

fn disable(auth: &AuthState) -> Decided {
    if !auth.enabled {
        return Err(Because("auth is disabled already"));
    }
    Ok(AuthChange { enabled: false, toggles: true, ..next_revision(auth) })
}

fn add_user(auth: &AuthState, way: &Way, request: &etcdpb::AuthUserAddRequest) -> Decided {
    let name = &request.name;
    if name.is_empty() {
        return Err(Because("user name is empty"));
    }
    if auth.users.contains_key(name) {
        return Err(Because("user name already exists"));
    }
    let login = match &request.options {
        Some(options) if options.no_password => Login::NoPassword,
        Some(_) | None => Login::Password,
    };
    let password = if login == Login::NoPassword {
        Password::None
    } else if request.options.is_none() && !way.rules.optionless_user_gets_password {
        Password::Hash(Secret::new(""))
    } else {
        password(way, &request.password, &request.hashed_password)?
    };
    let user = User { password, login, roles: Vec::new() };
    Ok(set_user(auth, name, Some(user)))
}

/// Increments the auth revision even if the password is the same. From 3.5, a `no_password` user
/// gets no password, although the request succeeds.
fn change_password(
    auth: &AuthState,
    way: &Way,
    request: &etcdpb::AuthUserChangePasswordRequest,
) -> Decided {
    let name = &request.name;
    let user = auth.users.get(name).ok_or(NO_USER)?;
    if user.login == Login::Unspecified && way.rules.optionless_change_crashes {
        return Err(Problem(ResolveProblem::Poison(
            "the entry changes the password of a user created by etcd 3.3",
        )));
    }
    let password = if way.rules.passwords_come_hashed && user.login == Login::NoPassword {
        Password::None
    } else {
        password(way, &request.password, &request.hashed_password)?
    };
    let user = User { password, ..user.clone() };
    Ok(set_user(auth, name, Some(user)))
}

/// The password that a request sets. etcd 3.4 ignores `hashed`. From 3.5, `hashed` is a base64
/// bcrypt hash, and `clear` is only used if it is the only one set, as in an entry proposed by 3.4.
fn password(way: &Way, clear: &str, hashed: &str) -> Result<Password, NoEffect> {
    if way.rules.passwords_come_hashed && (clear.is_empty() || !hashed.is_empty()) {
        let hash = base64::decode(hashed).ok_or(NO_HASH)?;
        return Ok(Password::Hash(Secret::new(hash)));
    }
    let clear = match (clear.get(..HASHED_BYTES_MAX), way.passes) {
        _ if clear.len() <= HASHED_BYTES_MAX => clear,
        (_, Some(false)) => return Err(Because("password is too long")),
        // The standby accepts the hashed part, and then the whole password at a login.
        (Some(hashed_part), Some(true)) => hashed_part,
        (None, Some(true)) | (_, None) => {
            return Err(Problem(ResolveProblem::Unpredictable(
                "whether etcd rejects a password of more than 72 bytes depends on its build",
            )));
        }
    };
    let clear = Bytes::copy_from_slice(clear.as_bytes());
    Ok(Password::Clear(Secret::new(clear)))
}

fn delete_user(auth: &AuthState, name: &str) -> Decided {
    if auth.enabled && name == ROOT {
        return Err(INVALID);
    }
    if !auth.users.contains_key(name) {
        return Err(NO_USER);
    }
    Ok(set_user(auth, name, None))
}

/// The root role can be granted even if no role of that name exists.
fn grant_role(auth: &AuthState, name: &str, role: &str) -> Decided {
    let user = auth.users.get(name).ok_or(NO_USER)?;
    if role != ROOT && !auth.roles.contains_key(role) {
        return Err(NO_ROLE);
    }
    if user.roles.iter().any(|held| held == role) {
        return Err(Because("role is granted already"));
    }
    let mut user = user.clone();
    user.roles.push(role.to_owned());
    user.roles.sort();
    Ok(set_user(auth, name, Some(user)))
}

fn revoke_role(auth: &AuthState, name: &str, role: &str) -> Decided {
    if auth.enabled && name == ROOT && role == ROOT {
        return Err(INVALID);
    }
    let user = auth.users.get(name).ok_or(NO_USER)?;
    let user = without_role(user, role).ok_or(Because("role is not granted"))?;
    Ok(set_user(auth, name, Some(user)))
}

/// Returns `None` if the user does not have the role.
fn without_role(user: &User, role: &str) -> Option<User> {
    let mut user = user.clone();
    let before = user.roles.len();
    user.roles.retain(|held| held != role);
    (user.roles.len() < before).then_some(user)
}

fn add_role(auth: &AuthState, name: &str) -> Decided {
    if name.is_empty() {
        return Err(Because("role name is empty"));
    }
    if auth.roles.contains_key(name) {
        return Err(Because("role name already exists"));
    }
    Ok(set_role(auth, name, Some(Role::default())))
}

/// Also removes the role from every user, all in one auth revision.
fn delete_role(auth: &AuthState, name: &str) -> Decided {
    if auth.enabled && name == ROOT {
        return Err(INVALID);
    }
    if !auth.roles.contains_key(name) {
        return Err(NO_ROLE);
    }
    let mut update = set_role(auth, name, None);
    for (holder, user) in &auth.users {
        if let Some(user) = without_role(user, name) {
            update.users.insert(holder.clone(), Some(user));
        }
    }
    Ok(update)
}

/// A valid grant increments the auth revision even if the role already has the permission.
fn grant_permission(
    auth: &AuthState,
    rules: &Rules,
    request: &etcdpb::AuthRoleGrantPermissionRequest,
    reported: Option<&[Permission]>,
) -> Decided {
    let role = auth.roles.get(&request.name);
    let Some(perm) = &request.perm else {
        return match role {
            Some(_) if !rules.missing_permission_refused => Err(Problem(ResolveProblem::Poison(
                "the entry grants a permission but does not specify one",
            ))),
            Some(_) | None => Err(Because("permission is not given")),
        };
    };
    // Copy the keys, so that the long-lived state does not keep the entry's buffer alive.
    let permission = Permission {
        kind: perm.perm_type,
        key: Bytes::copy_from_slice(&perm.key),
        range_end: Bytes::copy_from_slice(&perm.range_end),
    };
    if rules.permission_ranges_validated && !permission.has_valid_range() {
        return Err(INVALID);
    }
    let mut role = role.ok_or(NO_ROLE)?.clone();
    permission_order::grant(&mut role, permission, reported)?;
    Ok(set_role(auth, &request.name, Some(role)))
}

fn revoke_permission(
    auth: &AuthState,
    request: &etcdpb::AuthRoleRevokePermissionRequest,
) -> Decided {
    let mut role = auth.roles.get(&request.role).ok_or(NO_ROLE)?.clone();
    if !permission_order::revoke(&mut role, &request.key, &request.range_end) {
        return Err(Because("permission is not granted to the role"));
    }
    Ok(set_role(auth, &request.role, Some(role)))
}

/// The maximum input length of bcrypt. Newer etcd builds reject longer passwords, and older ones
/// truncate them.
const HASHED_BYTES_MAX: usize = 72;

const NO_USER: NoEffect = Because("user name not found");
const NO_ROLE: NoEffect = Because("role name not found");
const NO_HASH: NoEffect = Because("password hash cannot be read");
const INVALID: NoEffect = Because("invalid auth management");
