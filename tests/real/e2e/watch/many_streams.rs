//! Tests several streams that split one primary by prefix: their cost in the standby, the table of
//! `status`, and `--all-streams`.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{GetOptions, PutOptions};
use futures_util::future::try_join_all;
use serde_json::Value;

use super::{SOON, clusters, endpoints};
use crate::harness::{
    Cluster, Login, Source, Syncer, Version, binary, command, eventually, read_keys, wait_in_sync,
    wait_phase, wait_same_keys_and_values,
};

/// The first stream starts on an empty standby, and is aligned until the others write.
async fn streams(primary: &Cluster, standby: &Cluster, count: usize) -> Result<Vec<Syncer>> {
    let mut client = primary.client().await?;
    let mut syncers = Vec::new();
    for number in 0..count {
        let lease = client.lease_grant(600, None).await?.id();
        let leased = PutOptions::new().with_lease(lease);
        client
            .put(format!("/{number}/lock"), "", Some(leased))
            .await?;
        let builder = Syncer::builder(primary, standby)?.source(Source::Watch);
        let builder = builder.stream(&format!("s{number}"));
        syncers.push(
            builder
                .args([format!("--include-prefix=/{number}/")])
                .spawn()?,
        );
    }
    try_join_all(syncers.iter_mut().map(|it| wait_in_sync(it, primary))).await?;
    Ok(syncers)
}

/// Runs a command on the standby without `--stream`. Returns its exit code and all its output.
async fn run(standby: &Cluster, args: &[&str]) -> Result<(Option<i32>, String)> {
    let mut command = tokio::process::Command::new(binary());
    let endpoints = format!("--standby-endpoints={}", standby.client_endpoints()[0]);
    command.args(args);
    if let Some(security) = standby.security() {
        command.args(security.standby_args()?);
        command.envs(
            security
                .password()
                .map(|it| ("ETCD_SYNCER_STANDBY_PASSWORD", it)),
        );
    }
    let output = command.arg(endpoints).output().await?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    Ok((output.status.code(), text))
}

async fn states(standby: &Cluster) -> Result<Vec<Value>> {
    let shown: Value = serde_json::from_str(&run(standby, &["status", "--json"]).await?.1)?;
    let streams = shown["streams"].as_array().into_iter().flatten();
    Ok(streams.map(|stream| stream["state"].clone()).collect())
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
    let (primary, standby) = clusters(Version::V3_6).await?;
    let mut syncers = streams(&primary, &standby, 8).await?;
    let (mut client, theirs) = (primary.client().await?, standby.client().await?);
    let (before, _) = read_keys(&theirs).await?;
    for number in 0..WRITES {
        client.put("/7/key", number.to_string(), None).await?;
        tokio::time::sleep(Duration::from_millis(125)).await;
    }
    wait_same_keys_and_values(&primary, &standby, SOON).await?;
    let transactions = read_keys(&theirs).await?.0 - before;
    ensure!(transactions <= 2 * WRITES, "{transactions} transactions");
    let all_in_sync = eventually("all are in sync", SOON, async || {
        let (code, table) = run(&standby, &["status"]).await?;
        ensure!(code == Some(0) && table.lines().count() == 10, "{table}");
        Ok(())
    });
    all_in_sync.await?;

    // A command does not wait for the deferred checkpoint's time limit.
    let started = Instant::now();
    let (code, text) = run(&standby, &["check", "--stream=s3", &endpoints(&primary)]).await?;
    ensure!(
        code == Some(0) && started.elapsed().as_secs() < 20,
        "{text}"
    );

    // A killed stream resumes from its older checkpoint, and misses nothing.
    client.put("/7/key", "last", None).await?;
    syncers[2].kill()?;
    client.put("/2/key", "", None).await?;
    let only_that_one = eventually("status names the stream", SOON, async || {
        let (code, table) = run(&standby, &["status"]).await?;
        let broken: Vec<_> = table.lines().filter(|line| line.contains(" no ")).collect();
        ensure!(
            code == Some(1) && broken.len() == 1 && broken[0].starts_with("s2 "),
            "{table}"
        );
        Ok(())
    });
    only_that_one.await?;
    syncers[2].respawn()?;
    wait_same_keys_and_values(&primary, &standby, SOON).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_reads_the_standbys_of_configuration_files() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6).await?;
    let _syncers = streams(&primary, &standby, 2).await?;
    let (directory, url) = (tempfile::tempdir()?, &standby.client_endpoints()[0]);
    let closed = format!("http://127.0.0.1:{}", crate::harness::free_port()?);
    for (stream, url) in [("s0", url), ("late", url), ("far", &closed)] {
        let text = format!("stream: {stream}\nsource: watch\nstandby-endpoints: {url}\n");
        std::fs::write(directory.path().join(format!("{stream}.yaml")), text)?;
    }
    for (args, code, words) in [
        (&["s0.yaml"][..], 0, "2 streams, 2 in sync"),
        (
            &["--config=s0.yaml", "--all-streams"],
            0,
            "2 streams, 2 in sync",
        ),
        (&["s0.yaml", "late.yaml"], 1, "never started"),
        (&["far.yaml", "s0.yaml"], 2, "2 streams, 2 in sync"),
        (&["far.yaml", "s0.yaml", "--json"], 2, "\"standbys\""),
        (&["./absent.yaml"], 64, "absent.yaml"),
    ] {
        let mut command = tokio::process::Command::new(binary());
        let command = command
            .arg("status")
            .args(args)
            .current_dir(directory.path());
        let output = command.output().await?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            output.status.code() == Some(code) && text.contains(words),
            "{args:?}: {text}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_names_the_other_streams_or_takes_all() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6).await?;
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
    ensure!(
        code == Some(0) && text.contains("now accepts writes."),
        "{text}"
    );
    ensure!(std::fs::read_to_string(log)? == "s0,s1,s2,s3\n");
    ensure!(states(&standby).await? == ["promoted"; 4]);
    assert_leases_attached(&standby, 4).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_of_all_streams_loses_no_write() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_5).await?;
    let mut syncers = streams(&primary, &standby, 4).await?;
    let from = endpoints(&primary);
    let switch = ["switch", "--all-streams", "--yes", &from];

    // A single write outside all scopes is deferred, and must not block the command.
    primary.client().await?.put("other", "", None).await?;
    let (code, text) = run(&standby, &["switch", "--all-streams", "--dry-run", &from]).await?;
    ensure!(code == Some(0), "{text}");

    // One stream that cannot follow stops all, before the primary is frozen.
    syncers[2].terminate()?;
    syncers[2].wait_exit(SOON).await?;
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
    let (code, text) = tokio::select! {
        switched = run(&standby, &switch) => switched?,
        never = writing => never,
    };
    ensure!(code == Some(0), "{text}");
    ensure!(client.put("/0/late", "", None).await.is_err());
    ensure!(states(&standby).await? == ["promoted"; 4]);
    assert_leases_attached(&standby, 4).await?;
    // Attaching a lease raises a key's version, so compare only the names.
    let names = async |cluster: &Cluster| {
        let all = Some(GetOptions::new().with_prefix().with_keys_only());
        let found = cluster.client().await?.get("/", all).await?;
        anyhow::Ok(Vec::from_iter(
            found.kvs().iter().map(|kv| kv.key().to_vec()),
        ))
    };
    let moved = names(&standby).await?;
    ensure!(moved.len() > 5 && moved == names(&primary).await?);

    // A client's write to the promoted cluster is not a stray write.
    standby.client().await?.put("/0/new", "", None).await?;
    wait_phase(&mut syncers[0], "promoted").await?;
    ensure!(!syncers[0].log()?.contains("stray write"));

    for abort in ["--all-streams", "--stream=s0"] {
        let (code, text) = run(&standby, &["switch", "--abort", abort, &from]).await?;
        ensure!(code == Some(1), "{text}");
        ensure!(client.put("/0/late", "", None).await.is_err());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_refuses_to_leave_a_stream_behind() -> Result<()> {
    let (old, new) = clusters(Version::V3_7).await?;
    let syncers = streams(&old, &new, 2).await?;
    let (from_old, from_new) = (endpoints(&old), endpoints(&new));
    // The remaining streams can follow a switchover of one.
    for streams in ["--stream=s0", "--all-streams"] {
        let (code, text) = run(&new, &["switch", streams, "--yes", &from_old]).await?;
        ensure!(code == Some(0), "{text}");
    }
    drop(syncers);
    let directory = tempfile::tempdir()?;
    let dir = format!("--dir={}", directory.path().display());
    let fail_back = async |(to, from): (&Cluster, &Cluster), number: usize| {
        let (stream, urls) = (format!("s{number}"), endpoints(from));
        let back = [
            "switch", "--back", "--yes", &dir, "--stream", &stream, &urls,
        ];
        let (code, text) = run(to, &back).await?;
        ensure!(code == Some(0), "{text}");
        let builder = Syncer::builder(from, to)?
            .source(Source::Watch)
            .stream(&stream);
        let mut syncer = builder
            .args([format!("--include-prefix=/{number}/")])
            .spawn()?;
        wait_in_sync(&mut syncer, from).await?;
        Ok(syncer)
    };

    // Only s0 replicates back.
    let first = fail_back((&old, &new), 0).await?;
    let home = ["switch", "--all-streams", "--yes", &from_new];
    let (code, text) = run(&old, &home).await?;
    ensure!(
        code == Some(1) && text.contains("replicate back: s1"),
        "{text}"
    );
    let second = fail_back((&old, &new), 1).await?;
    let (code, text) = run(&old, &home).await?;
    ensure!(code == Some(0), "{text}");
    drop((first, second));

    // Only s0 replicates again in the original direction, and s1 keeps its old promotion.
    let _again = fail_back((&new, &old), 0).await?;
    let (code, text) = run(&new, &["switch", "--all-streams", "--yes", &from_old]).await?;
    ensure!(code == Some(1) && text.contains("stream \"s1\""), "{text}");
    old.client().await?.put("/1/key", "", None).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abort_never_unfreezes_the_primary_of_a_forgotten_stream() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6).await?;
    let other = Cluster::builder(Version::V3_6).start().await?;
    let moved = streams(&primary, &standby, 1).await?;
    let builder = Syncer::builder(&other, &standby)?.source(Source::Watch);
    let mut syncer = builder.args(["--include-prefix=/other/"]).spawn()?;
    wait_in_sync(&mut syncer, &other).await?;
    let from = endpoints(&primary);
    let (code, text) = run(&standby, &["switch", "--all-streams", "--yes", &from]).await?;
    ensure!(
        code == Some(0) && text.contains("Only the keys of s0"),
        "{text}"
    );
    drop(moved);
    let (code, text) = run(&standby, &["promote", "--forget", "--stream=s0", "--yes"]).await?;
    ensure!(code == Some(0), "{text}");
    let (code, text) = run(&standby, &["switch", "--all-streams", "--abort", &from]).await?;
    ensure!(code == Some(11), "{text}");
    ensure!(
        primary
            .client()
            .await?
            .put("/0/key", "", None)
            .await
            .is_err()
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_with_one_login_are_switched_together() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).secured(Login::Both);
    let (primary, standby) = tokio::try_join!(cluster().start(), cluster().start())?;
    let _syncers = streams(&primary, &standby, 3).await?;
    let mut args = primary.security().context("not secured")?.primary_args()?;
    args.extend([endpoints(&primary), "--yes".into()]);
    let mut args: Vec<_> = args.iter().map(String::as_str).collect();
    let (code, text) = run(&standby, &[&["switch", "--stream=s0"], &args[..]].concat()).await?;
    ensure!(
        code == Some(1) && text.contains("pass --all-streams"),
        "{text}"
    );
    args.push("--all-streams");
    let output = command("switch", &standby, &args).await?;
    ensure!(output.status.success(), "{output:?}");
    assert_leases_attached(&standby, 3).await?;
    // The promotion has replaced the user that `status` logs in as.
    let (_, table) = run(&standby, &["status"]).await?;
    ensure!(table.contains("3 streams, 3 promoted"), "{table}");
    Ok(())
}
