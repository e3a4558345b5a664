//! Tests compatibility with what earlier releases of etcd-syncer stored: this release must load
//! each fixture completely and resume from it.
//!
//! Up to release 61993ad, keys in the standby had leases, which are no longer renewed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, RaftIndex};
use etcd_syncer_fakes::fake_standby::{FakeStandby, StoredKey};
use etcd_syncer_model::ledger::LedgerSizes;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, PromotionStep};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Prefixes;
use etcd_syncer_moves::open_standby;
use etcd_syncer_replica::SeenRevisions;
use etcd_syncer_replica::{LedgerParts, RevisionMode, read_recorded_state};
use etcd_syncer_source::files::offline::{MemberDir, Recovery};

use super::connection::{Counted, FaultyConnection};
use super::instance::{self, Process, STREAM, Setup};
use super::primary::Primary;
use super::{promotion, stream};
use crate::requests::{log, put};

const WITH_LEASES: &str = "released/61993ad/stored";
const LEASELESS: &str = "released/39c31c0/stored";
const EXACT: &str = "format-5";
const ONE_RECORD: &str = "format-6";

fn bytes(hex: &str) -> Bytes {
    let pairs = hex.as_bytes().chunks(2);
    let bytes = pairs.map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16));
    bytes.collect::<Result<Vec<u8>, _>>().unwrap().into()
}

fn directory(release: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    directory.join(release)
}

/// Loads a fake standby from a release's fixture. The fixture's README describes the format.
pub(super) fn stored(release: &str, phase: &str) -> FakeStandby {
    let text = std::fs::read_to_string(directory(release).join(format!("{phase}.txt"))).unwrap();
    let standby = stream::limited(FakeStandby::new().recording_states());
    let mut state = standby.state();
    for line in text.lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let number = |at: usize| fields[at].parse::<i64>().unwrap();
        match fields[0] {
            "revision" => state.revision = number(1),
            "lease" => drop(state.leases.insert(LeaseId(number(1)), number(2))),
            key => {
                let kept = StoredKey {
                    value: bytes(fields[1]),
                    created: number(2),
                    modified: number(3),
                    version: number(4),
                    lease: LeaseId(number(5)),
                };
                state.keys.insert(bytes(key), kept);
            }
        }
    }
    drop(state);
    standby
}

/// Serializes a standby in the format that [`stored`] reads.
pub(super) fn text_of(standby: &FakeStandby) -> String {
    let hex =
        |bytes: &Bytes| -> String { bytes.iter().map(|byte| format!("{byte:02x}")).collect() };
    let state = standby.state();
    let mut text = format!("revision {}\n", state.revision);
    for (key, kept) in &state.keys {
        let numbers = [kept.created, kept.modified, kept.version, kept.lease.0];
        let numbers = numbers.map(|number| number.to_string()).join(" ");
        text += &format!("{} {} {numbers}\n", hex(key), hex(&kept.value));
    }
    text
}

fn leased(standby: &FakeStandby) -> Vec<Bytes> {
    let state = standby.state();
    let leased = state.keys.iter().filter(|(_, kept)| kept.lease != LeaseId(0));
    leased.map(|(key, _)| key.clone()).collect()
}

pub(super) fn checkpoint(standby: &FakeStandby) -> Checkpoint {
    let state = standby.state();
    Checkpoint::decode(&state.keys[&reserved::checkpoint_key(STREAM)].value).unwrap()
}

#[tokio::test(start_paused = true)]
async fn keys_are_detached_from_old_leases_and_the_stream_resumes() {
    for phase in ["following", "installing-by-ledger", "installing-by-content", "ending-a-lease"] {
        let standby = stored(WITH_LEASES, phase);
        assert!(!leased(&standby).is_empty(), "{phase}");
        assert!(checkpoint(&standby).detaching.is_some(), "{phase}");
        let before = checkpoint(&standby);
        let replica = instance::claim_standby(standby.clone()).await.unwrap();
        assert_eq!(leased(&standby), Vec::<Bytes>::new(), "{phase}");
        let found = checkpoint(&standby);
        assert_eq!((found.detaching, found.index), (None, before.index));
        assert_eq!(found.is_by_content(), before.is_by_content(), "{phase}");
        drop(replica);
        let run = stream::resume_from(standby, phase).await;
        stream::check_end(&run).await;
    }
}

/// The upgrade may be interrupted at any point, so a lease may expire and delete its keys first.
#[tokio::test(start_paused = true)]
async fn expired_keys_are_restored_by_a_snapshot() {
    let standby = stored(WITH_LEASES, "following");
    let lost = leased(&standby).remove(0);
    standby.state().keys.remove(&lost);
    let replica = instance::claim_standby(standby.clone()).await.unwrap();
    assert!(replica.checkpoint().is_by_content());
    drop(replica);
    let run = stream::resume_from(standby, "a key is gone").await;
    stream::check_end(&run).await;
}

#[tokio::test(start_paused = true)]
async fn stream_without_leases_resumes_from_every_phase() {
    for (phase, is_whole, is_by_content) in [
        ("first-contact", true, false),
        ("following", true, false),
        ("following-aligned", true, false),
        ("awaiting-resync", false, true),
        ("installing-by-ledger", false, false),
        ("installing-by-content", false, true),
        ("rejoined", false, false),
    ] {
        let standby = stored(LEASELESS, phase);
        let index = checkpoint(&standby).index;
        drop(instance::claim_standby(standby.clone()).await.unwrap());
        let found = checkpoint(&standby);
        let found = (found.index, found.is_consistent(), found.is_by_content());
        assert_eq!(found, (index, is_whole, is_by_content), "{phase}");
        let run = stream::resume_from(standby, phase).await;
        stream::check_end(&run).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_aligned_standby_stays_aligned() {
    const DATABASE: u64 = 20;
    const STORED_UP_TO: u64 = 790;
    const END: u64 = 830;
    let puts = (0..END).map(|number| put(&(number % 10).to_string(), &number.to_string(), 0));
    let primary = Primary::new(log(puts), &[DATABASE]);
    for (phase, from, to) in
        [("installing-by-revisions", DATABASE, DATABASE + 40), ("merged", STORED_UP_TO, END)]
    {
        let connection = FaultyConnection::new(stored(LEASELESS, phase), Counted::Writes, []);
        let setup =
            Setup { sizes: LedgerSizes::default(), at_a_time: 4, revisions: RevisionMode::Same };
        let mut process = Process::begin(connection.clone(), setup).await;
        if from == DATABASE {
            process.install(primary.database(DATABASE)).await;
        }
        process.stream(primary.entries(RaftIndex(from), to)).await;
        assert!(process.checkpoint().is_aligned(), "{phase}");
        let standby = connection.keys.state();
        let expected = primary.at(RaftIndex(to));
        for (key, meta) in expected.state.keys() {
            let kept = &standby.keys[key];
            assert_eq!(kept.value, expected.content[key], "{phase}");
            assert_eq!(kept.modified, meta.modified.0, "{phase}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_promotion_is_finished_from_every_step() {
    assert!(checkpoint(&stored(LEASELESS, "frozen")).frozen.is_some());
    for (release, phase) in [
        (WITH_LEASES, "following"),
        (LEASELESS, "frozen"),
        (LEASELESS, "promotion-fenced"),
        (LEASELESS, "promotion-granted"),
        (LEASELESS, "promotion-attached"),
        (LEASELESS, "promotion-open"),
    ] {
        let connection = FaultyConnection::new(stored(release, phase), Counted::Writes, []);
        promotion::promote(&connection).await.unwrap();
        let opened = stored(LEASELESS, "promotion-open");
        let standby = connection.keys.state();
        assert_eq!(standby.leases, opened.state().leases, "{phase}");
        let leases = ["a", "b", "c", "i"].map(|key| standby.keys[key.as_bytes()].lease.0);
        assert_eq!(leases, [2, 2, 1, 0], "{phase}");
        let is_separate = standby.keys.contains_key(&reserved::promotion_key(STREAM));
        assert_eq!(is_separate, phase == "promotion-open", "{phase}");
        drop(standby);
        assert_eq!(promotion::started(&connection).unwrap().step, PromotionStep::Open, "{phase}");
    }
}

/// With `ETCD_SYNCER_TEST_STORE` set to a directory, also writes fixtures in the current format
/// there.
#[tokio::test(start_paused = true)]
async fn recorded_merges_mean_the_same_as_when_they_were_stored() {
    let connection = FaultyConnection::new(FakeStandby::new(), Counted::Writes, []);
    let setup =
        Setup { sizes: LedgerSizes::default(), at_a_time: 4, revisions: RevisionMode::Same };
    let mut process = Process::begin_merging(connection.clone(), setup, Duration::ZERO).await;
    process.stream_last(log((0..510).map(|number| put(&(number % 30).to_string(), "v", 0)))).await;
    let frozen = open_standby::OutgoingPrimary {
        seen: SeenRevisions::up_to(511),
        can_resume: true,
        needs_exact_keys: false,
    };
    for phase in ["merged", "promotion-open"] {
        if let Some(directory) = std::env::var_os("ETCD_SYNCER_TEST_STORE") {
            let file = Path::new(&directory).join(format!("{phase}.txt"));
            std::fs::write(file, text_of(&connection.keys)).unwrap();
        }
        let [five, six] = [EXACT, ONE_RECORD]
            .map(|format| FaultyConnection::new(stored(format, phase), Counted::Writes, []));
        for connection in [&connection, &five, &six] {
            promotion::promote_after(connection, frozen).await.unwrap();
            let record = promotion::started(connection).unwrap();
            let merged = record.checkpoint.merged().unwrap();
            assert_eq!(
                (merged.first.0, merged.last.0, record.rewritten_keys),
                (2, 511, 30),
                "{phase}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stored_watch_and_zookeeper_streams_load_completely() {
    let mut standby = stored(ONE_RECORD, "sources");
    for (stream, source, keys, leases) in
        [("watch", "Watch", ["/a", "/b"], 1), ("zk", "ZooKeeper", ["/dubbo", "/dubbo/p"], 0)]
    {
        let found =
            read_recorded_state(&mut standby, stream, LedgerParts::Everything).await.unwrap();
        let checkpoint = found.checkpoint;
        let state = found.state;
        assert!(format!("{:?}", checkpoint.source).starts_with(source));
        assert!(checkpoint.scope.mode.is_shared() && checkpoint.is_consistent());
        assert_eq!((state.keys().len(), state.leases().len()), (2, leases));
        for key in keys.map(str::as_bytes) {
            let digest = state.digest_key().digest(&standby.state().keys[key].value);
            assert_eq!(state.key(key).unwrap().digest, digest);
        }
    }
}

/// Replaying a release's captured log into an empty standby yields the primary's final keys.
#[tokio::test(start_paused = true)]
async fn a_captured_log_is_replayed() {
    for (release, log) in [(WITH_LEASES, "captured.log"), (LEASELESS, "captured")] {
        let dir = MemberDir::open(&directory(release).join(log)).unwrap();
        let cluster = dir.cluster();
        let recovery = Recovery::of(vec![dir]).unwrap();
        recovery.check_members().unwrap();
        assert_eq!(recovery.undetermined(), []);
        let beginning = Checkpoint::initial(cluster, [0; 32], Prefixes::default());
        let entries = recovery.entries_after(&beginning).unwrap();
        let entries: Vec<_> = entries.collect::<Result<_, _>>().unwrap();

        let connection = FaultyConnection::new(FakeStandby::new(), Counted::Writes, []);
        let setup =
            Setup { sizes: LedgerSizes::default(), at_a_time: 4, revisions: RevisionMode::Any };
        let mut process = Process::begin(connection.clone(), setup).await;
        process.stream(entries).await;
        let state = process.replica.state();
        let ours = reserved::range();
        let standby = connection.keys.state();
        let held = standby.keys.iter().filter(|(key, _)| !ours.contains(key));
        let held = held.map(|(key, kept)| (key.clone(), kept.value.clone(), lease(state, key)));
        let text = std::fs::read_to_string(directory(release).join("captured-keys.txt")).unwrap();
        let expected = text.lines().map(|line| {
            let fields: Vec<&str> = line.split(' ').collect();
            let lease = LeaseId(fields[2].parse().unwrap());
            (bytes(fields[0]), bytes(fields[1]), lease)
        });
        assert!(held.eq(expected), "{release}");
    }
}

fn lease(state: &PrimaryState, key: &Bytes) -> LeaseId {
    state.key(key).map_or(LeaseId(0), |meta| meta.lease)
}
