//! Tests `check` and the periodic comparison: comparing the standby with the primary while clients
//! write, and repairing differences.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use etcd_client::{Client, Permission, PutOptions, Txn, TxnOp};
use etcd_syncer_harness::{
    Cluster, PATIENCE, Pair, Version, Workload, cases, command, damage_standby, eventually,
    free_port,
};
use serde_json::Value;

const KEYS: usize = 2_000;
/// The number of comparisons under load.
const ROUNDS: usize = 4;

/// Runs `check`, and returns its exit code and JSON report.
async fn check(pair: &Pair, more: &[&str]) -> Result<(Option<i32>, Value)> {
    let urls = pair.primary.endpoints();
    let args = [&["--json", "--primary-endpoints", &urls][..], more].concat();
    let output = command("check", &pair.standby, &args).await?;
    Ok((output.code, output.json()?))
}

/// Creates one difference of each kind, in a way that the detection of stray writes does not see.
async fn damage_keys(standby: &Cluster) -> Result<Client> {
    let mut intruder = standby.client().await?;
    let lease = intruder.lease_grant(3600, None).await?.id();
    let leased = PutOptions::new().with_lease(lease);
    let ops = vec![
        TxnOp::put("copy/00003", "another value", None),
        TxnOp::delete("copy/00005", None),
        TxnOp::put("copy/00005a", "", None),
        TxnOp::put("not/ours", "", None),
        TxnOp::put("copy/00007", "7", Some(leased)),
    ];
    damage_standby(&intruder, ops).await?;
    Ok(intruder)
}

fn assert_differences(report: &Value) -> Result<()> {
    for (kind, key) in [
        ("value", "copy/00003"),
        ("missing", "copy/00005"),
        ("extra", "copy/00005a"),
        ("leased", "copy/00007"),
    ] {
        let found = &report[kind];
        let is_found = found["count"] == 1 && found["examples"][0] == key;
        ensure!(is_found, "{kind}: {report}");
    }
    Ok(())
}

/// Starts a stream that rewrites a prefix, and waits until `KEYS` keys are replicated.
async fn start(from: Version, to: Version, args: &[&str]) -> Result<Pair> {
    let scope = ["--exclude-prefix=not/,copy/", "--rewrite-prefix=k/=copy/"];
    let pair = Pair::builder(from, to).with_primary_endpoints();
    let mut pair = pair.args(scope).args(args).start().await?;
    let mut client = pair.primary.client().await?;
    for first in (0..KEYS).step_by(100) {
        let put = |number: usize| TxnOp::put(format!("k/{number:05}"), number.to_string(), None);
        let puts: Vec<TxnOp> = (first..first + 100).map(put).collect();
        client.txn(Txn::new().and_then(puts)).await?;
    }
    client.put("not/replicated", "", None).await?;
    pair.wait_in_sync().await?;
    Ok(pair)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_finds_differences_and_has_no_false_positives_under_load() -> Result<()> {
    let mut pair = start(Version::V3_6, Version::V3_5, &[]).await?;
    let work = Workload::new(7).clients(4).operations(1_000_000).keys(300);
    let work = work.pause(Duration::from_millis(5));
    let working = tokio::spawn(work.run_on(pair.primary.client_endpoints()));
    for round in 0..ROUNDS {
        let args: &[&str] = if round % 2 == 0 { &[] } else { &["--quick"] };
        let (code, report) = check(&pair, args).await?;
        ensure!(code == Some(0), "round {round}: {report}");
        ensure!(report["keys"].as_u64() >= Some(KEYS as u64), "{report}");
    }
    working.abort();
    let _aborted = working.await;
    let is_in_sync =
        |status: &Value| status["not_in_sync"].is_null() && status["lag"]["entries"] == 0;
    pair.syncer.wait_status("the workload is replicated", PATIENCE, is_in_sync).await?;
    // An instance runs its own comparison a minute after it starts. Restart it, so that it does not
    // repair the differences first.
    pair.syncer.respawn()?;
    pair.syncer.wait_status("replication resumes", PATIENCE, is_in_sync).await?;

    let mut intruder = damage_keys(&pair.standby).await?;
    for args in [&[][..], &["--quick"]] {
        let (code, report) = check(&pair, args).await?;
        ensure!(code == Some(1), "{report}");
        assert_differences(&report["differences"])?;
    }
    // With `--repair`, the running instance does the repair.
    let (code, report) = check(&pair, &["--repair"]).await?;
    ensure!(code == Some(0), "{report}");
    assert_differences(&report["repaired"]["differences"])?;
    ensure!(report["repaired"]["by"] == "the running instance", "{report}");
    let stored = intruder.get("copy/00007", None).await?;
    ensure!(stored.kvs()[0].lease() == 0, "{stored:?}");
    let foreign = intruder.get("not/ours", None).await?;
    ensure!(foreign.count() == 1, "a key out of scope was deleted");

    let both = format!("{},{}", pair.primary.endpoints(), pair.standby.endpoints());
    let unused = format!("http://127.0.0.1:{}", free_port()?);
    let primary_id = format!("{:x}", pair.primary.cluster_id().await?);
    for (urls, code, fact) in [(both, 11, primary_id.as_str()), (unused, 2, "primary")] {
        let output = command("check", &pair.standby, &["--primary-endpoints", &urls]).await?;
        let printed = &output.stderr;
        let is_expected = output.code == Some(code) && printed.contains(fact);
        ensure!(is_expected, "{urls}: {output:?}");
    }
    Ok(())
}

/// A running instance compares periodically, by default every hour.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_of_other_clients_are_repaired() -> Result<()> {
    let mut pair = start(Version::V3_5, Version::V3_7, &["--check-every=1s"]).await?;
    let is_complete = |status: &Value| status["check"]["keys"].as_u64() == Some(KEYS as u64);
    pair.syncer.wait_status("all keys are compared", PATIENCE, is_complete).await?;
    let intruder = damage_keys(&pair.standby).await?;
    pair.syncer.wait_logged("keys-differ").await?;
    let file = pair.syncer.data_dir().join("stray-writes.jsonl");
    let is_repaired = |status: &Value| {
        is_complete(status) && status["check"]["differed"] == 0 && status["not_in_sync"].is_null()
    };
    eventually("the keys are repaired", PATIENCE, async || {
        let (code, report) = check(&pair, &[]).await?;
        ensure!(code == Some(0), "{report}");
        Ok(())
    })
    .await?;
    pair.syncer.wait_status("a clean comparison", PATIENCE, is_repaired).await?;
    let saved = std::fs::read_to_string(file)?;
    ensure!(saved.lines().count() == 4, "{saved}");
    // The status shows only the last comparison, so repeat the damage until a poll sees the result.
    eventually("the status counts a difference", PATIENCE, async || {
        let status = pair.syncer.status().await?;
        if status["check"]["differed"].as_u64() > Some(0) {
            return Ok(());
        }
        damage_standby(&intruder, vec![TxnOp::put("copy/00003", "another value", None)]).await?;
        bail!("{status}")
    })
    .await?;

    // If no instance is running, `check --repair` does the repair itself, including users and
    // roles.
    let mut client = pair.primary.client().await?;
    client.role_add("reader").await?;
    let all = Permission::read("k/").with_prefix();
    client.role_grant_permission("reader", all).await?;
    client.user_add("alice", "password", None).await?;
    client.user_grant_role("alice", "reader").await?;
    // The checkpoint passes a change of users with the next revision.
    client.put("not/replicated", "", None).await?;
    let index = pair.primary.status(0).await?.raft_index();
    pair.syncer
        .wait_status("the users are replicated", PATIENCE, |status| {
            status["raft"]["durable"].as_u64() >= Some(index)
        })
        .await?;
    pair.syncer.terminate()?;
    pair.syncer.wait_exit(PATIENCE).await?;
    let mut intruder = damage_keys(&pair.standby).await?;
    intruder.role_grant_permission("reader", Permission::write("x")).await?;
    intruder.user_revoke_role("alice", "reader").await?;
    // The key `not/ours` shows that the standby has other clients, whose users are left alone.
    intruder.user_add("resident", "password", None).await?;
    intruder.delete("copy/001", Some(etcd_client::DeleteOptions::new().with_prefix())).await?;
    let (code, report) = check(&pair, &["--repair"]).await?;
    ensure!(code == Some(0), "{report}");
    let repaired = &report["repaired"];
    ensure!(repaired["differences"]["missing"]["count"] == 101, "{report}");
    let users = repaired["users"].as_array().context("a list")?;
    ensure!(users.len() == 2, "{report}");
    ensure!(intruder.user_get("alice").await?.roles() == ["reader"]);
    intruder.user_get("resident").await?;
    pair.syncer.respawn()?;
    pair.syncer
        .wait_status("replication resumes", PATIENCE, |status| status["phase"] == "streaming")
        .await?;
    Ok(())
}

/// Replaces bytes in a stopped member's database, to simulate corruption by a disk or by etcd.
fn damage(cluster: &Cluster, member: usize, from: &[u8], to: &[u8]) -> Result<()> {
    let path = cluster.database(member)?;
    let mut bytes = std::fs::read(&path)?;
    let places: Vec<usize> = bytes
        .windows(from.len())
        .enumerate()
        .filter_map(|(at, window)| (window == from).then_some(at))
        .collect();
    ensure!(!places.is_empty(), "the database does not contain the value");
    for at in places {
        bytes[at..at + from.len()].copy_from_slice(to);
    }
    Ok(std::fs::write(path, bytes)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_members_reports_the_member_that_diverged() -> Result<()> {
    for &version in cases(&[Version::V3_5, Version::V3_4, Version::V3_7]) {
        let builder = Cluster::builder(version).members(3);
        let mut cluster = builder.start().await?;
        let mut client = cluster.client().await?;
        for number in 0..100 {
            client.put(format!("k/{number}"), "as it should be", None).await?;
        }
        let urls = cluster.endpoints();
        let args = ["--members", "--json", "--primary-endpoints", &urls];
        command("check", &cluster, &args).await?.assert_success()?;

        let off = (cluster.leader().await? + 1) % 3;
        cluster.stop(off).await?;
        damage(&cluster, off, b"as it should be", b"as it should bE")?;
        cluster.restart(off).await?;
        let found = command("check", &cluster, &args).await?;
        found.assert_code(1)?;
        let report = found.json()?;
        let status = cluster.status(off).await?;
        let id = status.header().context("a header")?.member_id();
        let expected = serde_json::json!({"off": [format!("{id:x}")]});
        ensure!(report["verdict"] == expected, "{report}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_during_an_outage_is_not_reported_as_another_history() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.wait_same().await?;
    pair.syncer.kill()?;
    let mut client = pair.primary.client().await?;
    let written = client.put("late", "", None).await?;
    let revision = written.header().context("no header")?.revision();
    client.compact(revision, None).await?;
    let endpoints = format!("--primary-endpoints={}", pair.primary.endpoints());
    for args in [&[&*endpoints][..], &[&endpoints, "--quick"]] {
        let output = command("check", &pair.standby, args).await?;
        output.assert_error(2, "revision-compacted")?;
        let printed = output.stderr;
        ensure!(!printed.contains("promote") && !printed.contains("resync"), "{printed}");
    }
    pair.syncer.respawn()?;
    pair.wait_same().await?;
    ensure!(check(&pair, &[]).await?.0 == Some(0));
    Ok(())
}
