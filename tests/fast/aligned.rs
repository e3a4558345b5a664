//! Tests that a fake standby stays aligned, or merges revisions as designed, despite writes by
//! other clients, snapshots, leases and large backlogs.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{LeaseId, RaftIndex};
use etcd_syncer_base::etcd::pb::etcdpb::InternalRaftRequest;
use etcd_syncer_fakes::fake_standby::FakeStandby;
use etcd_syncer_model::ledger::LedgerSizes;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_replica::{FollowEnd, ReplayLimit, RevisionMode, resync};
use tokio::time::{Instant, sleep, timeout};

use super::crash::connection::{Counted, Event, FaultyConnection};
use super::crash::instance::{Process, STREAM, Setup};
use super::crash::primary::Primary;
use super::requests::{delete, grant, log, put, put_all};

/// A timeout, in paused test time, that only a hang can reach.
const STUCK: Duration = Duration::from_secs(3600);

fn setup() -> Setup {
    Setup { sizes: LedgerSizes::default(), at_a_time: 10_000, revisions: RevisionMode::Same }
}

fn faulty(events: &[(usize, Event)]) -> FaultyConnection {
    FaultyConnection::new(FakeStandby::new(), Counted::Writes, events.iter().copied())
}

async fn merging(connection: FaultyConnection) -> Process {
    Process::begin_merging(connection, setup(), Duration::ZERO).await
}

/// `count` puts that cycle through `keys` keys.
fn puts(count: usize, keys: usize) -> impl Iterator<Item = InternalRaftRequest> {
    (0..count).map(move |number| put(&format!("{:04}", number % keys), &number.to_string(), 0))
}

/// A revision gap caused by the primary's own writes must not count as writes by other clients.
#[tokio::test(start_paused = true)]
async fn only_writes_by_other_clients_end_the_alignment() {
    const SEEN: u64 = 10;
    const DATABASE: u64 = SEEN + 3 + 1_500;
    let leased = [grant(1), put("one", "", 1), put("two", "", 1)];
    let requests = puts(10, 10).chain(leased).chain(puts(1_510, 10));
    let primary = Primary::new(log(requests), &[DATABASE]);
    let connection = faulty(&[]);
    let mut process = Process::begin(connection.clone(), setup()).await;
    process.stream(primary.entries(RaftIndex(0), SEEN)).await;
    drop(process);
    let marked = resync::mark_for_resync(&mut connection.clone(), STREAM, None).await.unwrap();
    assert!(marked.is_aligned());

    let mut process = Process::begin(connection.clone(), setup()).await;
    process.install(primary.database(DATABASE)).await;
    assert!(process.checkpoint().is_aligned());
    process.stream(Vec::new()).await;
    assert_eq!(process.shown.follow.borrow().misaligned_leased_keys, 2, "one and two");

    for _ in 0..1_100 {
        connection.keys.state().put(b"theirs", b"");
    }
    let rest = primary.entries(RaftIndex(DATABASE), DATABASE + 10);
    process.stream(rest).await;
    assert!(!process.checkpoint().is_aligned());
}

#[tokio::test(start_paused = true)]
async fn oversized_revision_in_a_snapshot_shifts_no_other_revision() {
    const SEEN: u64 = 5;
    const DATABASE: u64 = SEEN + 1 + 60;
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let large = put_all(names, &"x".repeat(250), 0);
    let requests = puts(5, 5).chain([large]).chain(puts(60, 10));
    let primary = Primary::new(log(requests), &[DATABASE]);
    let standby = FakeStandby::new().request_bytes(1_500);
    let connection = FaultyConnection::new(standby, Counted::Writes, []);
    let mut process = Process::begin(connection.clone(), setup()).await;
    process.stream(primary.entries(RaftIndex(0), SEEN)).await;
    process.install(primary.database(DATABASE)).await;
    let standby = connection.keys.state();
    let known = primary.last().state.keys();
    let moved = known.filter(|(key, meta)| standby.keys[*key].modified != meta.modified.0);
    let moved: Vec<_> = moved.map(|(key, _)| String::from_utf8_lossy(key)).collect();
    assert!(moved.iter().all(|key| names.contains(&&**key)), "{moved:?}");
}

/// The leader retains its raft log in memory until its snapshot is installed, so the installation
/// must not be delayed.
#[tokio::test(start_paused = true)]
async fn snapshot_does_not_wait_for_padding_revisions() {
    const SEEN: u64 = 6_000;
    const DATABASE: u64 = SEEN + 300;
    let primary = Primary::new(log(puts(6_300, 30)), &[DATABASE]);
    let mut process = merging(faulty(&[])).await;
    let seen = primary.entries(RaftIndex(0), SEEN);
    process.stream_last(seen).await;
    let view = process.shown.follow.borrow().clone();
    let missing = view.primary_revision.0 - view.standby_revision;
    assert!(missing > 5_000, "{missing}");
    process.install(primary.database(DATABASE)).await;
    assert!(process.checkpoint().is_aligned());
    let installed = process.shown.install.borrow().clone().unwrap();
    assert_eq!(installed.tally.revisions, 0, "they would be others anyway");
}

/// A promotion uses this index to report that the standby is incomplete.
#[tokio::test(start_paused = true)]
async fn emptied_standby_records_its_previous_index() {
    let mut process = Process::begin(faulty(&[]), setup()).await;
    process.stream(log(puts(10, 10))).await;
    process.replica.reset_to_log_start().await.unwrap();
    for (sent, held_before) in [(0..4, 10), (4..10, 0)] {
        let mut entries = log(puts(10, 10));
        process.stream(entries.drain(sent).collect()).await;
        let checkpoint = process.checkpoint();
        assert_eq!(checkpoint.index_before_reset, RaftIndex(held_before), "{checkpoint:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn keys_with_leases_are_merged_when_many_entries_wait() {
    let leased = (0..3_000).map(|number| put(&number.to_string(), "", 1));
    let connection = faulty(&[]);
    let mut process = merging(connection.clone()).await;
    process.stream(log([grant(1)].into_iter().chain(leased))).await;
    let writes = connection.call_names();
    let transactions = writes.iter().filter(|name| **name == "transaction");
    let transactions = transactions.count();
    assert!(transactions < 2_100, "{transactions}");
    let misaligned = process.shown.follow.borrow().misaligned_leased_keys;
    assert!((900..1_500).contains(&misaligned), "{misaligned}");
}

#[tokio::test(start_paused = true)]
async fn padding_can_be_stopped_while_the_standby_is_unresponsive() {
    let entries = || log(puts(700, 700));
    let undisturbed = faulty(&[]);
    let mut process = merging(undisturbed.clone()).await;
    let end = process.stream_until(entries(), sleep(Duration::from_secs(1)));
    assert!(matches!(end.await, FollowEnd::Stopped));
    let writes = undisturbed.call_names();
    let padding_call = writes.iter().position(|name| *name == "raise").unwrap();

    let connection = faulty(&[(padding_call, Event::Crash(false))]);
    let silent = connection.crash_token();
    let mut process = merging(connection).await;
    let end = process.stream_until(entries(), silent.cancelled());
    let end = timeout(STUCK, end).await.unwrap();
    assert!(matches!(end, FollowEnd::Stopped), "{end}");
}

fn ask_for_comparison(connection: &FaultyConnection) {
    let key = reserved::repair_key(STREAM);
    connection.keys.state().put(&key, b"");
}

#[tokio::test(start_paused = true)]
async fn repair_can_be_stopped_while_the_standby_is_unresponsive() {
    // Write 0 is the first contact.
    let connection = faulty(&[(1, Event::Crash(false))]);
    let silent = connection.crash_token();
    let mut process = Process::begin_checking(connection.clone(), setup()).await;
    connection.keys.state().put(b"theirs", b"");
    ask_for_comparison(&connection);
    let end = process.stream_until(Vec::new(), silent.cancelled());
    let end = timeout(STUCK, end).await.unwrap();
    assert!(matches!(end, FollowEnd::StoppedInFlight), "{end}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_page_of_the_audit_delays_no_write_and_shows_only_true_differences() {
    let mut connection = faulty(&[]);
    connection.background_delay = Duration::from_secs(20);
    let before = ["a", "b", "c"].map(|key| put(key, "1", 0));
    let during = [put("a", "2", 0), delete("b", ""), put("bb", "", 0)];
    let mut entries = log(before.into_iter().chain(during));
    let mut process = Process::begin_checking(connection.clone(), setup()).await;
    process.stream(entries.drain(..3).collect()).await;
    connection.keys.state().put(b"cc", b"theirs");
    ask_for_comparison(&connection);
    let reading = sleep(Duration::from_secs(5));
    process.stream_until(Vec::new(), reading).await;

    let began = Instant::now();
    process.stream(entries).await;
    assert!(began.elapsed() < Duration::from_secs(1));
    assert_eq!(process.shown.follow.borrow().last_audit.finished, None);
    let mut progress = process.shown.follow.subscribe();
    let audited = async {
        let finishing = progress.wait_for(|view| view.last_audit.finished.is_some());
        assert_eq!(finishing.await.unwrap().last_audit.differed, 1);
    };
    let following = process.stream_until(Vec::new(), audited);
    timeout(STUCK, following).await.unwrap();
    assert!(!connection.keys.state().keys.contains_key(&b"cc"[..]));
}

/// Another client attached a key to a lease, which expires while the repair is detaching the key.
#[tokio::test(start_paused = true)]
async fn key_that_expires_during_a_repair_is_restored() {
    // Writes 0 to 3 are the claim, one entry, the end of the claim, and another first contact.
    let connection = faulty(&[(4, Event::Lost(false))]);
    let mut process = Process::begin(connection.clone(), setup()).await;
    process.stream(log([put("a", "1", 0)])).await;
    let mut process = Process::begin_checking(connection.clone(), setup()).await;
    if let Some(kept) = connection.keys.state().keys.get_mut(&b"a"[..]) {
        kept.lease = LeaseId(7);
    }
    ask_for_comparison(&connection);
    let ending = async {
        while connection.events_left() > 0 {
            sleep(Duration::from_millis(1)).await;
        }
        connection.keys.state().delete(b"a");
        sleep(Duration::from_secs(1)).await;
    };
    let end = process.stream_until(Vec::new(), ending).await;
    assert!(matches!(end, FollowEnd::Stopped), "{end}");
    let state = connection.keys.state();
    let kept = &state.keys[&b"a"[..]];
    assert_eq!((&*kept.value, kept.lease), (&b"1"[..], LeaseId(0)));
}

/// An instance with the default replay limit, whose standby takes 20 ms per transaction.
async fn with_slow_standby() -> Process {
    let mut connection = faulty(&[]);
    (connection.delay, connection.chain_len_max) = (Duration::from_millis(20), 1);
    Process::begin_with_limit(connection, setup(), ReplayLimit::Auto).await
}

#[tokio::test(start_paused = true)]
async fn default_replay_limit_is_one_second_or_the_outage_allowance() {
    for (entries, allowance, is_merged) in
        [(45, 0, false), (90, 0, true), (400, 9, false), (400, 7, true)]
    {
        let mut process = with_slow_standby().await;
        let started = Instant::now();
        let allowance = Duration::from_secs(allowance);
        let deadline = Some(started + allowance);
        process.control.replay_deadline.send_replace(deadline);
        process.stream_last(log(puts(entries, entries))).await;
        let run = format!("{entries} entries, {allowance:?}: {:?}", started.elapsed());
        // Ignore the first few revisions, which a new standby's first checkpoint always shifts.
        let merged = process.checkpoint().merged();
        assert_eq!(merged.is_some_and(|range| range.last.0 > 5), is_merged, "{run}");
        assert!(started.elapsed() <= allowance.max(Duration::from_secs(1)), "{run}");
    }
}

/// Each put and delete of the lock key would normally end a merged batch.
#[tokio::test(start_paused = true)]
async fn churning_lock_does_not_delay_data_by_default() {
    let churn = (0..750).flat_map(|_| [put("lock", "", 1), delete("lock", "")]);
    let mut process = with_slow_standby().await;
    let started = Instant::now();
    let requests = [grant(1)].into_iter().chain(churn).chain([put("last", "", 0)]);
    process.stream_last(log(requests)).await;
    assert_eq!(process.checkpoint().index, RaftIndex(1_502));
    assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_checkpoint_records_a_small_backlog_until_it_is_written() {
    let mut process = with_slow_standby().await;
    let stopping = sleep(Duration::from_millis(110));
    process.stream_until(log(puts(30, 30)), stopping).await;
    let checkpoint = process.checkpoint();
    assert!(checkpoint.index < RaftIndex(10), "{checkpoint:?}");
    assert_eq!(checkpoint.index.0 + checkpoint.backlog, 30);
    process.stream_last(Vec::new()).await;
    assert_eq!(process.checkpoint().backlog, 0);
}
