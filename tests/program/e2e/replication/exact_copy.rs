//! Tests that a standby gets each key's create revision, mod revision and version from a snapshot,
//! whatever the primary has compacted, and however often the copy is interrupted.

mod random_history;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Compare, CompareOp, GetOptions, Txn, TxnOp};
use etcd_syncer_harness::{
    Cluster, Link, META_PREFIX, NamedSites, PATIENCE, Pair, Site, Source, Syncer, Version,
    assert_aligned, at_distance, attach_within, clusters, fill, on, primary_args, read_keys,
    unpack_members,
};
use etcd_syncer_replica::install::Stage;
use serde_json::Value;

use random_history::RandomHistory;

/// How far a held instance advances at a time: about one transaction, or one group of them.
const STEP_BYTES: usize = 1_024;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Path {
    PeerPort,
    ClientApi,
}

async fn revision(cluster: &Cluster) -> Result<i64> {
    let response = cluster.client().await?.get("any", None).await?;
    Ok(response.header().context("no header")?.revision())
}

async fn compacting_clusters(version: Version) -> Result<(Cluster, Cluster)> {
    let primary = Cluster::builder(version).snapshot_count(50);
    let primary = if version == Version::V3_4 { primary } else { primary.catch_up_entries(10) };
    // Without it, a killed member loses writes that it has acknowledged.
    clusters(primary, Cluster::builder(version).with_fsync()).await
}

/// Makes the leader send a snapshot to a learner that lacks its latest writes: after a restart, a
/// member's log begins at its last snapshot.
async fn compact_log(primary: &mut Cluster, history: &mut RandomHistory) -> Result<()> {
    primary.stop(0).await?;
    primary.restart(0).await?;
    history.client = primary.client().await?;
    Ok(())
}

/// Starts an instance whose requests to the standby's client API wait for the link.
async fn held_instance(
    (primary, standby): (Cluster, Cluster),
    source: Source,
    path: Path,
) -> Result<(Pair, Link)> {
    let link = Link::to(&standby.endpoints()).await?;
    link.pause();
    let builder = Syncer::builder(&primary, &standby)?.source(source).default_replay_limit();
    let mut builder = builder.standby_endpoints(vec![link.url.clone()]);
    if path == Path::PeerPort {
        builder = builder.args(standby.ordered_args()?);
    }
    if source == Source::Raft {
        primary.add_learner(&builder.peer_url()).await?;
    }
    let syncer = builder.args(["--standby-timeout=1m"]).spawn()?;
    Ok((Pair { syncer, primary, standby }, link))
}

/// Lets the instance write until the standby has passed revision `after`, and leaves it held.
async fn advance_past(pair: &Pair, link: &Link, after: i64) -> Result<i64> {
    let mut standby = pair.standby.client().await?;
    let advancing = async {
        loop {
            link.pause_after(STEP_BYTES);
            link.wait_paused().await?;
            let reached = standby.get("any", None).await?.header().context("no header")?.revision();
            if reached > after {
                return anyhow::Ok(reached);
            }
        }
    };
    let reached = tokio::time::timeout(PATIENCE, advancing).await;
    reached.with_context(|| pair.syncer.log().unwrap_or_default())?
}

/// Kills the instance during the copy, and then the standby while the next instance continues.
async fn copy_with_interruptions(
    pair: &mut Pair,
    link: &Link,
    history: &mut RandomHistory,
) -> Result<()> {
    let installations = pair.syncer.installations()?.len();
    let reached = advance_past(pair, link, revision(&pair.standby).await? + 3).await?;
    ensure!(reached < history.revision, "the copy has ended at {reached}");
    pair.syncer.kill()?;
    // The next instance may get a later snapshot.
    history.write(200).await?;
    history.compact(150).await?;
    pair.syncer.respawn()?;
    advance_past(pair, link, revision(&pair.standby).await?).await?;
    pair.standby.kill_all()?;
    link.resume();
    pair.standby.restart_all().await?;
    pair.wait_in_sync().await?;
    ensure!(pair.syncer.installations()?.len() > installations, "{}", pair.syncer.log()?);
    let aligned = assert_aligned(&pair.primary, &pair.standby).await;
    aligned.with_context(|| pair.syncer.log().unwrap_or_default())
}

/// A first copy, and a copy after an outage.
async fn random_copies(version: Version, source: Source, path: Path, seed: u64) -> Result<()> {
    let (mut primary, standby) = compacting_clusters(version).await?;
    let mut history = RandomHistory::start(primary.client().await?, seed).await?;
    history.write(1_300).await?;
    history.compact(300).await?;
    compact_log(&mut primary, &mut history).await?;
    let (mut pair, link) = Box::pin(held_instance((primary, standby), source, path)).await?;
    Box::pin(copy_with_interruptions(&mut pair, &link, &mut history)).await.context("first")?;

    pair.syncer.kill()?;
    link.pause();
    history.write(1_300).await?;
    history.compact(300).await?;
    compact_log(&mut pair.primary, &mut history).await?;
    pair.syncer.respawn()?;
    Box::pin(copy_with_interruptions(&mut pair, &link, &mut history)).await.context("second")
}

/// `ETCD_SYNCER_TEST_SEED` selects other histories.
async fn random_copies_on(version: Version, source: Source, path: Path) -> Result<()> {
    let base = std::env::var("ETCD_SYNCER_TEST_SEED").map_or(Ok(0), |seed| seed.parse())?;
    on(&[version], async |version| {
        let seed = base * 100 + version as u64 * 4 + source as u64 * 2 + path as u64;
        let copies = Box::pin(random_copies(version, source, path, seed));
        copies.await.with_context(|| format!("seed {seed}"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_histories_from_a_learner_through_the_peer_port() -> Result<()> {
    random_copies_on(Version::V3_4, Source::Raft, Path::PeerPort).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_histories_from_a_learner_through_the_client_api() -> Result<()> {
    random_copies_on(Version::V3_7, Source::Raft, Path::ClientApi).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_histories_from_a_watch_through_the_peer_port() -> Result<()> {
    random_copies_on(Version::V3_6, Source::Watch, Path::PeerPort).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_histories_from_a_watch_through_the_client_api() -> Result<()> {
    random_copies_on(Version::V3_5, Source::Watch, Path::ClientApi).await
}

/// A first copy that is held early on, when every key but `first` is still to come. The key `often`
/// has no value yet.
async fn held_first_copy() -> Result<(Pair, Link)> {
    let (mut primary, standby) = compacting_clusters(Version::V3_6).await?;
    let mut client = primary.client().await?;
    client.put("often", "early", None).await?;
    primary.bump_revision(1_000_000).await?;
    fill(&primary, 500, |_| (10, 0)).await?;
    primary.client().await?.put("often", "late", None).await?;
    primary.bump_revision(10).await?;
    let held = held_instance((primary, standby), Source::Raft, Path::ClientApi);
    let (pair, link) = Box::pin(held).await?;
    advance_past(&pair, &link, 3).await?;
    Ok((pair, link))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failover_ends_a_first_copy_quickly_and_a_dry_run_does_not() -> Result<()> {
    let (mut pair, link) = Box::pin(held_first_copy()).await?;
    link.resume();
    let has_forecast = |status: &Value| status["snapshot"]["seconds_left"].as_f64() > Some(1.0);
    let status = pair.syncer.wait_status("a forecast", PATIENCE, has_forecast).await?;
    ensure!(status["snapshot"]["stage"] == Stage::Reconstructing.name(), "{status}");
    let left = status["snapshot"]["revisions_left"].as_i64().context("no revisions")?;
    ensure!((500_000..1_001_000).contains(&left), "{status}");

    let (_, keys) = read_keys(&pair.primary.client().await?).await?;
    pair.primary.kill_all()?;
    pair.run_move("promote", &["--dry-run"]).await?;
    let has_advanced = |status: &Value| {
        let now = status["snapshot"]["revisions_left"].as_i64();
        now > Some(0) && now < Some(left - 16_000)
    };
    pair.syncer.wait_status("the copy continues", PATIENCE, has_advanced).await?;
    pair.run_move("promote", &["--clients-stopped"]).await?;
    let (_, mut copies) = read_keys(&pair.standby.client().await?).await?;
    copies.retain(|key, _| !key.starts_with(META_PREFIX));
    let values = copies.iter().map(|(key, copy)| (key, &copy.value));
    ensure!(values.eq(keys.iter().map(|(key, stored)| (key, &stored.value))));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_half_copy_is_opened_without_the_keys_that_lack_their_values() -> Result<()> {
    let (mut pair, _link) = Box::pin(held_first_copy()).await?;
    pair.syncer.kill()?;
    pair.primary.kill_all()?;
    let mut standby = pair.standby.client().await?;
    ensure!(standby.get("often", None).await?.count() == 1);
    pair.run_move("promote", &["--accept-loss", "--clients-stopped"]).await?;
    ensure!(standby.get("often", None).await?.count() == 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recorded_half_copy_is_finished_exactly() -> Result<()> {
    let recorded = unpack_members("interrupted-copy").await?;
    let (mut primary, mut standby) = clusters(Version::V3_6, Version::V3_6).await?;
    primary.load_recorded(&recorded.path().join("primary")).await?;
    standby.load_recorded(&recorded.path().join("standby")).await?;
    let (_, copies) = read_keys(&standby.client().await?).await?;
    ensure!(copies[&b"often/0"[..]].value.is_empty(), "the copy is finished");
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Watch).default_replay_limit();
    let syncer = builder.args(standby.ordered_args()?).spawn()?;
    let mut pair = Pair { syncer, primary, standby };
    pair.wait_in_sync().await?;
    assert_aligned(&pair.primary, &pair.standby).await
}

/// A failover prints this command if no instance is left to finish the copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_writes_a_snapshot_to_a_named_site() -> Result<()> {
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let mut sites = NamedSites::configure(both, Source::Raft, "")?;
    sites.protect_paris().await?;
    sites.kill_instance(0);
    sites[Site::Paris].client().await?.put("later", "", None).await?;
    let file = sites.path("paris.db");
    sites[Site::Paris].save(0, &file).await?;
    let primary = sites[Site::Paris].cluster_id().await?;
    let snapshot = file.display();
    let replay = format!("replay --snapshot {snapshot} --primary-cluster-id {primary:x}");
    let replayed = sites.try_run(&replay).await?;
    replayed.assert_success()?;
    ensure!(replayed.stderr.contains("INFO"), "no progress is logged: {}", replayed.stderr);
    ensure!(sites[Site::Berlin].client().await?.get("later", None).await?.count() == 1);
    Ok(())
}

/// The standby could not store all versions of the key at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_versions_of_a_large_value_stay_within_the_quota() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).snapshot_count(20).catch_up_entries(5);
    let standby = Cluster::builder(Version::V3_6).extra_args(["--quota-backend-bytes=40000000"]);
    let pair = Pair::builder(primary, standby).key("document", &"0".repeat(200_000));
    let mut pair = Box::pin(pair.source(Source::Raft).ordered().start()).await?;
    pair.wait_in_sync().await?;
    pair.syncer.kill()?;
    let mut primary = pair.primary.client().await?;
    for number in 0..=255 {
        primary.put("document", vec![number; 200_000], None).await?;
    }
    primary.compact(revision(&pair.primary).await?, None).await?;
    pair.syncer.respawn()?;
    pair.wait_in_sync().await?;
    assert_aligned(&pair.primary, &pair.standby).await?;
    // The primary has compacted these revisions, whose values the standby has made up.
    let earlier = GetOptions::new().with_revision(revision(&pair.primary).await? - 1);
    let read = pair.standby.client().await?.get("document", Some(earlier)).await;
    ensure!(read.is_err_and(|error| error.to_string().contains("compacted")));
    Ok(())
}

async fn distant_instance(primary: Cluster, standby: Cluster) -> Result<(Pair, impl Sized)> {
    let round_trip = Duration::from_millis(40);
    let client_port = at_distance(&standby.client_endpoints()[0], round_trip).await?;
    let mut ports = Vec::new();
    for url in standby.peer_urls() {
        ports.push(at_distance(&url, round_trip).await?);
    }
    let peer_urls = Vec::from_iter(ports.iter().map(|port| port.url.clone()));
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Raft).default_replay_limit();
    let builder = builder.standby_endpoints(vec![client_port.url.clone()]);
    let builder = builder.args(standby.ordered_args_via(&peer_urls)?);
    let builder = builder.args(primary_args(&primary)?);
    let (syncer, _) = Box::pin(attach_within(&primary, builder, PATIENCE)).await?;
    Ok((Pair { syncer, primary, standby }, (client_port, ports)))
}

/// The number of calls of a method at the client API.
async fn calls(cluster: &Cluster, method: &str) -> Result<f64> {
    let service = "grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
    let name = format!("grpc_server_started_total{{grpc_method=\"{method}\",{service}}}");
    cluster.metric(0, &name).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_distant_standby_gets_several_groups_for_each_round_trip() -> Result<()> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    primary.bump_revision(80_000).await?;
    let (pair, _ports) = Box::pin(distant_instance(primary, standby)).await?;
    assert_aligned(&pair.primary, &pair.standby).await?;
    let transactions = calls(&pair.standby, "Txn").await?;
    ensure!(transactions < 80_000.0 / 1_024.0, "{transactions}");
    Ok(())
}

/// The leader must split such a proposal for its followers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_distant_standby_of_three_members_takes_proposals_of_several_megabytes() -> Result<()> {
    let standby = Cluster::builder(Version::V3_4).members(3);
    let (primary, standby) = clusters(Version::V3_4, standby).await?;
    let mut client = primary.client().await?;
    for number in 0..500 {
        client.put(format!("large/{number:03}"), vec![b'v'; 30_000], None).await?;
    }
    let (pair, _ports) = Box::pin(distant_instance(primary, standby)).await?;
    assert_aligned(&pair.primary, &pair.standby).await?;
    let status = pair.syncer.status().await?;
    let ordered = &status["ordered_writes"];
    ensure!(ordered["fallbacks"] == 0 && ordered["proposed"].as_u64() > Some(400), "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn comparisons_by_order_share_their_round_trips() -> Result<()> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let mut client = primary.client().await?;
    for number in 0..150 {
        client.put(format!("mark/{number}"), "0", None).await?;
    }
    let (mut pair, _ports) = Box::pin(distant_instance(primary, standby)).await?;
    pair.wait_in_sync().await?;
    let before = calls(&pair.standby, "Txn").await?;
    pair.syncer.pause()?;
    // The second comparison of each key fails, and depends on the value of the first.
    for (value, number) in
        ["7", "5"].into_iter().flat_map(|value| (0..150).map(move |n| (value, n)))
    {
        let key = format!("mark/{number}");
        let is_lower = Compare::value(key.clone(), CompareOp::Less, value);
        client.txn(Txn::new().when([is_lower]).and_then([TxnOp::put(key, value, None)])).await?;
    }
    pair.syncer.resume()?;
    assert_aligned(&pair.primary, &pair.standby).await?;
    let transactions = calls(&pair.standby, "Txn").await? - before;
    ensure!(transactions < 50.0, "{transactions}");
    Ok(())
}
