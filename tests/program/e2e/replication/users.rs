//! Tests the replication of users, roles, passwords and the auth setting to the standby.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use etcd_client::{Client, ConnectOptions};
use etcd_syncer_base::etcd::base64;
use etcd_syncer_base::etcd::secret::{Credentials, Secret};
use etcd_syncer_harness::{
    Capture as _, Cluster, ClusterBuilder, PATIENCE, Pair, Syncer, SyncerBuilder, Version, binary,
    cases, clusters, error_id, eventually, on, standby, wait_phase,
};
use etcd_syncer_model::pipeline::plan::auth::{Store, WriteAccess};
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_replica::standby::{EtcdStandby, read_store};
use serde_json::Value;

use super::snapshot_install::stop;

/// etcd-syncer's own user on the standby.
const SYNCER_USER: &str = "etcd-syncer";
pub(crate) const SYNCER_PASSWORD: &str = "Vb7-our-own-password";
pub(crate) const ROOT_PASSWORD: &str = "Qw3-password-of-root";
pub(crate) const ALICE_PASSWORD: &str = "Zx9-password-of-alice";

/// A pair, and the current root password if the primary has auth enabled.
pub(crate) struct AuthPair {
    pub(crate) pair: Pair,
    pub(crate) root: Option<String>,
    puts: u32,
}

/// Waits for the cluster version. A new cluster has none for a few seconds, and accepts no password
/// hashes until then.
async fn wait_version(standby: &Cluster) -> Result<()> {
    let mut store = store(standby, None);
    eventually("the standby has a version", PATIENCE, async || {
        use etcd_syncer_replica::standby::Auth as _;
        let expected = standby.status(0).await?.version() >= "3.5";
        ensure!(
            store.supports_password_hashes().await? == expected,
            "the cluster version is not set yet"
        );
        Ok(())
    })
    .await
}

pub(crate) fn builder(primary: &Cluster, standby: &Cluster) -> Result<SyncerBuilder> {
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    Ok(Syncer::builder(primary, standby)?
        .args([endpoints.as_str(), "--primary-user=root"])
        .env("ETCD_SYNCER_STANDBY_PASSWORD", SYNCER_PASSWORD)
        .env("ETCD_SYNCER_PRIMARY_PASSWORD", ROOT_PASSWORD))
}

/// Returns a client for reading the cluster's users and roles, logged in as `user`.
fn store(cluster: &Cluster, user: Option<(&str, &str)>) -> EtcdStandby {
    let credentials = user.map(|(name, password)| Credentials {
        name: name.to_owned(),
        password: Secret::new(password.to_owned()),
    });
    standby(cluster.client_endpoints(), AuthSession::new(credentials))
}

/// Connects as `user` if the cluster has auth enabled, and anonymously otherwise.
pub(crate) async fn client(cluster: &Cluster, user: Option<(&str, &str)>) -> Result<Client> {
    if let Some((name, password)) = user {
        let options = ConnectOptions::new().with_user(name, password);
        match Client::connect(cluster.client_endpoints(), Some(options)).await {
            Ok(client) => return Ok(client),
            Err(error) if error.to_string().contains("not enabled") => {}
            Err(error) => return Err(error.into()),
        }
    }
    cluster.client().await
}

async fn can_log_in(cluster: &Cluster, name: &str, password: &str) -> Result<bool> {
    let options = ConnectOptions::new().with_user(name, password);
    match Client::connect(cluster.client_endpoints(), Some(options)).await {
        Ok(_) => Ok(true),
        Err(error) if error.to_string().contains("authentication failed") => Ok(false),
        Err(error) => Err(error.into()),
    }
}

impl AuthPair {
    async fn start(primary: ClusterBuilder, standby: ClusterBuilder) -> Result<Self> {
        Self::start_with(primary, standby, builder).await
    }

    async fn start_with(
        primary: ClusterBuilder,
        standby: ClusterBuilder,
        builder: impl FnOnce(&Cluster, &Cluster) -> Result<SyncerBuilder>,
    ) -> Result<Self> {
        let (primary, standby) = clusters(primary, standby).await?;
        wait_version(&standby).await?;
        let builder = builder(&primary, &standby)?;
        primary.add_learner(&builder.peer_url()).await?;
        Self::between(primary, standby, builder.spawn()?).await
    }

    pub(crate) async fn between(
        primary: Cluster,
        standby: Cluster,
        mut syncer: Syncer,
    ) -> Result<Self> {
        wait_phase(&mut syncer, "streaming").await?;
        let pair = Pair { syncer, primary, standby };
        Ok(Self { pair, root: None, puts: 0 })
    }

    async fn wait(&mut self, what: &str, accepts: impl Fn(&Value) -> bool) -> Result<Value> {
        self.pair.syncer.wait_status(what, PATIENCE, accepts).await
    }

    /// Runs etcdctl on the primary, as root if auth is enabled.
    async fn ctl(&self, args: &[&str]) -> Result<String> {
        let user = self.root.as_ref().map(|password| format!("--user=root:{password}"));
        let user = user.iter().map(String::as_str);
        let args: Vec<&str> = user.chain(args.iter().copied()).collect();
        self.pair.primary.etcdctl(&args).await
    }

    pub(crate) async fn etcdctl_all(&self, lines: &[&str]) -> Result<()> {
        for line in lines {
            let args: Vec<&str> = line.split(' ').collect();
            self.ctl(&args).await.with_context(|| (*line).to_owned())?;
        }
        Ok(())
    }

    /// Writes a key and waits until it is replicated, and until users, roles, permissions and the
    /// auth setting are equal on both clusters.
    pub(crate) async fn wait_users_equal(&mut self, what: &str) -> Result<Store> {
        self.puts += 1;
        let key = format!("key/{}", self.puts % 3);
        let value = self.puts.to_string();
        self.ctl(&["put", &key, &value]).await?;
        let root = self.root.clone();
        let root = root.as_deref().map(|password| ("root", password));
        let mut on_primary = read_store(&mut store(&self.pair.primary, root)).await?;
        let mut on_standby = store(&self.pair.standby, Some((SYNCER_USER, SYNCER_PASSWORD)));
        let same = eventually(what, PATIENCE, async || {
            if let Some(status) = self.pair.syncer.exit_status()? {
                bail!("etcd-syncer exited with {status}");
            }
            let mut reader =
                client(&self.pair.standby, Some((SYNCER_USER, SYNCER_PASSWORD))).await?;
            let stored = reader.get(key.as_str(), None).await?;
            let stored = stored.kvs().first().map(|kv| kv.value().to_vec());
            ensure!(stored.as_deref() == Some(value.as_bytes()), "{key}: {stored:?}");
            let mut found = read_store(&mut on_standby).await?;
            let is_root =
                found.users.remove(SYNCER_USER).is_some_and(|roles| roles.contains("root"));
            ensure!(is_root, "etcd-syncer's user is missing role root");
            found.accepts_hashes = on_primary.accepts_hashes;
            // etcd cannot delete role root while auth is enabled.
            if found.enabled && !on_primary.roles.contains_key("root") {
                found.roles.remove("root");
            }
            // etcd 3.6 reports a permission for role root that was never granted.
            for store in [&mut found, &mut on_primary] {
                store.roles.entry("root".to_owned()).and_modify(Vec::clear);
            }
            let mut expected = on_primary.clone();
            if expected.enabled {
                WriteAccess::Withheld.plan(&on_primary).iter().for_each(|it| expected.apply(it));
            }
            ensure!(found == expected, "{found:?} for {on_primary:?}");
            Ok(())
        });
        same.await.with_context(|| {
            let log = self.pair.syncer.log().unwrap_or_default();
            format!("{what}; the log:\n{log}")
        })?;
        Ok(on_primary)
    }

    pub(crate) async fn assert_login(
        &self,
        name: &str,
        password: &str,
        expected: bool,
    ) -> Result<()> {
        let primary = can_log_in(&self.pair.primary, name, password).await?;
        ensure!(primary == expected, "{name} on the primary: {primary}");
        let standby = can_log_in(&self.pair.standby, name, password).await?;
        ensure!(standby == expected, "{name} on the standby: {standby}");
        Ok(())
    }

    /// Adds users and a role to the primary, and enables auth.
    async fn populate(&mut self) -> Result<()> {
        self.etcdctl_all(&[
            "role add app",
            "role grant-permission app readwrite key/ key0",
            "role grant-permission app read single",
            "user add --no-password cert",
            "user grant-role cert app",
            &format!("user add root:{ROOT_PASSWORD}"),
            "user grant-role root root",
            &format!("user add alice:{ALICE_PASSWORD}"),
            "user grant-role alice app",
            "auth enable",
        ])
        .await?;
        self.root = Some(ROOT_PASSWORD.to_owned());
        Ok(())
    }

    /// Waits until the status lists exactly `expected` as users whose password is not replicated.
    async fn wait_missing_passwords(&mut self, expected: &[&str]) -> Result<()> {
        let what = format!("the passwords of {expected:?} are reported as missing");
        let listed = self.wait(&what, |status| {
            let users = status["standby_users"]["not_carried"].as_array();
            users.is_some_and(|users| {
                let names = users.iter().map(|user| user["user"].as_str());
                names.eq(expected.iter().copied().map(Some))
            })
        });
        listed.await.map(drop)
    }

    /// Waits until the standby has `key`.
    async fn wait_key(&self, key: &str) -> Result<()> {
        let mut reader = client(&self.pair.standby, Some((SYNCER_USER, SYNCER_PASSWORD))).await?;
        eventually(&format!("the standby has {key}"), PATIENCE, async || {
            ensure!(reader.get(key, None).await?.count() == 1, "the key is missing");
            Ok(())
        })
        .await
    }

    /// Runs `resync`, which invalidates the stream's checkpoint, and waits until the instance
    /// exits.
    async fn resync(&mut self) -> Result<()> {
        let endpoints = self.pair.standby.endpoints();
        let directory = tempfile::tempdir()?;
        let mut resync = tokio::process::Command::new(binary());
        let resync = resync
            .args(["resync", "--standby-endpoints", &endpoints])
            .args(["--stream", "test", "--yes"])
            .current_dir(directory.path())
            .env("ETCD_SYNCER_STANDBY_PASSWORD", SYNCER_PASSWORD);
        resync.capture().await?.assert_success()?;
        self.ctl(&["put", "key/1", "v"]).await?;
        let code = self.pair.syncer.wait_exit(PATIENCE).await?;
        ensure!(code == Some(18), "{code:?}:\n{}", self.pair.syncer.log()?);
        Ok(())
    }

    pub(crate) async fn stop(mut self) -> Result<()> {
        stop(&mut self.pair.syncer).await
    }
}

/// Makes every kind of change to users, roles and auth, and compares the clusters after each.
pub(crate) async fn everything(from: Version, to: Version) -> Result<()> {
    let mut auth = AuthPair::start(Cluster::builder(from), Cluster::builder(to)).await?;
    auth.populate().await?;
    auth.wait_users_equal("auth is enabled").await?;
    auth.assert_login("root", ROOT_PASSWORD, true).await?;
    auth.assert_login("alice", ALICE_PASSWORD, true).await?;
    for (name, password) in [("root", ""), ("alice", ""), ("alice", ROOT_PASSWORD), ("cert", "")] {
        auth.assert_login(name, password, false).await?;
    }
    let mut alice = client(&auth.pair.standby, Some(("alice", ALICE_PASSWORD))).await?;
    alice.get("key/1", None).await.context("alice reads")?;
    ensure!(alice.get("other", None).await.is_err(), "alice can read outside her range");
    auth.wait("the primary's index", |status| !status["raft"]["primary_index"].is_null()).await?;

    // Leased keys and revocations are still replicated once the standby requires a login.
    let mut root = client(&auth.pair.primary, Some(("root", ROOT_PASSWORD))).await?;
    let lease = root.lease_grant(600, None).await?.id();
    let options = etcd_client::PutOptions::new().with_lease(lease);
    root.put("key/leased", "v", Some(options)).await?;
    auth.wait_users_equal("a lease").await?;
    let mut reader = client(&auth.pair.standby, Some((SYNCER_USER, SYNCER_PASSWORD))).await?;
    let found = reader.get("key/leased", None).await?;
    ensure!(found.count() == 1, "{found:?}");
    root.lease_revoke(lease).await?;
    auth.wait_users_equal("the lease is gone").await?;
    let found = reader.get("key/leased", None).await?;
    ensure!(found.kvs().is_empty(), "{found:?}");

    // Change passwords, including root's. The old ones must stop working.
    let new_root = "another-of-root";
    let new_alice = "another-of-alice";
    let changed = client(&auth.pair.primary, Some(("root", ROOT_PASSWORD))).await?;
    changed.auth_client().user_change_password("alice", new_alice).await?;
    changed.auth_client().user_change_password("root", new_root).await?;
    auth.root = Some(new_root.to_owned());
    auth.wait_users_equal("passwords changed").await?;
    auth.assert_login("alice", new_alice, true).await?;
    auth.assert_login("alice", ALICE_PASSWORD, false).await?;
    auth.assert_login("root", new_root, true).await?;
    auth.assert_login("root", ROOT_PASSWORD, false).await?;

    // Add and remove roles and users.
    auth.etcdctl_all(&[
        "role revoke-permission app single",
        "role grant-permission app write key/ key0",
        "role grant-permission app read key/ key1",
        "role add other",
        "user grant-role alice other",
        "user revoke-role alice app",
        "role delete app",
        "user delete cert",
        "user add cert:now-with-a-password",
    ])
    .await?;
    auth.wait_users_equal("roles changed").await?;
    auth.assert_login("cert", "now-with-a-password", true).await?;

    // Disable auth, remove its prerequisites (the user and role root), and enable it again.
    auth.etcdctl_all(&["auth disable"]).await?;
    auth.root = None;
    auth.wait_users_equal("auth is off").await?;
    auth.etcdctl_all(&["role add root", "user revoke-role root root"]).await?;
    auth.wait_users_equal("root lost its role").await?;
    auth.etcdctl_all(&["user grant-role root root", "role delete root"]).await?;
    auth.wait_users_equal("no user has the deleted role").await?;
    auth.etcdctl_all(&["user delete root"]).await?;
    auth.wait_users_equal("root is gone").await?;
    auth.etcdctl_all(&[
        &format!("user add root:{ROOT_PASSWORD}"),
        "user grant-role root root",
        "auth enable",
    ])
    .await?;
    auth.root = Some(ROOT_PASSWORD.to_owned());
    let store = auth.wait_users_equal("auth is on again").await?;
    ensure!(store.enabled && !store.roles.contains_key("root"), "{store:?}");
    auth.assert_login("root", ROOT_PASSWORD, true).await?;
    auth.assert_login("alice", new_alice, true).await?;

    // A restarted instance must know which passwords the previous one has replicated.
    auth.pair.syncer.respawn()?;
    wait_phase(&mut auth.pair.syncer, "streaming").await?;
    auth.etcdctl_all(&["user add late:late-password", "user grant-role late other"]).await?;
    auth.wait_users_equal("after a restart").await?;
    auth.assert_login("late", "late-password", true).await?;
    auth.assert_login("alice", new_alice, true).await?;
    let status = auth.wait("five users", |status| status["standby_users"]["users"] == 5).await?;
    let users = &status["standby_users"];
    ensure!(users["auth_enabled"] == true && users["enable_pending"].is_null(), "{users}");
    ensure!(users["not_carried"] == serde_json::json!([]), "{users}");
    ensure!(auth.pair.syncer.metric("etcd_syncer_standby_auth_enabled").await? == 1.0);
    auth.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_are_replicated_to_the_same_etcd_version() -> Result<()> {
    on(&[Version::V3_4], async |version| Box::pin(everything(version, version)).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_are_replicated_to_another_etcd_version() -> Result<()> {
    let pairs = [
        (Version::V3_6, Version::V3_5),
        (Version::V3_4, Version::V3_7),
        (Version::V3_5, Version::V3_6),
    ];
    for (from, to) in cases(&pairs) {
        Box::pin(everything(*from, *to)).await?;
    }
    Ok(())
}

#[tokio::test]
async fn users_without_a_password_on_a_3_4_standby_are_reported() -> Result<()> {
    let mut auth =
        AuthPair::start(Cluster::builder(Version::V3_6), Cluster::builder(Version::V3_4)).await?;
    auth.populate().await?;
    auth.wait_users_equal("auth is enabled").await?;
    for name in ["root", "alice", "cert"] {
        for password in [ROOT_PASSWORD, ALICE_PASSWORD, ""] {
            ensure!(
                !can_log_in(&auth.pair.standby, name, password).await?,
                "{name} with {password:?}"
            );
        }
    }
    for _ in 0..2 {
        auth.wait_missing_passwords(&["alice", "root"]).await?;
        let metric = "etcd_syncer_standby_users_without_password";
        ensure!(auth.pair.syncer.metric(metric).await? == 2.0);
        auth.pair.syncer.respawn()?;
    }
    wait_phase(&mut auth.pair.syncer, "streaming").await?;
    auth.stop().await
}

/// After an upgrade from 3.4, the standby accepts password hashes. The users whose passwords it is
/// missing must stay listed until they are replicated, across restarts of the instance.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_passwords_stay_reported_after_a_standby_upgrade_from_3_4() -> Result<()> {
    // Only the 1,000 puts below make the primary compact its raft log.
    let primary = Cluster::builder(Version::V3_5).snapshot_count(500).catch_up_entries(10);
    let mut auth = AuthPair::start(primary, Cluster::builder(Version::V3_4).members(3)).await?;
    auth.populate().await?;
    auth.wait_users_equal("auth is enabled").await?;
    auth.wait_missing_passwords(&["alice", "root"]).await?;

    auth.pair.syncer.kill()?;
    for i in 0..auth.pair.standby.size() {
        // The standby has auth enabled, so check readiness with a login.
        auth.pair.standby.spawn_as(i, Version::V3_5).await?;
        wait_login(&auth.pair.standby.client_endpoints()[i..=i]).await?;
    }
    wait_accepts_hashes(&auth.pair.standby).await?;
    // An instance that starts after the upgrade has no password hashes, on its first start or its
    // second.
    for what in ["started after the upgrade", "started again"] {
        auth.pair.syncer.respawn()?;
        auth.wait_users_equal(what).await?;
        auth.wait_missing_passwords(&["alice", "root"]).await.context(what)?;
        for (name, password) in [("root", ROOT_PASSWORD), ("alice", ALICE_PASSWORD)] {
            let is_accepted = can_log_in(&auth.pair.standby, name, password).await?;
            ensure!(!is_accepted, "{what}: {name} is listed, but can log in");
        }
        auth.pair.syncer.kill()?;
    }

    // A password change removes that user from the list.
    auth.pair.syncer.respawn()?;
    let mut root = client(&auth.pair.primary, Some(("root", ROOT_PASSWORD))).await?;
    root.auth_client().user_change_password("alice", "alice-2").await?;
    auth.wait_users_equal("alice's password changed").await?;
    auth.assert_login("alice", "alice-2", true).await?;
    auth.wait_missing_passwords(&["root"]).await?;
    auth.pair.syncer.kill()?;
    auth.pair.syncer.respawn()?;
    auth.wait_users_equal("killed after the change").await?;
    auth.wait_missing_passwords(&["root"]).await?;

    // A snapshot of the primary provides the remaining hashes.
    auth.resync().await?;
    for number in 0..1_000 {
        root.put(format!("key/many/{number}"), "", None).await?;
    }
    auth.pair.syncer.respawn()?;
    let is_streaming = |status: &Value| status["phase"] == "streaming";
    auth.wait("the snapshot is installed", is_streaming).await?;
    auth.wait_users_equal("resynced").await?;
    ensure!(!auth.pair.syncer.installations()?.is_empty(), "none installed");
    ensure!(!auth.pair.syncer.has_logged("auth-disabled")?, "{}", auth.pair.syncer.log()?);
    for _ in 0..2 {
        auth.assert_login("root", ROOT_PASSWORD, true).await?;
        auth.assert_login("alice", "alice-2", true).await?;
        auth.wait_missing_passwords(&[]).await?;
        auth.pair.syncer.kill()?;
        auth.pair.syncer.respawn()?;
        auth.wait_users_equal("started after the snapshot").await?;
    }
    auth.stop().await
}

/// Waits until etcd-syncer's user can log in and read at `endpoints`.
async fn wait_login(endpoints: &[String]) -> Result<()> {
    eventually("etcd-syncer's user can log in", PATIENCE, async || {
        let options = ConnectOptions::new().with_user(SYNCER_USER, SYNCER_PASSWORD);
        let mut client = Client::connect(endpoints, Some(options)).await?;
        client.get("key/1", None).await?;
        Ok(())
    })
    .await
}

/// Waits until the cluster version shows that all members were upgraded.
async fn wait_accepts_hashes(standby: &Cluster) -> Result<()> {
    use etcd_syncer_replica::standby::Auth as _;
    let mut store = store(standby, Some((SYNCER_USER, SYNCER_PASSWORD)));
    eventually("the standby accepts hashes", PATIENCE, async || {
        ensure!(store.supports_password_hashes().await?, "the cluster version is still 3.4");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn replication_halts_at_auth_until_a_standby_password_is_configured() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6);
    let standby = Cluster::builder(Version::V3_6);
    let mut auth = AuthPair::start_with(primary, standby, Syncer::builder).await?;
    auth.populate().await?;
    let status = auth
        .wait("enabling auth is pending", |status| {
            !status["standby_users"]["enable_pending"].is_null()
        })
        .await?;
    let why = status["standby_users"]["enable_pending"].as_str().context("why")?;
    ensure!(why.contains("--standby-password-file"), "{why}");
    auth.ctl(&["put", "key/1", "v"]).await?;
    auth.wait("the halt", |status| status["phase"] == "halted").await?;
    ensure!(auth.pair.standby.client().await?.get("key/1", None).await?.count() == 0);
    // Restart as the same learner, now with a password file.
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("password");
    std::fs::write(&file, format!("{SYNCER_PASSWORD}\n"))?;
    let option = format!("--standby-password-file={}", file.display());
    auth.pair.syncer.add_arg(option);
    auth.pair.syncer.respawn()?;
    auth.wait("auth is enabled", |status| status["standby_users"]["auth_enabled"] == true).await?;
    auth.wait_users_equal("auth is enabled").await?;
    auth.assert_login("alice", ALICE_PASSWORD, true).await?;
    auth.stop().await
}

/// Users from a snapshot are reconciled in the same way as users from the raft log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_installs_users_with_their_passwords() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).snapshot_count(50).catch_up_entries(10);
    let mut auth = AuthPair::start(primary, Cluster::builder(Version::V3_7)).await?;
    let root = ("root", ROOT_PASSWORD);
    auth.pair.syncer.kill()?;
    auth.populate().await?;
    let mut writer = client(&auth.pair.primary, Some(root)).await?;
    for number in 0..200 {
        writer.put(format!("key/many/{number}"), "", None).await?;
    }
    auth.pair.syncer.respawn()?;
    auth.wait_users_equal("the snapshot is installed").await?;
    auth.assert_login("alice", ALICE_PASSWORD, true).await?;
    auth.assert_login("root", ROOT_PASSWORD, true).await?;
    // Install a second snapshot, now that the ledger has digests of the passwords.
    auth.pair.syncer.kill()?;
    let mut writer = client(&auth.pair.primary, Some(root)).await?;
    writer.auth_client().user_change_password("alice", "alice-2").await?;
    for number in 0..200 {
        writer.put(format!("key/more/{number}"), "", None).await?;
    }
    // A leader does not compact its log for 30 s after sending a snapshot, unless it restarts.
    auth.pair.primary.stop(0).await?;
    auth.pair.primary.spawn(0)?;
    eventually("the primary responds", PATIENCE, async || {
        let mut reader = client(&auth.pair.primary, Some(root)).await?;
        Ok(reader.get("key/many/0", None).await?)
    })
    .await?;
    auth.pair.syncer.respawn()?;
    auth.wait_users_equal("another snapshot is installed").await?;
    eventually("both installations are logged", PATIENCE, async || {
        let installations = auth.pair.syncer.installations()?;
        ensure!(installations.len() == 2, "{installations:?}");
        Ok(())
    })
    .await?;
    auth.assert_login("alice", "alice-2", true).await?;
    auth.assert_login("root", ROOT_PASSWORD, true).await?;
    auth.stop().await
}

/// The standby must converge although the instance is repeatedly killed during changes of users.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_changes_are_replicated_across_kills() -> Result<()> {
    // With the default bcrypt cost, the standby needs about 60 ms for each new user.
    let standby = Cluster::builder(Version::V3_6).with_real_bcrypt_cost();
    let mut auth = AuthPair::start(Cluster::builder(Version::V3_7), standby).await?;
    auth.populate().await?;
    let mut passwords = BTreeMap::new();
    for round in 0..6 {
        let mut changes = Vec::new();
        for number in 0..4 {
            let name = format!("u{}", (round + number) % 5);
            let password = format!("password-{round}-{number}");
            if passwords.remove(&name).is_some() {
                changes.push(format!("user delete {name}"));
            }
            changes.push(format!("user add {name}:{password}"));
            changes.push(format!("user grant-role {name} app"));
            passwords.insert(name, password);
        }
        let lines: Vec<&str> = changes.iter().map(String::as_str).collect();
        // Deliver all changes at once, and kill the instance at a different point in each round.
        wait_phase(&mut auth.pair.syncer, "streaming").await?;
        auth.pair.syncer.pause()?;
        auth.etcdctl_all(&lines).await?;
        auth.pair.syncer.resume()?;
        tokio::time::sleep(Duration::from_millis(40 + 70 * round)).await;
        auth.pair.syncer.kill()?;
        auth.pair.syncer.respawn()?;
    }
    auth.wait_users_equal("the changes are replicated").await?;
    for (name, password) in &passwords {
        auth.assert_login(name, password, true).await?;
    }
    let status = auth.wait("users", |status| status["standby_users"].is_object()).await?;
    let users = &status["standby_users"];
    ensure!(users["not_carried"] == serde_json::json!([]), "{users}");
    auth.stop().await
}

/// The forms in which a secret could leak: as plain text and as Base64.
fn forms(password: &str) -> [String; 2] {
    [password.to_owned(), base64::encode(password.as_bytes())]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_of_3_4_appear_in_no_output_file_or_ledger_record() -> Result<()> {
    Box::pin(assert_no_secret_leaks(Version::V3_4)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_of_3_7_appear_in_no_output_file_or_ledger_record() -> Result<()> {
    Box::pin(assert_no_secret_leaks(Version::V3_7)).await
}

async fn assert_no_secret_leaks(from: Version) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let data = directory.path().join("data");
    let dump = directory.path().join("dump");
    let verbose = |primary: &Cluster, standby: &Cluster| {
        anyhow::Ok(
            builder(primary, standby)?
                .env("RUST_LOG", "debug,etcd_syncer=trace")
                .data_dir(&data)
                .args(["--dump-state".into(), dump.clone().into_os_string()]),
        )
    };
    let mut auth =
        AuthPair::start_with(Cluster::builder(from), Cluster::builder(Version::V3_7), verbose)
            .await?;
    auth.populate().await?;
    auth.wait_users_equal("auth is enabled").await?;
    let value = "a-value-of-a-key-8s7d";
    let new_alice = "another-of-alice-4h2k";
    let mut root = client(&auth.pair.primary, Some(("root", ROOT_PASSWORD))).await?;
    root.auth_client().user_change_password("alice", new_alice).await?;
    root.put("key/secret", value, None).await?;
    auth.etcdctl_all(&["auth disable"]).await?;
    auth.root = None;
    auth.wait_users_equal("auth is off").await?;
    auth.etcdctl_all(&["auth enable"]).await?;
    auth.root = Some(ROOT_PASSWORD.to_owned());
    auth.wait_users_equal("auth is on").await?;
    auth.pair.syncer.respawn()?;
    wait_phase(&mut auth.pair.syncer, "streaming").await?;
    auth.wait_users_equal("after a restart").await?;

    let mut shown = BTreeMap::new();
    shown.insert("status", auth.pair.syncer.get("/status").await?.body);
    shown.insert("metrics", auth.pair.syncer.get("/metrics").await?.body);
    shown.insert("ready", auth.pair.syncer.get("/readyz").await?.body);
    let address = auth.pair.syncer.status_address();
    let mut command = tokio::process::Command::new(binary());
    let command = command.args(["status", "--listen-status", &address]);
    let printed = command.capture().await?;
    shown.insert("status command", printed.stdout);
    let mut help = tokio::process::Command::new(binary());
    let help = help.args(["run", "--help"]).env("ETCD_SYNCER_STANDBY_PASSWORD", SYNCER_PASSWORD);
    let printed = help.capture().await?;
    shown.insert("help", printed.stdout);
    stop(&mut auth.pair.syncer).await?;
    shown.insert("log", auth.pair.syncer.log()?);
    shown.insert("dump", std::fs::read_to_string(&dump)?);
    for entry in std::fs::read_dir(&data)? {
        let path = entry?.path();
        if path.is_file() {
            let bytes = std::fs::read(&path)?;
            let text = String::from_utf8_lossy(&bytes).into_owned();
            *shown.entry("data").or_default() += &text;
        }
    }
    let mut reader = client(&auth.pair.standby, Some((SYNCER_USER, SYNCER_PASSWORD))).await?;
    let prefix = etcd_client::GetOptions::new().with_prefix();
    let kept = reader.get(etcd_syncer_model::pipeline::reserved::PREFIX, Some(prefix)).await?;
    ensure!(kept.kvs().len() > 1, "there is no ledger");
    let records = kept.kvs().iter().flat_map(|kv| kv.value()).copied().collect::<Vec<u8>>();
    shown.insert("ledger", String::from_utf8_lossy(&records).into_owned());

    ensure!(shown["log"].contains("user passwd"), "the log is not that of a full run");
    let passwords = [SYNCER_PASSWORD, ROOT_PASSWORD, ALICE_PASSWORD, new_alice, value];
    // Search for passwords, values and the bcrypt prefix of every hash, as plain text and as
    // Base64.
    let mut secrets: Vec<String> = passwords.into_iter().flat_map(forms).collect();
    secrets.extend(["$2a$".to_owned(), "JDJhJD".to_owned()]);
    for (place, text) in &shown {
        for secret in &secrets {
            if let Some(at) = text.find(secret.trim_end_matches('=')) {
                let start = text[..at].rfind('\n').map_or(0, |start| start + 1);
                let line: String = text[start..].chars().take(300).collect();
                bail!("{place} shows {secret}: {line}");
            }
        }
        if let Some(token) = tokens(text).next() {
            bail!("{place} shows a token: {token}");
        }
    }
    Ok(())
}

/// Finds etcd's simple tokens: sixteen letters, a dot and a number.
fn tokens(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '.');
    words.filter(|word| {
        word.split_once('.').is_some_and(|(letters, number)| {
            letters.len() == 16
                && letters.bytes().all(|byte| byte.is_ascii_alphabetic())
                && !number.is_empty()
                && number.bytes().all(|byte| byte.is_ascii_digit())
        })
    })
}

#[tokio::test]
async fn standby_with_auth_requires_a_login_with_role_root() -> Result<()> {
    let (mut primary, standby) =
        clusters(Cluster::builder(Version::V3_6), Cluster::builder(Version::V3_5)).await?;
    for line in [
        format!("user add root:{ROOT_PASSWORD}"),
        "user grant-role root root".to_owned(),
        format!("user add {SYNCER_USER}:{SYNCER_PASSWORD}"),
        format!("user grant-role {SYNCER_USER} root"),
        "user add weak:weak".to_owned(),
        "auth enable".to_owned(),
    ] {
        let args: Vec<&str> = line.split(' ').collect();
        standby.etcdctl(&args).await?;
    }
    for (user, password, error, fact) in [
        (SYNCER_USER, "", None, "--standby-password-file"),
        (SYNCER_USER, "wrong", Some("login-rejected"), "\"etcd-syncer\""),
        ("weak", "weak", Some("root-role-missing"), "user grant-role"),
    ] {
        let builder = builder_as(&primary, &standby, user, password)?;
        let id = primary.add_learner(&builder.peer_url()).await?;
        let mut syncer = builder.spawn()?;
        let code = syncer.wait_exit(PATIENCE).await?;
        let log = syncer.log()?;
        ensure!(code == Some(22) && log.contains(fact), "{fact}: {code:?}\n{log}");
        ensure!(error.is_none() || error_id(&log) == error, "{error:?}: {log}");
        primary.remove_member(id).await?;
    }
    let builder = builder_as(&primary, &standby, SYNCER_USER, SYNCER_PASSWORD)?;
    primary.add_learner(&builder.peer_url()).await?;
    let syncer = builder.spawn()?;
    let mut auth = AuthPair::between(primary, standby, syncer).await?;
    // A primary without users leaves the standby's users unchanged.
    auth.ctl(&["put", "key/1", "v"]).await?;
    auth.wait_key("key/1").await?;
    ensure!(can_log_in(&auth.pair.standby, "root", ROOT_PASSWORD).await?, "auth was disabled");
    // The primary's users replace those of the standby only after the operator has deleted them.
    auth.populate().await?;
    auth.pair.syncer.wait_logged("standby-has-own-users").await?;
    ensure!(can_log_in(&auth.pair.standby, "weak", "weak").await?, "user weak was deleted");
    let login = format!("--user=root:{ROOT_PASSWORD}");
    auth.pair.standby.etcdctl(&[&login, "user", "delete", "weak"]).await?;
    auth.pair.syncer.respawn()?;
    auth.wait_users_equal("the primary has users").await?;
    auth.assert_login("alice", ALICE_PASSWORD, true).await?;
    auth.stop().await
}

fn builder_as(
    primary: &Cluster,
    standby: &Cluster,
    user: &str,
    password: &str,
) -> Result<SyncerBuilder> {
    Ok(Syncer::builder(primary, standby)?
        .args([format!("--standby-user={user}")])
        .env("ETCD_SYNCER_STANDBY_PASSWORD", password))
}
