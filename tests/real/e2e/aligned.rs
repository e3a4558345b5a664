//! A standby at the primary's revisions.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{
    AlarmAction, AlarmType, Client, EventType, PutOptions, StatusResponse, WatchOptions,
};
use serde_json::Value;

use crate::harness::{
    Cluster, Keys, META_PREFIX, Stored, Version, Workload, at_one_revision, attach, attach_seeded,
    cases, merged, read_keys, report, wait_in_sync, wait_phase,
};

const SOON: Duration = Duration::from_secs(30);

/// Waits until the standby has every field of every key, but for leases, and the revision. So many
/// keys may have later revisions, as theirs were merged.
async fn assert_exact(primary: &Cluster, standby: &Cluster, merged_max: usize) -> Result<()> {
    let (one, other) = (primary.client().await?, standby.client().await?);
    let (revision, keys, copies) = at_one_revision(&one, &other, SOON).await?;
    println!("{} keys at revision {revision}", keys.len());
    let merged = merged(&keys, &copies)?;
    ensure!(merged.len() <= merged_max, "{merged:?}");
    Ok(())
}

/// One client: slow enough for one transaction for each revision.
async fn exact(from: Version, to: Version) -> Result<()> {
    println!("{from:?} -> {to:?}");
    let primary = Cluster::builder(from).start();
    let standby = Cluster::builder(to).no_fsync().start();
    let (primary, standby) = tokio::try_join!(primary, standby)?;
    let _syncer = attach(&primary, &standby, &[]).await?;
    // With pauses, a disk that stalls for a moment lets no more wait than is written one by one.
    let work = Workload::new(12).clients(1).operations(1_500).keys(100);
    let work = work.pause(Duration::from_millis(1));
    work.run_on(primary.client_endpoints()).await?;
    assert_exact(&primary, &standby, 0).await
}

/// What shows in no key costs no revision, also if the process ends right after it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_costs_no_revision() -> Result<()> {
    let cluster = || Cluster::builder(Version::V3_6).no_fsync().start();
    let (primary, standby) = tokio::try_join!(cluster(), cluster())?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    let mut client = primary.client().await?;
    // The stream's own beginning costs the standby some.
    for number in 0..10 {
        client.put("first", number.to_string(), None).await?;
    }
    client.delete("first", None).await?;
    for key in ["before", "after"] {
        client.put(key, "", None).await?;
        assert_exact(&primary, &standby, 0).await?;
        let index = primary.status(0).await?.raft_index();
        client
            .alarm(AlarmAction::Get, AlarmType::None, None)
            .await?;
        let resolved = |status: &Value| status["raft"]["applied"].as_u64() > Some(index);
        syncer
            .wait_status("it has the entry", SOON, resolved)
            .await?;
        syncer.terminate()?;
        syncer.wait_exit(SOON).await?;
        syncer.respawn()?;
        wait_phase(&mut syncer, "streaming").await?;
    }
    client.put("last", "", None).await?;
    assert_exact(&primary, &standby, 0).await
}

/// Compacts nothing.
async fn write(mut client: Client, seed: u64) -> Result<()> {
    for number in 0..450 {
        let key = format!("{:02}", number * seed % 97);
        if number % 7 == 0 {
            client.delete(key, None).await?;
        } else {
            client.put(key, number.to_string(), None).await?;
        }
    }
    Ok(())
}

/// The history that a snapshot has takes the place of a log that was cut.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revisions_are_the_same_after_an_absence() -> Result<()> {
    let primary = Cluster::builder(Version::V3_7).no_fsync();
    let primary = primary.snapshot_count(100).catch_up_entries(100).start();
    let standby = Cluster::builder(Version::V3_6).no_fsync().start();
    let (primary, standby) = tokio::try_join!(primary, standby)?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    for seed in 1..=3 {
        let working = tokio::spawn(write(primary.client().await?, seed));
        tokio::time::sleep(Duration::from_millis(300)).await;
        syncer.kill()?;
        working.await??;
        syncer.respawn()?;
        // An entry without a revision that comes last costs the standby one; then two are merged.
        assert_exact(&primary, &standby, 2 * 3).await?;
    }
    let installations = syncer.installations()?;
    ensure!(!installations.is_empty(), "{}", syncer.log()?);
    println!("{installations:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_revision_is_the_same() -> Result<()> {
    let pairs = [
        (Version::V3_5, Version::V3_7),
        (Version::V3_4, Version::V3_4),
        (Version::V3_5, Version::V3_5),
        (Version::V3_6, Version::V3_6),
        (Version::V3_7, Version::V3_7),
    ];
    for (from, to) in cases(&pairs) {
        Box::pin(exact(*from, *to)).await?;
    }
    Ok(())
}

/// Leases that nobody uses, compactions and members that start have no revision, and a standby that
/// got one for them would give a lock that is taken next another one than the primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_primary_costs_no_revision() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).no_fsync().start();
    let standby = Cluster::builder(Version::V3_6).no_fsync().start();
    let (primary, mut standby) = tokio::try_join!(primary, standby)?;
    let mut client = primary.client().await?;
    client.put("a", "", None).await?;
    let mut syncer = attach_seeded(&primary, &mut standby).await?;
    client.put("a", "again", None).await?;
    assert_exact(&primary, &standby, 0).await?;
    let lease = client.lease_grant(600, None).await?.id();
    client.compact(2, None).await?;
    client
        .alarm(AlarmAction::Get, AlarmType::None, None)
        .await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_exact(&primary, &standby, 0).await?;
    // What waits for a revision is no lag, and the stream is in sync.
    let committed = primary.status(0).await?.raft_index();
    let is_current = |status: &Value| {
        status["raft"]["applied"].as_u64() >= Some(committed)
            && status["lag"]["entries"] == 0
            && status["lag"]["seconds"] == 0.0
    };
    let status = syncer.wait_status("no lag", SOON, is_current).await?;
    ensure!(
        status["raft"]["durable"].as_u64() < Some(committed),
        "{status}"
    );
    let answer = syncer.get("/insync").await?;
    ensure!(answer.status == 200, "{answer:?}");

    let options = PutOptions::new().with_lease(lease);
    client.put("lock", "mine", Some(options)).await?;
    assert_exact(&primary, &standby, 0).await?;
    let late = client.lease_grant(600, None).await?.id();
    let urls = primary.client_endpoints().join(",");
    let args = ["--yes", "--primary-endpoints", &urls];
    let done = report("switch", &standby, &args).await;
    let done = done.with_context(|| syncer.log().unwrap_or_default())?;
    ensure!(done["clients"] == "same", "{done}");
    let leases = standby.client().await?.leases().await?;
    let is_there = leases.leases().iter().any(|lease| lease.id() == late);
    ensure!(is_there, "{leases:?}");
    Ok(())
}

/// What a client held on the primary, and what it goes on with on the standby.
struct Held {
    /// The last revision that it saw of a watch.
    seen: i64,
    /// The revision at which it created the key of its lock.
    lock: i64,
}

/// A burst of 8 clients beside somebody who holds a lock, then a move. Who goes on from a revision of
/// the primary gets every later change, and the last state of what it saw.
async fn moved(from: Version, to: Version) -> Result<()> {
    let primary = Cluster::builder(from).no_fsync().start();
    let standby = Cluster::builder(to).no_fsync().start();
    let (primary, mut standby) = tokio::try_join!(primary, standby)?;
    let mut client = primary.client().await?;
    client.put("first", "", None).await?;
    let mut syncer = attach_seeded(&primary, &mut standby).await?;
    // A debug build on a busy machine replays some 90 revisions a second, and must not merge.
    syncer.respawn_with(["--exact-replay-max=10m"])?;
    wait_in_sync(&mut syncer, &primary).await?;
    let work = Workload::new(13).clients(8).operations(4_000).keys(200);
    let mut working = tokio::spawn(work.run_on(primary.client_endpoints()));
    tokio::time::sleep(Duration::from_millis(500)).await;
    let lease = client.lease_grant(600, None).await?.id();
    let options = PutOptions::new().with_lease(lease);
    let put = client.put("lock/mine", "", Some(options)).await?;
    let lock = put.header().context("a header")?.revision();
    (&mut working).await??;
    let (seen, before) = read_keys(&client).await?;
    let held = Held { seen, lock };
    wait_in_sync(&mut syncer, &primary).await?;
    // These the client does not see any more.
    for number in 0..300 {
        client.put(format!("late/{number}"), "1", None).await?;
    }
    client.delete("late/7", None).await?;

    let urls = primary.client_endpoints().join(",");
    let args = ["--yes", "--primary-endpoints", &urls];
    let done = report("switch", &standby, &args).await;
    let done = done.with_context(|| syncer.log().unwrap_or_default())?;
    ensure!(done["clients"] == "same", "{done}\n{}", syncer.log()?);
    println!("{from:?} -> {to:?}: {}", done["steps"]);
    // Where it is lower, a client with a password that only writes hangs.
    let index = |status: StatusResponse| status.raft_index();
    let (there, here) = (primary.status(0).await?, standby.status(0).await?);
    ensure!(index(here) >= index(there), "the raft index is lower");
    let standby = standby.client().await?;
    goes_on(&standby, &held, &before).await
}

async fn goes_on(standby: &Client, held: &Held, before: &Keys) -> Result<()> {
    let mut kv = standby.kv_client();
    let mine = kv.get("lock/mine", None).await?;
    let mine = mine.kvs().first().context("the lock is gone")?;
    ensure!(
        mine.create_revision() == held.lock,
        "lock: {mine:?}, {}",
        held.lock
    );
    ensure!(mine.lease() != 0, "{mine:?}");

    // A cache that is fed by the watch ends up with what the cluster holds.
    let mut cache = before.clone();
    let options = WatchOptions::new()
        .with_all_keys()
        .with_start_revision(held.seen + 1);
    let mut watch = standby.watch_client().watch("", Some(options)).await?;
    let (revision, now) = read_keys(standby).await?;
    kv.put("end", "", None).await?;
    'watching: loop {
        let answer = watch.message().await?.context("the watch has ended")?;
        ensure!(!answer.canceled(), "{answer:?}");
        for event in answer.events() {
            let kv = event.kv().context("an event without a key")?;
            if kv.key() == b"end" {
                break 'watching;
            }
            if event.event_type() == EventType::Delete {
                cache.remove(kv.key());
                continue;
            }
            let stored = Stored {
                value: kv.value().to_vec(),
                create_revision: kv.create_revision(),
                mod_revision: kv.mod_revision(),
                version: kv.version(),
                lease: kv.lease(),
            };
            cache.insert(kv.key().to_vec(), stored);
        }
    }
    cache.retain(|key, _| !key.starts_with(META_PREFIX));
    let mut stale = 0;
    for (key, stored) in now.iter().filter(|(key, _)| !key.starts_with(META_PREFIX)) {
        let known = cache.remove(key);
        let same = known.map(|known| (known.value, known.mod_revision));
        stale += usize::from(same != Some((stored.value.clone(), stored.mod_revision)));
    }
    ensure!(
        stale == 0 && cache.is_empty(),
        "revision {revision}: {stale} stale, {cache:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_go_on_where_they_were() -> Result<()> {
    let pairs = [
        (Version::V3_6, Version::V3_6),
        (Version::V3_4, Version::V3_4),
        (Version::V3_5, Version::V3_5),
        (Version::V3_7, Version::V3_7),
        (Version::V3_5, Version::V3_7),
    ];
    for (from, to) in cases(&pairs) {
        Box::pin(moved(*from, *to)).await?;
    }
    Ok(())
}
