//! Tests the replication of users, roles, passwords and the auth setting to the standby.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use etcd_client::{Client, ConnectOptions};
use etcd_syncer::etcd::auth_session::AuthSession;
use etcd_syncer::etcd::base64;
use etcd_syncer::etcd::secret::{Credentials, Secret};
use etcd_syncer::pipeline::plan::auth::Store;
use etcd_syncer::standby::{EtcdStandby, read_store};
use serde_json::Value;

use crate::harness::{
    Cluster, Syncer, SyncerBuilder, Version, binary, cases, eventually, on, standby,
};

const SOON: Duration = Duration::from_secs(30);
/// etcd-syncer's own user on the standby.
const OURS: &str = "etcd-syncer";
const OUR_WORD: &str = "Vb7-our-own-word";
pub(super) const ROOT_WORD: &str = "Qw3-word-of-root";
pub(super) const ALICE_WORD: &str = "Zx9-word-of-alice";

/// Two clusters, an instance between them, and the current root password if the primary has auth
/// enabled.
pub(super) struct World {
    primary: Cluster,
    standby: Cluster,
    pub(super) syncer: Syncer,
    pub(super) root: Option<String>,
    puts: u32,
}

pub(super) async fn cluster(version: Version) -> Result<Cluster> {
    let builder = Cluster::builder(version);
    builder.extra_args(["--bcrypt-cost=4"]).start().await
}

/// Waits for the cluster version. A new cluster has none for a few seconds, and accepts no password
/// hashes until then.
async fn wait_version(standby: &Cluster) -> Result<()> {
    let mut asked = store(standby, None);
    eventually("the standby has a version", SOON, async || {
        use etcd_syncer::standby::Auth as _;
        let expected = standby.status(0).await?.version() >= "3.5";
        ensure!(
            asked.supports_password_hashes().await? == expected,
            "takes hashes"
        );
        Ok(())
    })
    .await
}

pub(super) fn builder(primary: &Cluster, standby: &Cluster) -> Result<SyncerBuilder> {
    let endpoints = format!("--primary-endpoints={}", primary.endpoints());
    Ok(Syncer::builder(primary, standby)?
        .args([endpoints.as_str(), "--primary-user=root"])
        .env("ETCD_SYNCER_STANDBY_PASSWORD", OUR_WORD)
        .env("ETCD_SYNCER_PRIMARY_PASSWORD", ROOT_WORD))
}

/// Returns a client for reading the cluster's users and roles, logged in as `user`.
fn store(cluster: &Cluster, user: Option<(&str, &str)>) -> EtcdStandby {
    let credentials = user.map(|(name, word)| Credentials {
        name: name.to_owned(),
        password: Secret::new(word.to_owned()),
    });
    standby(cluster.client_endpoints(), AuthSession::new(credentials))
}

/// Connects as `user` if the cluster has auth enabled, and anonymously otherwise.
pub(super) async fn client(cluster: &Cluster, user: Option<(&str, &str)>) -> Result<Client> {
    if let Some((name, word)) = user {
        let options = ConnectOptions::new().with_user(name, word);
        match Client::connect(cluster.client_endpoints(), Some(options)).await {
            Ok(client) => return Ok(client),
            Err(error) if error.to_string().contains("not enabled") => {}
            Err(error) => return Err(error.into()),
        }
    }
    cluster.client().await
}

async fn lets_in(cluster: &Cluster, name: &str, word: &str) -> Result<bool> {
    let options = ConnectOptions::new().with_user(name, word);
    match Client::connect(cluster.client_endpoints(), Some(options)).await {
        Ok(_) => Ok(true),
        Err(error) if error.to_string().contains("authentication failed") => Ok(false),
        Err(error) => Err(error.into()),
    }
}

impl World {
    async fn start(from: Version, to: Version) -> Result<Self> {
        Self::start_with(from, to, &["--bcrypt-cost=4"], |builder| builder).await
    }

    async fn start_with(
        from: Version,
        to: Version,
        standby_args: &[&str],
        with: impl FnOnce(SyncerBuilder) -> SyncerBuilder,
    ) -> Result<Self> {
        let standby = Cluster::builder(to);
        let standby = standby.extra_args(standby_args.iter().copied()).start();
        let (primary, standby) = tokio::try_join!(cluster(from), standby)?;
        wait_version(&standby).await?;
        let builder = with(builder(&primary, &standby)?);
        primary.add_learner(&builder.peer_url()).await?;
        let syncer = builder.spawn()?;
        Self::between(primary, standby, syncer).await
    }

    pub(super) async fn between(
        primary: Cluster,
        standby: Cluster,
        syncer: Syncer,
    ) -> Result<Self> {
        let mut world = Self {
            primary,
            standby,
            syncer,
            root: None,
            puts: 0,
        };
        world
            .wait("the stream", |status| status["phase"] == "streaming")
            .await?;
        Ok(world)
    }

    async fn wait(&mut self, what: &str, accepts: impl Fn(&Value) -> bool) -> Result<Value> {
        self.syncer.wait_status(what, SOON, accepts).await
    }

    /// Runs etcdctl on the primary, as root if auth is enabled.
    async fn ctl(&self, args: &[&str]) -> Result<String> {
        let user = self.root.as_ref().map(|word| format!("--user=root:{word}"));
        let user = user.iter().map(String::as_str);
        let args: Vec<&str> = user.chain(args.iter().copied()).collect();
        self.primary.etcdctl(&args).await
    }

    pub(super) async fn etcdctl_all(&self, lines: &[&str]) -> Result<()> {
        for line in lines {
            let args: Vec<&str> = line.split(' ').collect();
            self.ctl(&args).await.with_context(|| (*line).to_owned())?;
        }
        Ok(())
    }

    /// Writes a key and waits until it is replicated, and until users, roles, permissions and the
    /// auth setting are equal on both clusters.
    pub(super) async fn wait_users_equal(&mut self, what: &str) -> Result<Store> {
        self.puts += 1;
        let (key, value) = (format!("key/{}", self.puts % 3), self.puts.to_string());
        self.ctl(&["put", &key, &value]).await?;
        let root = self.root.clone();
        let root = root.as_deref().map(|word| ("root", word));
        let mut theirs = read_store(&mut store(&self.primary, root)).await?;
        let mut ours = store(&self.standby, Some((OURS, OUR_WORD)));
        let same = eventually(what, SOON, async || {
            if let Some(ended) = self.syncer.exit_status()? {
                bail!("ended with {ended}");
            }
            let mut reader = client(&self.standby, Some((OURS, OUR_WORD))).await?;
            let stored = reader.get(key.as_str(), None).await?;
            let stored = stored.kvs().first().map(|kv| kv.value().to_vec());
            ensure!(
                stored.as_deref() == Some(value.as_bytes()),
                "{key}: {stored:?}"
            );
            let mut found = read_store(&mut ours).await?;
            let is_root = found
                .users
                .remove(OURS)
                .is_some_and(|roles| roles.contains("root"));
            ensure!(is_root, "our own user");
            found.accepts_hashes = theirs.accepts_hashes;
            // etcd 3.6 reports a permission for role root that was never granted.
            for store in [&mut found, &mut theirs] {
                store.roles.entry("root".to_owned()).and_modify(Vec::clear);
            }
            ensure!(found == theirs, "{found:?} for {theirs:?}");
            Ok(())
        });
        same.await.with_context(|| {
            let log = self.syncer.log().unwrap_or_default();
            format!("{what}; the log:\n{log}")
        })?;
        Ok(theirs)
    }

    pub(super) async fn assert_login(&self, name: &str, word: &str, expected: bool) -> Result<()> {
        let primary = lets_in(&self.primary, name, word).await?;
        ensure!(primary == expected, "{name} on the primary: {primary}");
        let standby = lets_in(&self.standby, name, word).await?;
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
            &format!("user add root:{ROOT_WORD}"),
            "user grant-role root root",
            &format!("user add alice:{ALICE_WORD}"),
            "user grant-role alice app",
            "auth enable",
        ])
        .await?;
        self.root = Some(ROOT_WORD.to_owned());
        Ok(())
    }

    /// Asserts that the status lists exactly `expected` as users whose password is not replicated.
    async fn lacks(&self, expected: &[&str]) -> Result<()> {
        let status = self.syncer.status().await?;
        let users = &status["standby_users"]["not_carried"];
        let listed = users.as_array().with_context(|| status.to_string())?;
        let names: Vec<_> = listed.iter().map(|user| user["user"].as_str()).collect();
        let expected: Vec<_> = expected.iter().copied().map(Some).collect();
        let log = || self.syncer.log().unwrap_or_default();
        ensure!(names == expected, "{users} for {expected:?}:\n{}", log());
        Ok(())
    }

    /// Runs `resync`, which invalidates the stream's checkpoint, and waits until the instance
    /// exits.
    async fn resync(&mut self) -> Result<()> {
        let endpoints = self.standby.endpoints();
        let mut resync = tokio::process::Command::new(binary());
        let resync = resync
            .args(["resync", "--standby-endpoints", &endpoints])
            .args(["--stream", "test"])
            .env("ETCD_SYNCER_STANDBY_PASSWORD", OUR_WORD);
        let output = resync.output().await?;
        ensure!(output.status.success(), "{output:?}");
        self.ctl(&["put", "key/1", "ends it"]).await?;
        let code = self.syncer.wait_exit(SOON).await?;
        ensure!(code == Some(18), "{code:?}:\n{}", self.syncer.log()?);
        Ok(())
    }

    pub(super) async fn stop(mut self) -> Result<()> {
        self.syncer.terminate()?;
        let code = self.syncer.wait_exit(SOON).await?;
        ensure!(code == Some(0), "{code:?}:\n{}", self.syncer.log()?);
        Ok(())
    }
}

/// Makes every kind of change to users, roles and auth, and compares the clusters after each.
async fn everything(from: Version, to: Version) -> Result<()> {
    let mut world = World::start(from, to).await?;
    world.populate().await?;
    world.wait_users_equal("auth is enabled").await?;
    world.assert_login("root", ROOT_WORD, true).await?;
    world.assert_login("alice", ALICE_WORD, true).await?;
    for (name, word) in [
        ("root", ""),
        ("alice", ""),
        ("alice", ROOT_WORD),
        ("cert", ""),
    ] {
        world.assert_login(name, word, false).await?;
    }
    let mut alice = client(&world.standby, Some(("alice", ALICE_WORD))).await?;
    alice.get("key/1", None).await.context("alice reads")?;
    ensure!(
        alice.get("other", None).await.is_err(),
        "alice reads too much"
    );
    world
        .wait("the primary's index", |status| {
            !status["raft"]["primary_index"].is_null()
        })
        .await?;

    // Leased keys and revocations are still replicated once the standby requires a login.
    let mut root = client(&world.primary, Some(("root", ROOT_WORD))).await?;
    let lease = root.lease_grant(600, None).await?.id();
    let options = etcd_client::PutOptions::new().with_lease(lease);
    root.put("key/leased", "v", Some(options)).await?;
    world.wait_users_equal("a lease").await?;
    let mut reader = client(&world.standby, Some((OURS, OUR_WORD))).await?;
    let found = reader.get("key/leased", None).await?;
    ensure!(found.count() == 1, "{found:?}");
    root.lease_revoke(lease).await?;
    world.wait_users_equal("the lease is gone").await?;
    let found = reader.get("key/leased", None).await?;
    ensure!(found.kvs().is_empty(), "{found:?}");

    // Change passwords, including root's. The old ones must stop working.
    let (new_root, new_alice) = ("another-of-root", "another-of-alice");
    let mut changed = world.primary.client().await?;
    drop(std::mem::replace(
        &mut changed,
        client(&world.primary, Some(("root", ROOT_WORD))).await?,
    ));
    changed
        .auth_client()
        .user_change_password("alice", new_alice)
        .await?;
    changed
        .auth_client()
        .user_change_password("root", new_root)
        .await?;
    world.root = Some(new_root.to_owned());
    world.wait_users_equal("passwords changed").await?;
    world.assert_login("alice", new_alice, true).await?;
    world.assert_login("alice", ALICE_WORD, false).await?;
    world.assert_login("root", new_root, true).await?;
    world.assert_login("root", ROOT_WORD, false).await?;

    // Add and remove roles and users.
    world
        .etcdctl_all(&[
            "role revoke-permission app single",
            "role grant-permission app write key/ key0",
            "role grant-permission app read key/ key1",
            "role add other",
            "user grant-role alice other",
            "user revoke-role alice app",
            "role delete app",
            "user delete cert",
            "user add cert:now-with-a-word",
        ])
        .await?;
    world.wait_users_equal("roles changed").await?;
    world.assert_login("cert", "now-with-a-word", true).await?;

    // Disable auth, remove its prerequisites (the user and role root), and enable it again.
    world.etcdctl_all(&["auth disable"]).await?;
    world.root = None;
    world.wait_users_equal("auth is off").await?;
    world
        .etcdctl_all(&["role add root", "user revoke-role root root"])
        .await?;
    world.wait_users_equal("root lost its role").await?;
    world
        .etcdctl_all(&["user grant-role root root", "role delete root"])
        .await?;
    world
        .wait_users_equal("the role is gone from everybody")
        .await?;
    world.etcdctl_all(&["user delete root"]).await?;
    world.wait_users_equal("root is gone").await?;
    world
        .etcdctl_all(&[
            &format!("user add root:{ROOT_WORD}"),
            "user grant-role root root",
            "auth enable",
        ])
        .await?;
    world.root = Some(ROOT_WORD.to_owned());
    let store = world.wait_users_equal("auth is on again").await?;
    ensure!(
        store.enabled && !store.roles.contains_key("root"),
        "{store:?}"
    );
    world.assert_login("root", ROOT_WORD, true).await?;
    world.assert_login("alice", new_alice, true).await?;

    // A restarted instance must know which passwords the previous one has replicated.
    world.syncer.respawn()?;
    world
        .wait("the stream", |status| status["phase"] == "streaming")
        .await?;
    world
        .etcdctl_all(&["user add late:late-word", "user grant-role late other"])
        .await?;
    world.wait_users_equal("after a restart").await?;
    world.assert_login("late", "late-word", true).await?;
    world.assert_login("alice", new_alice, true).await?;
    let status = world
        .wait("its users", |status| status["standby_users"]["users"] == 5)
        .await?;
    let users = &status["standby_users"];
    ensure!(
        users["auth_enabled"] == true && users["enable_pending"].is_null(),
        "{users}"
    );
    ensure!(users["not_carried"] == serde_json::json!([]), "{users}");
    ensure!(
        world
            .syncer
            .metric("etcd_syncer_standby_auth_enabled")
            .await?
            == 1.0
    );
    world.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_are_replicated_to_the_same_etcd_version() -> Result<()> {
    on(&[Version::V3_4], async |version| {
        Box::pin(everything(version, version)).await
    })
    .await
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
    let mut world = World::start(Version::V3_6, Version::V3_4).await?;
    world.populate().await?;
    world.wait_users_equal("auth is enabled").await?;
    for name in ["root", "alice", "cert"] {
        for word in [ROOT_WORD, ALICE_WORD, ""] {
            ensure!(
                !lets_in(&world.standby, name, word).await?,
                "{name} with {word:?}"
            );
        }
    }
    for _ in 0..2 {
        let status = world
            .wait("names", |status| {
                let users = &status["standby_users"]["not_carried"];
                users.as_array().is_some_and(|users| users.len() == 2)
            })
            .await?;
        let users = &status["standby_users"]["not_carried"];
        ensure!(
            users[0]["user"] == "alice" && users[1]["user"] == "root",
            "{users}"
        );
        let metric = "etcd_syncer_standby_users_without_password";
        ensure!(world.syncer.metric(metric).await? == 2.0);
        world.syncer.respawn()?;
    }
    world
        .wait("the stream", |status| status["phase"] == "streaming")
        .await?;
    world.stop().await
}

/// After an upgrade from 3.4, the standby accepts password hashes. The users whose passwords it is
/// missing must stay listed until they are replicated, across restarts of the instance.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_passwords_stay_reported_after_a_standby_upgrade_from_3_4() -> Result<()> {
    // Only the 1,000 puts below make the primary compact its raft log.
    let cut = Cluster::builder(Version::V3_5);
    let cut = cut
        .snapshot_count(500)
        .catch_up_entries(10)
        .extra_args(["--bcrypt-cost=4"]);
    let old = Cluster::builder(Version::V3_4).members(3);
    let old = old.extra_args(["--bcrypt-cost=4"]);
    let (primary, standby) = tokio::try_join!(cut.start(), old.start())?;
    wait_version(&standby).await?;
    let builder = builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    let mut world = World::between(primary, standby, builder.spawn()?).await?;
    world.populate().await?;
    world.wait_users_equal("auth is enabled").await?;
    world.lacks(&["alice", "root"]).await?;

    world.syncer.kill()?;
    for i in 0..world.standby.size() {
        // The standby has auth enabled, so check readiness with a login.
        world.standby.spawn_as(i, Version::V3_5).await?;
        wait_login(&world.standby.client_endpoints()[i..=i]).await?;
    }
    wait_takes_hashes(&world.standby).await?;
    // An instance that starts after the upgrade has no password hashes, on its first start or its
    // second.
    for what in ["started after the upgrade", "started again"] {
        world.syncer.respawn()?;
        world.wait_users_equal(what).await?;
        world.lacks(&["alice", "root"]).await.context(what)?;
        for (name, word) in [("root", ROOT_WORD), ("alice", ALICE_WORD)] {
            let is_in = lets_in(&world.standby, name, word).await?;
            ensure!(!is_in, "{what}: {name} is listed and gets in");
        }
        world.syncer.kill()?;
    }

    // A password change removes that user from the list.
    world.syncer.respawn()?;
    let mut root = client(&world.primary, Some(("root", ROOT_WORD))).await?;
    root.auth_client()
        .user_change_password("alice", "alice-2")
        .await?;
    world.wait_users_equal("alice's password changed").await?;
    world.assert_login("alice", "alice-2", true).await?;
    world.lacks(&["root"]).await?;
    world.syncer.kill()?;
    world.syncer.respawn()?;
    world.wait_users_equal("killed after the change").await?;
    world.lacks(&["root"]).await?;

    // A snapshot of the primary provides the remaining hashes.
    world.resync().await?;
    for number in 0..1_000 {
        root.put(format!("key/many/{number}"), "", None).await?;
    }
    world.syncer.respawn()?;
    let is_streaming = |status: &Value| status["phase"] == "streaming";
    world
        .wait("the snapshot is installed", is_streaming)
        .await?;
    world.wait_users_equal("resynced").await?;
    ensure!(!world.syncer.installations()?.is_empty(), "none installed");
    let log = world.syncer.log()?;
    ensure!(!log.contains("disabled auth on the standby"), "{log}");
    for _ in 0..2 {
        world.assert_login("root", ROOT_WORD, true).await?;
        world.assert_login("alice", "alice-2", true).await?;
        world.lacks(&[]).await?;
        world.syncer.kill()?;
        world.syncer.respawn()?;
        world.wait_users_equal("started after the snapshot").await?;
    }
    world.stop().await
}

/// Waits until etcd-syncer's user can log in and read at `endpoints`.
async fn wait_login(endpoints: &[String]) -> Result<()> {
    eventually("our own user is let in", SOON, async || {
        let options = ConnectOptions::new().with_user(OURS, OUR_WORD);
        let mut client = Client::connect(endpoints, Some(options)).await?;
        client.get("key/1", None).await?;
        Ok(())
    })
    .await
}

/// Waits until the cluster version shows that all members were upgraded.
async fn wait_takes_hashes(standby: &Cluster) -> Result<()> {
    use etcd_syncer::standby::Auth as _;
    let mut asked = store(standby, Some((OURS, OUR_WORD)));
    eventually("the standby takes hashes", SOON, async || {
        ensure!(asked.supports_password_hashes().await?, "it does not");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn auth_is_enabled_only_once_a_standby_password_is_configured() -> Result<()> {
    let (primary, standby) = tokio::try_join!(cluster(Version::V3_6), cluster(Version::V3_6))?;
    wait_version(&standby).await?;
    let builder = Syncer::builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    let syncer = builder.spawn()?;
    let mut world = World::between(primary, standby, syncer).await?;
    world.populate().await?;
    let status = world
        .wait("it is pending", |status| {
            !status["standby_users"]["enable_pending"].is_null()
        })
        .await?;
    let why = status["standby_users"]["enable_pending"]
        .as_str()
        .context("why")?;
    ensure!(why.contains("--standby-password-file"), "{why}");
    world.ctl(&["put", "key/1", "goes on"]).await?;
    let mut reader = world.standby.client().await?;
    eventually("the key", SOON, async || {
        let found = reader.get("key/1", None).await?;
        ensure!(!found.kvs().is_empty(), "not there");
        Ok(())
    })
    .await?;
    // Restart as the same learner, now with a password file.
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("word");
    std::fs::write(&file, format!("{OUR_WORD}\n"))?;
    let option = format!("--standby-password-file={}", file.display());
    world.syncer.add_arg(option);
    world.syncer.respawn()?;
    world
        .wait("it is enabled", |status| {
            status["standby_users"]["auth_enabled"] == true
        })
        .await?;
    world.wait_users_equal("auth is enabled").await?;
    world.assert_login("alice", ALICE_WORD, true).await?;
    world.stop().await
}

/// Users from a snapshot are reconciled in the same way as users from the raft log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_installs_users_with_their_passwords() -> Result<()> {
    let cut = Cluster::builder(Version::V3_6);
    let cut = cut
        .snapshot_count(50)
        .catch_up_entries(10)
        .extra_args(["--bcrypt-cost=4"]);
    let (primary, standby) = tokio::try_join!(cut.start(), cluster(Version::V3_7))?;
    wait_version(&standby).await?;
    let builder = builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    let root = ("root", ROOT_WORD);
    let bare = |primary, standby, syncer, root| World {
        primary,
        standby,
        syncer,
        root,
        puts: 0,
    };
    let mut world = bare(primary, standby, builder.spawn()?, None);
    world
        .wait("the stream", |status| status["phase"] == "streaming")
        .await?;
    world.syncer.kill()?;
    world.populate().await?;
    let mut writer = client(&world.primary, Some(root)).await?;
    for number in 0..200 {
        writer.put(format!("key/many/{number}"), "", None).await?;
    }
    world.syncer.respawn()?;
    world.wait_users_equal("the snapshot is installed").await?;
    world.assert_login("alice", ALICE_WORD, true).await?;
    world.assert_login("root", ROOT_WORD, true).await?;
    // Install a second snapshot, now that the ledger has digests of the passwords.
    world.syncer.kill()?;
    let mut writer = client(&world.primary, Some(root)).await?;
    writer
        .auth_client()
        .user_change_password("alice", "alice-2")
        .await?;
    for number in 0..200 {
        writer.put(format!("key/more/{number}"), "", None).await?;
    }
    world.syncer.respawn()?;
    world
        .wait_users_equal("another snapshot is installed")
        .await?;
    world.assert_login("alice", "alice-2", true).await?;
    world.assert_login("root", ROOT_WORD, true).await?;
    world.stop().await
}

/// The standby must converge although the instance is repeatedly killed during changes of users.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_changes_are_replicated_across_kills() -> Result<()> {
    // With the default bcrypt cost, the standby needs about 60 ms for each new user.
    let slow = World::start_with(Version::V3_7, Version::V3_6, &[], |builder| builder);
    let mut world = slow.await?;
    world.populate().await?;
    let mut words = BTreeMap::new();
    for round in 0..6 {
        let mut changes = Vec::new();
        for number in 0..4 {
            let name = format!("u{}", (round + number) % 5);
            let word = format!("word-{round}-{number}");
            if words.remove(&name).is_some() {
                changes.push(format!("user delete {name}"));
            }
            changes.push(format!("user add {name}:{word}"));
            changes.push(format!("user grant-role {name} app"));
            words.insert(name, word);
        }
        let lines: Vec<&str> = changes.iter().map(String::as_str).collect();
        let (done, ()) = tokio::join!(world.etcdctl_all(&lines), async {
            tokio::time::sleep(Duration::from_millis(150 + 70 * round)).await;
        });
        done?;
        world.syncer.kill()?;
        world.syncer.respawn()?;
    }
    world.wait_users_equal("after all that").await?;
    for (name, word) in &words {
        world.assert_login(name, word, true).await?;
    }
    let status = world
        .wait("users", |status| status["standby_users"].is_object())
        .await?;
    let users = &status["standby_users"];
    ensure!(users["not_carried"] == serde_json::json!([]), "{users}");
    world.stop().await
}

/// The forms in which a secret could leak: as plain text and as Base64.
fn forms(word: &str) -> [String; 2] {
    [word.to_owned(), base64::encode(word.as_bytes())]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_appear_in_no_output_file_or_ledger_record() -> Result<()> {
    for from in [Version::V3_4, Version::V3_7] {
        Box::pin(nothing_secret(from))
            .await
            .with_context(|| format!("from {from}"))?;
    }
    Ok(())
}

async fn nothing_secret(from: Version) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (data, dump) = (directory.path().join("data"), directory.path().join("dump"));
    let with = |builder: SyncerBuilder| {
        builder
            .env("RUST_LOG", "debug,etcd_syncer=trace")
            .data_dir(&data)
            .args(["--dump-state".into(), dump.clone().into_os_string()])
    };
    let mut world = World::start_with(from, Version::V3_7, &["--bcrypt-cost=4"], with).await?;
    world.populate().await?;
    world.wait_users_equal("auth is enabled").await?;
    let (value, new_alice) = ("a-value-of-a-key-8s7d", "another-of-alice-4h2k");
    let mut root = client(&world.primary, Some(("root", ROOT_WORD))).await?;
    root.auth_client()
        .user_change_password("alice", new_alice)
        .await?;
    root.put("key/secret", value, None).await?;
    world.etcdctl_all(&["auth disable"]).await?;
    world.root = None;
    world.wait_users_equal("auth is off").await?;
    world.etcdctl_all(&["auth enable"]).await?;
    world.root = Some(ROOT_WORD.to_owned());
    world.wait_users_equal("auth is on").await?;
    world.syncer.respawn()?;
    world
        .wait("the stream", |status| status["phase"] == "streaming")
        .await?;
    world.wait_users_equal("after a restart").await?;

    let mut shown = BTreeMap::new();
    shown.insert("status", world.syncer.get("/status").await?.body);
    shown.insert("metrics", world.syncer.get("/metrics").await?.body);
    shown.insert("ready", world.syncer.get("/readyz").await?.body);
    let address = world.syncer.status_address();
    let mut command = tokio::process::Command::new(binary());
    let command = command.args(["status", "--listen-status", &address]);
    let printed = command.output().await?;
    shown.insert(
        "status command",
        String::from_utf8_lossy(&printed.stdout).into_owned(),
    );
    let mut help = tokio::process::Command::new(binary());
    let help = help
        .args(["run", "--help"])
        .env("ETCD_SYNCER_STANDBY_PASSWORD", OUR_WORD);
    let printed = help.output().await?;
    shown.insert(
        "help",
        String::from_utf8_lossy(&printed.stdout).into_owned(),
    );
    world.syncer.terminate()?;
    ensure!(
        world.syncer.wait_exit(SOON).await? == Some(0),
        "{}",
        world.syncer.log()?
    );
    shown.insert("log", world.syncer.log()?);
    shown.insert("dump", std::fs::read_to_string(&dump)?);
    for entry in std::fs::read_dir(&data)? {
        let path = entry?.path();
        if path.is_file() {
            let bytes = std::fs::read(&path)?;
            let text = String::from_utf8_lossy(&bytes).into_owned();
            *shown.entry("data").or_default() += &text;
        }
    }
    let mut reader = client(&world.standby, Some((OURS, OUR_WORD))).await?;
    let prefix = etcd_client::GetOptions::new().with_prefix();
    let kept = reader
        .get(etcd_syncer::pipeline::reserved::PREFIX, Some(prefix))
        .await?;
    ensure!(kept.kvs().len() > 1, "there is no ledger");
    let records = kept
        .kvs()
        .iter()
        .flat_map(|kv| kv.value())
        .copied()
        .collect::<Vec<u8>>();
    shown.insert("ledger", String::from_utf8_lossy(&records).into_owned());

    ensure!(
        shown["log"].contains("user passwd"),
        "the log is not that of a full run"
    );
    let words = [OUR_WORD, ROOT_WORD, ALICE_WORD, new_alice, value];
    // Search for passwords, values and the bcrypt prefix of every hash, as plain text and as
    // Base64.
    let mut secrets: Vec<String> = words.into_iter().flat_map(forms).collect();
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
    let (mut primary, standby) = tokio::try_join!(cluster(Version::V3_6), cluster(Version::V3_5))?;
    for line in [
        format!("user add root:{ROOT_WORD}"),
        "user grant-role root root".to_owned(),
        format!("user add {OURS}:{OUR_WORD}"),
        format!("user grant-role {OURS} root"),
        "user add weak:weak".to_owned(),
        "auth enable".to_owned(),
    ] {
        let args: Vec<&str> = line.split(' ').collect();
        standby.etcdctl(&args).await?;
    }
    for (user, word, says) in [
        (OURS, "", "--standby-password-file"),
        (OURS, "wrong", "rejected the login of user \"etcd-syncer\""),
        ("weak", "weak", "needs role root"),
    ] {
        let builder = builder_as(&primary, &standby, user, word)?;
        let id = primary.add_learner(&builder.peer_url()).await?;
        let mut syncer = builder.spawn()?;
        let code = syncer.wait_exit(SOON).await?;
        let log = syncer.log()?;
        ensure!(
            code == Some(22) && log.contains(says),
            "{says}: {code:?}\n{log}"
        );
        primary.remove_member(id).await?;
    }
    let builder = builder_as(&primary, &standby, OURS, OUR_WORD)?;
    primary.add_learner(&builder.peer_url()).await?;
    let syncer = builder.spawn()?;
    let mut world = World::between(primary, standby, syncer).await?;
    // A primary without users leaves the standby's users unchanged.
    world.ctl(&["put", "key/1", "v"]).await?;
    let mut reader = client(&world.standby, Some((OURS, OUR_WORD))).await?;
    eventually("the key", SOON, async || {
        let found = reader.get("key/1", None).await?;
        ensure!(!found.kvs().is_empty(), "not there");
        Ok(())
    })
    .await?;
    ensure!(
        lets_in(&world.standby, "root", ROOT_WORD).await?,
        "it is still enabled"
    );
    // Once the primary has users, they replace those of the standby.
    world.populate().await?;
    world.wait_users_equal("the primary has users").await?;
    world.assert_login("alice", ALICE_WORD, true).await?;
    ensure!(
        !lets_in(&world.standby, "weak", "weak").await?,
        "weak is gone"
    );
    world.stop().await
}

fn builder_as(
    primary: &Cluster,
    standby: &Cluster,
    user: &str,
    word: &str,
) -> Result<SyncerBuilder> {
    Ok(Syncer::builder(primary, standby)?
        .args([format!("--standby-user={user}")])
        .env("ETCD_SYNCER_STANDBY_PASSWORD", word))
}
