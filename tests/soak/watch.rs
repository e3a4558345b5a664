//! Tests the watch source under faults and against etcd versions that lose events, and measures its
//! impact on the primary.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::Client;
use etcd_syncer_harness::state_dump::{Dump, assert_same_state};
use etcd_syncer_harness::{
    Binaries, Cluster, META_PREFIX, Source, Stored, Syncer, Version, Workload, assert_aligned,
    assert_same_keys_and_values, at_one_revision, cases, clusters, eventually, merged, put_last,
    read_keys, report, seed, wait_in_sync, wait_same,
};
use futures_util::future::try_join_all;
use tokio::time::sleep;

use crate::fault_proxy::{Condition, Direction, Proxies, Route};
use crate::settings::{outage_duration, sized};

const SOON: Duration = Duration::from_secs(120);
const ROUTE: Route = Route::ToPrimaryClients;

async fn revision(client: &Client) -> Result<i64> {
    let response = client.kv_client().get("any", None).await?;
    Ok(response.header().context("a header")?.revision())
}

async fn start_watching(primary: &Cluster, standby: &mut Cluster, args: &[&str]) -> Result<Syncer> {
    seed(primary, standby, &["--source=watch"]).await?;
    let mut syncer = Syncer::builder(primary, standby)?.source(Source::Watch).args(args).spawn()?;
    wait_in_sync(&mut syncer, primary).await?;
    Ok(syncer)
}

async fn start_clusters(from: Version, members: usize, to: Version) -> Result<(Cluster, Cluster)> {
    let builder = |version| Cluster::builder(version).log_level("error");
    clusters(builder(from).members(members), builder(to)).await
}

/// Runs a random workload while each kind of fault occurs twice. The primary is compacted at the
/// standby's revision, or at its own current revision if `overtakes` is set.
async fn faults(
    (primary, standby): (&mut Cluster, &Cluster),
    syncer: &mut Syncer,
    proxies: &Proxies,
    overtakes: bool,
) -> Result<()> {
    let work = Workload::new(fastrand::u64(..))
        .operations(usize::MAX)
        .keys(500)
        .pause(Duration::from_millis(30));
    let working = tokio::spawn(work.run_on(primary.client_endpoints()));
    let mut faults = [0, 0, 1, 1, 2, 2];
    fastrand::shuffle(&mut faults);
    for fault in faults {
        sleep(Duration::from_millis(fastrand::u64(100..1_500))).await;
        let member = fastrand::usize(..3);
        match fault {
            0 => syncer.kill()?,
            1 => proxies.set(ROUTE, Direction::Both, Condition::Cut),
            _ => primary.kill(member)?,
        }
        sleep(Duration::from_millis(500)).await;
        let mut client = primary.client_of((member + 1) % 3).await?;
        let reference = if overtakes { client.clone() } else { standby.client().await? };
        eventually("a compaction", SOON, async || {
            match client.compact(revision(&reference).await?, None).await {
                Err(error) if !error.to_string().contains("has been compacted") => {
                    Err(error.into())
                }
                _ => Ok(()),
            }
        })
        .await?;
        match fault {
            0 => syncer.respawn()?,
            1 => proxies.set(ROUTE, Direction::Both, Condition::Open),
            _ => primary.restart(member).await?,
        }
    }
    ensure!(!working.is_finished(), "{:?}", working.await);
    working.abort();
    wait_in_sync(syncer, primary).await?;
    // Leases without keys are found by polling, and then written with the next revision.
    eventually("the same keys and leases", SOON, async || {
        wait_same(primary, standby, Duration::from_secs(3)).await
    })
    .await
}

async fn differential(from: Version, to: Version) -> Result<()> {
    let (mut primary, mut standby) = start_clusters(from, 3, to).await?;
    Workload::new(1).operations(300).run(&primary).await?;
    let mut proxies = Proxies::default();
    let dump = tempfile::NamedTempFile::new()?;
    let urls = proxies.open_all(ROUTE, &primary.client_endpoints()).await?.join(",");
    let args =
        ["--primary-endpoints", &urls, "--dump-state", dump.path().to_str().context("a path")?];
    let mut syncer = start_watching(&primary, &mut standby, &args).await?;
    for overtakes in [false, true] {
        let played =
            Box::pin(faults((&mut primary, &standby), &mut syncer, &proxies, overtakes)).await;
        played.with_context(|| syncer.log().unwrap_or_default())?;
        let primary_client = primary.client().await?;
        let standby_client = standby.client().await?;
        // A full comparison leaves the standby a few revisions ahead. While the primary catches up,
        // the revision numbers can match although the standby's keys are older, so also wait for
        // "in sync".
        eventually("the primary's revision", SOON, async || {
            for _ in 0..5 {
                put_last(&primary_client).await?;
            }
            wait_in_sync(&mut syncer, &primary).await?;
            ensure!(revision(&primary_client).await? == revision(&standby_client).await?);
            Ok(())
        })
        .await?;
        let (revision, keys, copies) =
            at_one_revision(&primary_client, &standby_client, SOON).await?;
        let pairs = keys.values().zip(copies.values());
        let fields = |key: &Stored| (key.create_revision, key.mod_revision, key.version);
        let later = pairs.filter(|(key, copy)| fields(key) != fields(copy)).count();
        let copied = syncer.installations()?.len();
        println!(
            "{from} -> {to}: revision {revision}, {copied} comparisons, {later} of {} keys with \
             different revisions",
            keys.len()
        );
        let is_exact = later == 0 && syncer.status().await?["revision"]["merged"].is_null();
        ensure!(if overtakes { copied > 0 } else { is_exact }, "{}", syncer.log()?);
    }
    syncer.terminate()?;
    ensure!(syncer.wait_exit(SOON).await? == Some(0));
    assert_same_state(&Dump::read(dump.path())?, &primary).await?;
    // A full comparison skips a key whose value is unchanged. The promotion rewrites that key.
    let (_, keys) = read_keys(&primary.client().await?).await?;
    report("promote", &standby, &["--yes"]).await?;
    let (_, mut copies) = read_keys(&standby.client().await?).await?;
    copies.retain(|key, _| !key.starts_with(META_PREFIX));
    merged(&keys, &copies).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_work_under_faults() -> Result<()> {
    let [v4, v5, v6, v7] = Version::ALL;
    for (from, to) in cases(&[(v4, v7), (v5, v6), (v6, v5), (v7, v4)]) {
        Box::pin(differential(*from, *to)).await?;
    }
    Ok(())
}

/// Runs 64 writers that put values of `bytes` to 10,000 keys until `is_over` accepts a revision.
/// Returns the latency of the slowest put.
async fn load(client: &Client, bytes: usize, is_over: impl Fn(i64) -> bool) -> Result<Duration> {
    let writers = (0..64).map(|_| async {
        let mut longest = Duration::ZERO;
        loop {
            let key = format!("load/{}", fastrand::u32(..10_000));
            let started = Instant::now();
            let response = client.kv_client().put(key, vec![fastrand::u8(..); bytes], None).await?;
            longest = longest.max(started.elapsed());
            if is_over(response.header().context("a header")?.revision()) {
                return anyhow::Ok(longest);
            }
        }
    });
    Ok(try_join_all(writers).await?.into_iter().max().unwrap_or_default())
}

/// If a member cannot queue a watch's compaction notice, it drops the notice and skips to its
/// latest revision. Events larger than the flow control window of a slow connection keep the queue
/// full.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_that_etcd_3_4_23_drops_are_noticed() -> Result<()> {
    let builder = Cluster::builder(Version::V3_4).extra_args(["--max-request-bytes=10000000"]);
    let (primary, mut standby) = clusters(builder.clone(), builder).await?;
    let mut proxies = Proxies::default();
    let url = proxies.open(ROUTE, &primary.client_endpoints()[0]).await?;
    let mut syncer = start_watching(&primary, &mut standby, &["--primary-endpoints", &url]).await?;
    let mut client = primary.client().await?;
    for trial in 1..=4 {
        proxies.set(ROUTE, Direction::Back, Condition::Delayed(Duration::from_millis(600)));
        for _ in 0..5 {
            client.put("large", vec![trial; 5_000_000], None).await?;
        }
        let end = revision(&client).await? + 300;
        load(&client, 10, |revision| revision > end).await?;
        client.compact(end, None).await?;
        sleep(Duration::from_secs(4)).await;
        proxies.set(ROUTE, Direction::Back, Condition::Open);
        put_last(&client).await?;
        let status = wait_in_sync(&mut syncer, &primary).await?;
        assert_same_keys_and_values(&primary, &standby).await?;
        let gaps = status["source"]["figures"]["gaps"].as_u64();
        if gaps.context("no count of gaps")? > 0 {
            println!("trial {trial}: {}", status["source"]["figures"]);
            return Ok(());
        }
    }
    anyhow::bail!("etcd {} lost no event: {}", primary.full_version(0)?, syncer.log()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_is_closed_while_the_standby_is_stalled() -> Result<()> {
    let (primary, mut standby) = start_clusters(Version::V3_6, 1, Version::V3_6).await?;
    let mut syncer = start_watching(
        &primary,
        &mut standby,
        &["--receive-bytes-max=16MiB", "--exact-replay-max=1h"],
    )
    .await?;
    standby.pause(0)?;
    load(&primary.client().await?, 50_000, |revision| revision > 800).await?;
    let is_closed = |status: &serde_json::Value| {
        status["lag"]["unknown"].to_string().contains("--receive-bytes-max")
    };
    syncer.wait_status("a closed watch", SOON, is_closed).await?;
    standby.resume(0)?;
    assert_aligned(&primary, &standby).await?;
    // This one revision fills the buffer, and every new watch delivers it again.
    let mut client = primary.client().await?;
    for number in 0..200 {
        client.put(format!("long/{number}{}", "x".repeat(100_000)), "", None).await?;
    }
    client.delete("long/", Some(etcd_client::DeleteOptions::new().with_prefix())).await?;
    wait_in_sync(&mut syncer, &primary).await?;
    syncer.respawn()?;
    let status = wait_in_sync(&mut syncer, &primary).await?;
    ensure!(status["source"]["figures"]["interruptions"] == 0, "{status}");
    Ok(())
}

/// Set `ETCD_SYNCER_WATCH_CATCH_UP_MAX=100000000` to see how catching up through the watch would
/// stall the primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn coming_back_after_a_minute_does_not_stall_the_primary() -> Result<()> {
    let (primary, mut standby) = start_clusters(Version::V3_6, 1, Version::V3_6).await?;
    let mut syncer = start_watching(&primary, &mut standby, &[]).await?;
    let client = primary.client().await?;
    let started = Instant::now();
    syncer.kill()?;
    let outage = outage_duration(sized(60, 20))?;
    let alone = load(&client, 256, |_| started.elapsed() >= outage).await?;
    let behind = revision(&client).await?;
    syncer.respawn()?;
    let end = outage + Duration::from_secs(30);
    let catching_up = load(&client, 256, |_| started.elapsed() >= end).await?;
    let written = revision(&client).await? - behind;
    let load_stopped = Instant::now();
    println!(
        "{behind} revisions behind; slowest put: {alone:?} during the outage, \
         {catching_up:?} among the {written} of the next 30 s"
    );
    ensure!(catching_up < (3 * alone).max(Duration::from_secs(1)));
    let status = wait_in_sync(&mut syncer, &primary).await?;
    println!(
        "in sync {:?} after the load: {}",
        load_stopped.elapsed(),
        status["source"]["figures"]
    );
    assert_same_keys_and_values(&primary, &standby).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the directory of etcd 3.3 in ETCD_SYNCER_TEST_ETCD_3_3"]
async fn etcd_3_3_moves_to_3_7() -> Result<()> {
    let directory = PathBuf::from(std::env::var("ETCD_SYNCER_TEST_ETCD_3_3")?);
    let binaries = Binaries {
        etcd: directory.join("etcd"),
        etcdctl: directory.join("etcdctl"),
        etcdutl: None,
        version: "3.3".to_owned(),
    };
    for is_root in [true, false] {
        // etcd 3.3 has no flag that disables fsync.
        let primary =
            Cluster::builder(Version::V3_4).with_fsync().start_from(binaries.clone()).await?;
        let mut standby = Cluster::builder(Version::V3_7).start().await?;
        Workload::new(1).run(&primary).await?;
        let mut syncer = if is_root {
            start_watching(&primary, &mut standby, &[]).await?
        } else {
            seed_as_reader(&primary, &mut standby).await?;
            Syncer::builder(&primary, &standby)?.source(Source::Watch).spawn()?
        };
        Workload::new(2).run(&primary).await?;
        wait_in_sync(&mut syncer, &primary).await?;
        assert_aligned(&primary, &standby).await?;
        let urls = primary.endpoints();
        report("check", &standby, &["--primary-endpoints", &urls]).await?;
        let done = report("switch", &standby, &["--yes", "--primary-endpoints", &urls]).await?;
        ensure!(done["clients"] == "same", "{done}");
        ensure!(
            put_last(&primary.client().await?).await.is_err(),
            "the old primary accepts writes"
        );
    }
    Ok(())
}

/// Seeds as a user that may only read. Auth is enabled only during the seeding.
async fn seed_as_reader(primary: &Cluster, standby: &mut Cluster) -> Result<()> {
    let mut client = primary.client().await?;
    for name in ["root", "etcd-syncer"] {
        client.user_add(name, "word", None).await?;
        client.role_add(name).await?;
        client.user_grant_role(name, name).await?;
    }
    client
        .role_grant_permission(
            "etcd-syncer",
            etcd_client::Permission::read("\0").with_range_end("\0"),
        )
        .await?;
    client.auth_enable().await?;
    let password = tempfile::NamedTempFile::new()?;
    std::fs::write(&password, "word")?;
    let login = format!("--primary-password-file={}", password.path().display());
    let config = tempfile::NamedTempFile::new()?;
    std::fs::write(&config, format!("standby-password-file: {}", password.path().display()))?;
    let file = format!("--config={}", config.path().display());
    seed(primary, standby, &["--source=watch", &login, &file]).await?;
    standby.etcdctl(&["--user=etcd-syncer:word", "auth", "disable"]).await?;
    ensure!(
        standby.client().await?.role_list().await?.roles().is_empty(),
        "the seed file has the primary's roles, so it was made from a snapshot"
    );
    primary.etcdctl(&["--user=root:word", "auth", "disable"]).await.map(drop)
}
