//! Tests the watch source with a primary behind `etcd grpc-proxy`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, ConnectOptions, GetOptions, Permission, WatchOptions};
use etcd_syncer_harness::{
    Cluster, GrpcProxy, Login, PATIENCE, Source, Syncer, Version, clusters, connect, eventually,
    put_last, wait_in_sync,
};

use super::{comparisons, head_and_replicated, run_subcommand, wait_halted};

fn through(proxy: &GrpcProxy, both: (&Cluster, &Cluster), args: &[&str]) -> Result<Syncer> {
    Syncer::builder(both.0, both.1)?
        .source(Source::Watch)
        .args([format!("--primary-endpoints={}", proxy.url)])
        .args(args)
        .spawn()
}

/// Under load, followers are always a few entries behind. Entries without a revision widen the gap
/// between raft index and revision, which the next member to respond is checked against.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_behind_a_proxy_is_distinguished_from_a_lagging_member() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).members(3);
    let (mut primary, standby) = clusters(primary, Version::V3_6).await?;
    let backup = tempfile::NamedTempFile::new()?;
    primary.save(0, backup.path()).await?;
    let proxy = GrpcProxy::start(&primary, &[]).await?;
    let mut syncer = through(
        &proxy,
        (&primary, &standby),
        &["--watch-poll-every=100ms", "--fence-primary=true"],
    )?;
    wait_in_sync(&mut syncer, &primary).await?;
    let leader = primary.leader().await?;
    let mut client = primary.client_of(leader).await?;
    let late = (leader + 1) % 3;
    for _ in 0..8 {
        primary.pause(late)?;
        for _ in 0..30 {
            // An election fails the requests that are in flight.
            eventually("the primary accepts writes", PATIENCE, async || {
                client.lease_grant(600, None).await?;
                put_last(&client).await
            })
            .await?;
        }
        // The pauses let polls reach the member while it is stopped, and while it catches up.
        tokio::time::sleep(Duration::from_millis(200)).await;
        primary.resume(late)?;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(comparisons(&mut syncer, &primary).await?, 0);

    syncer.kill()?;
    let bump = ["--bump-revision=1000000", "--mark-compacted"];
    primary.restore_with(backup.path(), &bump).await?;
    let proxy = GrpcProxy::start(&primary, &[]).await?;
    syncer.respawn_with([format!("--primary-endpoints={}", proxy.url)])?;
    wait_halted(&mut syncer, "history-log-too-short").await
}

/// Enables auth, with a user `app` that may read `app/`. Returns a client for root.
async fn enable_auth(primary: &Cluster) -> Result<Client> {
    let mut client = primary.client().await?;
    for name in ["root", "app"] {
        client.role_add(name).await?;
        client.user_add(name, "secret", None).await?;
        client.user_grant_role(name, name).await?;
    }
    let prefix = Permission::read("app/").with_prefix();
    client.role_grant_permission("app", prefix).await?;
    client.auth_enable().await?;
    root(&primary.client_endpoints()[0]).await
}

async fn root(url: &str) -> Result<Client> {
    let login = ConnectOptions::new().with_user("root", "secret");
    Ok(Client::connect([url], Some(login)).await?)
}

fn as_user(user: &str, proxy: &GrpcProxy, both: (&Cluster, &Cluster)) -> Result<Syncer> {
    Syncer::builder(both.0, both.1)?
        .source(Source::Watch)
        .env("ETCD_SYNCER_PRIMARY_PASSWORD", "secret")
        .args(["--include-prefix=app/", "--primary-user", user, "--primary-endpoints", &proxy.url])
        .spawn()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_prefix_stays_in_sync_without_progress_responses() -> Result<()> {
    let standby = Cluster::builder(Version::V3_7).secured(Login::Passwords);
    let (primary, standby) = clusters(Version::V3_6, standby).await?;
    let proxy = GrpcProxy::start(&primary, &[]).await?;
    let mut root = enable_auth(&primary).await?;
    root.put("app/a", "", None).await?;
    let mut syncer = as_user("app", &proxy, (&primary, &standby))?;
    let mut revision = 0;
    for round in 0..3 {
        let put = root.put("other", "", None).await?;
        revision = put.header().context("no header")?.revision();
        if round > 0 {
            root.compact(revision, None).await?;
        }
        let is_current = |status: &serde_json::Value| {
            status["not_in_sync"].is_null() && head_and_replicated(status) == [revision; 2]
        };
        syncer.wait_status("in sync", PATIENCE, is_current).await?;
    }
    // The checkpoint of a quiet prefix is deferred for 30 s.
    let is_stored = |status: &serde_json::Value| {
        status["not_in_sync"].is_null() && status["revision"]["primary"] == revision
    };
    let status = syncer.wait_status("the checkpoint", 2 * PATIENCE, is_stored).await?;
    assert_eq!(status["source"]["figures"]["comparisons"], 0);
    Ok(())
}

/// grpc-proxy opens every watch with the token of its first watcher, which is no longer valid here.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_that_does_not_open_is_reported_as_such() -> Result<()> {
    let standby = Cluster::builder(Version::V3_6).secured(Login::Passwords);
    let (primary, standby) = clusters(Version::V3_6, standby).await?;
    let proxy = GrpcProxy::start(&primary, &[]).await?;
    let mut direct = enable_auth(&primary).await?;
    direct.put("other", "", None).await?;
    let from_start = Some(WatchOptions::new().with_start_revision(1));
    let mut first_watcher = root(&proxy.url).await?.watch("other", from_start).await?;
    // An event proves that the proxy has opened its own watch.
    loop {
        let response = first_watcher.message().await?;
        if !response.context("the watch has ended")?.events().is_empty() {
            break;
        }
    }
    // Setting a password invalidates the user's tokens.
    direct.user_change_password("root", "changed").await?;
    let mut syncer = as_user("app", &proxy, (&primary, &standby))?;
    let is_reported = |status: &serde_json::Value| status["not_in_sync_id"] == "watch-not-opened";
    syncer.wait_status("the reason", PATIENCE, is_reported).await.map(drop)
}

/// The standby's keys, without etcd-syncer's metadata.
async fn standby_keys(standby: &Cluster) -> Result<Vec<String>> {
    let from = Some(GetOptions::new().with_from_key());
    let found = standby.client().await?.get("a", from).await?;
    let keys = found.kvs().iter().map(|kv| Ok(kv.key_str()?.to_owned()));
    keys.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_keys_of_a_namespace_reach_the_standby() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_7).await?;
    let proxy = GrpcProxy::start(&primary, &["--namespace=tenant/"]).await?;
    let mut all = primary.client().await?;
    let mut tenant = connect(&[&proxy.url]).await?;
    tenant.put("a", "", None).await?;
    all.put("foreign/secret", "", None).await?;
    let mut syncer = through(&proxy, (&primary, &standby), &["--watch-catch-up-max=1"])?;
    syncer.wait_failure(1, "cannot-freeze-primary").await?;
    syncer.add_arg("--fence-primary=false");
    syncer.respawn()?;
    syncer.wait_logged("namespace-detected").await?;
    tenant.put("b", "", None).await?;
    all.put("foreign/secret", "", None).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    assert_eq!(standby_keys(&standby).await?, ["a", "b"]);

    // A restarted instance sees first a gap in the revisions, then a last revision without any
    // event.
    let endpoints = format!("--primary-endpoints={}", proxy.url);
    for is_gap in [true, false] {
        tenant.put("b", "", None).await?;
        wait_in_sync(&mut syncer, &primary).await?;
        syncer.kill()?;
        all.put("foreign/secret", "", None).await?;
        if is_gap {
            tenant.delete("a", None).await?;
        }
        syncer.respawn_with([&endpoints])?;
        wait_halted(&mut syncer, "namespace-would-be-frozen").await?;
        syncer.respawn_with([&endpoints, "--fence-primary=false"])?;
        assert_eq!(comparisons(&mut syncer, &primary).await?, 0);
        assert_eq!(standby_keys(&standby).await?, ["b"]);
    }

    let mut args = vec!["--yes", "--force", &endpoints];
    let (succeeded, text) = run_subcommand("promote", &standby, &args).await?;
    ensure!(!succeeded && text.contains("behind grpc-proxy"), "{text}");
    args.push("--fence-primary=false");
    let (_, text) = run_subcommand("promote", &standby, &args).await?;
    ensure!(text.contains("now accepts writes") && text.contains("--namespace"), "{text}");
    all.put("foreign/late", "", None).await?;
    assert_eq!(standby_keys(&standby).await?, ["b"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_is_refused_for_the_standby_of_a_namespace() -> Result<()> {
    // If the tenant has no keys, the standby contains nothing that could reveal the namespace.
    for tenant_keys in [&["a"][..], &[]] {
        let (mut primary, standby) = clusters(Version::V3_6, Version::V3_7).await?;
        let proxy = GrpcProxy::start(&primary, &["--namespace=tenant/"]).await?;
        let mut all = primary.client().await?;
        let mut tenant = connect(&[&proxy.url]).await?;
        for key in tenant_keys {
            tenant.put(*key, "", None).await?;
        }
        all.put("foreign/secret", "", None).await?;
        let mut syncer = through(
            &proxy,
            (&primary, &standby),
            &["--watch-catch-up-max=1", "--fence-primary=false"],
        )?;
        wait_in_sync(&mut syncer, &primary).await?;
        syncer.kill()?;
        all.put("foreign/secret", "", None).await?;
        tenant.put("b", "", None).await?;
        // Requesting a snapshot makes etcd commit its database to disk.
        all.snapshot().await?.message().await?;
        primary.kill(0)?;
        let directory = format!("--data-dir={}", primary.data_dir(0)?.display());
        let (succeeded, text) = run_subcommand("promote", &standby, &["--yes", &directory]).await?;
        ensure!(!succeeded && text.contains("--namespace"), "{text}");
        assert_eq!(standby_keys(&standby).await?, tenant_keys);
    }
    Ok(())
}
