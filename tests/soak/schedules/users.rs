//! Changes the primary's users and roles at random during a fault schedule, and compares them with
//! the standby's.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, ConnectOptions, Error, Permission, RoleRevokePermissionOptions};
use etcd_syncer_harness::{
    META_PREFIX, SYNCER, Source, Version, eventually, permissions_once_open,
};
use fastrand::Rng;
use tonic::Code;

use super::stage::{PATIENCE, Stage};

const CHANGES: usize = 24;
/// The number of distinct users, roles and prefixes. It is small, so that most changes refer to an
/// existing user or role.
const NAMES: usize = 3;

/// The primary's users and roles after the last change.
#[derive(Default)]
pub(super) struct Users {
    listed: Listed,
    passwords: BTreeMap<String, String>,
    /// A revision after the last change, or `None` once the standby has been found equal.
    unverified: Option<i64>,
}

/// The roles of each user, and the permissions of each role.
type Listed = BTreeMap<String, Vec<String>>;

/// Omits etcd-syncer's own user, which is not replicated and which a promotion renames.
async fn list(client: &Client, is_open: bool) -> Result<Listed> {
    let mut auth = client.auth_client();
    let mut listed = Listed::new();
    for user in auth.user_list().await?.users() {
        if !matches!(user.strip_prefix(SYNCER), Some("" | "-promoted")) {
            let roles = auth.user_get(user).await?.roles().to_vec();
            listed.insert(format!("user {user}"), roles);
        }
    }
    for role in auth.role_list().await?.roles() {
        let permissions = auth.role_get(role).await?.permissions();
        let is_withheld = permissions.iter().any(|one| one.key().starts_with(META_PREFIX));
        ensure!(!(is_open && is_withheld), "role {role} cannot write: {permissions:?}");
        listed.insert(format!("role {role}"), permissions_once_open(&permissions));
    }
    listed.values_mut().for_each(|values| values.sort());
    Ok(listed)
}

impl Users {
    /// Makes the change that this seed determines. Safe to retry after a lost response.
    async fn change(&mut self, client: &Client, seed: u64) -> Result<(), Error> {
        let mut auth = client.auth_client();
        let mut rng = Rng::with_seed(seed);
        let [user, role, prefix] =
            ["user", "role", "prefix"].map(|kind| format!("{kind}-{}", rng.usize(..NAMES)));
        let password = format!("password-{seed:x}");
        match rng.u8(..16) {
            0..4 => {
                match self.passwords.contains_key(&user) {
                    true => {
                        auth.user_change_password(&*user, &*password).await?;
                    }
                    false => accept(auth.user_add(&*user, &*password, None).await)?,
                }
                self.passwords.insert(user, password);
                Ok(())
            }
            4 => {
                accept(auth.user_delete(&*user).await)?;
                self.passwords.remove(&user);
                Ok(())
            }
            5..7 => accept(auth.role_add(role).await),
            7 => accept(auth.role_delete(role).await),
            8..11 => accept(auth.user_grant_role(user, role).await),
            11 => accept(auth.user_revoke_role(user, role).await),
            12..15 => {
                let permission = match rng.bool() {
                    true => Permission::read(prefix),
                    false => Permission::read_write(prefix),
                };
                accept(auth.role_grant_permission(role, permission.with_prefix()).await)
            }
            _ => {
                let options = RoleRevokePermissionOptions::new().with_prefix();
                accept(auth.role_revoke_permission(role, prefix, Some(options)).await)
            }
        }
    }
}

/// Ignores the errors for a user, role or permission that is missing or already exists.
fn accept<T>(result: Result<T, Error>) -> Result<(), Error> {
    match result {
        Err(Error::GRpcStatus(status)) if status.code() == Code::FailedPrecondition => Ok(()),
        other => other.map(drop),
    }
}

impl Stage {
    pub(super) async fn change_users(&mut self, seed: u64) -> Result<()> {
        let client = self.primary.client().await?;
        let mut rng = Rng::with_seed(seed);
        for _ in 0..CHANGES {
            let seed = rng.u64(..);
            eventually("the users are changed", PATIENCE, async || {
                Ok(self.users.change(&client, seed).await?)
            })
            .await?;
        }
        eventually("the users are listed", PATIENCE, async || {
            self.users.listed = list(&client, true).await?;
            let put = client.kv_client().put("users-changed", "", None).await?;
            self.users.unverified = Some(put.header().context("no header")?.revision());
            Ok(())
        })
        .await
    }

    /// Compares the users. The standby must be in sync at a revision after the last change.
    pub(super) async fn compare_users(&mut self) -> Result<()> {
        if self.setup.deployment.source == Source::Watch {
            // The watch source gets users by polling, and passwords only from a snapshot.
            eventually("the users are polled", PATIENCE, async || {
                self.ensure_same_users(false).await
            })
            .await?;
        } else {
            self.ensure_same_users(false).await?;
        }
        self.users.unverified = None;
        Ok(())
    }

    /// Compares the users of a standby that was promoted at `revision`.
    pub(super) async fn compare_users_once_open(&self, revision: i64, is_lost: bool) -> Result<()> {
        // A failover may lose a change, and the watch source does not order it among revisions.
        let may_be_lost =
            |changed| changed > revision || self.setup.deployment.source == Source::Watch;
        match is_lost && self.users.unverified.is_some_and(may_be_lost) {
            true => Ok(()),
            false => self.ensure_same_users(true).await,
        }
    }

    async fn ensure_same_users(&self, is_open: bool) -> Result<()> {
        let Users { listed, passwords, .. } = &self.users;
        let Some(security) = self.standby.security().filter(|_| !listed.is_empty()) else {
            return Ok(());
        };
        let client = self.standby.client().await?;
        let reading =
            eventually("the users are listed", PATIENCE, async || list(&client, is_open).await);
        let found = reading.await?;
        ensure!(found == *listed, "primary {listed:?}, standby {found:?}");
        // etcd 3.4 accepts no password hashes.
        for (user, password) in passwords.iter().filter(|_| self.version > Version::V3_4) {
            let options = ConnectOptions::new().with_tls(security.as_user(user)?);
            let options = Some(options.with_user(user, password));
            let login = eventually("the standby responds to a login", PATIENCE, async || {
                let urls = self.standby.client_endpoints();
                match Box::pin(Client::connect(urls, options.clone())).await {
                    Err(error) if error.to_string().contains("authentication failed") => Ok(false),
                    connected => Ok(connected.map(|_| true)?),
                }
            });
            ensure!(login.await?, "{user} has a different password in the standby");
            self.tally.add("users: logins to the standby", 1);
        }
        self.tally.add("users: both sides equal", 1);
        Ok(())
    }
}
