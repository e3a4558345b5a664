//! Reads a cluster's users, its roles, and whether auth is enabled. Each function makes one
//! attempt. The requests are raw gRPC, because the client library cannot represent permission types
//! that it does not know.
//!
//! # Source
//! etcd `api/etcdserverpb/rpc.proto`, service Auth.

use etcd_syncer_base::etcd::pb::etcdpb;
use futures_util::future::{FutureExt as _, TryFutureExt as _};
use futures_util::stream::{self, StreamExt as _};
use prost::Message;

use super::auth_session::{Connection, LoginOutcome};
use super::auth_token::AUTHENTICATE;
use super::{Cluster, Failure, KnownError};

const USER_LIST: &str = "/etcdserverpb.Auth/UserList";
const USER_GET: &str = "/etcdserverpb.Auth/UserGet";
const ROLE_LIST: &str = "/etcdserverpb.Auth/RoleList";
const ROLE_GET: &str = "/etcdserverpb.Auth/RoleGet";

/// Concurrent auth reads. Up to etcd 3.6, each one costs the cluster a commit.
const CONCURRENT_READS: usize = 32;

impl Cluster {
    /// Probes with a login, because an `AuthStatus` request crashes 3.4 members during a rolling
    /// upgrade.
    pub async fn is_auth_enabled(&self) -> Result<bool, Failure> {
        if self.session().credentials().is_some() {
            let connection = self.connection().await?;
            return Ok(self.log_in(&connection).await? == LoginOutcome::Done);
        }
        match self.log_in_without_password("-").await {
            Err(Failure::Refused(what)) if KnownError::AUTH_NOT_ENABLED.is_in(&what) => Ok(false),
            Err(Failure::Refused(what)) if KnownError::AUTHENTICATION_FAILED.is_in(&what) => {
                Ok(true)
            }
            response => response.map(|()| true),
        }
    }

    /// False if the user was created with etcd's `no_password` option. Requires auth to be enabled.
    pub async fn has_password(&self, user: &str) -> Result<bool, Failure> {
        match self.log_in_without_password(user).await {
            Err(Failure::Refused(what)) if KnownError::AUTHENTICATION_FAILED.is_in(&what) => {
                Ok(!KnownError::NO_PASSWORD_USER.is_in(&what))
            }
            response => response.map(|()| true),
        }
    }

    pub async fn users(&self) -> Result<Vec<String>, Failure> {
        let request = etcdpb::AuthUserListRequest {};
        let list: etcdpb::AuthUserListResponse = self.send(USER_LIST, &request).await?;
        Ok(list.users)
    }

    /// The roles of each user, or `None` for a user that does not exist.
    pub async fn roles_of(&self, users: &[String]) -> Result<Vec<Option<Vec<String>>>, Failure> {
        let request = |name: &String| etcdpb::AuthUserGetRequest { name: name.clone() };
        let requests = users.iter().map(request).collect();
        let found: Vec<Option<etcdpb::AuthUserGetResponse>> =
            self.get_each(USER_GET, requests).await?;
        Ok(found.into_iter().map(|user| user.map(|user| user.roles)).collect())
    }

    pub async fn roles(&self) -> Result<Vec<String>, Failure> {
        let request = etcdpb::AuthRoleListRequest {};
        let list: etcdpb::AuthRoleListResponse = self.send(ROLE_LIST, &request).await?;
        Ok(list.roles)
    }

    /// The permissions of each role in stored order, or `None` for a role that does not exist. `P`
    /// is the caller's type for a permission.
    pub async fn permissions_of<P: From<etcdpb::Permission>>(
        &self,
        roles: &[String],
    ) -> Result<Vec<Option<Vec<P>>>, Failure> {
        let request = |role: &String| etcdpb::AuthRoleGetRequest { role: role.clone() };
        let requests = roles.iter().map(request).collect();
        let found: Vec<Option<etcdpb::AuthRoleGetResponse>> =
            self.get_each(ROLE_GET, requests).await?;
        let list = |role: etcdpb::AuthRoleGetResponse| role.perm.into_iter().map(P::from).collect();
        Ok(found.into_iter().map(|role| role.map(list)).collect())
    }

    /// Like `send`, on a connection that the caller keeps, and without a login.
    pub async fn send_on<Q, A>(
        &self,
        connection: &Connection,
        path: &'static str,
        request: Q,
    ) -> Result<A, Failure>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let response = connection.call(path, request).map_err(etcd_client::Error::GRpcStatus);
        self.attempt(response.boxed()).await
    }

    /// A login that is expected to fail. Only etcd's error text matters.
    async fn log_in_without_password(&self, name: &str) -> Result<(), Failure> {
        let request = etcdpb::AuthenticateRequest {
            name: name.to_owned(),
            ..etcdpb::AuthenticateRequest::default()
        };
        let response: Result<etcdpb::AuthenticateResponse, _> =
            self.send(AUTHENTICATE, &request).await;
        response.map(drop)
    }

    /// Sends reads concurrently. `None` for a user or role that does not exist.
    async fn get_each<Q, A>(
        &self,
        path: &'static str,
        requests: Vec<Q>,
    ) -> Result<Vec<Option<A>>, Failure>
    where
        Q: Message + Clone + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let connection = self.connection().await?;
        let reads =
            requests.clone().into_iter().map(|request| self.send_on(&connection, path, request));
        let responses: Vec<Result<A, Failure>> =
            stream::iter(reads).buffered(CONCURRENT_READS).collect().await;
        let mut found = Vec::with_capacity(responses.len());
        for (request, response) in requests.into_iter().zip(responses) {
            let response = match response {
                Err(Failure::NotApplied(_)) if self.session().has_user() => {
                    self.send(path, &request).await
                }
                response => response,
            };
            found.push(match response {
                Err(failure @ Failure::Refused(_)) if failure.is_name_unknown() => None,
                response => Some(response?),
            });
        }
        Ok(found)
    }
}

impl Failure {
    /// True if the request has named a user or a role that does not exist.
    pub fn is_name_unknown(&self) -> bool {
        self.is(KnownError::USER_NOT_FOUND) || self.is(KnownError::ROLE_NOT_FOUND)
    }
}
