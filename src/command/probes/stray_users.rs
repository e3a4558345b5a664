//! Finds the users, roles and passwords that another client has changed in the standby, and
//! restores the passwords. IO.
//!
//! The standby gets a change of users before its ledger does, and after the primary. A stray change
//! is therefore one that differs from both. etcd reveals password hashes only in a snapshot, and
//! the ledger has only their digests, so the stream's writer cannot restore a password.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_base::etcd::secret::Secret;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::plan::auth::{AuthCall, Name, NewPassword, ROOT, Store};
use etcd_syncer_model::pipeline::resolve::{AuthState, DigestKey, Login, Password, Permission};
use etcd_syncer_net::client::{Cluster, Role};
use etcd_syncer_replica::standby::{Auth as _, EtcdStandby, read_users, read_users_of};
use etcd_syncer_replica::{RecordedState, promoted_user};
use etcd_syncer_source::watch::UserPoller;

use super::user_differences::{Finding, ROUND_INTERVAL, ROUNDS, differing_users, store_of};

/// The users that the standby has according to its ledger.
#[derive(Clone, Debug)]
pub struct ReplicatedUsers {
    auth: AuthState,
    digest_key: DigestKey,
    unreplicated_passwords: BTreeSet<String>,
    own_user: String,
    /// With a flat file, a command may log in as another user than the instances do.
    is_login_shared: bool,
}

/// Descriptions of the users and roles that differ.
#[derive(Default)]
pub struct StrayUsers {
    pub confirmed: Vec<String>,
    /// These may be changes of the primary since the checkpoint, or an instance's own user.
    pub suspected: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub struct StrayPasswords {
    /// The primary's hash for each user that has another one in the standby.
    hashes: BTreeMap<String, Secret>,
    /// The primary's auth revision, at which it had those hashes.
    revision: u64,
}

impl ReplicatedUsers {
    /// `None` unless the stream owns all users of the standby.
    pub fn of(recorded: &RecordedState, standby: &ClusterConfig) -> Option<Self> {
        let auth = recorded.state.auth();
        let checkpoint = &recorded.checkpoint;
        let is_whole = checkpoint.checked_scope().is_ok_and(|scope| scope.is_whole());
        (is_whole && auth.is_used()).then(|| Self {
            auth: auth.clone(),
            digest_key: recorded.state.digest_key().clone(),
            unreplicated_passwords: recorded.unreplicated_passwords().clone(),
            own_user: standby.user.clone(),
            is_login_shared: standby.topology().is_pair(),
        })
    }

    /// Compares everything but passwords. Without `primary`, no difference is confirmed.
    pub async fn stray_users(
        &self,
        standby: &mut EtcdStandby,
        primary: Option<&ClusterConfig>,
    ) -> Result<StrayUsers, Fatal> {
        let actual = read_users(standby).await?;
        let mut found = self.differences(store_of(&self.auth), &actual);
        if let Some(primary) = primary.filter(|_| !found.is_empty()) {
            let lasting = self.lasting_differences(standby, primary).await?;
            found.retain(|finding| lasting.iter().any(|other| other.name == finding.name));
        }
        let mut strays = StrayUsers::default();
        for finding in found {
            let may_be_own = matches!(
                &finding.name,
                Some(Name::User(name)) if self.may_be_own(name, &actual)
            );
            if primary.is_some() && !may_be_own {
                strays.confirmed.push(finding.text);
            } else {
                strays.suspected.push(finding.text);
            }
        }
        Ok(strays)
    }

    /// The differences from the primary that are not due to lag.
    async fn lasting_differences(
        &self,
        standby: &mut EtcdStandby,
        primary: &ClusterConfig,
    ) -> Result<BTreeSet<Finding>, Fatal> {
        let primary = primary.connect(Role::PRIMARY).await?;
        let expected = read_users_of(&primary).await?;
        let mut found = self.differences(expected, &read_users(standby).await?);
        for _ in 1..ROUNDS {
            if found.is_empty() {
                break;
            }
            tokio::time::sleep(ROUND_INTERVAL).await;
            let expected = read_users_of(&primary).await?;
            let again = self.differences(expected, &read_users(standby).await?);
            found.retain(|finding| again.contains(finding));
        }
        Ok(found)
    }

    fn differences(&self, mut expected: Store, actual: &Store) -> BTreeSet<Finding> {
        let mut actual = actual.clone();
        for store in [&mut expected, &mut actual] {
            store.users.remove(&promoted_user(&self.own_user));
            // The status reports the permissions that the standby rejects.
            for permissions in store.roles.values_mut() {
                permissions.retain(Permission::has_valid_range);
            }
        }
        differing_users(&expected, &actual, &self.own_user, "the standby")
    }

    fn may_be_own(&self, name: &str, standby: &Store) -> bool {
        name == self.own_user || !self.is_login_shared && standby.is_root(name)
    }

    /// Reads a snapshot of the standby, and one of the primary only if a hash differs from the
    /// ledger's. Fails for a snapshot above `bytes_max`.
    pub async fn stray_passwords(
        &self,
        standby: &Cluster,
        primary: &ClusterConfig,
        bytes_max: u64,
    ) -> Result<StrayPasswords, Fatal> {
        let mut suspects = self.comparable_passwords();
        if suspects.is_empty() || !standby.accepts_password_hashes().await? {
            return Ok(StrayPasswords::default());
        }
        let actual = read_hashes(standby, bytes_max).await?;
        let store = store_of(&actual);
        let digest = |password: &Password| password.to_digest("", &self.digest_key);
        suspects.retain(|name, recorded| {
            let user = actual.users().get(*name);
            !self.may_be_own(name, &store)
                && user.is_some_and(|user| digest(&user.password) != digest(recorded))
        });
        if suspects.is_empty() {
            return Ok(StrayPasswords::default());
        }
        let wanted = read_hashes(&primary.connect(Role::PRIMARY).await?, bytes_max).await?;
        // A password that has changed meanwhile is being replicated.
        let later = read_hashes(standby, bytes_max).await?;
        let hashes = suspects.into_keys().filter_map(|name| {
            let hash = hash_of(&wanted, name)?;
            let found = hash_of(&actual, name);
            let is_stray = found != Some(hash) && found == hash_of(&later, name);
            is_stray.then(|| (name.to_owned(), hash.clone()))
        });
        Ok(StrayPasswords { hashes: hashes.collect(), revision: wanted.revision() })
    }

    pub fn has_comparable_passwords(&self) -> bool {
        !self.comparable_passwords().is_empty()
    }

    /// The passwords that were replicated as hashes.
    fn comparable_passwords(&self) -> BTreeMap<&str, &Password> {
        let store = store_of(&self.auth);
        let users = self.auth.users().iter().filter(|(name, user)| {
            user.login != Login::NoPassword
                && !user.password.was_plaintext()
                && !self.unreplicated_passwords.contains(*name)
                && !self.may_be_own(name, &store)
        });
        users.map(|(name, user)| (name.as_str(), &user.password)).collect()
    }

    /// True if root is not replicated, because etcd-syncer logs in as that user.
    pub fn skips_root(&self) -> bool {
        self.own_user == ROOT && self.auth.users().contains_key(ROOT)
    }
}

impl StrayPasswords {
    pub fn descriptions(&self) -> impl Iterator<Item = String> {
        self.hashes.keys().map(|name| {
            format!("user {} has a different password in the standby", name.in_quotes())
        })
    }

    /// Sets the primary's passwords in the standby.
    pub async fn repair(
        &self,
        standby: &mut EtcdStandby,
        primary: &ClusterConfig,
    ) -> Result<(), Fatal> {
        if self.hashes.is_empty() {
            return Ok(());
        }
        let calls = self.hashes.iter().map(|(name, hash)| AuthCall::SetPassword {
            name: name.clone(),
            password: NewPassword::Hash(hash.clone()),
        });
        for response in standby.change_auth(&Vec::from_iter(calls)).await {
            response?;
        }
        // These calls have no guard, and may have overwritten a password that was just replicated.
        let status = primary.connect(Role::PRIMARY).await?.auth_status().await?;
        if status.is_some_and(|(_, revision)| revision != self.revision) {
            return Err(fatal![
                Cause::Failed,
                "the primary's users changed during the repair, so a password may still differ",
                hint = "run this command again"
            ]);
        }
        Ok(())
    }
}

async fn read_hashes(cluster: &Cluster, bytes_max: u64) -> Result<AuthState, Fatal> {
    UserPoller::new(tempfile::env::temp_dir())
        .snapshot(cluster, bytes_max)
        .await
        .map_err(|why| Fatal::new(Cause::CannotTell, why))
}

fn hash_of<'a>(auth: &'a AuthState, name: &str) -> Option<&'a Secret> {
    match &auth.users().get(name)?.password {
        Password::Hash(hash) if !hash.expose().is_empty() => Some(hash),
        Password::None | Password::Hash(_) | Password::Clear(_) | Password::Digest(_) => None,
    }
}
