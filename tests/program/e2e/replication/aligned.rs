//! Tests that an aligned standby keeps the primary's revisions, and that clients can therefore
//! resume on it after a switchover.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{AlarmAction, AlarmType, Client, EventType, PutOptions, WatchOptions};
use etcd_syncer_harness::{
    Cluster, Keys, META_PREFIX, PATIENCE, Pair, Source, Stored, Version, Workload, as_strs,
    at_one_revision, cases, command, eventually, merged, primary_args, read_keys, wait_phase,
};
use serde_json::Value;

/// Keeps the machine's speed from deciding whether revisions are merged.
const NEVER_MERGE: &str = "--exact-replay-max=10m";

/// Waits until the standby has the primary's revision and every field of every key, except leases.
/// Up to `merged_max` keys may have later revisions because theirs were merged.
async fn assert_exact(pair: &Pair, merged_max: usize) -> Result<()> {
    let one = pair.primary.client().await?;
    let other = pair.standby.client().await?;
    let (revision, keys, copies) = at_one_revision(&one, &other, PATIENCE).await?;
    println!("{} keys at revision {revision}", keys.len());
    let merged = merged(&keys, &copies)?;
    ensure!(merged.len() <= merged_max, "{merged:?}");
    Ok(())
}

/// Uses a single client, which is slow enough for one standby transaction per revision.
async fn replicate_workload(from: Version, to: Version) -> Result<()> {
    println!("{from:?} -> {to:?}");
    let pair = Pair::builder(from, to).args([NEVER_MERGE]).start().await?;
    // The pauses keep a brief disk stall from building a backlog that would be merged.
    let work = Workload::new(12).clients(1).operations(1_500).keys(100);
    let work = work.pause(Duration::from_millis(1));
    work.run_on(pair.primary.client_endpoints()).await?;
    assert_exact(&pair, 0).await
}

/// An entry that changes no key must not advance the standby's revision, even if the instance shuts
/// down right after receiving it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_adds_no_revision_to_the_standby() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    let mut client = pair.primary.client().await?;
    // The first checkpoints put the standby a few revisions ahead. Let the primary catch up.
    for number in 0..10 {
        client.put("first", number.to_string(), None).await?;
    }
    client.delete("first", None).await?;
    for key in ["before", "after"] {
        client.put(key, "", None).await?;
        assert_exact(&pair, 0).await?;
        let index = pair.primary.status(0).await?.raft_index();
        client.alarm(AlarmAction::Get, AlarmType::None, None).await?;
        let is_applied = |status: &Value| status["raft"]["applied"].as_u64() > Some(index);
        pair.syncer.wait_status("the entry is applied", PATIENCE, is_applied).await?;
        pair.syncer.terminate()?;
        pair.syncer.wait_exit(PATIENCE).await?;
        pair.syncer.respawn()?;
        wait_phase(&mut pair.syncer, "streaming").await?;
    }
    client.put("last", "", None).await?;
    assert_exact(&pair, 0).await
}

/// Puts and deletes keys without compacting, so that a snapshot contains their whole history.
async fn write(mut client: Client, seed: u64, numbers: Range<u64>) -> Result<()> {
    for number in numbers {
        let key = format!("{:02}", number * seed % 97);
        if number % 7 == 0 {
            client.delete(key, None).await?;
        } else {
            client.put(key, number.to_string(), None).await?;
        }
    }
    Ok(())
}

/// When the leader has compacted its raft log, the revisions are replayed from the snapshot's
/// history.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revisions_match_after_an_outage_that_needs_a_snapshot() -> Result<()> {
    let compacting = Cluster::builder(Version::V3_7).snapshot_count(100).catch_up_entries(100);
    let mut pair = Pair::builder(compacting, Version::V3_6).args([NEVER_MERGE]).start().await?;
    let client = pair.primary.client().await?;
    for seed in 1..=3 {
        write(client.clone(), seed, 0..100).await?;
        pair.syncer.kill()?;
        write(client.clone(), seed, 100..450).await?;
        pair.syncer.respawn()?;
        // A trailing entry without a revision uses one revision of the standby, so each round may
        // merge two.
        assert_exact(&pair, 2 * 3).await?;
    }
    let installations = pair.syncer.installations()?;
    ensure!(!installations.is_empty(), "{}", pair.syncer.log()?);
    println!("{installations:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_key_keeps_the_primary_revisions() -> Result<()> {
    let pairs = [
        (Version::V3_5, Version::V3_7),
        (Version::V3_4, Version::V3_4),
        (Version::V3_5, Version::V3_5),
        (Version::V3_6, Version::V3_6),
        (Version::V3_7, Version::V3_7),
    ];
    for (from, to) in cases(&pairs) {
        Box::pin(replicate_workload(*from, *to)).await?;
    }
    Ok(())
}

/// Unused leases, compactions and member starts create no revision on the primary. If they did on
/// the standby, the next lock key would get a different revision there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_without_a_revision_add_none_to_the_standby() -> Result<()> {
    let mut pair =
        Pair::builder(Version::V3_6, Version::V3_6).key("a", "").seeded().start().await?;
    let mut client = pair.primary.client().await?;
    client.put("a", "again", None).await?;
    assert_exact(&pair, 0).await?;
    let lease = client.lease_grant(600, None).await?.id();
    client.compact(2, None).await?;
    client.alarm(AlarmAction::Get, AlarmType::None, None).await?;
    // Outlast the second after which the instance writes some buffered entries.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_exact(&pair, 0).await?;
    // Entries that are buffered until the next revision do not count as lag: the stream is in sync.
    let committed = pair.primary.status(0).await?.raft_index();
    let is_current = |status: &Value| {
        status["raft"]["applied"].as_u64() >= Some(committed)
            && status["lag"]["entries"] == 0
            && status["lag"]["seconds"] == 0.0
    };
    let status = pair.syncer.wait_status("no lag", PATIENCE, is_current).await?;
    ensure!(status["raft"]["durable"].as_u64() < Some(committed), "{status}");
    let response = pair.syncer.get("/insync").await?;
    ensure!(response.status == 200, "{response:?}");

    let options = PutOptions::new().with_lease(lease);
    client.put("lock", "mine", Some(options)).await?;
    assert_exact(&pair, 0).await?;
    let late = client.lease_grant(600, None).await?.id();
    let done = pair.run_move("switch", &[]).await;
    let done = done.with_context(|| pair.syncer.log().unwrap_or_default())?;
    ensure!(done["clients"] == "same", "{done}");
    let leases = pair.standby.client().await?.leases().await?;
    let is_granted = leases.leases().iter().any(|lease| lease.id() == late);
    ensure!(is_granted, "{leases:?}");
    Ok(())
}

/// The checkpoint waits for the next revision, so a restarted instance finds users in the standby
/// that differ from its ledger, and must not restore the older ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_of_users_and_a_restart_cost_no_lock() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).source(Source::Raft);
    let mut pair = pair.seeded().start().await?;
    let mut client = pair.primary.client().await?;
    let mut standby = pair.standby.client().await?;
    client.user_add("leaving", "secret", None).await?;
    client.put("a", "", None).await?;
    assert_exact(&pair, 0).await?;

    client.user_delete("leaving").await?;
    client.user_add("joining", "secret", None).await?;
    let lease = client.lease_grant(600, None).await?.id();
    pair.wait_in_sync().await?;
    let mut users = async || -> Result<Vec<String>> {
        let all = standby.user_list().await?.users().to_vec();
        Ok(all.into_iter().filter(|key| key.ends_with("ing")).collect())
    };
    eventually("the users are replicated", PATIENCE, async || {
        ensure!(users().await? == ["joining"]);
        Ok(())
    })
    .await?;
    let args = primary_args(&pair.primary)?;
    command("check", &pair.standby, &as_strs(&args)).await?.assert_success()?;

    pair.syncer.terminate()?;
    pair.syncer.wait_exit(PATIENCE).await?;
    pair.syncer.respawn()?;
    let watching = async {
        loop {
            match users().await {
                Ok(found) if !found.iter().any(|key| key == "leaving") => {}
                other => return other,
            }
        }
    };
    tokio::select! {
        in_sync = pair.wait_in_sync() => drop(in_sync?),
        found = watching => anyhow::bail!("the deleted user is back: {found:?}"),
    }
    let options = PutOptions::new().with_lease(lease);
    client.put("lock", "mine", Some(options)).await?;
    assert_exact(&pair, 0).await?;
    let done = pair.run_move("switch", &[]).await?;
    ensure!(done["clients"] == "same", "{done}");
    ensure!(users().await? == ["joining"]);
    Ok(())
}

/// An instance that shuts down has the only copy of a deferred entry if the primary is lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_without_a_primary_writes_the_deferred_entries() -> Result<()> {
    let pair = Pair::builder(Version::V3_6, Version::V3_6).source(Source::Raft);
    let mut pair = pair.seeded().start().await?;
    pair.wait_same().await?;
    let mut client = pair.primary.client().await?;
    let lease = client.lease_grant(999, None).await?.id();
    let index = pair.primary.status(0).await?.raft_index();
    let is_covered = |status: &Value| status["raft"]["covered"].as_u64() >= Some(index);
    pair.syncer.wait_status("the grant", PATIENCE, is_covered).await?;
    pair.primary.kill(0)?;
    pair.syncer.terminate()?;
    pair.syncer.wait_exit(PATIENCE).await?;
    pair.run_move("promote", &[]).await?;
    let mut standby = pair.standby.client().await?;
    ensure!(standby.lease_time_to_live(lease, None).await?.ttl() > 0);
    Ok(())
}

/// A client's state from the primary, with which it resumes on the standby.
struct ClientState {
    /// The last revision that the client's watch has seen.
    seen: i64,
    /// The create revision of the client's lock key.
    lock: i64,
}

/// Runs 8 writers beside a lock holder, then a switchover. A client that resumes from a revision of
/// the primary must get every later change, and end up with the current state.
pub(crate) async fn switch_with_clients(from: Version, to: Version) -> Result<()> {
    let pair = Pair::builder(from, to).key("first", "").seeded();
    let mut pair = pair.args([NEVER_MERGE]).start().await?;
    let mut client = pair.primary.client().await?;
    let work = Workload::new(13).clients(8).operations(1_500).keys(200);
    let working = tokio::spawn(work.run_on(pair.primary.client_endpoints()));
    eventually("the writers have started", PATIENCE, async || {
        ensure!(read_keys(&client).await?.0 > 50);
        Ok(())
    })
    .await?;
    let lease = client.lease_grant(600, None).await?.id();
    let options = PutOptions::new().with_lease(lease);
    let put = client.put("lock/mine", "", Some(options)).await?;
    let lock = put.header().context("a header")?.revision();
    working.await??;
    let (seen, before) = read_keys(&client).await?;
    let state = ClientState { seen, lock };
    pair.wait_in_sync().await?;
    // The client does not see these writes before the switchover.
    for number in 0..100 {
        client.put(format!("late/{number}"), "1", None).await?;
    }
    client.delete("late/7", None).await?;

    let done = pair.run_move("switch", &[]).await;
    let done = done.with_context(|| pair.syncer.log().unwrap_or_default())?;
    ensure!(done["clients"] == "same", "{done}\n{}", pair.syncer.log()?);
    println!("{from:?} -> {to:?}: {}", done["steps"]);
    let standby = pair.standby.client().await?;
    assert_client_resumes(&standby, &state, &before).await
}

async fn assert_client_resumes(standby: &Client, state: &ClientState, before: &Keys) -> Result<()> {
    let mut kv = standby.kv_client();
    let mine = kv.get("lock/mine", None).await?;
    let mine = mine.kvs().first().context("the lock is gone")?;
    ensure!(mine.create_revision() == state.lock, "lock: {mine:?}, {}", state.lock);
    ensure!(mine.lease() != 0, "{mine:?}");

    // A cache that is fed by the watch must end up equal to the cluster's keys.
    let mut cache = before.clone();
    let options = WatchOptions::new().with_all_keys().with_start_revision(state.seen + 1);
    let mut watch = standby.watch_client().watch("", Some(options)).await?;
    let (revision, now) = read_keys(standby).await?;
    kv.put("end", "", None).await?;
    'watching: loop {
        let response = watch.message().await?.context("the watch has ended")?;
        ensure!(!response.canceled(), "{response:?}");
        for event in response.events() {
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
    ensure!(stale == 0 && cache.is_empty(), "revision {revision}: {stale} stale, {cache:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_and_locks_resume_after_a_switchover() -> Result<()> {
    let pairs = [
        (Version::V3_6, Version::V3_6),
        (Version::V3_4, Version::V3_4),
        (Version::V3_5, Version::V3_5),
        (Version::V3_7, Version::V3_7),
        (Version::V3_5, Version::V3_7),
    ];
    for (from, to) in cases(&pairs) {
        Box::pin(switch_with_clients(*from, *to)).await?;
    }
    Ok(())
}
