//! Implements `Auth` for a real etcd cluster. Uses raw gRPC requests, because the client library
//! cannot send password hashes or permission types that it does not know.
//!
//! # Source
//! etcd `api/etcdserverpb/rpc.proto`, service Auth.

use bytes::Bytes;
use etcd_syncer_base::etcd::base64;
use etcd_syncer_base::etcd::pb::etcdpb;
use etcd_syncer_base::text::{Command, Side, message};
use etcd_syncer_model::pipeline::plan::auth::{AuthCall, FirstPassword, NewPassword, ROOT};
use etcd_syncer_model::pipeline::resolve::Permission;
use etcd_syncer_net::client::KnownError;
use etcd_syncer_net::client::auth_session::Connection;
use futures_util::future::BoxFuture;

use super::EtcdStandby;
use super::auth_waves::{ROLES_AT_ONCE, USERS_AT_ONCE, send_in_waves};
use crate::standby::{Auth, Failure, Standby as _};

/// A response whose content is not needed.
type Done = etcdpb::AuthDone;

impl Auth for EtcdStandby {
    async fn is_auth_enabled(&mut self) -> Result<bool, Failure> {
        self.cluster.is_auth_enabled().await
    }

    async fn root_has_password(&mut self) -> Result<bool, Failure> {
        self.cluster.has_password(ROOT).await
    }

    async fn supports_password_hashes(&mut self) -> Result<bool, Failure> {
        self.cluster.accepts_password_hashes().await
    }

    async fn users(&mut self) -> Result<Vec<String>, Failure> {
        self.cluster.users().await
    }

    async fn roles_of(&mut self, users: &[String]) -> Result<Vec<Option<Vec<String>>>, Failure> {
        self.cluster.roles_of(users).await
    }

    async fn roles(&mut self) -> Result<Vec<String>, Failure> {
        self.cluster.roles().await
    }

    async fn permissions_of(
        &mut self,
        roles: &[String],
    ) -> Result<Vec<Option<Vec<Permission>>>, Failure> {
        self.cluster.permissions_of(roles).await
    }

    async fn change_auth(&mut self, calls: &[AuthCall]) -> Vec<Result<(), Failure>> {
        self.ordered.disconnect();
        let all = |failure: &Failure| calls.iter().map(|_| Err(failure.clone())).collect();
        let connection = match self.cluster.connection().await {
            Ok(connection) => connection,
            Err(failure) => return all(&failure),
        };
        let changes_roles = calls.iter().all(|call| call.changed_role().is_some());
        let at_once = if changes_roles { ROLES_AT_ONCE } else { USERS_AT_ONCE };
        let mut responses =
            send_in_waves(calls, at_once, |call| self.attempt(&connection, call)).await;
        if self.cluster.session().is_refused() {
            if let Err(failure) = self.cluster.log_in(&connection).await {
                return all(&failure);
            }
            for (call, response) in calls.iter().zip(&mut responses) {
                if matches!(response, Err(Failure::NotApplied(_))) {
                    *response = self.attempt(&connection, call).await;
                }
            }
        }
        for (call, response) in calls.iter().zip(&mut responses) {
            *response = interpret_response(call, std::mem::replace(response, Ok(())));
            if *call == AuthCall::Enable && response.is_ok() {
                *response = self.verify_credentials().await;
            }
            if *call == AuthCall::Disable && response.is_ok() {
                self.cluster.session().clear_token();
            }
        }
        responses
    }

    fn log_in_as_user(&mut self, name: &str) {
        self.cluster = self.cluster.as_user(name);
        self.background = self.cluster.another_connection().into();
        self.ordered.disconnect();
    }

    fn leave_endpoint(&mut self) {
        self.try_another_endpoint();
    }
}

/// Errors that mean that a change is already in effect, unless the change requires the missing user
/// or role.
const ALREADY_APPLIED_ERRORS: [KnownError; 6] = [
    KnownError::USER_ALREADY_EXISTS,
    KnownError::ROLE_ALREADY_EXISTS,
    KnownError::USER_NOT_FOUND,
    KnownError::ROLE_NOT_FOUND,
    KnownError::ROLE_NOT_GRANTED,
    KnownError::PERMISSION_NOT_GRANTED,
];

/// Errors that mean that the cached auth store is out of date.
const STALE_STORE_ERRORS: [KnownError; 3] = [
    KnownError::ROOT_USER_MISSING,
    KnownError::ROOT_ROLE_MISSING,
    KnownError::INVALID_AUTH_MANAGEMENT,
];

/// Interprets etcd's response to a change.
fn interpret_response(call: &AuthCall, response: Result<(), Failure>) -> Result<(), Failure> {
    let Err(
        failure @ (Failure::Refused(_)
        | Failure::NotApplied(_)
        | Failure::Unknown(_)
        | Failure::ConnectionRejected(_)),
    ) = &response
    else {
        return response;
    };
    let is_reported = |error: &KnownError| failure.is(*error);
    // These calls require the user or role to exist.
    let is_prerequisite_missing = match call {
        AuthCall::GrantRole { .. }
        | AuthCall::GrantPermission { .. }
        | AuthCall::SetPassword { .. } => failure.is_name_unknown(),
        AuthCall::Enable
        | AuthCall::Disable
        | AuthCall::AddUser { .. }
        | AuthCall::DeleteUser { .. }
        | AuthCall::RevokeRole { .. }
        | AuthCall::AddRole { .. }
        | AuthCall::DeleteRole { .. }
        | AuthCall::RevokePermission { .. } => false,
    };
    if is_prerequisite_missing || STALE_STORE_ERRORS.iter().any(is_reported) {
        return Err(Failure::NotApplied(failure.detail()));
    }
    if ALREADY_APPLIED_ERRORS.iter().any(is_reported) {
        return Ok(());
    }
    response
}

impl EtcdStandby {
    /// Makes one attempt at one change.
    fn attempt<'a>(
        &'a self,
        to: &'a Connection,
        call: &'a AuthCall,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let response: Result<Done, Failure> = match call {
                AuthCall::Enable => {
                    self.cluster.send_on(to, ENABLE, etcdpb::AuthEnableRequest {}).await
                }
                AuthCall::Disable => {
                    let request = etcdpb::AuthDisableRequest {};
                    self.cluster.send_on(to, DISABLE, request).await
                }
                AuthCall::AddUser { name, first } => {
                    let request = self.add_user(name, *first)?;
                    self.cluster.send_on(to, USER_ADD, request).await
                }
                AuthCall::DeleteUser { name } => {
                    let name = name.clone();
                    let request = etcdpb::AuthUserDeleteRequest { name };
                    self.cluster.send_on(to, USER_DELETE, request).await
                }
                AuthCall::SetPassword { name, password } => {
                    let request = self.set_password(name, password)?;
                    self.cluster.send_on(to, USER_CHANGE_PASSWORD, request).await
                }
                AuthCall::GrantRole { user, role } => {
                    let user = user.clone();
                    let role = role.clone();
                    let request = etcdpb::AuthUserGrantRoleRequest { user, role };
                    self.cluster.send_on(to, USER_GRANT_ROLE, request).await
                }
                AuthCall::RevokeRole { user, role } => {
                    let name = user.clone();
                    let role = role.clone();
                    let request = etcdpb::AuthUserRevokeRoleRequest { name, role };
                    self.cluster.send_on(to, USER_REVOKE_ROLE, request).await
                }
                AuthCall::AddRole { name } => {
                    let name = name.clone();
                    let request = etcdpb::AuthRoleAddRequest { name };
                    self.cluster.send_on(to, ROLE_ADD, request).await
                }
                AuthCall::DeleteRole { name } => {
                    let role = name.clone();
                    let request = etcdpb::AuthRoleDeleteRequest { role };
                    self.cluster.send_on(to, ROLE_DELETE, request).await
                }
                AuthCall::GrantPermission { role, permission } => {
                    let request = grant(role, permission);
                    self.cluster.send_on(to, ROLE_GRANT_PERMISSION, request).await
                }
                AuthCall::RevokePermission { role, key, range_end } => {
                    let request = etcdpb::AuthRoleRevokePermissionRequest {
                        role: role.clone(),
                        key: key.clone(),
                        range_end: range_end.clone(),
                    };
                    self.cluster.send_on(to, ROLE_REVOKE_PERMISSION, request).await
                }
            };
            response?;
            self.cluster.session().note_users_changed();
            Ok(())
        })
    }

    /// The request to add a user. The password is empty only for a `no_password` user.
    fn add_user(
        &self,
        name: &str,
        first: FirstPassword,
    ) -> Result<etcdpb::AuthUserAddRequest, Failure> {
        let password = match first {
            FirstPassword::Random => random_password()?,
            FirstPassword::NoPassword => String::new(),
            FirstPassword::OwnUser => self.own_password()?,
        };
        Ok(etcdpb::AuthUserAddRequest {
            name: name.to_owned(),
            password,
            options: Some(etcdpb::UserAddOptions {
                no_password: first == FirstPassword::NoPassword,
            }),
            hashed_password: String::new(),
        })
    }

    fn set_password(
        &self,
        name: &str,
        password: &NewPassword,
    ) -> Result<etcdpb::AuthUserChangePasswordRequest, Failure> {
        let (password, hashed_password) = match password {
            NewPassword::Random => (random_password()?, String::new()),
            NewPassword::OwnUser => (self.own_password()?, String::new()),
            NewPassword::Clear(clear) => (text(clear.expose())?, String::new()),
            NewPassword::Hash(hash) => (String::new(), base64::encode(hash.expose())),
        };
        if password.is_empty() && hashed_password.is_empty() {
            return Err(Failure::Refused("the password is empty".into()));
        }
        Ok(etcdpb::AuthUserChangePasswordRequest {
            name: name.to_owned(),
            password,
            hashed_password,
        })
    }

    fn own_password(&self) -> Result<String, Failure> {
        let password = self.cluster.session().password().ok_or_else(|| {
            Failure::Refused("no password is configured for etcd-syncer's user".into())
        })?;
        text(password.expose())
    }

    /// Verifies, right after auth was enabled, that the standby accepts etcd-syncer's credentials.
    async fn verify_credentials(&mut self) -> Result<(), Failure> {
        let login = match self.cluster.session().credentials() {
            Some(_) => {
                let connection = self.cluster.connection().await?;
                self.cluster.log_in(&connection).await.map(drop)
            }
            // There are no credentials to verify. This happens only at the end of a promotion.
            None if self.cluster.session().certificate_user().is_none() => Ok(()),
            None => self.users().await.map(drop),
        };
        match login {
            Err(Failure::Refused(what)) => Err(Failure::Refused(message![
                "auth was enabled on the standby to match the primary, and etcd-syncer's login \
                 now fails: ",
                what,
                hint = "log in as root with the primary's password and correct the user, or run ",
                Command::etcdctl(Side::Standby, "auth disable")
            ])),
            other => other,
        }
    }
}

fn grant(role: &str, permission: &Permission) -> etcdpb::AuthRoleGrantPermissionRequest {
    etcdpb::AuthRoleGrantPermissionRequest {
        name: role.to_owned(),
        perm: Some(etcdpb::Permission {
            perm_type: permission.kind,
            key: permission.key.clone(),
            range_end: permission.range_end.clone(),
        }),
    }
}

fn text(password: &Bytes) -> Result<String, Failure> {
    String::from_utf8(password.to_vec())
        .map_err(|_| Failure::Refused("the password is not valid UTF-8".into()))
}

/// 256 random bits. In base64 they stay below bcrypt's limit of 72 bytes, which etcd enforces.
fn random_password() -> Result<String, Failure> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| {
        Failure::NotApplied(message!["cannot generate a random password: {error}"])
    })?;
    Ok(base64::encode(&random))
}

const ENABLE: &str = "/etcdserverpb.Auth/AuthEnable";
const DISABLE: &str = "/etcdserverpb.Auth/AuthDisable";
const USER_ADD: &str = "/etcdserverpb.Auth/UserAdd";
const USER_DELETE: &str = "/etcdserverpb.Auth/UserDelete";
const USER_CHANGE_PASSWORD: &str = "/etcdserverpb.Auth/UserChangePassword";
const USER_GRANT_ROLE: &str = "/etcdserverpb.Auth/UserGrantRole";
const USER_REVOKE_ROLE: &str = "/etcdserverpb.Auth/UserRevokeRole";
const ROLE_ADD: &str = "/etcdserverpb.Auth/RoleAdd";
const ROLE_DELETE: &str = "/etcdserverpb.Auth/RoleDelete";
const ROLE_GRANT_PERMISSION: &str = "/etcdserverpb.Auth/RoleGrantPermission";
const ROLE_REVOKE_PERMISSION: &str = "/etcdserverpb.Auth/RoleRevokePermission";
