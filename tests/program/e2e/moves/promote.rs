//! Tests failover with `promote` after the primary is lost, and its rehearsal with `drill`.

use anyhow::{Context, Result, ensure};
use etcd_client::{
    Client, ConnectOptions, LeaseGrantOptions, LeaseTimeToLiveOptions, Permission, PutOptions,
    WatchOptions,
};
use etcd_syncer_harness::{
    Cluster, ClusterBuilder, Keys, Login, META_PREFIX, PASSWORD, PATIENCE, Pair, Version, command,
    free_port, read_keys, report, wait_phase, wait_same_keys_and_values,
};

const LEASE: i64 = 77;
const LEASE_TTL: i64 = 300;

/// Writes a lease, keys, a role and a user to the primary. Returns the last revision that clients
/// saw.
pub(crate) async fn write_client_data(client: &Client) -> Result<i64> {
    let mut client = client.clone();
    let options = LeaseGrantOptions::new().with_id(LEASE);
    client.lease_grant(LEASE_TTL, Some(options)).await?;
    let held = PutOptions::new().with_lease(LEASE);
    client.put("held", "by a client", Some(held)).await?;
    client.role_add("reader").await?;
    let all = Permission::read("").with_all_keys();
    client.role_grant_permission("reader", all).await?;
    client.user_add("alice", PASSWORD, None).await?;
    client.user_grant_role("alice", "reader").await?;
    let put = client.put("last", "", None).await?;
    Ok(put.header().context("a header")?.revision())
}

/// Asserts that the lease, keys and user from `write_client_data` work on the promoted standby.
pub(crate) async fn check_clients(standby: &Cluster, seen: i64) -> Result<()> {
    let mut client = standby.client().await?;
    let options = LeaseTimeToLiveOptions::new().with_keys();
    let lease = client.lease_time_to_live(LEASE, Some(options)).await?;
    ensure!(lease.granted_ttl() == LEASE_TTL, "{lease:?}");
    ensure!(lease.ttl() > LEASE_TTL - 60, "{lease:?}");
    ensure!(lease.keys() == [b"held"], "{lease:?}");
    client.put("after", "", None).await?;

    // A watch that resumes from the primary's last revision must be cancelled as compacted.
    let options = WatchOptions::new().with_start_revision(seen + 1);
    let mut watch = client.watch("last", Some(options)).await?;
    let cancelled = loop {
        let response = tokio::time::timeout(PATIENCE, watch.message()).await??;
        let response = response.context("the watch has ended")?;
        if !response.created() {
            break response;
        }
    };
    ensure!(cancelled.canceled() && cancelled.compact_revision() > seen, "{cancelled:?}");

    let security = standby.security().context("the cluster is not secured")?;
    let options =
        ConnectOptions::new().with_tls(security.access(true)?.tls).with_user("alice", PASSWORD);
    let mut alice = Client::connect(standby.client_endpoints(), Some(options)).await?;
    let read = alice.get("held", None).await?;
    ensure!(read.kvs()[0].value() == b"by a client", "{read:?}");
    ensure!(alice.put("held", "", None).await.is_err(), "a reader can write");
    Ok(())
}

async fn drill(standby: &Cluster) -> Result<serde_json::Value> {
    let directory = standby.binaries()?.etcd.parent().context("no directory")?;
    let directory = format!("--etcd-dir={}", directory.display());
    report("drill", standby, &[&directory]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_primary_is_replaced_by_its_standby() -> Result<()> {
    let secured = |version| Cluster::builder(version).secured(Login::Passwords);
    let pair = Pair::start(secured(Version::V3_5).members(3), secured(Version::V3_6));
    let Pair { mut syncer, mut primary, standby } = pair.await?;
    // Use one member: with auth, another member may lag behind a change and reject the request.
    let seen = write_client_data(&primary.client_of(0).await?).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;

    // A drill must report the same result, without modifying the standby.
    let client_keys = async || -> Result<Keys> {
        let (_, mut keys) = read_keys(&standby.client().await?).await?;
        keys.retain(|key, _| !key.starts_with(META_PREFIX));
        Ok(keys)
    };
    let before = client_keys().await?;
    let drilled = drill(&standby).await?;
    ensure!(drilled["revision"].as_i64() == Some(seen), "{drilled}");
    ensure!(drilled["leases"]["keys"] == 1, "{drilled}");
    ensure!(client_keys().await? == before, "the drill modified the standby");

    let urls = primary.endpoints();
    let ca = primary.security().context("the cluster is not secured")?.ca_file();
    let args = ["--yes", "--primary-endpoints", &urls, "--primary-cacert", &ca];
    let refused = command("promote", &standby, &args).await?;
    refused.assert_failure()?;
    let printed = &refused.stderr;
    ensure!(printed.contains("[primary-unverifiable]"), "{printed}");

    primary.kill_all()?;
    let unconfirmed = command("promote", &standby, &[]).await?;
    let printed = &unconfirmed.stderr;
    ensure!(!unconfirmed.is_success() && printed.contains("--yes"), "{printed}");

    // Of two concurrent promotions, one succeeds and the other reports the conflict.
    let args = [&args[..], &["--json"]].concat();
    let promote = || command("promote", &standby, &args);
    let mut outputs: [_; 2] = tokio::try_join!(promote(), promote())?.into();
    outputs.sort_by_key(|output| output.code);
    // If one command started much later, it finds the promotion complete and reports fewer steps.
    let codes = outputs.each_ref().map(|output| output.code);
    let steps = format!("{outputs:?}");
    ensure!(matches!(codes, [Some(0), Some(0 | 18)]), "{steps}");
    let done = outputs[0].json()?;
    ensure!(done["revision"].as_i64() == Some(seen), "{done}");
    ensure!(done["leases"]["keys"] == 1, "{done}");
    // On an empty primary, the first checkpoints can put the standby ahead. The lock key then has a
    // different create revision, and its holder must be notified.
    let has_strayed = steps.contains("different create revision: 1");
    let clients = if has_strayed { "ahead" } else { "beyond" };
    ensure!(done["clients"] == clients, "{done}");
    ensure!(done["users_without_password"] == serde_json::json!([]), "{done}");
    check_clients(&standby, seen).await?;

    // The instance stops writing, as its user was removed, and logs the reason.
    wait_phase(&mut syncer, "promoted").await?;
    let log = syncer.log()?;
    ensure!(log.contains("was promoted"), "{log}");

    // Repeating the command finds the promotion complete, and does not affect clients.
    let again = report("promote", &standby, &["--yes"]).await?;
    ensure!(again["revision"].as_i64() == Some(seen), "{again}");
    ensure!(again["clients"] == clients, "{again}");
    let client = standby.client().await?;
    ensure!(client.kv_client().get("after", None).await?.count() == 1);
    Ok(())
}

/// The first endpoint that the commands get belongs to a member that is down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_with_a_member_down_is_promoted() -> Result<()> {
    let pair = Pair::start(Version::V3_6, Cluster::builder(Version::V3_6).members(3));
    let Pair { syncer: _syncer, mut primary, mut standby } = pair.await?;
    primary.client().await?.put("a", "1", None).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    standby.kill(0)?;
    standby.leader().await?;

    let urls = primary.endpoints();
    let checked = report("check", &standby, &["--primary-endpoints", &urls]).await?;
    ensure!(checked["not_compared"].is_null(), "{checked}");
    let dry = ["--dry-run", "--primary-endpoints", &urls];
    command("switch", &standby, &dry).await?.assert_success()?;
    primary.kill(0)?;
    let done = report("promote", &standby, &["--yes"]).await?;
    ensure!(done["missing_at_least"].is_null(), "{done}");
    Ok(())
}

async fn assert_drill_enables_auth(standby: ClusterBuilder) -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).secured(Login::Passwords);
    let pair = Pair::start(primary, standby).await?;
    pair.wait_same().await?;
    let drilled = drill(&pair.standby).await?;
    ensure!(drilled["is_open_to_anybody"] == false, "{drilled}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drill_warns_of_another_version_than_the_standbys() -> Result<()> {
    let pair = Pair::start(Version::V3_6, Version::V3_5).await?;
    pair.wait_same().await?;
    for (host, expects_warning) in [(&pair.primary, true), (&pair.standby, false)] {
        let directory = host.binaries()?.etcd.parent().context("no directory")?;
        let directory = format!("--etcd-dir={}", directory.display());
        let output = command("drill", &pair.standby, &[&directory]).await?;
        output.assert_success()?;
        let printed = output.stderr;
        ensure!(printed.contains("from etcd 3.5."), "{printed}");
        ensure!(printed.contains("--etcd-dir") == expects_warning, "{printed}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drill_uses_ordered_writes_only_if_the_standby_has_them() -> Result<()> {
    let secured = || Cluster::builder(Version::V3_6).secured(Login::Certificates);
    let pair = Pair::start(secured(), secured()).await?;
    pair.wait_same().await?;
    let directory = pair.standby.binaries()?.etcd.parent().context("no directory")?;
    let directory = format!("--etcd-dir={}", directory.display());
    let closed = format!("--standby-peer-urls=https://127.0.0.1:{}", free_port()?);
    for (option, is_ordered) in
        [("--ordered-writes=auto", true), ("--ordered-writes=off", false), (&closed, false)]
    {
        let output = command("drill", &pair.standby, &[&directory, option, "--verbose"]).await?;
        output.assert_success()?;
        let line = output.stderr.lines().find(|line| line.contains("got as ordered writes"));
        let line = line.context("the count is not printed")?;
        ensure!(line.contains("writes: 0") != is_ordered, "{option}: {line}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drill_needs_no_password_with_a_certificate() -> Result<()> {
    assert_drill_enables_auth(Cluster::builder(Version::V3_6).secured(Login::Certificates)).await
}
