//! Tests that an aligned standby has the primary's history outside the merged range that its
//! checkpoint records, and that a promotion compacts away any history that differs.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::etcd::pb::etcdpb::InternalRaftRequest;
use etcd_syncer_fakes::fake_standby::FakeStandby;
use etcd_syncer_model::ledger::LedgerSizes;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_moves::{ClientImpact, open_standby};
use etcd_syncer_replica::{LeaseSignal, RevisionMode, SeenRevisions};

use super::connection::{Counted, EVENTS, Event, FaultyConnection};
use super::instance::{Process, STREAM, Setup};
use super::primary::Primary;
use super::promotion::promote_after;
use super::restart_until_done;
use crate::requests::{add_role, compact, delete, grant, if_greater, log, put, put_all, revoke};

/// Initial revisions that no client sees. They offset the revisions used by the standby's first
/// checkpoints.
const UNSEEN: u64 = 3;

fn setup() -> Setup {
    Setup { sizes: LedgerSizes::default(), at_a_time: 10_000, revisions: RevisionMode::Same }
}

/// A primary with a snapshot at its last entry, and the index of that entry.
fn primary(work: impl IntoIterator<Item = InternalRaftRequest>) -> (Primary, u64) {
    let unseen = (0..UNSEEN).map(|_| put(reserved::PREFIX, "", 0));
    let log = log(unseen.chain(work));
    let last = log.len() as u64;
    (Primary::new(log, &[last]), last)
}

fn puts(count: usize, keys: usize) -> impl Iterator<Item = InternalRaftRequest> {
    (0..count).map(move |number| put(&format!("{:04}", number % keys), &number.to_string(), 0))
}

fn random_work(random: &mut fastrand::Rng, count: usize) -> Vec<InternalRaftRequest> {
    // Enough keys that a put of all of them does not fit into a batch with another entry.
    let names: Vec<_> = (0..51).map(|number| number.to_string()).collect();
    let request = |number: usize| {
        let key = random.char('a'..='e').to_string();
        let value = number.to_string();
        match random.u8(..16) {
            0 => grant(1),
            1 => revoke(1),
            2 => put(&key, &value, 1),
            3 => delete(&key, ""),
            4 => delete("b", "e"),
            5 => put_all(["a", "c", "e"], &value, 0),
            6 => add_role(&value),
            9 => compact(random.i64(2..40)),
            7 => if_greater(&key, "2", ("a", &value), ("b", &value)),
            8 => put_all(names.iter().map(String::as_str), "", 0),
            _ => put(&key, &value, 0),
        }
    };
    (0..count).map(request).collect()
}

fn stored(connection: &FaultyConnection) -> Checkpoint {
    let key = reserved::checkpoint_key(STREAM);
    Checkpoint::decode(&connection.keys.state().keys[&key].value).unwrap()
}

/// Checks that each revision from `first` on has the primary's keys, values and events.
fn assert_exact_from(connection: &FaultyConnection, primary: &Primary, first: i64, run: &str) {
    let standby = connection.keys.state();
    let moments = standby.moments.as_ref().unwrap();
    let ours = reserved::range();
    for after in &primary.after {
        let revision = after.state.position().revision.0;
        let moment = moments.iter().rfind(|moment| moment.revision <= revision);
        let Some(moment) = moment.filter(|_| revision >= first) else {
            continue;
        };
        let found = moment.keys.iter().filter(|(key, _)| !ours.contains(key));
        let found = found.map(|(key, kept)| (key, &kept.value, kept.modified == revision));
        let wanted = after.content.iter().filter(|(key, _)| !ours.contains(key));
        let wanted = wanted
            .map(|(key, value)| (key, value, after.state.key(key).unwrap().modified.0 == revision));
        assert_eq!(Vec::from_iter(found), Vec::from_iter(wanted), "{run}, revision {revision}");
    }
}

/// Brings the standby up to the primary's last entry, from the log or from a snapshot.
async fn catch_up(process: &mut Process, (primary, last): &(Primary, u64), by_snapshot: bool) {
    let up_to = if by_snapshot { UNSEEN } else { *last };
    if process.checkpoint().index.0 < up_to {
        process.stream(primary.entries(process.checkpoint().index, up_to)).await;
    }
    if process.checkpoint().index.0 < *last {
        process.install(primary.database(*last)).await;
    }
}

async fn switch(connection: &FaultyConnection, primary: &Primary) -> ClientImpact {
    let frozen = open_standby::OutgoingPrimary {
        seen: SeenRevisions::up_to(primary.last().state.position().revision.0),
        can_resume: true,
        needs_exact_keys: false,
    };
    promote_after(connection, frozen).await.unwrap().clients
}

/// Each seed determines the workload, the standby's limits, and the calls at which an instance
/// crashes or a response is lost.
#[tokio::test(start_paused = true)]
async fn readable_history_matches_the_primary_after_random_faults() {
    let mut advices = Vec::new();
    for seed in 0..300 {
        let run = format!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        let primary = primary(random_work(&mut random, 40));
        let by_snapshot = random.bool();
        let standby = FakeStandby::new().recording_states();
        let standby = standby.request_bytes([2_500, 1 << 20][random.usize(..2)]);
        let faults =
            (0..random.usize(..4)).map(|_| (random.usize(..40), EVENTS[random.usize(..4)]));
        let faults: Vec<_> = faults.collect();
        let connection = FaultyConnection::new(standby, Counted::Writes, faults.clone());
        Box::pin(restart_until_done(
            &connection,
            &run,
            async |connection: &FaultyConnection, _| {
                let mut process = Process::begin(connection.clone(), setup()).await;
                catch_up(&mut process, &primary, by_snapshot).await;
            },
        ))
        .await;
        if faults.iter().all(|(_, fault)| matches!(fault, Event::Lost(_))) && !by_snapshot {
            assert_eq!(stored(&connection).merged(), None, "{run}");
        }
        let calm = FaultyConnection::new(connection.keys.clone(), Counted::Writes, []);
        let advice = switch(&calm, &primary.0).await;
        let compacted = connection.keys.state().compacted;
        let by_primary = primary.0.last().state.position().compact_revision.0.max(0);
        assert!(advice != ClientImpact::Same || compacted <= by_primary, "{run}");
        assert_exact_from(&connection, &primary.0, compacted, &run);
        advices.push(advice);
    }
    assert!(advices.contains(&ClientImpact::Same) && advices.contains(&ClientImpact::Merged));
}

#[tokio::test(start_paused = true)]
async fn foreign_write_within_a_chain_is_recorded_as_merged() {
    let primary = primary(puts(40, 5));
    for call in 2..6 {
        let standby = FakeStandby::new().recording_states();
        let connection =
            FaultyConnection::new(standby, Counted::Writes, [(call, Event::Lost(true))]);
        let mut process = Process::begin(connection.clone(), setup()).await;
        let writing = async {
            while connection.events_left() > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            connection.keys.state().put(reserved::PREFIX.as_bytes(), b"");
        };
        tokio::join!(catch_up(&mut process, &primary, false), writing);
        let first = stored(&connection).merged().unwrap().required_compaction().0;
        assert!(first < 30, "{call}: {first}");
        assert_exact_from(&connection, &primary.0, first, &format!("call {call}"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_backlog_is_merged_only_if_it_takes_too_long_or_a_promotion_waits() {
    // The backlog is 200 chains, which take a second each.
    let primary = primary(puts(1_600, 20));
    for by_snapshot in [false, true] {
        for (limit, is_hurried, advice) in [
            (300, false, ClientImpact::Same),
            (30, false, ClientImpact::Merged),
            (300, true, ClientImpact::Merged),
        ] {
            let run = format!("{by_snapshot} {limit} {is_hurried}");
            let mut connection = FaultyConnection::new(FakeStandby::new(), Counted::Writes, []);
            connection.delay = Duration::from_secs(1);
            if is_hurried {
                LeaseSignal::Hurry.raise(&mut connection, STREAM).await.unwrap();
            }
            let limit = Duration::from_secs(limit);
            let mut process = Process::begin_merging(connection.clone(), setup(), limit).await;
            catch_up(&mut process, &primary, by_snapshot).await;
            assert_eq!(switch(&connection, &primary.0).await, advice, "{run}");
        }
    }
}

/// A watch either gets each rewritten key in a separate revision, or is cancelled as compacted.
#[tokio::test(start_paused = true)]
async fn no_watch_sees_two_rewritten_keys_in_one_revision() {
    for (keys, is_compacted) in [(600, false), (1_200, true)] {
        let connection = FaultyConnection::new(FakeStandby::new(), Counted::Writes, []);
        let mut process = Process::begin_merging(connection.clone(), setup(), Duration::ZERO).await;
        process.stream_last(log(puts(keys, keys))).await;
        let seen_revision = process.checkpoint().revision.0;
        let frozen = open_standby::OutgoingPrimary {
            seen: SeenRevisions::up_to(seen_revision),
            can_resume: true,
            needs_exact_keys: false,
        };
        assert_eq!(promote_after(&connection, frozen).await.unwrap().clients, ClientImpact::Merged);
        let standby = connection.keys.state();
        assert_eq!(standby.compacted > seen_revision + 1, is_compacted);
        let theirs = standby.keys.iter().filter(|(key, _)| !reserved::range().contains(key));
        let watched = theirs.map(|(_, kept)| kept.modified).filter(|at| *at >= standby.compacted);
        let watched: Vec<_> = watched.collect();
        assert_eq!(watched.len() > 590, !is_compacted);
        assert_eq!(BTreeSet::from_iter(&watched).len(), watched.len());
    }
}

/// The snapshot no longer contains that lease.
#[tokio::test(start_paused = true)]
async fn lock_keeps_its_lease_when_history_is_half_replayed() {
    let work = [grant(1), put("lock", "", 1)].into_iter().chain(puts(30, 3));
    let primary = primary(work.chain([revoke(1)]));
    let connection =
        FaultyConnection::new(FakeStandby::new(), Counted::Writes, [(15, Event::Crash(true))]);
    let mut process = Process::begin(connection.clone(), setup()).await;
    let dead = connection.crash_token();
    let ended = dead.run_until_cancelled(Box::pin(catch_up(&mut process, &primary, true))).await;
    let checkpoint = stored(&connection);
    assert!(ended.is_none() && checkpoint.is_consistent());
    assert_eq!(checkpoint.index, RaftIndex(UNSEEN));
    switch(&connection.for_another_instance(), &primary.0).await;
    assert_eq!(connection.keys.state().keys[&b"lock"[..]].lease.0, 1);
}

#[tokio::test(start_paused = true)]
async fn foreign_write_before_the_last_transaction_is_recorded() {
    let (primary, last) = primary(puts(2, 1));
    let connection =
        FaultyConnection::new(FakeStandby::new().recording_states(), Counted::Writes, []);
    let mut process = Process::begin(connection.clone(), setup()).await;
    process.stream(primary.entries(RaftIndex(0), last - 1)).await;
    connection.keys.state().put(reserved::PREFIX.as_bytes(), b"");
    process.stream(primary.entries(RaftIndex(last - 1), last)).await;
    assert_eq!(switch(&connection, &primary).await, ClientImpact::Merged);
    assert!(connection.keys.state().compacted > process.checkpoint().revision.0 + 1);
}

#[tokio::test(start_paused = true)]
async fn replay_rate_is_measured_for_each_backlog() {
    let (primary, last) = primary(puts(1_800, 20));
    let mut connection = FaultyConnection::new(FakeStandby::new(), Counted::Writes, []);
    connection.delay = Duration::from_secs(1);
    let mut process = Process::begin(connection.clone(), setup()).await;
    let padded = tokio::time::sleep(Duration::from_secs(600));
    process.stream_until(primary.entries(RaftIndex(0), 1_200), padded).await;
    let merged = stored(&connection).merged();
    // The second backlog is already short before its replay rate has been measured.
    process.stream(primary.entries(RaftIndex(1_200), last)).await;
    assert!(merged.is_some() && stored(&connection).merged() == merged);
}

#[tokio::test(start_paused = true)]
async fn compacted_revisions_are_reconstructed_and_the_later_ones_replayed() {
    let gap =
        [put("gone", "", 0), delete("gone", ""), put("a", "", 0), put("b", "", 0), compact(8)];
    let primary = primary(gap.into_iter().chain(puts(20, 3)));
    let connection =
        FaultyConnection::new(FakeStandby::new().recording_states(), Counted::Writes, []);
    let mut process = Process::begin(connection.clone(), setup()).await;
    process.stream(primary.0.entries(RaftIndex(0), UNSEEN + 1)).await;
    catch_up(&mut process, &primary, true).await;
    assert_eq!(stored(&connection).merged(), None);
    assert_eq!(connection.keys.state().compacted, 8);
    assert_exact_from(&connection, &primary.0, 8, "after the gap");
}
