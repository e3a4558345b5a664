//! Tests several streams that split one primary by prefix: their cost in the standby, the table of
//! `status`, and `--all-streams`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{GetOptions, PutOptions};
use etcd_syncer_harness::{
    Capture as _, Cluster, Fatal, Login, PATIENCE, Source, Syncer, Version, as_strs, binary,
    clusters, command, command_without_stream, eventually, primary_args, read_keys, wait_in_sync,
    wait_phase, wait_same_keys_and_values,
};
use futures_util::future::try_join_all;
use serde_json::Value;

use super::endpoints;

/// The first stream starts on an empty standby, and is aligned until the others write.
async fn streams(primary: &Cluster, standby: &Cluster, count: usize) -> Result<Vec<Syncer>> {
    let mut client = primary.client().await?;
    let mut syncers = Vec::new();
    for number in 0..count {
        let lease = client.lease_grant(600, None).await?.id();
        let leased = PutOptions::new().with_lease(lease);
        client.put(format!("/{number}/lock"), "", Some(leased)).await?;
        let builder = Syncer::builder(primary, standby)?.source(Source::Watch);
        let builder = builder.stream(&format!("s{number}"));
        syncers.push(builder.args([format!("--include-prefix=/{number}/")]).spawn()?);
    }
    try_join_all(syncers.iter_mut().map(|syncer| wait_in_sync(syncer, primary))).await?;
    Ok(syncers)
}

/// Runs a command on the standby without `--stream`. Returns its exit code and all its output.
async fn run(standby: &Cluster, args: &[&str]) -> Result<(Option<i32>, String)> {
    let output = command_without_stream(standby, args).await?;
    Ok((output.code, output.printed()))
}

/// The streams in the output of `status --json`.
async fn stream_reports(standby: &Cluster) -> Result<Vec<Value>> {
    let (_, text) = run(standby, &["status", "--json"]).await?;
    // Log lines may follow the report.
    let report = serde_json::Deserializer::from_str(&text).into_iter().next();
    let mut report: Value = report.context("no output")?.with_context(|| text.clone())?;
    Ok(serde_json::from_value(report["streams"].take())?)
}

async fn states(standby: &Cluster) -> Result<Vec<Value>> {
    let streams = stream_reports(standby).await?.into_iter();
    Ok(streams.map(|mut stream| stream["state"].take()).collect())
}

/// The streams for which the table of `status` has this value in the column "IN SYNC".
fn rows_with<'a>(table: &'a str, in_sync: &str) -> Vec<&'a str> {
    let rows = table.lines().filter_map(|line| {
        let mut cells = line.split_whitespace();
        let stream = cells.next()?;
        (cells.next()? == in_sync).then_some(stream)
    });
    rows.collect()
}

async fn assert_leases_attached(standby: &Cluster, count: usize) -> Result<()> {
    for number in 0..count {
        let key = format!("/{number}/lock");
        let found = standby.client().await?.get(key, None).await?;
        ensure!(found.kvs().iter().any(|kv| kv.lease() != 0), "{found:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_prefixes_cost_the_standby_little_and_stay_in_sync() -> Result<()> {
    const WRITES: i64 = 60;
    let (primary, standby) = clusters(Version::V3_6, Version::V3_7).await?;
    let mut syncers = streams(&primary, &standby, 8).await?;
    let mut client = primary.client().await?;
    let standby_client = standby.client().await?;
    let (before, _) = read_keys(&standby_client).await?;
    for number in 0..WRITES {
        client.put("/7/key", number.to_string(), None).await?;
        // Paces the writes, so that batching cannot hide a checkpoint per write.
        tokio::time::sleep(Duration::from_millis(125)).await;
    }
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    let transactions = read_keys(&standby_client).await?.0 - before;
    ensure!(transactions <= 2 * WRITES, "{transactions} transactions");
    let all_in_sync = eventually("all are in sync", PATIENCE, async || {
        let (code, table) = run(&standby, &["status"]).await?;
        ensure!(code == Some(0) && rows_with(&table, "yes").len() == 8, "{table}");
        Ok(())
    });
    all_in_sync.await?;

    // A command does not wait for the deferred checkpoint's time limit: `check` of one idle stream
    // completes while the other idle streams still defer theirs.
    eventually("check precedes the time limit", PATIENCE, async || {
        let put = client.put("/7/key", "checked", None).await?;
        let revision = put.header().context("no header")?.revision();
        let (code, text) = run(&standby, &["check", "--stream=s3", &endpoints(&primary)]).await?;
        if code != Some(0) {
            return Err(Fatal::because(&anyhow::anyhow!(text)));
        }
        let streams = stream_reports(&standby).await?;
        let stored = |number: usize| streams[number]["checkpoint"]["revision"].as_i64();
        ensure!(stored(4).context("no checkpoint")? < revision, "{streams:?}");
        Ok(())
    })
    .await?;

    // A killed stream resumes from its older checkpoint, and misses nothing.
    client.put("/7/key", "last", None).await?;
    syncers[2].kill()?;
    client.put("/2/key", "", None).await?;
    let one_is_reported = eventually("status reports the stream", PATIENCE, async || {
        let (code, table) = run(&standby, &["status"]).await?;
        ensure!(code == Some(1) && rows_with(&table, "no") == ["s2"], "{table}");
        Ok(())
    });
    one_is_reported.await?;
    syncers[2].respawn()?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_reads_the_standbys_of_configuration_files() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_7).await?;
    let _syncers = streams(&primary, &standby, 2).await?;
    let directory = tempfile::tempdir()?;
    let url = &standby.client_endpoints()[0];
    let closed = format!("http://127.0.0.1:{}", etcd_syncer_harness::free_port()?);
    for (stream, url) in [("s0", url), ("late", url), ("far", &closed)] {
        let text = format!("stream: {stream}\nsource: watch\nstandby-endpoints: {url}\n");
        std::fs::write(directory.path().join(format!("{stream}.yaml")), text)?;
    }
    let status = async |args: &[&str]| {
        let mut status = tokio::process::Command::new(binary());
        let output = status.arg("status").args(args).current_dir(&directory).capture().await?;
        anyhow::Ok((output.code, output.printed()))
    };
    for (args, expected, not_in_sync) in [
        (&["s0.yaml"][..], 0, &[][..]),
        (&["--config=s0.yaml", "--all-streams"], 0, &[]),
        (&["s0.yaml", "late.yaml"], 1, &["late"]),
        (&["far.yaml", "s0.yaml"], 2, &[]),
    ] {
        eventually("both streams are in sync", PATIENCE, async || {
            let (code, table) = status(args).await?;
            ensure!(code == Some(expected), "{args:?}: {code:?} {table}");
            ensure!(rows_with(&table, "yes") == ["s0", "s1"], "{args:?}: {table}");
            ensure!(rows_with(&table, "no") == not_in_sync, "{args:?}: {table}");
            Ok(())
        })
        .await?;
    }
    let (code, text) = status(&["far.yaml", "s0.yaml", "--json"]).await?;
    ensure!(code == Some(2) && text.contains("\"standbys\""), "{text}");
    let (code, text) = status(&["./absent.yaml"]).await?;
    ensure!(code == Some(64) && text.contains("absent.yaml"), "{text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_names_the_other_streams_or_takes_all() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_7).await?;
    let _syncers = streams(&primary, &standby, 4).await?;
    let (code, text) = run(&standby, &["promote", "--all-streams", "--yes"]).await?;
    ensure!(code == Some(1) && text.contains("split brain"), "{text}");
    ensure!(states(&standby).await? == ["streaming"; 4]);

    primary.kill(0)?;
    let (code, text) = run(&standby, &["promote", "--stream=s1", "--yes"]).await?;
    ensure!(code == Some(0) && text.contains("s0, s2, s3"), "{text}");
    ensure!(!text.contains("now accepts writes."), "{text}");

    let directory = tempfile::tempdir()?;
    let log = directory.path().join("hook");
    let hook = format!("--on-open=echo $ON_OPEN_STREAM >> {}", log.display());
    let (code, text) = run(&standby, &["promote", "--all-streams", "--yes", &hook]).await?;
    ensure!(code == Some(0) && text.contains("now accepts writes."), "{text}");
    ensure!(std::fs::read_to_string(log)? == "s0,s1,s2,s3\n");
    ensure!(states(&standby).await? == ["promoted"; 4]);
    assert_leases_attached(&standby, 4).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_of_all_streams_loses_no_write() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_5, Version::V3_7).await?;
    let mut syncers = streams(&primary, &standby, 4).await?;
    let from = endpoints(&primary);
    let switch = ["switch", "--all-streams", "--yes", &from];

    // A single write outside all scopes is deferred, and must not block the command.
    primary.client().await?.put("other", "", None).await?;
    let (code, text) = run(&standby, &["switch", "--all-streams", "--dry-run", &from]).await?;
    ensure!(code == Some(0), "{text}");

    // One stream that cannot follow stops all, before the primary is frozen.
    syncers[2].terminate()?;
    syncers[2].wait_exit(PATIENCE).await?;
    let (code, text) = run(&standby, &switch).await?;
    ensure!(code == Some(1) && text.contains("stream \"s2\""), "{text}");
    ensure!(states(&standby).await? == ["streaming"; 4]);
    let mut client = primary.client().await?;
    client.put("/2/key", "", None).await?;
    syncers[2].respawn()?;
    wait_in_sync(&mut syncers[2], &primary).await?;

    let writing = async {
        for number in 0_u64.. {
            let key = format!("/{}/{number}", number % 2);
            if client.put(key, "", None).await.is_err() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        std::future::pending().await
    };
    let switching = async {
        eventually("the writes have started", PATIENCE, async || {
            ensure!(standby.client().await?.get("/1/1", None).await?.count() == 1);
            Ok(())
        })
        .await?;
        run(&standby, &switch).await
    };
    let (code, text) = tokio::select! {
        switched = switching => switched?,
        never = writing => never,
    };
    ensure!(code == Some(0), "{text}");
    ensure!(client.put("/0/late", "", None).await.is_err());
    ensure!(states(&standby).await? == ["promoted"; 4]);
    assert_leases_attached(&standby, 4).await?;
    // Attaching a lease raises a key's version, so compare only the key names.
    let keys = async |cluster: &Cluster| {
        let all = Some(GetOptions::new().with_prefix().with_keys_only());
        let found = cluster.client().await?.get("/", all).await?;
        anyhow::Ok(Vec::from_iter(found.kvs().iter().map(|kv| kv.key().to_vec())))
    };
    let moved = keys(&standby).await?;
    ensure!(moved.len() > 5 && moved == keys(&primary).await?);

    // A client's write to the promoted cluster is not a stray write.
    standby.client().await?.put("/0/new", "", None).await?;
    wait_phase(&mut syncers[0], "promoted").await?;
    let is_reported =
        syncers[0].has_logged("stray-write")? || syncers[0].has_logged("keys-differ")?;
    ensure!(!is_reported, "{}", syncers[0].log()?);

    for abort in ["--all-streams", "--stream=s0"] {
        let (code, text) = run(&standby, &["switch", "--abort", abort, &from]).await?;
        ensure!(code == Some(1), "{text}");
        ensure!(client.put("/0/late", "", None).await.is_err());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_refuses_to_leave_a_stream_behind() -> Result<()> {
    let (old, new) = clusters(Version::V3_7, Version::V3_7).await?;
    let syncers = streams(&old, &new, 2).await?;
    let from_old = endpoints(&old);
    let from_new = endpoints(&new);
    // The remaining streams can follow a switchover of one.
    let (code, text) = run(&new, &["switch", "--stream=s0", "--yes", &from_old]).await?;
    ensure!(code == Some(1) && text.contains("clients-not-moved"), "{text}");
    let (code, text) = run(&new, &["switch", "--all-streams", "--yes", &from_old]).await?;
    ensure!(code == Some(0), "{text}");
    drop(syncers);
    // The steps of "The way back" in the guide.
    let fail_back = async |number: usize| {
        let stream = format!("s{number}");
        let (code, text) = run(&new, &["remove", "--yes", "--stream", &stream]).await?;
        ensure!(code == Some(0), "{text}");
        old.etcdctl(&["alarm", "disarm"]).await?;
        old.etcdctl(&["del", "--prefix", &format!("/{number}/")]).await?;
        let builder = Syncer::builder(&new, &old)?.source(Source::Watch).stream(&stream);
        let mut syncer = builder.args([format!("--include-prefix=/{number}/")]).spawn()?;
        wait_in_sync(&mut syncer, &new).await?;
        Ok(syncer)
    };

    // Only s0 replicates back.
    let _first = fail_back(0).await?;
    let switch_home = ["switch", "--all-streams", "--yes", &from_new];
    let (code, text) = run(&old, &switch_home).await?;
    ensure!(code == Some(1) && text.contains("replicate back: s1"), "{text}");
    let _second = fail_back(1).await?;
    let (code, text) = run(&old, &switch_home).await?;
    ensure!(code == Some(0), "{text}");
    let found = old.client().await?.get("/1/lock", None).await?;
    ensure!(found.kvs().first().is_some_and(|kv| kv.lease() != 0), "{found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_refuses_a_stream_that_was_promoted_earlier() -> Result<()> {
    let (old, new) = clusters(Version::V3_7, Version::V3_7).await?;
    let _syncers = streams(&old, &new, 2).await?;
    let from_old = endpoints(&old);
    let (code, text) =
        run(&new, &["promote", "--stream=s1", "--force", "--yes", &from_old]).await?;
    ensure!(code == Some(0), "{text}");
    let (code, text) = run(&new, &["switch", "--all-streams", "--yes", &from_old]).await?;
    ensure!(code == Some(1) && text.contains("stream \"s1\""), "{text}");
    old.client().await?.put("/1/key", "", None).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abort_never_unfreezes_the_primary_of_a_forgotten_stream() -> Result<()> {
    let other = Box::pin(Cluster::builder(Version::V3_6).start());
    let ((primary, standby), other) =
        tokio::try_join!(clusters(Version::V3_6, Version::V3_7), other)?;
    let moved = streams(&primary, &standby, 1).await?;
    let builder = Syncer::builder(&other, &standby)?.source(Source::Watch);
    let mut syncer = builder.args(["--include-prefix=/other/"]).spawn()?;
    wait_in_sync(&mut syncer, &other).await?;
    let from = endpoints(&primary);
    let (code, text) = run(&standby, &["switch", "--all-streams", "--yes", &from]).await?;
    ensure!(code == Some(0) && text.contains("Only the keys of s0"), "{text}");
    drop(moved);
    let (code, text) = run(&standby, &["remove", "--stream=s0", "--yes"]).await?;
    ensure!(code == Some(0), "{text}");
    let (code, text) = run(&standby, &["switch", "--all-streams", "--abort", &from]).await?;
    ensure!(code == Some(11), "{text}");
    ensure!(primary.client().await?.put("/0/key", "", None).await.is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_with_one_login_are_switched_together() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).secured(Login::Both);
    let (primary, standby) = clusters(cluster(), cluster()).await?;
    let _syncers = streams(&primary, &standby, 3).await?;
    let args = primary_args(&primary)?;
    let mut args = as_strs(&args);
    args.push("--yes");
    args.push("--all-streams");
    command("switch", &standby, &args).await?.assert_success()?;
    assert_leases_attached(&standby, 3).await?;
    // The promotion has replaced the user that `status` logs in as.
    ensure!(states(&standby).await? == ["promoted"; 3]);
    Ok(())
}
