//! Tests that the cost of a request and the pause of a move do not grow with the database, and that
//! a move does not fill the standby.

use std::ops::Range;

use anyhow::{Context as _, Result, ensure};
use etcd_client::{CompactionOptions, GetOptions};
use etcd_syncer_harness::{
    Cluster, ClusterBuilder, PATIENCE, Pair, STREAM, Source, Syncer, Version, as_strs,
    at_one_revision, attach_within, clusters, command, error_id, eventually, fill, primary_args,
    run_until_step, seed, standby,
};
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_replica::{
    ClientImpact, LeaseSignal, LedgerParts, RevisionScan, client_impact, read_recorded_state,
    scan_revisions,
};
use serde_json::Value;

use super::mvcc_history::wait_signal;

const KEYS: u64 = 25_000;
const SENT: &str = "etcd_network_client_grpc_sent_bytes_total";

fn logging_requests() -> ClusterBuilder {
    let cluster = Cluster::builder(Version::V3_6).log_level("warn");
    cluster.extra_args(["--warning-apply-duration", "1ns"])
}

/// The logged requests that make a member walk all keys of `fill`.
fn spanning_requests(cluster: &Cluster) -> Result<Vec<String>> {
    let spans_all = |line: &&str| {
        let range = line.split_once(r#"\" range_end:\""#).and_then(|(before, after)| {
            let start = before.rsplit_once(r#"key:\""#)?.1;
            Some((start, after.split_once(r#"\""#)?.0))
        });
        range.is_some_and(|(start, end)| start < "k/01" && (end == r"\\000" || end > "k/ff"))
    };
    let log = cluster.member_logs(0)?;
    Ok(log.lines().filter(spans_all).map(str::to_owned).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_walks_all_keys_while_clients_write() -> Result<()> {
    for source in [Source::Raft, Source::Watch] {
        let (primary, standby) = clusters(logging_requests(), logging_requests()).await?;
        fill(&primary, KEYS, |_| (1, 0)).await?;
        let before_start = spanning_requests(&primary);
        let checked = primary_args(&primary)?;
        let builder = Syncer::builder(&primary, &standby)?.source(source);
        let builder = builder.args(&checked).args(["--check-every=1s"]);
        let (syncer, _) = Box::pin(attach_within(&primary, builder, PATIENCE)).await?;
        let mut pair = Pair { syncer, primary, standby };
        pair.wait_in_sync().await?;
        // The first start has checked that the whole standby is empty.
        let earlier = [before_start, spanning_requests(&pair.standby)];
        let is_audited = |status: &Value| status["check"]["keys"] == KEYS;
        pair.syncer.wait_status("an audit", PATIENCE, is_audited).await?;
        for more in [&[][..], &["--quick"]] {
            let args = [&as_strs(&checked), more].concat();
            command("check", &pair.standby, &args).await?.assert_success()?;
        }
        pair.run_move("switch", &["--dry-run"]).await?;
        for (cluster, earlier) in [&pair.primary, &pair.standby].into_iter().zip(earlier) {
            let mut new = spanning_requests(cluster)?.split_off(earlier?.len());
            // etcd rejects this probe of the permissions without reading a key.
            new.retain(|line| !line.contains("is a future revision"));
            ensure!(new.is_empty(), "{source:?}: {new:?}");
        }
        // Proves that the log would have shown such a request.
        let earlier = spanning_requests(&pair.primary)?.len();
        eventually("the request is logged", PATIENCE, async || {
            let all = GetOptions::new().with_from_key().with_count_only();
            pair.primary.client().await?.get("\0", Some(all)).await?;
            ensure!(spanning_requests(&pair.primary)?.len() > earlier);
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_does_not_walk_the_keys_of_residents() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, logging_requests()).await?;
    fill(&standby, KEYS, |_| (100, 0)).await?;
    let mut client = primary.client().await?;
    client.put("tenant/key", "", None).await?;
    client.user_add("tenant", "password", None).await?;
    let earlier = spanning_requests(&standby)?;
    let tenant = vec!["--include-prefix=tenant/".into(), "--users=all".into()];
    let scope = [primary_args(&primary)?, tenant].concat();
    let args = [as_strs(&scope), vec!["--source=watch", "--dry-run"]].concat();
    let output = command("attach", &standby, &args).await?;
    let checks = output.printed();
    ensure!(checks.contains("history"), "{checks}");
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Raft);
    let _syncer = Box::pin(attach_within(&primary, builder.args(&scope), PATIENCE)).await?;
    eventually("the user is replicated", PATIENCE, async || {
        standby.client().await?.user_get("tenant").await?;
        Ok(())
    })
    .await?;
    let new = spanning_requests(&standby)?.split_off(earlier.len());
    ensure!(new.is_empty(), "{new:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_reads_little_while_clients_wait() -> Result<()> {
    let (primary, mut standby) = clusters(Version::V3_6, Version::V3_6).await?;
    fill(&primary, KEYS, |_| (1, 0)).await?;
    seed(&primary, &mut standby, &[]).await?;
    // The freeze causes the instance's first write, which also records the primary's version.
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Raft);
    let (syncer, _) = Box::pin(attach_within(&primary, builder, PATIENCE)).await?;
    let mut pair = Pair { syncer, primary, standby };
    pair.wait_in_sync().await?;
    let sent = || pair.standby.metric(0, SENT);
    let args = pair.move_args(&[])?;
    let args = as_strs(&args);
    // The forecast's seconds include a measured round trip, so only its keys are exact.
    let forecast = pair.run_move("switch", &["--dry-run"]).await?;
    let puts = &forecast["repeated_puts"];
    ensure!(puts["leased_keys"] == 0 && puts["merged_keys"] == 0, "{forecast}");
    let at_start = sent().await?;
    let switch = run_until_step("switch", &pair.standby, &args, "primary-frozen").await?;
    let at_freeze = sent().await?;
    let output = switch.finish().await?;
    let stderr = &output.stderr;
    ensure!(output.is_success() && stderr.contains("corrected keys with 0 puts"), "{stderr}");
    let before = at_freeze - at_start;
    let during = sent().await? - at_freeze;
    ensure!(during < before / 4.0, "{before} bytes, then {during}");
    Ok(())
}

/// What a switchover would find now, with the bytes that the standby sent for it.
async fn scan_again(pair: &Pair, scan: &RevisionScan) -> Result<(ClientImpact, f64)> {
    let mut standby = standby(pair.standby.client_endpoints(), AuthSession::new(None));
    let recorded = read_recorded_state(&mut standby, STREAM, LedgerParts::Everything).await?;
    let before = pair.standby.metric(0, SENT).await?;
    scan_revisions(&mut standby, STREAM, &recorded, scan).await?;
    let sent = pair.standby.metric(0, SENT).await? - before;
    let impact = client_impact(&mut standby, STREAM, &recorded, scan).await?;
    Ok((impact, sent))
}

/// Writes `keys` while no instance runs, in a backlog that is long enough to be merged.
async fn merge(pair: &mut Pair, keys: Range<u64>) -> Result<()> {
    pair.syncer.terminate()?;
    pair.syncer.wait_exit(PATIENCE).await?;
    let mut client = pair.primary.client().await?;
    for key in keys {
        client.put(format!("merged/{key}"), "", None).await?;
    }
    for _ in 0..600 {
        client.put("filler", "", None).await?;
    }
    pair.syncer.respawn()?;
    pair.wait_same().await?;
    let primary = client;
    let standby = pair.standby.client().await?;
    at_one_revision(&primary, &standby, PATIENCE).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_merge_only_the_first_scan_reads_all_keys() -> Result<()> {
    let (primary, mut standby) = clusters(Version::V3_6, Version::V3_6).await?;
    fill(&primary, KEYS, |_| (1, 0)).await?;
    seed(&primary, &mut standby, &[]).await?;
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Raft);
    let builder = builder.args(primary_args(&primary)?).args(["--exact-replay-max=0s"]);
    let (syncer, _) = Box::pin(attach_within(&primary, builder, PATIENCE)).await?;
    let mut pair = Pair { syncer, primary, standby };
    Box::pin(merge(&mut pair, 0..20)).await?;
    let scan = RevisionScan::default();
    let (first, all) = scan_again(&pair, &scan).await?;
    ensure!(first.keys.rewritten.len() > 10, "{first:?}");
    let distinct = |keys: &[_]| std::collections::BTreeSet::from_iter(keys).len();
    let assert_current = async |pair: &Pair, sent_max: f64| -> Result<usize> {
        let (updated, sent) = scan_again(pair, &scan).await?;
        let (fresh, _) = scan_again(pair, &RevisionScan::default()).await?;
        ensure!(updated == fresh && sent < sent_max, "{updated:?}, {fresh:?}, {sent}");
        Ok(distinct(&fresh.keys.rewritten))
    };

    Box::pin(merge(&mut pair, 10..40)).await?;
    let merged = assert_current(&pair, all / 10.0).await?;
    ensure!(merged > distinct(&first.keys.rewritten));
    let mut client = pair.primary.client().await?;
    client.put("merged/5", "exact", None).await?;
    client.delete("merged/6", None).await?;
    pair.wait_same().await?;
    ensure!(assert_current(&pair, all / 10.0).await? <= merged - 2);
    // The ledger does not show a repair, which gives this key a later create revision.
    let (before, _) = scan_again(&pair, &scan).await?;
    pair.standby.client().await?.delete("merged/30", None).await?;
    pair.wait_same().await?;
    assert_current(&pair, f64::MAX).await?;
    ensure!(scan_again(&pair, &scan).await?.0.keys.differences != before.keys.differences);

    let args = pair.move_args(&["--accept-inexact-keys"])?;
    let args = as_strs(&args);
    let switch = run_until_step("switch", &pair.standby, &args, "primary-frozen").await?;
    let at_freeze = pair.standby.metric(0, SENT).await?;
    let output = switch.finish().await?;
    let stderr = &output.stderr;
    let during = pair.standby.metric(0, SENT).await? - at_freeze;
    ensure!(output.is_success() && during < all / 4.0, "{during} bytes: {stderr}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_primary_of_3_5_is_switched_over_as_advised() -> Result<()> {
    let small = Cluster::builder(Version::V3_5).extra_args(["--quota-backend-bytes=1000000"]);
    let pair = Pair::builder(small, Version::V3_5).with_primary_endpoints();
    let mut pair = Box::pin(pair.start()).await?;
    let mut client = pair.primary.client().await?;
    eventually("the primary is full", PATIENCE, async || {
        ensure!(client.put("a", vec![0; 100_000], None).await.is_err());
        Ok(())
    })
    .await?;
    pair.wait_in_sync().await?;
    let stderr = pair.try_move("switch", &[]).await?.stderr;
    ensure!(error_id(&stderr) == Some("primary-out-of-space"), "{stderr}");

    pair.primary.add_arg("--quota-backend-bytes=100000000");
    pair.primary.stop(0).await?;
    pair.primary.spawn(0)?;
    eventually("the alarm is cleared", PATIENCE, async || {
        pair.primary.etcdctl(&["alarm", "disarm"]).await?;
        Ok(client.put("a", vec![1; 100_000], None).await?)
    })
    .await?;
    pair.wait_in_sync().await?;
    pair.run_move("switch", &[]).await.map(drop)
}

/// A standby of 3.5 exports its quota only as a metric.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_that_may_fill_the_standby_is_refused() -> Result<()> {
    for version in [Version::V3_5, Version::V3_6] {
        let standby = Cluster::builder(version).extra_args(["--quota-backend-bytes=9000000"]);
        let mut pair = Box::pin(Pair::builder(version, standby).key("first", "").start()).await?;
        let mut client = pair.primary.client().await?;
        let lease = client.lease_grant(3_600, None).await?.id();
        fill(&pair.primary, 3_000, |_| (1_500, lease)).await?;
        pair.wait_same().await?;
        let refused = pair.try_move("switch", &[]).await?;
        let stderr = refused.stderr;
        ensure!(error_id(&stderr) == Some("standby-too-small"), "{stderr}");
        client.put("writable", "", None).await?;
        let forecast = pair.run_move("promote", &["--force", "--dry-run"]).await?;
        ensure!(forecast["caveats"][0]["subject"] == "space", "{forecast}");

        let (_, hint) = stderr.split_once("--quota-backend-bytes=").context("no hint")?;
        let quota = hint.split_whitespace().next().context("no quota")?;
        pair.standby.add_arg(&format!("--quota-backend-bytes={quota}"));
        pair.standby.stop(0).await?;
        pair.standby.restart(0).await?;
        pair.wait_same().await?;
        let args = pair.move_args(&[])?;
        let args = as_strs(&args);
        drop(run_until_step("switch", &pair.standby, &args, "keys-attached").await?);
        let mut standby = pair.standby.client().await?;
        let mut version = async || -> Result<i64> {
            let first = standby.get("k/00000000", None).await?;
            Ok(first.kvs().first().context("no key")?.version())
        };
        let attached = version().await?;
        pair.run_move("switch", &[]).await?;
        ensure!(version().await? == attached, "the keys were stored again");
        pair.standby.client().await?.put("open", "", None).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_compaction_of_a_failover_does_not_fill_the_standby() -> Result<()> {
    let standby = Cluster::builder(Version::V3_6).extra_args(["--quota-backend-bytes=16000000"]);
    let mut pair = Box::pin(Pair::builder(Version::V3_6, standby).seeded().start()).await?;
    pair.wait_in_sync().await?;
    let mut client = pair.primary.client().await?;
    for number in 0..90 {
        client.put(format!("large/{number}"), vec![number; 100_000], None).await?;
    }
    pair.wait_same().await?;
    pair.primary.kill(0)?;
    pair.run_move("promote", &["--force"]).await?;
    let mut client = pair.standby.client().await?;
    let written = client.put("open", "", None).await?;
    let revision = written.header().context("no header")?.revision();
    // This waits for the earlier compactions.
    client.compact(revision, Some(CompactionOptions::new().with_physical())).await?;
    client.put("large", vec![0; 1_000_000], None).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_warns_before_a_promotion_would_fill_the_standby() -> Result<()> {
    let standby = Cluster::builder(Version::V3_6).extra_args(["--quota-backend-bytes=12000000"]);
    let mut pair = Pair::start(Version::V3_6, standby).await?;
    let has_space = |status: &Value| status["standby_space"]["quota_bytes"] == 12_000_000;
    let status = pair.syncer.wait_status("the quota", PATIENCE, has_space);
    ensure!(status.await?["standby_space"]["warning"].is_null());
    let mut client = pair.primary.client().await?;
    let lease = client.lease_grant(3_600, None).await?.id();
    fill(&pair.primary, 3_000, |_| (1_500, lease)).await?;
    pair.wait_same().await?;
    // A new process polls at once.
    pair.syncer.terminate()?;
    pair.syncer.wait_exit(PATIENCE).await?;
    pair.syncer.respawn()?;
    let logged = pair.syncer.wait_logged("standby-space-low").await?;
    ensure!(logged.contains("3000 leased keys"), "{logged}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_standby_drops_a_large_first_copy_from_its_raft_log() -> Result<()> {
    let keeping = |entries| {
        let cluster = Cluster::builder(Version::V3_6).snapshot_count(entries);
        cluster.catch_up_entries(entries / 2)
    };
    let (primary, standby) = clusters(keeping(10), keeping(1_000)).await?;
    fill(&primary, 9_000, |_| (8_000, 0)).await?;
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Raft);
    let (syncer, _) = Box::pin(attach_within(&primary, builder, PATIENCE)).await?;
    syncer.wait_logged("standby-log-flushed").await?;
    let index = standby.status(0).await?.raft_index();
    ensure!(index > 1_500, "{index}");
    Ok(())
}

/// A lease grant creates no revision, so the instance of an aligned standby defers it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_keeps_a_lease_that_has_no_key_yet() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).source(Source::Raft);
    let mut pair = pair.seeded().start().await?;
    pair.wait_same().await?;
    let mut client = pair.primary.client().await?;
    let lease = client.lease_grant(999, None).await?.id();
    let index = pair.primary.status(0).await?.raft_index();
    let is_covered = |status: &Value| status["raft"]["covered"].as_u64() >= Some(index);
    pair.syncer.wait_status("the grant", PATIENCE, is_covered).await?;
    pair.primary.kill(0)?;
    pair.run_move("promote", &[]).await?;
    let mut standby = pair.standby.client().await?;
    ensure!(standby.lease_time_to_live(lease, None).await?.ttl() > 0);
    Ok(())
}

/// `promote` skips its wait for the instance when it sees this signal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_signals_that_it_has_written_everything_of_a_lost_primary() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).source(Source::Raft);
    let mut pair = pair.start().await?;
    pair.wait_same().await?;
    let mut standby = pair.standby.client().await?;
    let mut is_drained = async || -> Result<bool> {
        let lease = standby.lease_time_to_live(LeaseSignal::Drained.lease("test").0, None);
        Ok(lease.await?.ttl() >= 0)
    };
    pair.primary.pause(0)?;
    wait_signal(&pair.standby, LeaseSignal::Drained).await?;
    ensure!(is_drained().await?);
    // The instance lowers the old signal only now. It must not count as the new contact below.
    eventually("the contact is no longer signalled", PATIENCE, async || {
        let contact = LeaseSignal::LeaderContact.lease("test").0;
        let mut standby = pair.standby.client().await?;
        ensure!(standby.lease_time_to_live(contact, None).await?.ttl() < 0);
        Ok(())
    })
    .await?;
    pair.primary.resume(0)?;
    wait_signal(&pair.standby, LeaseSignal::LeaderContact).await?;
    ensure!(!is_drained().await?);
    Ok(())
}
