//! Crash tests over a stream's whole life cycle: first contact, entries across several ledger bases
//! and journals, a snapshot compared with the ledger, a compaction, a snapshot compared with the
//! standby's keys, and more entries. Whichever write is lost or crashes, the final state must be
//! the same, and the standby must never expose a state that the primary did not have.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_fakes::fake_standby::{FakeStandby, RecordedState, StoredKey};
use etcd_syncer_model::ledger::LedgerSizes;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::pipeline::resolve::{AuthState, Login, PrimaryState};
use etcd_syncer_model::pipeline::{CommittedEntry, reserved};
use etcd_syncer_replica::{RevisionMode, resync};

use super::connection::{Counted, EVENTS, Event, FaultyConnection};
use super::instance::{self, MEMBER, PRIMARY, Process, STREAM, Setup};
use super::primary::{Content, Primary, with_members};
use super::restart_until_done;
use crate::requests::{
    add_role, add_user, compact, delete, delete_user, enable_auth, grant, grant_role, if_greater,
    log as log_of, put, put_all, put_and_delete, revoke, set_password,
};

/// Small enough that some batches must be split.
const REQUEST_BYTES_MAX: usize = 1_500;
/// Sufficient only with nested transactions.
const TXN_OPS_MAX: usize = 16;
const SIZES: LedgerSizes = LedgerSizes {
    journal_bytes_min: 1 << 20,
    journals_min: 5,
    chunk_bytes: 700,
    journals_deleted: 4,
};
/// The number of random fault pairs for each `Scenario`.
const PAIRS: usize = 40;

/// The entries after this index are compacted, and arrive only as a snapshot.
const FIRST_CUT: u64 = 20;
const FIRST_DATABASE: u64 = 27;
/// At this index an operator requests a resync, which compares the standby's keys.
const RESYNC: u64 = 36;
/// The index of a newer snapshot, which the leader may send after an interrupted installation.
const NEWER_DATABASE: u64 = 31;
const SECOND_DATABASE: u64 = 42;

/// How entries and snapshots are delivered in a run.
#[derive(Clone, Copy, Debug)]
struct Scenario {
    at_a_time: usize,
    /// The snapshot that is sent when the first installation has been interrupted.
    database: u64,
    revisions: RevisionMode,
}

const ONE_BY_ONE: Scenario = at_a_time(1);

const fn at_a_time(at_a_time: usize) -> Scenario {
    Scenario { at_a_time, database: FIRST_DATABASE, revisions: RevisionMode::Any }
}

/// The next input for an instance, given its checkpoint.
enum Offer {
    Entries(u64),
    Database(u64),
    /// An operator requests a resync, so the stream must wait for a snapshot.
    Resync,
    Nothing,
}

fn offer(primary: &Primary, checkpoint: &Checkpoint, scenario: Scenario) -> Offer {
    let index = checkpoint.index.0;
    let end = primary.log.len() as u64;
    match checkpoint.phase {
        Phase::Installing { .. } if index < FIRST_DATABASE => Offer::Database(scenario.database),
        Phase::Installing { .. } => Offer::Database(SECOND_DATABASE),
        Phase::Streaming if index < FIRST_CUT => Offer::Entries(FIRST_CUT),
        Phase::Streaming if index < FIRST_DATABASE => Offer::Database(FIRST_DATABASE),
        Phase::Streaming if index < RESYNC => Offer::Entries(RESYNC),
        Phase::Streaming if index < SECOND_DATABASE => Offer::Resync,
        Phase::Streaming if index < end => Offer::Entries(end),
        Phase::Streaming => Offer::Nothing,
    }
}

/// Six keys with long names.
fn many(from: usize) -> Vec<String> {
    let names = from..from + 6;
    names.map(|number| format!("many/{:-<60}/{number:02}", "")).collect()
}

fn put_many(from: usize) -> etcd_syncer_base::etcd::pb::etcdpb::InternalRaftRequest {
    let names = many(from);
    put_all(names.iter().map(String::as_str), "m", 4)
}

fn log() -> Vec<CommittedEntry> {
    let first = [
        put("a", "1", 0),
        grant(1),
        put("b", "1", 1),
        add_user("root", "hash of root"),
        put_all(["c", "d", "e"], "1", 1),
        grant_role("root", "root"),
        put_and_delete("f", "1", "a", "b"),
        grant(2),
        put("b", "2", 2),
        add_role("r"),
        add_user("u", "hash of u"),
        revoke(1),
        put("a", "2", 0),
        if_greater("a", "1", ("g", "then"), ("g", "otherwise")),
        compact(4),
        grant(1),
        put("c", "3", 1),
        put("i", "1", 0),
        grant_role("u", "r"),
        put("a", "3", 2),
    ];
    let unseen = [
        delete("b", ""),
        put("h", "1", 0),
        revoke(1),
        put("a", "4", 0),
        set_password("u", "another hash of u"),
        grant(3),
        put("k", "1", 3),
    ];
    let second = [
        put("h", "2", 3),
        enable_auth(),
        compact(18),
        put("i", "2", 0),
        revoke(2),
        delete("g", "i"),
        put("a", "5", 3),
        put("b", "5", 0),
        put("l", "1", 0),
    ];
    let unseen_too = [
        put("l", "2", 0),
        delete_user("u"),
        delete("i", ""),
        grant(6),
        put("m", "1", 6),
        revoke(3),
    ];
    let last = [
        grant(4),
        put_many(0),
        put_many(10),
        put_many(20),
        put("n", "1", 4),
        revoke(4),
        add_user("w", ""),
        put("m", "2", 6),
        compact(30),
        add_user("x", "hash of x"),
        set_password("root", "another hash of root"),
        put("a", "9", 0),
    ];
    let all = first.into_iter().chain(unseen).chain(second);
    let mut log = log_of(all.chain(unseen_too).chain(last));
    for (at, voters, learners) in [
        (4, vec![1], vec![MEMBER.0]),
        (23, vec![1, 2, 3], vec![MEMBER.0]),
        (45, vec![2, 3], vec![MEMBER.0, 5]),
    ] {
        log[at] = with_members(log[at].clone(), &voters, &learners);
    }
    log
}

fn primary() -> Primary {
    let primary = Primary::new(log(), &[FIRST_DATABASE, NEWER_DATABASE, SECOND_DATABASE]);
    assert_eq!(primary.log.len() as u64, SECOND_DATABASE + 12);
    primary
}

/// Runs one instance until it has replicated everything.
async fn live(connection: &FaultyConnection, primary: &Primary, scenario: Scenario) {
    let setup =
        Setup { sizes: SIZES, at_a_time: scenario.at_a_time, revisions: scenario.revisions };
    let mut process = Process::begin(connection.clone(), setup).await;
    loop {
        match offer(primary, process.checkpoint(), scenario) {
            Offer::Entries(up_to) => {
                let entries = primary.entries(process.checkpoint().index, up_to);
                process.stream(entries).await;
            }
            Offer::Database(index) => process.install(primary.database(index)).await,
            Offer::Resync => {
                drop(process);
                while resync::mark_for_resync(&mut connection.clone(), STREAM, None).await.is_err()
                {
                }
                process = Process::begin(connection.clone(), setup).await;
            }
            Offer::Nothing => break,
        }
    }
}

/// The record of a finished run.
pub(crate) struct Run {
    name: String,
    connection: FaultyConnection,
    pub(crate) moments: Vec<RecordedState>,
    processes: u64,
}

/// Applies small limits on request size and operations per transaction.
pub(crate) fn limited(standby: FakeStandby) -> FakeStandby {
    standby.request_bytes(REQUEST_BYTES_MAX).txn_ops(TXN_OPS_MAX)
}

async fn run(primary: &Primary, events: &[(usize, Event)], scenario: Scenario) -> Run {
    let name = format!("{events:?}, {scenario:?}");
    let keys = limited(FakeStandby::new().recording_states());
    let connection = FaultyConnection::new(keys, Counted::Writes, events.iter().copied());
    // Make the instances' random choices the same in every run.
    fastrand::seed(1);
    run_on(primary, connection, name, scenario).await
}

async fn run_on(
    primary: &Primary,
    connection: FaultyConnection,
    name: String,
    scenario: Scenario,
) -> Run {
    let live = async |connection: &FaultyConnection, _| {
        Box::pin(live(connection, primary, scenario)).await
    };
    let processes = restart_until_done(&connection, &name, live).await;
    let moments = connection.keys.state().moments.take().unwrap();
    Run { name, connection, moments, processes }
}

/// A run without faults.
pub(crate) async fn undisturbed() -> Run {
    run(&primary(), &[], ONE_BY_ONE).await
}

/// A run that resumes from an existing standby.
pub(crate) async fn resume_from(standby: FakeStandby, name: &str) -> Run {
    let connection = FaultyConnection::new(standby, Counted::Writes, []);
    fastrand::seed(2);
    run_on(&primary(), connection, name.to_owned(), ONE_BY_ONE).await
}

/// Checks the final state of a run against the primary.
pub(crate) async fn check_end(run: &Run) {
    run.check_end(&primary()).await;
}

fn of_primary(keys: &BTreeMap<Bytes, StoredKey>) -> Content {
    let ours = reserved::range();
    let theirs = keys.iter().filter(|(key, _)| !ours.contains(key));
    theirs
        .map(|(key, kept)| {
            assert_eq!(kept.lease, LeaseId(0), "{key:?}");
            (key.clone(), kept.value.clone())
        })
        .collect()
}

/// Every state of each key in order, including its version. `None` is a deletion.
fn histories(moments: &[RecordedState]) -> BTreeMap<Bytes, Vec<Option<StoredKey>>> {
    let ours = reserved::range();
    let mut histories: BTreeMap<Bytes, Vec<Option<StoredKey>>> = BTreeMap::new();
    let mut last: BTreeMap<Bytes, StoredKey> = BTreeMap::new();
    for moment in moments {
        let names: BTreeSet<&Bytes> = last.keys().chain(moment.keys.keys()).collect();
        for key in names.into_iter().filter(|key| !ours.contains(key)) {
            let before = last.get(key);
            let now = moment.keys.get(key);
            if before.map(|kept| kept.modified) != now.map(|kept| kept.modified) {
                // Ignore the standby's revisions, which depend on the number of restarts.
                let state = now.map(|kept| StoredKey { created: 0, modified: 0, ..kept.clone() });
                histories.entry(key.clone()).or_default().push(state);
            }
        }
        last.clone_from(&moment.keys);
    }
    histories
}

impl Run {
    /// Checks the intermediate states and the final state against the primary.
    async fn check(&self, primary: &Primary) {
        self.check_moments(primary);
        self.check_end(primary).await;
    }

    async fn check_end(&self, primary: &Primary) {
        let checkpoint = self.check_checkpoint(primary);
        self.check_compaction(&checkpoint);
        self.check_content(primary, &checkpoint);
        let run = &self.name;
        let replica = instance::claim_standby(self.connection.keys.clone()).await.unwrap();
        assert_eq!(replica.checkpoint().phase, Phase::Streaming, "{run}");
        assert_same(replica.state(), primary, run);
    }

    fn check_content(&self, primary: &Primary, _checkpoint: &Checkpoint) {
        let run = &self.name;
        let state = self.connection.keys.state();
        let after = primary.last();
        assert_eq!(of_primary(&state.keys), after.content, "{run}");
        let left = self.connection.users.state().model.differences(after.state.auth());
        assert!(left.is_empty(), "{run}: {left:?}");
        // Obsolete ledger records may remain, because later batches delete them.
        let ours = reserved::range();
        let mut found = state.keys.keys().filter(|key| ours.contains(key));
        assert_eq!(found.next(), Some(&reserved::checkpoint_key(STREAM)), "{run}");
        let ledger = format!("{}ledger/", reserved::stream_prefix(STREAM));
        let padding = reserved::padding_key(STREAM);
        let is_ours = |key: &Bytes| key.starts_with(ledger.as_bytes()) || *key == padding;
        assert!(found.all(is_ours), "{run}");
    }

    /// Checks that the standby equals the primary at every checkpoint in the streaming phase.
    fn check_moments(&self, primary: &Primary) {
        let run = &self.name;
        let mut last = 0;
        for moment in &self.moments {
            let checkpoint = Checkpoint::decode(&moment.checkpoint).unwrap();
            let index = checkpoint.index;
            assert!(index.0 >= last, "{run}: back from {last} to {index}");
            last = index.0;
            let shown = of_primary(&moment.keys);
            let content = &primary.at(index).content;
            if checkpoint.phase != Phase::Streaming {
                continue;
            }
            assert_eq!(shown, *content, "{run}: at {index}");
        }
    }

    fn check_checkpoint(&self, primary: &Primary) -> Checkpoint {
        let run = &self.name;
        let key = reserved::checkpoint_key(STREAM);
        let stored = self.connection.keys.state().keys[&key].value.clone();
        let found = Checkpoint::decode(&stored).unwrap();
        let after = primary.last();
        let position = after.state.position();
        let expected = Checkpoint {
            primary: PRIMARY,
            member: MEMBER.into(),
            index: position.index,
            term: found.term,
            voters: after.voters.clone(),
            learners: after.learners.clone(),
            revision: position.revision,
            compact_revision: position.compact_revision,
            phase: Phase::Streaming,
            detaching: None,
            ..found.clone()
        };
        assert_eq!(found, expected, "{run}");
        found
    }

    /// Checks that the standby has not compacted any state that is still readable on the primary.
    fn check_compaction(&self, checkpoint: &Checkpoint) {
        let run = &self.name;
        let compacted = self.connection.keys.state().compacted;
        let discarded = self.moments.iter().rev();
        let mut discarded = discarded.filter(|moment| moment.revision <= compacted);
        if let Some(moment) = discarded.next() {
            let at = Checkpoint::decode(&moment.checkpoint).unwrap();
            assert!(at.revision <= checkpoint.compact_revision, "{run}");
        }
    }
}

fn assert_same(loaded: &PrimaryState, primary: &Primary, run: &str) {
    let after = primary.last();
    let state = &after.state;
    assert_eq!(loaded.position(), state.position(), "{run}");
    assert_eq!(loaded.keys().len(), state.keys().len(), "{run}");
    for ((key, found), (expected_key, expected)) in loaded.keys().zip(state.keys()) {
        assert_eq!(key, expected_key, "{run}");
        let value = &after.content[key];
        let expected = etcd_syncer_model::pipeline::resolve::KeyMeta {
            digest: loaded.digest_key().digest(value),
            ..*expected
        };
        assert_eq!(*found, expected, "{run}: {key:?}");
    }
    assert!(loaded.leases().eq(state.leases()), "{run}: leases");
    assert_eq!(loaded.alarms(), state.alarms(), "{run}");
    assert_eq!(known(loaded.auth(), loaded), known(state.auth(), loaded), "{run}");
}

/// A user's name, password digest, login method and roles.
type KnownUser = (String, Option<[u8; 16]>, Login, Vec<String>);

/// The part of the auth state that a ledger stores.
fn known(auth: &AuthState, loaded: &PrimaryState) -> (bool, u64, Vec<KnownUser>, Vec<String>) {
    let users = auth.users().iter().map(|(name, user)| {
        let digest = user.password.to_digest("", loaded.digest_key());
        (name.clone(), digest, user.login, user.roles.clone())
    });
    (auth.is_enabled(), auth.revision(), users.collect(), auth.roles().keys().cloned().collect())
}

/// Checks that the run exercises every phase. Otherwise the fault tests would prove little.
fn assert_covers(undisturbed: &Run) {
    let names = undisturbed.connection.call_names();
    let count = |name: &str| names.iter().filter(|one| **one == name).count();
    let shown: Vec<_> = ["transaction", "users", "compact"].map(|name| (name, count(name))).into();
    println!("{} writes: {shown:?}", names.len());
    let checkpoints = undisturbed.moments.iter();
    let checkpoints: Vec<Checkpoint> =
        checkpoints.map(|moment| Checkpoint::decode(&moment.checkpoint).unwrap()).collect();
    let has = |what: &dyn Fn(&Checkpoint) -> bool| checkpoints.iter().any(what);
    let bases: BTreeSet<u64> = checkpoints
        .iter()
        .filter(|one| one.ledger.base_chunks > 1)
        .map(|one| one.ledger.generation)
        .collect();
    assert!(bases.len() > 2, "bases of several chunks: {bases:?}");
    assert!(has(&|one| one.is_by_content()), "no second database");
    let by_ledger = |one: &Checkpoint| one.phase != Phase::Streaming && !one.is_by_content();
    assert!(has(&by_ledger), "no first database");
    assert!(count("users") > 6 && count("compact") > 1, "{shown:?}");
}

/// Runs once for each write, with `event` injected at that write.
async fn at_every_write(event: Event, scenario: Scenario) {
    let primary = primary();
    let undisturbed = run(&primary, &[], scenario).await;
    undisturbed.check(&primary).await;
    let expected = histories(&undisturbed.moments);
    for at in 0.. {
        let run = run(&primary, &[(at, event)], scenario).await;
        if run.connection.events_left() > 0 {
            assert!(at >= undisturbed.connection.call_names().len(), "{}", run.name);
            break;
        }
        run.check(&primary).await;
        // Which revisions an aligned standby merges depends on the faults.
        if scenario.database == FIRST_DATABASE && scenario.revisions == RevisionMode::Any {
            assert_eq!(histories(&run.moments), expected, "{}", run.name);
        }
        let crashes = matches!(event, Event::Crash(_));
        assert_eq!(run.processes, 1 + u64::from(crashes), "{}", run.name);
    }
}

#[tokio::test(start_paused = true)]
async fn run_without_faults_covers_every_phase() {
    let primary = primary();
    let undisturbed = undisturbed().await;
    undisturbed.check(&primary).await;
    assert_eq!(undisturbed.processes, 1);
    assert_covers(&undisturbed);
}

#[tokio::test(start_paused = true)]
async fn stream_survives_a_crash_before_any_write() {
    at_every_write(Event::Crash(false), ONE_BY_ONE).await;
}

#[tokio::test(start_paused = true)]
async fn stream_survives_a_crash_after_any_write() {
    at_every_write(Event::Crash(true), ONE_BY_ONE).await;
}

#[tokio::test(start_paused = true)]
async fn stream_survives_any_lost_request() {
    at_every_write(Event::Lost(false), ONE_BY_ONE).await;
}

#[tokio::test(start_paused = true)]
async fn stream_survives_any_lost_response() {
    at_every_write(Event::Lost(true), ONE_BY_ONE).await;
}

#[tokio::test(start_paused = true)]
async fn stream_with_a_backlog_survives_a_crash_after_any_write() {
    at_every_write(Event::Crash(true), at_a_time(100)).await;
}

#[tokio::test(start_paused = true)]
async fn newer_snapshot_is_installed_after_a_crash() {
    let database = NEWER_DATABASE;
    let scenario = Scenario { database, ..ONE_BY_ONE };
    at_every_write(Event::Crash(true), scenario).await;
}

#[tokio::test(start_paused = true)]
async fn aligned_stream_survives_a_fault_at_any_write() {
    let aligned = |scenario| Scenario { revisions: RevisionMode::Same, ..scenario };
    for event in EVENTS {
        at_every_write(event, aligned(at_a_time(100))).await;
    }
    at_every_write(Event::Crash(true), aligned(ONE_BY_ONE)).await;
}

#[tokio::test(start_paused = true)]
async fn stream_survives_random_pairs_of_faults() {
    let primary = primary();
    let mut rng = fastrand::Rng::with_seed(11);
    for scenario in [1, 3, 100].map(at_a_time) {
        let undisturbed = run(&primary, &[], scenario).await;
        undisturbed.check(&primary).await;
        let expected = histories(&undisturbed.moments);
        let writes = undisturbed.connection.call_names().len();
        for _ in 0..PAIRS {
            let first = rng.usize(0..writes);
            let second = first + 1 + rng.usize(0..40);
            let events = [first, second].map(|at| (at, EVENTS[rng.usize(0..EVENTS.len())]));
            let run = run(&primary, &events, scenario).await;
            run.check(&primary).await;
            assert_eq!(histories(&run.moments), expected, "{}", run.name);
        }
    }
}
