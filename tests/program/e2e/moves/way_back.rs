//! Tests the way back after the move of a flat stream: the steps that the move prints, and a
//! `rejoin` after a failback that version 0.7.0 has begun.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Direction::Forward;
use etcd_syncer_harness::Site::Paris;
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{
    Cluster, Installation, PATIENCE, Pair, SitesFile, Source, Terminal, Version, WayBack, as_strs,
    clusters, command, primary_args, unpack_members, wait_same_keys_and_values,
};

async fn value(cluster: &Cluster, key: &str) -> Result<Option<String>> {
    let found = cluster.client().await?.get(key, None).await?;
    found.kvs().first().map(|kv| Ok(kv.value_str()?.to_owned())).transpose()
}

/// The clusters have TLS, a CA each, a certificate login and a password login.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flat_file_returns_from_a_failover_by_the_printed_steps() -> Result<()> {
    let mut pair = Box::pin(Installation::production(Version::V3_6)).await?;
    pair.wait_replicating(Forward).await?;
    Box::pin(pair.fail_over_and_return()).await
}

/// The plainest use: `etcdctl member add --learner`, and flags for `run` and `switch`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flags_return_from_a_switchover_by_the_printed_steps() -> Result<()> {
    let pair = Pair::builder(Version::V3_5, Version::V3_6).source(Source::Raft).key("a", "old");
    let mut pair = Box::pin(pair.start()).await?;
    pair.wait_in_sync().await?;
    let way = WayBack::printed_in(&pair.try_move("switch", &[]).await?.into_stdout()?)?;
    pair.standby.client().await?.put("a", "new", None).await?;

    let terminal = Terminal::new(pair.primary.binaries()?)?;
    // The default port of the status may belong to another test.
    let status = format!("listen-status: {}", pair.syncer.status_address());
    std::fs::write(terminal.directory().join(&way.path), format!("{}\n{status}", way.file))?;
    pair.syncer.kill()?;
    let _instance = terminal.start(&format!("etcd-syncer run --config={}", way.path))?;
    let shown = terminal.run(&way.rejoin, "yes\n").await?;
    assert_contains_all(&shown, &["Replication is running"])?;
    terminal.run(&format!("etcd-syncer switch --to site-a --config={}", way.path), "yes\n").await?;
    ensure!(value(&pair.primary, "a").await?.as_deref() == Some("new"));
    ensure!(pair.standby.client().await?.put("a", "late", None).await.is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_gets_no_file_and_cannot_rejoin() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).key("/blue/a", "1").key("/red/a", "1");
    let mut pair = Box::pin(pair.args(["--include-prefix=/blue/"]).start()).await?;
    pair.wait_in_sync().await?;
    let args = primary_args(&pair.primary)?;
    let args = [&["--yes", "--force"], &as_strs(&args)[..]].concat();
    let printed = command("promote", &pair.standby, &args).await?.into_stdout()?;
    ensure!(printed.contains("start a new stream") && !printed.contains("sites:"), "{printed}");

    let sites = SitesFile::write(&pair.primary, &pair.standby, Source::Watch, "")?;
    let refused = sites.try_rejoin(Paris, &["--yes", "--force"]).await?;
    refused.assert_code(15)?;
    assert_contains_all(&refused.stderr, &["--include-prefix", "opposite direction"])?;
    pair.primary.client().await?.put("/red/b", "", None).await?;
    ensure!(value(&pair.primary, "/red/a").await?.is_some());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failback_that_the_previous_release_has_begun_is_finished() -> Result<()> {
    let recorded = unpack_members("interrupted-failback").await?;
    for step in ["old-primary-unfrozen", "checkpoint-written", "old-primary-updated"] {
        let (mut old, mut new) = clusters(Version::V3_6, Version::V3_6).await?;
        old.load_recorded(&recorded.path().join(step).join("old")).await?;
        new.load_recorded(&recorded.path().join(step).join("new")).await?;
        let sites = SitesFile::write(&old, &new, Source::Raft, "")?.started()?;
        let report = sites.rejoin(Paris, &["--yes"]).await.context(step)?;
        ensure!(report["is_replicating"] == true, "{step}: {report}");
        new.client().await?.put("later", "", None).await?;
        let same = wait_same_keys_and_values(&new, &old, PATIENCE).await;
        same.with_context(|| format!("{step}: {}", sites.log()))?;
        ensure!(value(&old, "kept").await?.as_deref() == Some("changed"), "{step}");
        ensure!(value(&old, "lost").await?.is_none(), "{step}");
        // That release has given the old primary its own revisions.
        let switch = "switch --to paris --yes --accept-inexact-keys";
        sites.invocation().run(switch).await.context(step)?;
        old.client().await?.put("back", "", None).await?;
    }
    Ok(())
}
