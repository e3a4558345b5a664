//! Tests `run --source watch`: replicating, resuming after an outage, and changing the source. The
//! submodules cover locks, proxies, permissions, snapshots, and the operator's commands.

mod caveats;
mod instances;
mod many_streams;
mod permissions;
mod proxies;
mod snapshots;
mod stale_recovery;
mod subcommands;

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::{Txn, TxnOp};
use serde_json::Value;

use crate::harness::{
    Cluster, Source, Syncer, Version, Workload, assert_aligned, attach_both, command, eventually,
    on, put_last, read_keys, seed, wait_in_sync, wait_phase, wait_same, wait_same_keys_and_values,
};

const SOON: Duration = Duration::from_secs(60);

async fn clusters(from: Version) -> Result<(Cluster, Cluster)> {
    let start = |version| Cluster::builder(version).start();
    tokio::try_join!(start(from), start(Version::V3_7))
}

async fn watching(primary: &Cluster, standby: &Cluster, args: &[&str]) -> Result<Syncer> {
    let mut syncer = Syncer::builder(primary, standby)?
        .source(Source::Watch)
        .args(args)
        .spawn()?;
    wait_in_sync(&mut syncer, primary).await?;
    Ok(syncer)
}

/// Runs a workload that ends with a put, so that no lease stays buffered until the next revision.
async fn run_workload(primary: &Cluster, seed: u64) -> Result<()> {
    Workload::new(seed).operations(150).run(primary).await?;
    put_last(&primary.client().await?).await
}

/// Puts `values` values of 500 kB each.
async fn fill(primary: &Cluster, values: usize) -> Result<()> {
    let mut client = primary.client().await?;
    for number in 0..values {
        client
            .put(format!("large/{number}"), vec![0; 500_000], None)
            .await?;
    }
    Ok(())
}

async fn wait_logged(syncer: &Syncer, text: &str) -> Result<()> {
    eventually(text, SOON, async || {
        let log = syncer.log()?;
        ensure!(log.contains(text), "{log}");
        Ok(())
    })
    .await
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
async fn run_subcommand(verb: &str, standby: &Cluster, args: &[&str]) -> Result<(bool, String)> {
    let output = command(verb, standby, args).await?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    Ok((
        output.status.success(),
        text.split_whitespace().collect::<Vec<_>>().join(" "),
    ))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_keys_in_few_revisions_are_copied() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6).await?;
    let mut client = primary.client().await?;
    for txn in 0..801 {
        let puts = (0..125).map(|put| TxnOp::put(format!("{txn}/{put}"), "", None));
        client
            .txn(Txn::new().and_then(Vec::from_iter(puts)))
            .await?;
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
        let (primary, mut standby) = clusters(version).await?;
        run_workload(&primary, 1).await?;
        seed(&primary, &mut standby, &["--source=watch"]).await?;
        let mut syncer = watching(&primary, &standby, &[]).await?;
        run_workload(&primary, 2).await?;
        for (most, compared) in [(10_000, 0), (10, 1)] {
            syncer.kill()?;
            run_workload(&primary, most).await?;
            syncer.respawn_with([format!("--watch-catch-up-max={most}")])?;
            assert_eq!(comparisons(&mut syncer, &primary).await?, compared);
            assert_aligned(&primary, &standby).await?;
        }
        // A compaction at the checkpoint's revision drops only replicated events. One at the next
        // revision drops unreplicated events, and forces a comparison.
        for (is_held, compared) in [(true, 0), (false, 1)] {
            if !is_held {
                syncer.kill()?;
            }
            primary.client().await?.delete("last", None).await?;
            if is_held {
                wait_in_sync(&mut syncer, &primary).await?;
            }
            let compacted = compact(&primary).await?;
            syncer.respawn_with::<&str>([])?;
            assert_eq!(comparisons(&mut syncer, &primary).await?, compared);
            wait_same(&primary, &standby, SOON).await?;
            let status = wait_in_sync(&mut syncer, &primary).await?;
            assert_eq!(status["revision"]["primary_compact"], compacted);
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_primary_halts_the_watch_without_modifying_the_standby() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6).await?;
    let mut syncer = watching(&primary, &standby, &[]).await?;
    let backup = tempfile::NamedTempFile::new()?;
    primary.save(0, backup.path()).await?;
    // After a restore with a bumped revision, no key of the primary contradicts the standby.
    let bump: &[&str] = &["--bump-revision=1000000", "--mark-compacted"];
    for (writes, args, why) in [
        (5, &[][..], "has different events"),
        (0, &[], "the primary is at revision 1"),
        (0, bump, "log is too short"),
    ] {
        primary.client().await?.put("only here", "", None).await?;
        wait_in_sync(&mut syncer, &primary).await?;
        syncer.kill()?;
        primary.restore_with(backup.path(), args).await?;
        let mut client = primary.client().await?;
        for _ in 0..writes {
            put_last(&client).await?;
            // Entries without a revision lengthen the raft log, which hides that it is new.
            client.lease_grant(600, None).await?;
        }
        for why in [why, "an earlier run detected"] {
            syncer.respawn_with::<&str>([])?;
            wait_phase(&mut syncer, "halted").await?;
            ensure!(syncer.log()?.contains(why), "{}", syncer.log()?);
        }
        for args in [&["check"][..], &["switch", "--dry-run"]] {
            let urls = endpoints(&primary);
            let (is_done, text) =
                run_subcommand(args[0], &standby, &[&args[1..], &[&urls]].concat()).await?;
            ensure!(!is_done && text.contains("a different history"), "{text}");
        }
        assert_eq!(
            standby
                .client()
                .await?
                .get("only here", None)
                .await?
                .count(),
            1
        );
        syncer.respawn_with(["--on-new-history=copy", "--revisions=any"])?;
        wait_same_keys_and_values(&primary, &standby, SOON).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_instance_takes_over() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_5).await?;
    let replica = || {
        anyhow::Ok(
            Syncer::builder(&primary, &standby)?
                .source(Source::Watch)
                .args(["--lock-ttl=3s"]),
        )
    };
    let [mut first, mut second] = attach_both(&primary, [replica()?, replica()?]).await?;
    wait_in_sync(&mut first, &primary).await?;
    first.pause()?;
    run_workload(&primary, 1).await?;
    wait_in_sync(&mut second, &primary).await?;
    first.resume()?;
    wait_phase(&mut first, "waiting").await?;
    second.kill()?;
    put_last(&primary.client().await?).await?;
    wait_in_sync(&mut first, &primary).await?;
    wait_same(&primary, &standby, SOON).await
}

/// The member names and a key imitate k3s, and the test promotes the learner as k3s does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn k3s_is_recognised_and_its_stream_changes_the_source() -> Result<()> {
    let builder = Cluster::builder(Version::V3_6);
    let (primary, mut standby) = tokio::try_join!(
        builder.clone().name_suffix("-3f9a01bc").start(),
        builder.start()
    )?;
    primary
        .client()
        .await?
        .put("k3s/apiaddresses", "[]", None)
        .await?;
    seed(&primary, &mut standby, &[]).await?;
    let urls = endpoints(&primary);
    let builder = Syncer::builder(&primary, &standby)?
        .source(Source::Raft)
        .args([&urls]);
    let (ours, peers) = (builder.peer_url(), primary.peer_urls().join(","));
    let args = [
        "--yes",
        &urls,
        "--primary-peer-urls",
        &peers,
        "--listen-peer-url",
        &ours,
        "--advertise-peer-url",
        &ours,
    ];
    let (is_attached, text) = run_subcommand("attach", &standby, &args).await?;
    ensure!(
        !is_attached && text.contains("use --source watch"),
        "{text}"
    );

    let learner = primary.add_learner(&ours).await?;
    let mut syncer = builder.spawn()?;
    run_workload(&primary, 1).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    primary.promote(learner).await?;
    assert_eq!(syncer.wait_exit(SOON).await?, Some(17));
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
    primary.add_learner(&ours).await?;
    syncer.respawn_with([&urls])?;
    wait_in_sync(&mut syncer, &primary).await?;
    run_workload(&primary, 4).await?;
    assert_aligned(&primary, &standby).await
}
