//! Tests the versions, mod revisions and order that clients find in keys after a move.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, GetOptions, LeaseGrantOptions, PutOptions, SortOrder, SortTarget};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::{
    Cluster, NamedSites, PATIENCE, Pair, Source, Version, as_strs, at_one_revision, attach,
    clusters, fill, read_keys,
};

/// Writes while the instance is stopped, and compacts both the log and the history. The standby
/// then gets the result from a snapshot, and pads the revisions, because its limit allows no more.
async fn merged(write: impl AsyncFnOnce(&mut Client) -> Result<()>) -> Result<Pair> {
    let primary = Cluster::builder(Version::V3_6).snapshot_count(20).catch_up_entries(5);
    let pair = Pair::builder(primary, Version::V3_6).source(Source::Raft).with_primary_endpoints();
    let pair = pair.key("other", "").key("compacted", "");
    let mut pair =
        Box::pin(pair.key("counter", "0").seeded().args(["--exact-replay-max=0s"]).start()).await?;
    pair.wait_in_sync().await?;
    pair.syncer.kill()?;
    let mut primary = pair.primary.client().await?;
    write(&mut primary).await?;
    put_times(&mut primary, "other", 0, 30).await?;
    compact(&mut primary).await?;
    pair.syncer.respawn()?;
    ensure!(!pair.wait_in_sync().await?["revision"]["merged"].is_null());
    at_one_revision(&primary, &pair.standby.client().await?, PATIENCE).await?;
    Ok(pair)
}

async fn put_times(client: &mut Client, key: &str, bytes: usize, times: u8) -> Result<()> {
    for number in 0..times {
        client.put(key, vec![number; bytes + 1], None).await?;
    }
    Ok(())
}

async fn compact(client: &mut Client) -> Result<()> {
    let put = client.put("compacted", "", None).await?;
    client.compact(put.header().context("no header")?.revision(), None).await?;
    Ok(())
}

async fn version(cluster: &Cluster, key: &str) -> Result<i64> {
    let found = cluster.client().await?.get(key, None).await?;
    Ok(found.kvs().first().context("no key")?.version())
}

async fn keys_by(cluster: &Cluster, prefix: &str, order: SortTarget) -> Result<Vec<String>> {
    let sorted = GetOptions::new().with_prefix().with_sort(order, SortOrder::Ascend);
    let found = cluster.client().await?.get(prefix, Some(sorted)).await?;
    found.kvs().iter().map(|kv| Ok(kv.key_str()?.to_owned())).collect()
}

/// Requires that a switchover and its dry run refuse for this reason, before any change.
async fn assert_refused(pair: &Pair, reason: &str) -> Result<()> {
    let (before, _) = read_keys(&pair.standby.client().await?).await?;
    for args in [&["--dry-run"][..], &[]] {
        let refusal = pair.try_move("switch", args).await?;
        refusal.assert_error(1, "keys-inexact")?;
        let words = Vec::from_iter(refusal.stderr.split_whitespace()).join(" ");
        ensure!(words.contains(reason), "{words}");
    }
    ensure!(read_keys(&pair.standby.client().await?).await?.0 == before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_gives_a_merged_key_its_version() -> Result<()> {
    let mut pair =
        Box::pin(merged(async |client| put_times(client, "counter", 0, 40).await)).await?;
    let mut primary = pair.primary.client().await?;
    put_times(&mut primary, "counter", 0, 6).await?;
    compact(&mut primary).await?;
    pair.wait_in_sync().await?;
    let report = pair.run_move("switch", &[]).await?;
    ensure!(report["clients"] == "same_but_keys", "{report}");
    ensure!(version(&pair.standby, "counter").await? == 47);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_that_stays_lower_must_be_accepted() -> Result<()> {
    let write = async |client: &mut Client| {
        for _ in 0..5 {
            put_times(client, "counter", 0, 250).await?;
        }
        Ok(())
    };
    let mut pair = Box::pin(merged(write)).await?;
    compact(&mut pair.primary.client().await?).await?;
    pair.wait_in_sync().await?;
    assert_refused(&pair, "a lower version for 3 keys").await?;
    pair.run_move("switch", &["--dry-run", "--clients-stopped"]).await?;
    let report = pair.run_move("switch", &["--accept-inexact-keys"]).await?;
    ensure!(report["clients"] == "merged", "{report}");
    ensure!(report["repeated_puts"]["lower_versions"] == 3, "{report}");
    ensure!(version(&pair.standby, "counter").await? < 10);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_earlier_create_revision_must_be_accepted() -> Result<()> {
    let change_owner = async |client: &mut Client| {
        for _ in 0..10 {
            client.delete("owner", None).await?;
            client.put("owner", "", None).await?;
        }
        Ok(())
    };
    let pair = Box::pin(merged(change_owner)).await?;
    assert_refused(&pair, "an earlier create revision for 1 key").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leased_keys_keep_their_order_whatever_they_are_called() -> Result<()> {
    for is_ordered in [false, true] {
        let pair = Pair::builder(Version::V3_6, Version::V3_6).key("first", "").seeded();
        let pair = if is_ordered { pair.ordered() } else { pair };
        let pair = Box::pin(pair.with_primary_endpoints().start()).await?;
        let mut primary = pair.primary.client().await?;
        for key in ["a/carol", "b/2", "a/bob", "b/3", "a/alice", "b/1", "a/carol"] {
            let lease = primary.lease_grant(600, None).await?.id();
            primary.put(key, "", Some(PutOptions::new().with_lease(lease))).await?;
        }
        let path = if is_ordered { pair.standby.ordered_args()? } else { Vec::new() };
        pair.run_move("switch", &as_strs(&path)).await?;
        let order = async |prefix| keys_by(&pair.standby, prefix, SortTarget::Mod).await;
        ensure!(order("a/").await? == ["a/bob", "a/alice", "a/carol"]);
        ensure!(order("b/").await? == ["b/2", "b/3", "b/1"]);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_that_could_fill_the_standby_is_refused() -> Result<()> {
    let standby = Cluster::builder(Version::V3_6).extra_args(["--quota-backend-bytes=20000000"]);
    let pair = Pair::builder(Version::V3_6, standby).with_primary_endpoints();
    let mut pair = Box::pin(pair.args(["--revisions=any", "--history=last"]).start()).await?;
    pair.syncer.kill()?;
    put_times(&mut pair.primary.client().await?, "counter", 0, 250).await?;
    fill(&pair.primary, 1_500, |_| (6_000, 0)).await?;
    pair.syncer.respawn()?;
    pair.wait_in_sync().await?;
    pair.primary.kill_all()?;
    pair.try_move("promote", &[]).await?.assert_error(22, "standby-too-small")?;
    pair.run_move("promote", &["--force", "--dry-run"]).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_whose_clients_are_stopped_pays_for_no_padding() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    primary.client().await?.put("/blue/key", "value", None).await?;
    primary.bump_revision(150_000).await?;
    let tenant = ["--include-prefix=/blue/", "--compaction=none"];
    let syncer = attach(&primary, &standby, &tenant).await?;
    let pair = Pair { syncer, primary, standby };
    pair.run_move("promote", &["--clients-stopped"]).await?;
    let (revision, keys) = read_keys(&pair.standby.client().await?).await?;
    ensure!(revision < 100 && keys[&b"/blue/key"[..]].value == b"value", "{revision}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_keeps_its_order() -> Result<()> {
    let enqueue = async |client: &mut Client, jobs: &[u8]| {
        for job in jobs {
            client.put(format!("/queue/{job}"), "", None).await?;
        }
        anyhow::Ok(())
    };
    let pair = Box::pin(merged(async |client| enqueue(client, &[5, 9, 7]).await)).await?;
    enqueue(&mut pair.primary.client().await?, &[8, 1, 6]).await?;
    let order = keys_by(&pair.primary, "/queue/", SortTarget::Mod).await?;
    pair.run_move("switch", &["--accept-inexact-keys"]).await?;
    ensure!(keys_by(&pair.standby, "/queue/", SortTarget::Mod).await? == order);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recreated_key_does_not_match_its_previous_create_revision() -> Result<()> {
    let recreate = async |client: &mut Client| {
        client.delete("counter", None).await?;
        client.put("counter", "0", None).await?;
        Ok(())
    };
    let pair = Box::pin(merged(recreate)).await?;
    pair.run_move("switch", &[]).await?;
    let (_, keys) = read_keys(&pair.standby.client().await?).await?;
    let counter = &keys[&b"counter"[..]];
    // The key was the cluster's third put, which has revision 4.
    ensure!(counter.value == b"0" && counter.create_revision > 4, "{counter:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_does_not_hide_the_write_rate_from_a_failover() -> Result<()> {
    let pair = Pair::builder(Cluster::builder(Version::V3_6), Version::V3_6).source(Source::Raft);
    let mut pair =
        Box::pin(pair.with_primary_endpoints().key("first", "").seeded().start()).await?;
    let mut primary = pair.primary.client().await?;
    put_times(&mut primary, "counter", 0, 250).await?;
    compact(&mut primary).await?;
    let began = Instant::now();
    for _ in 0..5 {
        put_times(&mut primary, "counter", 0, 250).await?;
    }
    pair.wait_in_sync().await?;
    let span = began.elapsed();
    pair.syncer.kill()?;
    let (revision, _) = read_keys(&primary).await?;
    pair.primary.kill_all()?;
    tokio::time::sleep(Duration::from_secs(4)).await;
    let report = pair.run_move("promote", &[]).await?;
    // The sample is 1,024 revisions old, and times are stored in whole seconds.
    let rate = 1_024 / (span.as_secs().cast_signed() + 2);
    let least = revision + 4 * 2 * rate;
    ensure!(report["standby_revision"].as_i64() >= Some(least), "{least}: {report}");
    Ok(())
}

/// The names are those of Node's etcd3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_election_with_decimal_names_keeps_its_order() -> Result<()> {
    let campaign = async |client: &mut Client| {
        for lease in [30, 10, 20] {
            client.lease_grant(600, Some(LeaseGrantOptions::new().with_id(lease))).await?;
            let leased = PutOptions::new().with_lease(lease);
            client.put(format!("election/cron/{lease}"), "", Some(leased)).await?;
        }
        Ok(())
    };
    let mut pair = Box::pin(merged(campaign)).await?;
    let order = keys_by(&pair.primary, "election/", SortTarget::Create).await?;
    pair.primary.kill_all()?;
    pair.run_move("promote", &[]).await?;
    ensure!(keys_by(&pair.standby, "election/", SortTarget::Create).await? == order);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_copy_leaves_nothing_to_correct() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    primary.bump_revision(2_000).await?;
    fill(&primary, 3_000, |_| (10, 0)).await?;
    for job in [5, 9, 7, 1] {
        primary.client().await?.put(format!("/queue/{job}"), "", None).await?;
    }
    primary.bump_revision(6_000).await?;
    let (_, keys) = read_keys(&primary.client().await?).await?;
    let syncer = attach(&primary, &standby, &[]).await?;
    let pair = Pair { syncer, primary, standby };
    let report = pair.run_move("switch", &[]).await?;
    ensure!(report["clients"] == "same", "{report}");
    let (_, promoted) = read_keys(&pair.standby.client().await?).await?;
    ensure!(keys.iter().all(|(key, stored)| promoted[key] == *stored));
    Ok(())
}

/// Berlin is promoted, and paris accepts writes again while no instance can freeze it.
async fn split_brain() -> Result<NamedSites> {
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "")?;
    sites.protect_paris().await?;
    sites.kill_instance(0);
    sites[Paris].stop(0).await?;
    sites.report("promote --to berlin").await?;
    sites[Paris].restart(0).await?;
    Ok(sites)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_primary_beyond_the_margin_is_reported_and_can_be_overtaken() -> Result<()> {
    let sites = split_brain().await?;
    let mut paris = sites[Paris].client().await?;
    let berlin = sites[Berlin].client().await?;
    let (opened, _) = read_keys(&berlin).await?;
    while read_keys(&paris).await?.0 < opened + 100 {
        put_times(&mut paris, "counter", 0, 250).await?;
    }
    let report = sites.report("promote --to berlin --fence-primary").await?;
    ensure!(report["clients"] == "below", "{report}");

    sites.report("promote --to berlin --as-is").await?;
    ensure!(read_keys(&berlin).await?.0 > read_keys(&paris).await?.0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn choosing_a_site_after_a_split_brain_leaves_no_revision_with_two_values() -> Result<()> {
    let sites = split_brain().await?;
    let mut paris = sites[Paris].client().await?;
    let mut berlin = sites[Berlin].client().await?;
    berlin.put("counter", "berlin", None).await?;
    let (seen, _) = read_keys(&berlin).await?;
    let (_, before) = read_keys(&paris).await?;
    for job in [5, 9, 7, 1] {
        paris.put(format!("/queue/{job}"), "", None).await?;
    }
    let order = keys_by(&sites[Paris], "/queue/", SortTarget::Mod).await?;
    while read_keys(&paris).await?.0 < seen {
        paris.put("counter", "paris", None).await?;
    }

    sites.report("promote --to paris --as-is").await?;
    let (_, keys) = read_keys(&paris).await?;
    let counter = &keys[&b"counter"[..]];
    ensure!(counter.value == b"paris" && counter.mod_revision > seen, "{counter:?}");
    ensure!(keys[&b"first"[..]] == before[&b"first"[..]]);
    ensure!(keys_by(&sites[Paris], "/queue/", SortTarget::Mod).await? == order);
    let read = paris.get("counter", Some(GetOptions::new().with_revision(seen))).await;
    ensure!(read.is_err_and(|error| error.to_string().contains("compacted")));
    Ok(())
}
