//! Tests `seed`: a standby that is restored from its file has the primary's revisions and users,
//! and replication resumes from there.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use etcd_client::{Client, GetOptions, PutOptions};
use etcd_syncer_harness::{
    Capture as _, Cluster, CommandOutput, Keys, META_PREFIX, PATIENCE, Stored, Version, Workload,
    assert_wording, attach, attach_within, binary, cases, clusters, eventually, read_leases,
    wait_same,
};
use serde_json::{Value, json};

use crate::e2e::replication::users::{
    ALICE_PASSWORD, AuthPair, ROOT_PASSWORD, SYNCER_PASSWORD, builder, client,
};

const ROOT: Option<(&str, &str)> = Some(("root", ROOT_PASSWORD));
/// How many earlier revisions are compared as well.
const HISTORY: i64 = 5;

/// Runs `seed` against `primary`.
async fn seed(primary: &Cluster, file: &Path, args: &[&str]) -> Result<CommandOutput> {
    let mut seed = tokio::process::Command::new(binary());
    seed.args(["seed", "--stream=test", "--json"])
        .arg(file)
        .args(["--primary-endpoints", &primary.endpoints()])
        .args(args)
        .env("ETCD_SYNCER_PRIMARY_PASSWORD", ROOT_PASSWORD)
        .env("ETCD_SYNCER_STANDBY_PASSWORD", SYNCER_PASSWORD);
    seed.kill_on_drop(true).capture().await
}

fn report(output: &CommandOutput) -> Result<Value> {
    output.assert_success()?;
    output.json()
}

fn assert_refused(output: &CommandOutput, code: i32, fact: &str) -> Result<()> {
    output.assert_code(code)?;
    let printed = &output.stderr;
    ensure!(printed.contains(fact), "no {fact:?} in {printed}");
    Ok(())
}

/// The remedy depends on where the database came from, so compare the error with a snapshot.
fn assert_term_unknown(output: &CommandOutput, snapshot: &str) -> Result<()> {
    output.assert_error(1, "term-unknown")?;
    let printed = &output.stderr;
    let (_, error) = printed.rsplit_once("etcd-syncer: ").context("no error")?;
    assert_wording(snapshot, error);
    Ok(())
}

/// Writes keys until the future is dropped.
async fn write(mut client: Client) -> Result<()> {
    for count in 0_u64.. {
        let key = format!("busy/{}", count % 7);
        if count % 5 == 4 {
            client.delete(key, None).await?;
        } else {
            client.put(key, count.to_string(), None).await?;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

/// Returns all keys at `revision` as a standby stores them, without leases. Skips etcd-syncer's
/// metadata.
async fn keys(client: &Client, revision: i64) -> Result<Keys> {
    let options = GetOptions::new().with_from_key().with_revision(revision);
    let response = client.clone().get([0], Some(options)).await;
    let mut response = response.with_context(|| format!("read at revision {revision}"))?;
    let kvs = response.take_kvs().into_iter().map(|kv| {
        let stored = Stored {
            value: kv.value().to_vec(),
            create_revision: kv.create_revision(),
            mod_revision: kv.mod_revision(),
            version: kv.version(),
            lease: 0,
        };
        (kv.into_key_value().0, stored)
    });
    Ok(kvs.filter(|(key, _)| !key.starts_with(META_PREFIX)).collect())
}

/// Asserts that `snapshot status` of the standby's etcd version accepts the file.
async fn check(standby: &Cluster, file: &Path, revision: i64) -> Result<()> {
    let binaries = standby.binaries()?;
    let tool = binaries.etcdutl.as_ref().unwrap_or(&binaries.etcdctl);
    let mut status = tokio::process::Command::new(tool);
    status.env("ETCDCTL_API", "3").args(["snapshot", "status"]);
    let output = status.arg(file).args(["-w", "json"]).capture().await?;
    let found = report(&output)?;
    ensure!(found["revision"] == revision, "{found}");
    Ok(())
}

async fn seeded(from: Version, to: Version) -> Result<()> {
    let (primary, mut standby) = clusters(Cluster::builder(from), Cluster::builder(to)).await?;
    let builder = builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    let id = format!("{:x}", primary.cluster_id().await?);
    Workload::new(5).operations(400).run(&primary).await?;
    for line in [
        "role add app",
        "role grant-permission app readwrite key/ key0",
        &format!("user add alice:{ALICE_PASSWORD}"),
        "user grant-role alice app",
        &format!("user add root:{ROOT_PASSWORD}"),
        "user grant-role root root",
        "auth enable",
    ] {
        let args: Vec<&str> = line.split(' ').collect();
        primary.etcdctl(&args).await?;
    }

    let directory = tempfile::tempdir()?;
    let file = directory.path().join("seed.db");
    let on_primary = client(&primary, ROOT).await?;
    let output = tokio::select! {
        output = seed(&primary, &file, &["--primary-user=root"]) => output?,
        stopped = write(on_primary.clone()) => bail!("writing ended: {stopped:?}"),
    };
    let report = report(&output)?;
    let revision = report["revision"].as_i64().context("a revision")?;
    ensure!(report["primary"] == id, "{report}");
    check(&standby, &file, revision).await?;

    standby.restore(&file).await?;
    ensure!(standby.client().await?.get("-", None).await.is_err(), "the seed has no auth");
    let on_standby = client(&standby, ROOT).await?;
    let response = on_standby.clone().get("-", None).await?;
    let restored = response.header().context("a header")?.revision();
    ensure!(restored == revision, "{restored} for {report}");
    for revision in revision - HISTORY..=revision {
        let expected = keys(&on_primary, revision);
        let found = keys(&on_standby, revision);
        let (expected, found) = tokio::try_join!(expected, found)?;
        ensure!(!expected.is_empty() && expected == found, "at {revision}");
    }
    let leases = read_leases(&on_standby).await?;
    ensure!(leases.is_empty(), "{leases:?}");

    let syncer = builder.spawn()?;
    let mut auth = AuthPair::between(primary, standby, syncer).await?;
    auth.root = Some(ROOT_PASSWORD.to_owned());
    auth.wait_users_equal("replication resumes").await?;
    auth.assert_login("alice", ALICE_PASSWORD, true).await?;
    auth.etcdctl_all(&["role add late", "user grant-role alice late"]).await?;
    auth.wait_users_equal("users change").await?;
    let status = auth.pair.syncer.status().await?;
    ensure!(status["revision"]["is_aligned"] == true, "{status}");
    let installed = auth.pair.syncer.installations()?;
    ensure!(installed.is_empty(), "{installed:?}");
    auth.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seeded_standby_starts_with_the_primary_revisions() -> Result<()> {
    let every = Version::ALL.into_iter();
    let pairs = every.flat_map(|from| Version::ALL.map(|to| (from, to)));
    // Only the first pair runs by default, so start with the newest versions.
    let pairs: Vec<_> = pairs.rev().collect();
    for (from, to) in cases(&pairs) {
        println!("{from:?} -> {to:?}");
        let done = Box::pin(seeded(*from, *to)).await;
        done.with_context(|| format!("from {from} to {to}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seed_from_a_saved_snapshot_needs_the_cluster_id_and_term() -> Result<()> {
    let directory = tempfile::tempdir()?;
    for version in [Version::V3_4, Version::V3_6] {
        let primary = Cluster::builder(version).start().await?;
        primary.client().await?.put("a", "b", None).await?;
        let saved = directory.path().join(version.minor());
        let saved = saved.to_str().context("a path")?;
        primary.etcdctl(&["snapshot", "save", saved]).await?;
        let cluster = format!("{:x}", primary.cluster_id().await?);
        let file = directory.path().join(format!("{version}.db"));
        let from = ["--from", saved];
        assert_refused(&seed(&primary, &file, &from).await?, 64, "--primary-cluster-id")?;
        let from = [&from[..], &["--primary-cluster-id", &cluster]].concat();
        let output = seed(&primary, &file, &from).await?;
        if version == Version::V3_4 {
            assert_term_unknown(&output, "seed-old-etcd-from-file")?;
            ensure!(!file.exists());
            continue;
        }
        ensure!(report(&output)?["revision"] == 2, "{output:?}");
        let again = seed(&primary, &file, &from).await?;
        assert_refused(&again, 64, "--force")?;
        let forced = [&from[..], &["--force"]].concat();
        report(&seed(&primary, &file, &forced).await?)?;
        assert_refused(&seed(&primary, Path::new("/none/x"), &from).await?, 1, "/none/x")?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seed_prints_the_primarys_settings_and_the_peer_urls_of_a_running_standby() -> Result<()> {
    let tuning =
        ["--max-txn-ops=300", "--auto-compaction-mode=revision", "--auto-compaction-retention=900"];
    let tuned = Cluster::builder(Version::V3_5).extra_args(tuning);
    let primary = tuned.extra_args(["--max-request-bytes=2000000"]);
    let (primary, mut standby) = clusters(primary, Version::V3_6).await?;
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("seed.db");
    let args = ["--force", "--standby-endpoints", &standby.endpoints()];
    let printed = report(&seed(&primary, &file, &args).await?)?;
    let limits = ["--quota-backend-bytes=3221225472", "--max-request-bytes=4065536"];
    ensure!(printed["flags"] == json!([&limits[..], &tuning].concat()), "{printed}");
    ensure!(printed["are_flags_complete"] == true && printed["are_peer_urls_assumed"] == false);
    let urls = format!("--initial-advertise-peer-urls={} ", standby.peer_urls().concat());
    ensure!(printed["restore"].to_string().contains(&urls), "{printed}");

    standby.kill_all()?;
    let printed = report(&seed(&primary, &file, &args).await?)?;
    ensure!(printed["are_peer_urls_assumed"] == true, "{printed}");
    Ok(())
}

/// A client that acquired a lock before the seed must still hold it after a switchover.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_to_a_seeded_standby_keeps_lock_revisions() -> Result<()> {
    let (primary, mut standby) = clusters(Version::V3_5, Version::V3_6).await?;
    let mut client = primary.client().await?;
    Workload::new(3).operations(300).run(&primary).await?;
    let lease = client.lease_grant(600, None).await?.id();
    let options = PutOptions::new().with_lease(lease);
    let put = client.put("lock", "mine", Some(options)).await?;
    let acquired = put.header().context("a header")?.revision();
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("seed.db");
    report(&seed(&primary, &file, &[]).await?)?;
    standby.restore(&file).await?;

    let _syncer = attach(&primary, &standby, &[]).await?;
    let work = Workload::new(4).clients(1).operations(300);
    work.run(&primary).await?;
    let urls = primary.endpoints();
    let args = ["--yes", "--primary-endpoints", &urls];
    let done = etcd_syncer_harness::report("switch", &standby, &args).await?;
    ensure!(done["clients"] == "same", "{done}");
    let found = standby.client().await?.get("lock", None).await?;
    let lock = found.kvs().first().context("the lock is gone")?;
    let created = lock.create_revision();
    let attached = lock.lease();
    ensure!((created, attached) == (acquired, lease), "{lock:?}");
    Ok(())
}

/// The last entry is `seed`'s own login, whose index and term a 3.4 database does not record.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seed_of_an_idle_3_4_primary_needs_no_write() -> Result<()> {
    let (primary, mut standby) = clusters(Version::V3_4, Version::V3_6).await?;
    primary.client().await?.put("a", "b", None).await?;
    let root = format!("user add root:{ROOT_PASSWORD}");
    for line in [&root, "user grant-role root root", "auth enable"] {
        let args: Vec<&str> = line.split(' ').collect();
        primary.etcdctl(&args).await?;
    }
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("seed.db");
    let output = seed(&primary, &file, &["--primary-user=root"]).await?;
    report(&output)?;
    standby.restore(&file).await?;
    let login = format!("--user=root:{ROOT_PASSWORD}");
    primary.etcdctl(&[&login, "auth", "disable"]).await?;
    let (_syncer, _) = attach_within(&primary, builder(&primary, &standby)?, PATIENCE).await?;
    eventually("auth is disabled", PATIENCE, async || {
        ensure!(standby.client().await?.get("a", None).await?.count() == 1);
        wait_same(&primary, &standby, PATIENCE).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seed_without_the_root_role_suggests_the_watch_source() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    for line in [
        &format!("user add root:{ROOT_PASSWORD}"),
        &format!("user add plain:{ROOT_PASSWORD}"),
        "user grant-role root root",
        "auth enable",
    ] {
        let args: Vec<&str> = line.split(' ').collect();
        primary.etcdctl(&args).await?;
    }
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("seed.db");
    let output = seed(&primary, &file, &["--primary-user=plain", "--fence-primary=false"]).await?;
    assert_refused(&output, 1, "--source watch")
}
