//! Tests `check` and the periodic comparison: comparing the standby with the primary while clients
//! write, and repairing differences.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, Permission, PutOptions, TxnOp};
use serde_json::Value;

use crate::harness::{
    Cluster, Syncer, Version, Workload, attach, cases, command, damage_standby, eventually,
    free_port, read_keys,
};

const SOON: Duration = Duration::from_secs(20);
const KEYS: usize = 2_000;
/// The number of comparisons under load.
const ROUNDS: usize = 4;

/// Runs `check`, and returns its exit code and JSON report.
async fn check(
    primary: &Cluster,
    standby: &Cluster,
    more: &[&str],
) -> Result<(Option<i32>, Value)> {
    let urls = primary.endpoints();
    let args = [&["--json", "--primary-endpoints", &urls][..], more].concat();
    let output = command("check", standby, &args).await?;
    let report = serde_json::from_slice(&output.stdout);
    let report = report.map_err(|error| anyhow::anyhow!("{error}: {output:?}"))?;
    Ok((output.status.code(), report))
}

/// Creates one difference of each kind, in a way that the detection of stray writes does not see.
async fn meddle(standby: &Cluster) -> Result<Client> {
    let mut meddler = standby.client().await?;
    let lease = meddler.lease_grant(3600, None).await?.id();
    let leased = PutOptions::new().with_lease(lease);
    let ops = vec![
        TxnOp::put("copy/00003", "another value", None),
        TxnOp::delete("copy/00005", None),
        TxnOp::put("copy/00005a", "", None),
        TxnOp::put("not/ours", "", None),
        TxnOp::put("copy/00007", "7", Some(leased)),
    ];
    damage_standby(&meddler, ops).await?;
    Ok(meddler)
}

fn has_found(report: &Value) -> Result<()> {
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
async fn start(from: Version, to: Version, args: &[&str]) -> Result<(Cluster, Cluster, Syncer)> {
    let primary = Cluster::builder(from).start();
    let standby = Cluster::builder(to).start();
    let (primary, standby) = tokio::try_join!(primary, standby)?;
    let urls = primary.endpoints();
    let scope = ["--exclude-prefix=not/,copy/", "--rewrite-prefix=k/=copy/"];
    let args = [&["--primary-endpoints", &urls][..], &scope, args].concat();
    let syncer = attach(&primary, &standby, &args).await?;
    let mut client = primary.client().await?;
    for number in 0..KEYS {
        let value = number.to_string();
        client.put(format!("k/{number:05}"), value, None).await?;
    }
    client.put("not/replicated", "", None).await?;
    // Each revision is one transaction, and a busy debug build writes fewer than 100 per second.
    eventually("all keys", 6 * SOON, async || {
        let last = format!("copy/{:05}", KEYS - 1);
        let (_, keys) = read_keys(&standby.client().await?).await?;
        ensure!(keys.contains_key(last.as_bytes()), "no {last}");
        Ok(())
    })
    .await?;
    Ok((primary, standby, syncer))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_finds_differences_and_has_no_false_positives_under_load() -> Result<()> {
    let (primary, standby, mut syncer) = start(Version::V3_6, Version::V3_5, &[]).await?;
    let work = Workload::new(7).clients(4).operations(1_000_000).keys(300);
    let working = tokio::spawn(work.run_on(primary.client_endpoints()));
    for round in 0..ROUNDS {
        let how: &[&str] = if round % 2 == 0 { &[] } else { &["--quick"] };
        let (code, report) = check(&primary, &standby, how).await?;
        ensure!(code == Some(0), "round {round}: {report}");
        ensure!(report["keys"].as_u64() >= Some(KEYS as u64), "{report}");
    }
    working.abort();
    let _aborted = working.await;
    let follows = |status: &Value| status["not_in_sync"].is_null() && status["lag"]["entries"] == 0;
    syncer.wait_status("everything", 2 * SOON, follows).await?;
    // An instance runs its own comparison a minute after it starts. Restart it, so that it does not
    // repair the differences first.
    syncer.respawn()?;
    syncer.wait_status("it goes on", SOON, follows).await?;

    let mut meddler = meddle(&standby).await?;
    for how in [&[][..], &["--quick"]] {
        let (code, report) = check(&primary, &standby, how).await?;
        ensure!(code == Some(1), "{report}");
        has_found(&report["differences"])?;
    }
    // With `--repair`, the running instance does the repair.
    let (code, report) = check(&primary, &standby, &["--repair"]).await?;
    ensure!(code == Some(0), "{report}");
    has_found(&report["repaired"]["differences"])?;
    ensure!(
        report["repaired"]["by"] == "the running instance",
        "{report}"
    );
    let held = meddler.get("copy/00007", None).await?;
    ensure!(held.kvs()[0].lease() == 0, "{held:?}");
    let theirs = meddler.get("not/ours", None).await?;
    ensure!(theirs.count() == 1, "it is not ours");

    let [there, here] = [&primary, &standby].map(|one| one.endpoints());
    let nobody = format!("http://127.0.0.1:{}", free_port()?);
    for (urls, code, says) in [
        (format!("{there},{here}"), 11, "but the stream's primary is"),
        (nobody, 2, "the primary does not respond"),
    ] {
        let output = command("check", &standby, &["--primary-endpoints", &urls]).await?;
        let printed = String::from_utf8_lossy(&output.stderr);
        let is_right = output.status.code() == Some(code) && printed.contains(says);
        ensure!(is_right, "{urls}: {output:?}");
    }
    Ok(())
}

/// A running instance compares periodically, by default every hour.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_of_other_clients_are_repaired() -> Result<()> {
    let (primary, standby, mut syncer) =
        start(Version::V3_5, Version::V3_7, &["--check-every=1s"]).await?;
    let whole = |status: &Value| status["check"]["keys"].as_u64() == Some(KEYS as u64);
    syncer
        .wait_status("a comparison of all", SOON, whole)
        .await?;
    meddle(&standby).await?;
    let found = |status: &Value| status["check"]["differed"].as_u64() > Some(0);
    syncer.wait_status("it is found", SOON, found).await?;
    let mended = |status: &Value| {
        whole(status) && status["check"]["differed"] == 0 && status["not_in_sync"].is_null()
    };
    syncer.wait_status("it is mended", SOON, mended).await?;
    let saved = std::fs::read_to_string(syncer.data_dir().join("stray-writes.jsonl"))?;
    ensure!(saved.lines().count() == 4, "{saved}");

    // If no instance is running, `check --repair` does the repair itself, including users and
    // roles.
    let mut client = primary.client().await?;
    client.role_add("reader").await?;
    let all = Permission::read("k/").with_prefix();
    client.role_grant_permission("reader", all).await?;
    client.user_add("alice", "a word", None).await?;
    client.user_grant_role("alice", "reader").await?;
    let index = primary.status(0).await?.raft_index();
    syncer
        .wait_status("all of it", SOON, |status| {
            status["raft"]["durable"].as_u64() >= Some(index)
        })
        .await?;
    syncer.terminate()?;
    syncer.wait_exit(SOON).await?;
    let mut meddler = meddle(&standby).await?;
    meddler
        .role_grant_permission("reader", Permission::write("x"))
        .await?;
    meddler.user_add("mallory", "a word", None).await?;
    meddler
        .delete(
            "copy/001",
            Some(etcd_client::DeleteOptions::new().with_prefix()),
        )
        .await?;
    let (code, report) = check(&primary, &standby, &["--repair"]).await?;
    ensure!(code == Some(0), "{report}");
    let repaired = &report["repaired"];
    ensure!(
        repaired["differences"]["missing"]["count"] == 101,
        "{report}"
    );
    let users = repaired["users"].as_array().context("a list")?;
    ensure!(users.len() == 2, "{report}");
    syncer.respawn()?;
    syncer
        .wait_status("it goes on", SOON, |status| status["phase"] == "streaming")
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
    ensure!(!places.is_empty(), "it is not there");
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
            client
                .put(format!("k/{number}"), "as it should be", None)
                .await?;
        }
        let urls = cluster.endpoints();
        let args = ["--members", "--json", "--primary-endpoints", &urls];
        let same = command("check", &cluster, &args).await?;
        ensure!(same.status.success(), "{same:?}");

        let off = (cluster.leader().await? + 1) % 3;
        cluster.stop(off).await?;
        damage(&cluster, off, b"as it should be", b"as it should bE")?;
        cluster.restart(off).await?;
        let found = command("check", &cluster, &args).await?;
        ensure!(found.status.code() == Some(1), "{found:?}");
        let report: Value = serde_json::from_slice(&found.stdout)?;
        let status = cluster.status(off).await?;
        let id = status.header().context("a header")?.member_id();
        let expected = serde_json::json!({"off": [format!("{id:x}")]});
        ensure!(report["verdict"] == expected, "{report}");
    }
    Ok(())
}
