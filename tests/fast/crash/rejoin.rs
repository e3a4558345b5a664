//! Crash tests for turning an old primary into a standby, as in a failback. Its ledger must never
//! list a key that it does not contain, and the next attempt must reach the same final state.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, RaftIndex, Revision, Term};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_fakes::fake_standby::{FakeStandby, StoredKey};
use etcd_syncer_model::ledger::checkpoint::{Basis, Checkpoint, Phase};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::{Change, DigestKey, KeyMeta, Position, PrimaryState};
use etcd_syncer_model::pipeline::scope::Prefixes;
use etcd_syncer_replica::Rejoining;

use super::connection::{Counted, EVENTS, Event, FaultyConnection};
use super::instance::{self, PRIMARY, STREAM};
use super::restart_until_done;

const KEYS: i64 = 40;
/// A key that expired with its lease just before the rejoin.
const GONE: &str = "gone";

/// An old primary with leased and unleased keys, and leftover metadata from when it was a standby.
fn old_primary(events: &[(usize, Event)], promotion: bool) -> FaultyConnection {
    let standby = FakeStandby::new();
    let mut state = standby.state();
    state.leases.insert(LeaseId(5), 10);
    for number in 0..KEYS {
        let kept = StoredKey {
            value: number.to_string().into(),
            created: 7,
            modified: 7,
            version: 1,
            lease: LeaseId(5 * (number % 10).min(1)),
        };
        state.keys.insert(format!("{number:04}").into(), kept);
    }
    state.put(&reserved::ledger_journal(STREAM, 3), b"of another time");
    if promotion {
        state.put(&reserved::promotion_key(STREAM), b"of another time");
    }
    drop(state);
    FaultyConnection::new(standby, Counted::Writes, events.iter().copied())
}

/// The old primary's keys as read from its snapshot, which still contains the expired key.
fn held(connection: &FaultyConnection) -> PrimaryState {
    let settings = instance::settings(DigestKey::new(&[7; 32]), 1);
    let mut held = PrimaryState::new(settings, Position::START);
    let kept = connection.keys.state().keys.clone();
    let theirs = kept.iter().filter(|(key, _)| !reserved::range().contains(key));
    let theirs = theirs.map(|(key, kept)| (key.clone(), kept.value.clone()));
    for (key, value) in theirs.chain([(GONE.into(), Bytes::new())]) {
        let meta = KeyMeta {
            created: Revision(0),
            modified: Revision(0),
            version: 0,
            lease: LeaseId(0),
            digest: held.digest_key().digest(&value),
        };
        held.restore_key(&key, meta);
    }
    held
}

fn checkpoint(connection: &FaultyConnection) -> Option<Checkpoint> {
    let state = connection.keys.state();
    let stored = state.keys.get(&reserved::checkpoint_key(STREAM))?;
    Some(Checkpoint::decode(&stored.value).unwrap())
}

async fn rejoin(connection: &FaultyConnection) -> Result<(), Fatal> {
    if checkpoint(connection).is_some_and(|found| !found.is_by_content()) {
        return Ok(());
    }
    let beginning = Checkpoint::initial(PRIMARY, [7; 32], Prefixes::default());
    let wanted = Checkpoint {
        index: RaftIndex(1),
        phase: Phase::Installing { index: RaftIndex(0), term: Term(0), basis: Basis::Ledger },
        ..beginning
    };
    let mut state = held(connection);
    let leased = connection.keys.state().keys.clone().into_iter();
    let leased = leased.filter(|(_, kept)| kept.lease != LeaseId(0));
    let leased = leased.map(|(key, _)| key).chain([GONE.into()]).collect();
    let mut rejoining = Rejoining::begin(connection.clone(), STREAM, wanted).await?;
    let gone = rejoining.detach(leased).await?;
    assert_eq!(gone, [GONE]);
    state.apply(&Change::deleting(gone.iter().map(KeyRange::single)));
    Ok(rejoining.finish(&state).await?)
}

/// Rejoins with these faults, checks the result, and returns the number of calls.
async fn run(events: &[(usize, Event)], promotion: bool) -> usize {
    let name = format!("{events:?}");
    let connection = old_primary(events, promotion);
    let live = async |connection: &FaultyConnection, _| rejoin(connection).await.unwrap();
    restart_until_done(&connection, &name, live).await;
    let calls = connection.call_names().len();
    let replica = instance::claim_standby(connection.clone()).await.unwrap();
    let state = connection.keys.state();
    assert_eq!(state.keys.get(&reserved::promotion_key(STREAM)), None);
    let theirs = state.keys.iter();
    let theirs = theirs.filter(|(key, _)| !reserved::range().contains(key));
    let mut count = 0;
    for (key, kept) in theirs {
        count += 1;
        let known = replica.state().key(key).map(|meta| meta.digest);
        let digest = replica.state().digest_key().digest(&kept.value);
        assert_eq!((known, kept.lease), (Some(digest), LeaseId(0)), "{name}");
    }
    assert_eq!(replica.state().keys().len(), count, "{name}");
    calls
}

#[tokio::test(start_paused = true)]
async fn rejoin_resumes_after_a_fault_at_any_call() {
    for promotion in [false, true] {
        let calls = run(&[], promotion).await;
        assert!(calls > 4, "{calls}");
        for call in 0..calls {
            for event in EVENTS {
                run(&[(call, event)], promotion).await;
            }
        }
    }
}
