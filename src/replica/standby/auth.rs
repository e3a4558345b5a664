//! The trait for the standby's users and roles, and functions that read its whole auth store.

use std::collections::BTreeMap;

use etcd_syncer_model::pipeline::plan::auth::{AuthCall, Store};
use etcd_syncer_model::pipeline::resolve::Permission;
use etcd_syncer_net::client::Cluster;

use super::Failure;

/// etcd's Auth API. Each call is one attempt with a deadline; the caller handles failures.
pub trait Auth: Send {
    fn is_auth_enabled(&mut self) -> impl Future<Output = Result<bool, Failure>> + Send;

    /// Whether password hashes can be set, which requires all members to run etcd 3.5 or later.
    fn supports_password_hashes(&mut self) -> impl Future<Output = Result<bool, Failure>> + Send;

    /// Whether root was created with a password. etcd's `no_password` option cannot be changed
    /// later. Requires auth to be enabled.
    fn root_has_password(&mut self) -> impl Future<Output = Result<bool, Failure>> + Send;

    fn users(&mut self) -> impl Future<Output = Result<Vec<String>, Failure>> + Send;

    /// The roles of each user, or `None` for a user that does not exist.
    fn roles_of(
        &mut self,
        users: &[String],
    ) -> impl Future<Output = Result<Vec<Option<Vec<String>>>, Failure>> + Send;

    fn roles(&mut self) -> impl Future<Output = Result<Vec<String>, Failure>> + Send;

    /// The permissions of each role in stored order, or `None` for a role that does not exist.
    fn permissions_of(
        &mut self,
        roles: &[String],
    ) -> impl Future<Output = Result<Vec<Option<Vec<Permission>>>, Failure>> + Send;

    /// Sends independent changes concurrently, each once. A change that is already in effect
    /// succeeds. [`Failure::NotApplied`] means that the change assumed a different state of the
    /// auth store, which must then be read again.
    fn change_auth(
        &mut self,
        calls: &[AuthCall],
    ) -> impl Future<Output = Vec<Result<(), Failure>>> + Send;

    /// Authenticates as this user from now on, with the configured password.
    fn log_in_as_user(&mut self, name: &str);

    /// Switches to another endpoint after a failure that may be specific to this one.
    fn leave_endpoint(&mut self);
}

/// Reads users, roles, whether auth is enabled, and whether hashes are supported.
pub async fn read_store<S: Auth>(standby: &mut S) -> Result<Store, Failure> {
    Ok(Store {
        enabled: standby.is_auth_enabled().await?,
        accepts_hashes: standby.supports_password_hashes().await?,
        ..read_users(standby).await?
    })
}

/// Reads users and roles, using only requests that every etcd version supports.
pub async fn read_users<S: Auth>(standby: &mut S) -> Result<Store, Failure> {
    let users = standby.users().await?;
    let users = by_name(standby.roles_of(&users).await?, users);
    Ok(Store { users, roles: read_roles(standby).await?, ..Store::default() })
}

pub(crate) async fn read_roles<S: Auth>(
    standby: &mut S,
) -> Result<BTreeMap<String, Vec<Permission>>, Failure> {
    let roles = standby.roles().await?;
    Ok(by_name(standby.permissions_of(&roles).await?, roles))
}

/// Like [`read_users`], for a cluster that is only read, such as the primary.
pub async fn read_users_of(cluster: &Cluster) -> Result<Store, Failure> {
    let users = cluster.users().await?;
    let users = by_name(cluster.roles_of(&users).await?, users);
    let roles = cluster.roles().await?;
    let roles = by_name(cluster.permissions_of::<Permission>(&roles).await?, roles);
    Ok(Store { users, roles, ..Store::default() })
}

/// Pairs each name with its list, and omits the names that were deleted since they were listed.
fn by_name<T, List: FromIterator<T>>(
    lists: Vec<Option<Vec<T>>>,
    names: Vec<String>,
) -> BTreeMap<String, List> {
    let pairs = names.into_iter().zip(lists);
    pairs.filter_map(|(name, list)| Some((name, List::from_iter(list?)))).collect()
}
