//! Tests `run --source watch`: replicating, resuming after an outage, and changing the source. The
//! submodules cover locks, proxies, permissions, snapshots, and the operator's commands.

mod caveats;
mod instances;
mod many_streams;
mod permissions;
mod proxies;
mod rollback;
mod snapshots;
mod stale_recovery;
mod subcommands;

use anyhow::{Context, Result, ensure};
use etcd_client::{Txn, TxnOp};
use etcd_syncer_harness::{
    Cluster, PATIENCE, Pair, Source, Syncer, Version, Workload, assert_aligned, attach_both,
    clusters, command, on, put_last, read_keys, seed, wait_in_sync, wait_phase, wait_same,
    wait_same_keys_and_values,
};
use serde_json::Value;

/// Starts a pair with the watch source, and waits until the standby is in sync.
async fn watching_pair(primary: Version, args: &[&str]) -> Result<Pair> {
    let builder = Pair::builder(primary, Version::V3_7).source(Source::Watch);
    let mut pair = builder.args(args).start().await?;
    pair.wait_in_sync().await?;
    Ok(pair)
}

/// Starts an instance with the watch source, and waits until the standby is in sync.
async fn watching(primary: &Cluster, standby: &Cluster, args: &[&str]) -> Result<Syncer> {
    let mut syncer = Syncer::builder(primary, standby)?.source(Source::Watch).args(args).spawn()?;
    wait_in_sync(&mut syncer, primary).await?;
    Ok(syncer)
}

/// Runs a workload that ends with a put, so that no lease stays buffered until the next revision.
async fn run_workload(primary: &Cluster, seed: u64) -> Result<()> {
    Workload::new(seed).operations(150).run(primary).await?;
    put_last(&primary.client().await?).await
}

/// Puts `values` values of `bytes` each.
async fn fill(primary: &Cluster, values: usize, bytes: usize) -> Result<()> {
    let mut client = primary.client().await?;
    for number in 0..values {
        let key = format!("large/{number}");
        client.put(key, vec![0; bytes], None).await?;
    }
    Ok(())
}

/// Waits until the stream halts, and checks the identifier of the reason.
async fn wait_halted(syncer: &mut Syncer, id: &str) -> Result<()> {
    let is_halted = |status: &Value| status["phase"] == "halted";
    let status = syncer.wait_status(id, PATIENCE, is_halted).await?;
    ensure!(status["halted"]["id"] == id, "not {id}: {status}");
    Ok(())
}

/// The primary's revision and the replicated one, from the source's evidence in `/status`.
fn head_and_replicated(status: &Value) -> Vec<i64> {
    let evidence = status["source"]["evidence"].as_str().unwrap_or_default();
    let numbers = evidence.split(|letter: char| !letter.is_ascii_digit());
    numbers.filter_map(|number| number.parse().ok()).collect()
}

async fn compact(primary: &Cluster) -> Result<i64> {
    let mut client = primary.client().await?;
    let (revision, _) = read_keys(&client).await?;
    client.compact(revision, None).await?;
    Ok(revision)
}

fn endpoints(primary: &Cluster) -> String {
    format!("--primary-endpoints={}", primary.endpoints())
}

async fn comparisons(syncer: &mut Syncer, primary: &Cluster) -> Result<Value> {
    Ok(wait_in_sync(syncer, primary).await?["source"]["figures"]["comparisons"].take())
}

/// Runs a subcommand. Returns whether it succeeded, and its output joined into one line.
async fn run_subcommand(
    subcommand: &str,
    standby: &Cluster,
    args: &[&str],
) -> Result<(bool, String)> {
    let output = command(subcommand, standby, args).await?;
    let text = output.printed();
    Ok((output.is_success(), text.split_whitespace().collect::<Vec<_>>().join(" ")))
}

/// Runs `attach`. Returns whether it succeeded, and its check named `what` with this outcome.
async fn attach_check(
    standby: &Cluster,
    args: &[&str],
    (what, outcome): (&str, &str),
) -> Result<(bool, String)> {
    let output = command("attach", standby, &[args, &["--json"]].concat()).await?;
    let report = output.json()?;
    let mut checks = report["checks"].as_array().into_iter().flatten();
    let check = checks.find(|check| check["what"] == what && check["outcome"] == outcome);
    let check = check.with_context(|| format!("no {outcome} for {what}: {report}"))?;
    Ok((output.is_success(), check.to_string()))
}

/// Above 100,000 missing keys, the instance copies the primary instead of watching it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_keys_in_few_revisions_are_copied() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_7).await?;
    let mut client = primary.client().await?;
    for txn in 0..801 {
        let puts = (0..125).map(|put| TxnOp::put(format!("{txn}/{put}"), "", None));
        client.txn(Txn::new().and_then(Vec::from_iter(puts))).await?;
    }
    let mut syncer = watching(&primary, &standby, &[]).await?;
    let status = wait_in_sync(&mut syncer, &primary).await?;
    assert_eq!(status["source"]["figures"]["comparisons"], 1);
    assert_eq!(status["primary_state"]["keys"], 801 * 125);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_resumes_from_events_or_from_a_full_copy() -> Result<()> {
    on(&[Version::V3_4], async |version| {
        Box::pin(resume_after_outages(version, Version::V3_7)).await
    })
    .await
}

pub(super) async fn resume_after_outages(from: Version, to: Version) -> Result<()> {
    let (primary, mut standby) = clusters(from, to).await?;
    run_workload(&primary, 1).await?;
    seed(&primary, &mut standby, &["--source=watch"]).await?;
    let mut syncer = watching(&primary, &standby, &[]).await?;
    run_workload(&primary, 2).await?;
    for (limit, compared) in [(10_000, 0), (10, 1)] {
        syncer.kill()?;
        run_workload(&primary, limit).await?;
        syncer.respawn_with([format!("--watch-catch-up-max={limit}")])?;
        assert_eq!(comparisons(&mut syncer, &primary).await?, compared);
        assert_aligned(&primary, &standby).await?;
    }
    // A compaction at the checkpoint's revision drops only replicated events. One at the next
    // revision drops unreplicated events, and forces a comparison.
    for (is_replicated, compared) in [(true, 0), (false, 1)] {
        if !is_replicated {
            syncer.kill()?;
        }
        primary.client().await?.delete("last", None).await?;
        if is_replicated {
            wait_in_sync(&mut syncer, &primary).await?;
        }
        let compacted = compact(&primary).await?;
        syncer.respawn_with::<&str>([])?;
        assert_eq!(comparisons(&mut syncer, &primary).await?, compared);
        wait_same(&primary, &standby, PATIENCE).await?;
        let status = wait_in_sync(&mut syncer, &primary).await?;
        assert_eq!(status["revision"]["primary_compact"], compacted);
    }
    Ok(())
}

/// Unlike a kill, a clean exit releases the lock for the next start.
async fn stop_if_running(syncer: &mut Syncer) -> Result<()> {
    if syncer.exit_status()?.is_none() {
        syncer.terminate()?;
        syncer.wait_exit(PATIENCE).await?;
    }
    Ok(())
}

/// Restores the primary with `args`, and makes `writes` writes. The stream must halt with `id`, and
/// leave the standby unmodified until it is allowed to copy the new history.
async fn halts_after_restore(args: &[&str], writes: usize, id: &str) -> Result<()> {
    let Pair { mut syncer, mut primary, standby } = watching_pair(Version::V3_6, &[]).await?;
    let backup = tempfile::NamedTempFile::new()?;
    primary.save(0, backup.path()).await?;
    primary.client().await?.put("only here", "", None).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    syncer.kill()?;
    primary.restore_with(backup.path(), args).await?;
    let mut client = primary.client().await?;
    for _ in 0..writes {
        put_last(&client).await?;
        // Entries without a revision lengthen the raft log, which hides the restore.
        client.lease_grant(600, None).await?;
    }
    for id in [id, "history-detected-earlier"] {
        stop_if_running(&mut syncer).await?;
        syncer.respawn()?;
        wait_halted(&mut syncer, id).await?;
    }
    let urls = endpoints(&primary);
    let (is_equal, text) = run_subcommand("check", &standby, &[&urls]).await?;
    ensure!(!is_equal && text.contains("etcd-syncer resync"), "{text}");
    let (is_ready, text) = run_subcommand("switch", &standby, &["--dry-run", &urls]).await?;
    ensure!(!is_ready && text.contains("a different history"), "{text}");
    let kept = standby.client().await?.get("only here", None).await?;
    assert_eq!(kept.count(), 1);
    stop_if_running(&mut syncer).await?;
    syncer.respawn_with(["--on-new-history=copy", "--revisions=any"])?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_primary_with_other_events_halts_the_watch() -> Result<()> {
    Box::pin(halts_after_restore(&[], 5, "history-other-events")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_primary_with_a_lower_revision_halts_the_watch() -> Result<()> {
    Box::pin(halts_after_restore(&[], 0, "history-lower-revision")).await
}

/// After a restore with a bumped revision, no key of the primary contradicts the standby.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_primary_with_a_bumped_revision_halts_the_watch() -> Result<()> {
    let bump = ["--bump-revision=1000000", "--mark-compacted"];
    Box::pin(halts_after_restore(&bump, 0, "history-log-too-short")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_instance_takes_over() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_5, Version::V3_7).await?;
    let instance = || anyhow::Ok(Syncer::builder(&primary, &standby)?.source(Source::Watch));
    let [mut first, mut second] = attach_both(&primary, [instance()?, instance()?]).await?;
    wait_in_sync(&mut first, &primary).await?;
    first.pause()?;
    run_workload(&primary, 1).await?;
    wait_in_sync(&mut second, &primary).await?;
    first.resume()?;
    wait_phase(&mut first, "waiting").await?;
    second.kill()?;
    put_last(&primary.client().await?).await?;
    wait_in_sync(&mut first, &primary).await?;
    wait_same(&primary, &standby, PATIENCE).await
}

/// The member names and a key imitate k3s, and the test promotes the learner as k3s does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn k3s_is_recognised_and_its_stream_changes_the_source() -> Result<()> {
    let k3s = Cluster::builder(Version::V3_6).name_suffix("-3f9a01bc");
    let (primary, mut standby) = clusters(k3s, Version::V3_6).await?;
    primary.client().await?.put("k3s/apiaddresses", "[]", None).await?;
    seed(&primary, &mut standby, &[]).await?;
    let urls = endpoints(&primary);
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Raft).args([&urls]);
    let peer_url = builder.peer_url();
    let peers = primary.peer_urls().join(",");
    let args = [
        "--yes",
        &urls,
        "--primary-peer-urls",
        &peers,
        "--listen-peer-url",
        &peer_url,
        "--advertise-peer-url",
        &peer_url,
    ];
    let (is_attached, check) = attach_check(&standby, &args, ("learner", "error")).await?;
    ensure!(!is_attached && check.contains("--source watch"), "{check}");

    let learner = primary.add_learner(&peer_url).await?;
    let mut syncer = builder.spawn()?;
    run_workload(&primary, 1).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    primary.promote(learner).await?;
    assert_eq!(syncer.wait_exit(PATIENCE).await?, Some(17));
    let (is_ready, text) = run_subcommand("attach", &standby, &["--source=watch", &urls]).await?;
    ensure!(is_ready, "{text}");
    syncer.respawn_with(["--source=watch", &urls])?;
    // The voter's last entries may have put the standby ahead. These puts let the primary catch up.
    for _ in 0..10 {
        put_last(&primary.client().await?).await?;
    }
    primary.client().await?.delete("last", None).await?;
    run_workload(&primary, 2).await?;
    assert_eq!(comparisons(&mut syncer, &primary).await?, 0);
    assert_aligned(&primary, &standby).await?;

    syncer.kill()?;
    run_workload(&primary, 3).await?;
    primary.add_learner(&peer_url).await?;
    syncer.respawn_with([&urls])?;
    wait_in_sync(&mut syncer, &primary).await?;
    run_workload(&primary, 4).await?;
    assert_aligned(&primary, &standby).await
}
