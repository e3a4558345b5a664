//! Tests leases: the ledger records them, the standby has none, and a revoked or expired lease has
//! its keys deleted there in one revision. Also tests the replication of compactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{
    Client, CompactionOptions, GetOptions, LeaseGrantOptions, PutOptions, Txn, TxnOp,
};
use etcd_syncer_harness::{
    Cluster, Link, PATIENCE, Pair, Syncer, Version, assert_same_leases, attach, attach_within,
    bound, cases, clusters, eventually, run_until_step, wait_same,
};
use tokio_util::task::AbortOnDropHandle;

const TTL: i64 = 600;
/// How many times the churn test kills the instance, unless `ETCD_SYNCER_TEST_KILLS` is set.
const KILLS: usize = 6;

async fn grant(client: &Client, id: i64, ttl: i64) -> Result<()> {
    let options = LeaseGrantOptions::new().with_id(id);
    client.lease_client().grant(ttl, Some(options)).await?;
    Ok(())
}

async fn revoke(client: &Client, id: i64) -> Result<()> {
    client.lease_client().revoke(id).await?;
    Ok(())
}

async fn put(client: &Client, key: &str, lease: i64) -> Result<()> {
    let options = PutOptions::new().with_lease(lease);
    client.kv_client().put(key, "value", Some(options)).await?;
    Ok(())
}

pub(crate) async fn lease_life_cycle(from: Version, to: Version) -> Result<()> {
    let pair = Pair::start(from, to).await?;
    let client = pair.primary.client().await?;
    let a = 0x77;
    let b = -5;
    let c = i64::MAX;
    for id in [a, b, c] {
        grant(&client, id, TTL).await?;
    }
    for (key, lease) in [("a1", a), ("a2", a), ("b1", b), ("x", a), ("y", b)] {
        put(&client, key, lease).await?;
    }
    // Move one key to another lease, and detach one from its lease.
    put(&client, "x", b).await?;
    put(&client, "y", 0).await?;
    pair.wait_same().await?;

    // A revocation deletes the lease's keys on both clusters, long before the TTL has passed.
    revoke(&client, a).await?;
    let promptly = bound(Duration::from_secs(2));
    wait_same(&pair.primary, &pair.standby, promptly).await?;

    // So does an expiry, which only the primary decides.
    eventually("a key is attached before its lease expires", PATIENCE, async || {
        grant(&client, a, 2).await?;
        put(&client, "short", a).await
    })
    .await?;
    pair.wait_same().await?;
    eventually("the lease expires", PATIENCE, async || {
        let left = client.kv_client().get("short", None).await?;
        ensure!(left.kvs().is_empty(), "{left:?}");
        Ok(())
    })
    .await?;
    wait_same(&pair.primary, &pair.standby, promptly).await?;

    // Reuse the lease id many times in quick succession.
    for round in 0..50 {
        grant(&client, a, TTL).await?;
        put(&client, &format!("again{}", round % 3), a).await?;
        if round % 4 == 3 {
            put(&client, "again0", 0).await?;
        }
        revoke(&client, a).await?;
    }
    grant(&client, a, TTL).await?;
    put(&client, "kept", a).await?;
    pair.wait_same().await?;
    let status = pair.syncer.status().await?;
    ensure!(status["primary_state"]["leases"] == 3, "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_grants_revocations_and_expiries_are_replicated() -> Result<()> {
    for (from, to) in cases(&[(Version::V3_4, Version::V3_7), (Version::V3_6, Version::V3_5)]) {
        Box::pin(lease_life_cycle(*from, *to)).await?;
    }
    Ok(())
}

/// Grants lease 9 and attaches `keys` keys to it, with an unleased key after every `in_a_row` of
/// them.
async fn large_lease(pair: &Pair, keys: usize, in_a_row: usize, padding: &str) -> Result<()> {
    let client = pair.primary.client().await?;
    grant(&client, 9, TTL).await?;
    let mut ops = Vec::new();
    for number in 0..keys {
        let name = format!("k/{number:05}{padding}");
        let leased = PutOptions::new().with_lease(9);
        ops.push(TxnOp::put(name.as_str(), "v", Some(leased)));
        if number % in_a_row == in_a_row - 1 {
            ops.push(TxnOp::put(format!("{name}+"), "v", None));
        }
    }
    for some in ops.chunks(100) {
        let txn = Txn::new().and_then(some);
        client.kv_client().txn(txn).await?;
    }
    pair.wait_same().await
}

/// Returns the standby's key count at each revision since `from`, without consecutive duplicates.
async fn counts_since(standby: &Client, from: i64) -> Result<Vec<i64>> {
    let mut counts = Vec::new();
    for revision in from..=revision_of(standby).await? {
        let options = GetOptions::new().with_prefix().with_count_only();
        let options = options.with_revision(revision);
        let page = standby.kv_client().get("k/", Some(options)).await?;
        counts.push(page.count());
    }
    counts.dedup();
    Ok(counts)
}

async fn revision_of(client: &Client) -> Result<i64> {
    let response = client.kv_client().get("k", None).await?;
    Ok(response.header().context("a header")?.revision())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_keys_of_a_large_lease_vanish_in_one_revision() -> Result<()> {
    let pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    Box::pin(large_lease(&pair, 10_000, 10, "")).await?;
    let standby = pair.standby.client().await?;
    let before = revision_of(&standby).await?;
    revoke(&pair.primary.client().await?, 9).await?;
    pair.wait_same().await?;
    let counts = counts_since(&standby, before).await?;
    ensure!(counts == [11_000, 1_000], "{counts:?}");
    Ok(())
}

/// Revokes lease 9, and asserts that its keys vanish in one revision. They alternate with unleased
/// keys, so no range delete covers two of them.
/// With `interruption`, kills the instance after it has sent that many bytes through the link.
async fn revoke_large_lease(
    pair: &mut Pair,
    keys: i64,
    interruption: Option<(&Link, usize)>,
) -> Result<()> {
    let standby = pair.standby.client().await?;
    let before = revision_of(&standby).await?;
    if let Some((link, bytes)) = interruption {
        link.pause_after(bytes);
    }
    revoke(&pair.primary.client().await?, 9).await?;
    if let Some((link, _)) = interruption {
        link.wait_paused().await?;
        pair.syncer.kill()?;
        link.resume();
        pair.syncer.respawn()?;
    }
    pair.wait_same().await?;
    let counts = counts_since(&standby, before).await?;
    ensure!(counts == [2 * keys, keys], "{counts:?}");
    Ok(())
}

/// The keys are long and alternate with unleased keys, so their deletes exceed one request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_of_a_lease_larger_than_one_request_vanish_in_one_revision() -> Result<()> {
    for (from, to) in cases(&[
        (Version::V3_5, Version::V3_7),
        (Version::V3_7, Version::V3_4),
        (Version::V3_4, Version::V3_5),
        (Version::V3_6, Version::V3_6),
    ]) {
        let mut pair = Pair::start(*from, *to).await?;
        Box::pin(large_lease(&pair, 4_000, 1, &"x".repeat(900))).await?;
        Box::pin(revoke_large_lease(&mut pair, 4_000, None)).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_of_a_large_lease_vanish_in_one_revision_despite_a_kill() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let link = Link::to(&standby.endpoints()).await?;
    let builder = Syncer::builder(&primary, &standby)?.standby_endpoints(vec![link.url.clone()]);
    let (syncer, _) = Box::pin(attach_within(&primary, builder, PATIENCE)).await?;
    let mut pair = Pair { syncer, primary, standby };
    // The names of the leased keys alone take 2,267,500 bytes.
    for bytes in [10_000, 800_000, 1_600_000, 2_260_000] {
        Box::pin(large_lease(&pair, 2_500, 1, &"x".repeat(900))).await?;
        let revoking = revoke_large_lease(&mut pair, 2_500, Some((&link, bytes)));
        Box::pin(revoking).await.with_context(|| format!("killed after {bytes} bytes"))?;
    }
    Ok(())
}

/// etcd raises a lease's TTL to at least one and a half election timeouts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ttl_that_the_primary_raised_is_learned() -> Result<()> {
    let slow = ["--heartbeat-interval=500", "--election-timeout=5000"];
    let primary = Cluster::builder(Version::V3_6).extra_args(slow);
    let (primary, standby) = clusters(primary, Version::V3_6).await?;
    let client = primary.client().await?;
    let mut leases = client.lease_client();
    let _renewing = AbortOnDropHandle::new(tokio::spawn(async move {
        for id in (1..=4).cycle() {
            let _not_granted_yet = leases.keep_alive(id).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }));
    grant(&client, 1, 5).await?;
    let endpoints = primary.endpoints();
    let _syncer = attach(&primary, &standby, &["--primary-endpoints", &endpoints]).await?;
    for (id, ttl) in [(2, 5), (3, 7), (4, 60)] {
        grant(&client, id, ttl).await?;
        put(&client, &format!("k{id}"), id).await?;
        eventually("the same TTLs", PATIENCE, async || {
            assert_same_leases(&primary, &standby).await
        })
        .await?;
    }
    Ok(())
}

/// The longer TTL of the second grant must not be mistaken for the primary's minimum TTL.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn regranted_lease_id_does_not_raise_other_ttls() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.syncer.kill()?;
    let client = pair.primary.client().await?;
    grant(&client, 1, 40).await?;
    put(&client, "first", 1).await?;
    revoke(&client, 1).await?;
    for (id, ttl) in [(1, 70), (2, 60)] {
        grant(&client, id, ttl).await?;
        put(&client, &format!("k{id}"), id).await?;
    }
    let endpoints = pair.primary.endpoints();
    pair.syncer.add_arg(format!("--primary-endpoints={endpoints}"));
    pair.syncer.respawn()?;
    pair.wait_in_sync().await?;
    // The instance queries the primary for one lease's TTL per second, which must change nothing.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_same_leases(&pair.primary, &pair.standby).await
}

/// Sends random grants, revocations and puts for a few lease ids until `stop` is set.
async fn churn(client: Client, number: i64, stop: Arc<AtomicBool>) -> Result<usize> {
    let mut rng = fastrand::Rng::with_seed(number.unsigned_abs());
    let mut done = 0;
    while !stop.load(Ordering::Relaxed) {
        let id = number * 10 + rng.i64(1..=4);
        let key = format!("c/{number}/{}", rng.u8(..6));
        // The requests ignore whether the lease exists, so any of them may fail.
        let _refused = match rng.u8(..4) {
            0 => grant(&client, id, TTL).await,
            1 => revoke(&client, id).await,
            _ => put(&client, &key, id).await,
        };
        done += 1;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(done)
}

async fn churn_over_kills(from: Version, to: Version, seed: u64) -> Result<()> {
    let kills = std::env::var("ETCD_SYNCER_TEST_KILLS");
    let kills = kills.ok().map_or(Ok(KILLS), |kills| kills.parse())?;
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut pair = Pair::start(from, to).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let mut working = Vec::new();
    for number in 1..=3 {
        let client = pair.primary.client().await?;
        working.push(tokio::spawn(churn(client, number, Arc::clone(&stop))));
    }
    for _ in 0..kills {
        tokio::time::sleep(Duration::from_millis(rng.u64(50..1500))).await;
        pair.syncer.respawn()?;
    }
    stop.store(true, Ordering::Relaxed);
    let mut done = 0;
    for worker in working {
        done += worker.await??;
    }
    println!("{from:?} -> {to:?}: seed {seed}, {kills} kills, {done} requests");
    pair.wait_same().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_churn_is_replicated_across_kills() -> Result<()> {
    let pairs = [(Version::V3_7, Version::V3_5, 37), (Version::V3_4, Version::V3_6, 34)];
    for (from, to, seed) in cases(&pairs) {
        Box::pin(churn_over_kills(*from, *to, *seed)).await?;
    }
    Ok(())
}

async fn compaction(args: &[&str]) -> Result<(Pair, Client)> {
    let pair = Pair::builder(Version::V3_7, Version::V3_4).args(args).start().await?;
    let client = pair.primary.client().await?;
    for n in 0..20 {
        put(&client, &format!("c/{}", n % 3), 0).await?;
    }
    pair.wait_same().await?;
    let revision = revision_of(&client).await?;
    let physical = CompactionOptions::new().with_physical();
    let mut kv = client.kv_client();
    kv.compact(revision, Some(physical)).await?;
    put(&client, "c/after", 0).await?;
    pair.wait_same().await?;
    let standby = pair.standby.client().await?;
    Ok((pair, standby))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_is_replicated() -> Result<()> {
    let (mut pair, standby) = Box::pin(compaction(&[])).await?;
    let compacted = |status: &serde_json::Value| status["revision"]["standby_compact"].as_i64();
    let status =
        pair.syncer.wait_status("a compaction", PATIENCE, |status| compacted(status) > Some(0));
    let compacted = compacted(&status.await?).context("a revision")?;
    let at = |revision: i64| Some(GetOptions::new().with_revision(revision));
    let before = standby.kv_client().get("c/0", at(compacted - 1)).await;
    let error = before.err().context("the revision was not compacted")?.to_string();
    ensure!(error.contains("compacted"), "{error}");
    let retained = standby.kv_client().get("c/0", at(compacted)).await?;
    ensure!(retained.kvs().len() == 1, "{retained:?}");
    // All but the last few revisions are compacted.
    let now = retained.header().context("a header")?.revision();
    ensure!(now - compacted <= 5, "{compacted} of {now}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_is_not_replicated_when_disabled() -> Result<()> {
    let (pair, standby) = Box::pin(compaction(&["--compaction", "none"])).await?;
    let status = pair.syncer.status().await?;
    ensure!(status["revision"]["standby_compact"] == 0, "{status}");
    let old = Some(GetOptions::new().with_revision(3));
    standby.kv_client().get("c/0", old).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_that_is_granted_again_during_a_switch_gets_its_new_ttl() -> Result<()> {
    let pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    let client = pair.primary.client().await?;
    grant(&client, 7, 100).await?;
    put(&client, "first", 0).await?;
    let urls = pair.primary.endpoints();
    let args = ["--yes", "--primary-endpoints", &urls];
    let switching = run_until_step("switch", &pair.standby, &args, "leases-granted-early").await?;
    let mut standby = pair.standby.client().await?;
    assert_eq!(standby.lease_time_to_live(7, None).await?.granted_ttl(), 100);
    revoke(&client, 7).await?;
    grant(&client, 7, TTL).await?;
    put(&client, "k", 7).await?;
    switching.finish().await?.assert_success()?;
    assert_eq!(standby.lease_time_to_live(7, None).await?.granted_ttl(), TTL);
    Ok(())
}
