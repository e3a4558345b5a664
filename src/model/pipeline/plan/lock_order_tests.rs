//! Checks on random histories of locks that every way of batching keeps the candidates' order.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::ids::{LeaseId, Term};
use etcd_syncer_base::etcd::range::KeyRange;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::pipeline::resolve::{Change, Digest, KeyMeta, Position, Row, Value};
use crate::pipeline::tests::settings;

/// The create revision of each key.
type Created = BTreeMap<Bytes, i64>;

#[derive(Clone, Copy, Debug)]
enum Action {
    /// Creates the candidate, or puts it again as a leader's proclamation does.
    Put,
    Delete,
    DeleteLock,
}

#[derive(Clone, Copy, Debug)]
struct Step {
    action: Action,
    lock: u8,
    session: i64,
}

/// The choices of the replica and the pipeline while one update is added.
#[derive(Clone, Copy, Debug)]
struct Batching {
    /// How far beyond the update an aligned batch may reach.
    reach: Option<i64>,
    merges_leased: bool,
    history: HistoryMode,
    flushes: bool,
    splits: bool,
}

fn step() -> impl Strategy<Value = Step> {
    let action = prop_oneof![
        6 => Just(Action::Put),
        4 => Just(Action::Delete),
        1 => Just(Action::DeleteLock)
    ];
    (action, 0_u8..3, 1_i64..5).prop_map(|(action, lock, session)| Step { action, lock, session })
}

prop_compose! {
    fn batching()(
        reach in prop::sample::select(vec![None, None, Some(0), Some(3), Some(i64::MAX)]),
        merges_leased in any::<bool>(),
        history in prop::sample::select(vec![HistoryMode::Keep, HistoryMode::Last]),
        flushes in prop::bool::weighted(0.1),
        splits in prop::bool::weighted(0.2),
    ) -> Batching {
        Batching { reach, merges_leased, history, flushes, splits }
    }
}

fn candidate(lock: u8, session: i64) -> Bytes {
    format!("/locks/{lock}/{session:x}").into()
}

/// Applies the step to `primary` as this revision.
fn update(primary: &mut Created, revision: i64, step: Step) -> Update {
    let key = candidate(step.lock, step.session);
    let mut change = Change::default();
    match step.action {
        Action::Put => {
            let meta = KeyMeta {
                created: Revision(*primary.entry(key.clone()).or_insert(revision)),
                modified: Revision(revision),
                version: 1,
                lease: LeaseId(step.session),
                digest: Digest::from_bytes([0; 16]),
            };
            let value = Some(Value::Given(Bytes::new()));
            change.put(key, Row { meta, value });
        }
        Action::Delete => change.delete(KeyRange::single(&key)),
        Action::DeleteLock => change.delete(KeyRange::prefix(&key.slice(..key.len() - 1))),
    }
    primary.retain(|key, _| !change.deletes.contains(key));
    let position = Position {
        index: RaftIndex(revision.unsigned_abs()),
        revision: Revision(revision),
        ..Position::START
    };
    Update::new(UpdateOrigin::Entry(Term(1), Fingerprint(0)), position, change)
}

/// Each lock's queue, as the groups of keys that share a create revision.
fn queues(created: &Created) -> Vec<Vec<Vec<&Bytes>>> {
    let mut locks = BTreeMap::<&[u8], BTreeMap<i64, Vec<&Bytes>>>::new();
    for (key, revision) in created {
        let queue = locks.entry(&key[..key.len() - 1]).or_default();
        queue.entry(*revision).or_default().push(key);
    }
    let queues = locks.into_values();
    queues.map(|queue| queue.into_values().collect()).collect()
}

#[derive(Default)]
struct Clusters {
    /// The primary after each revision, from revision 1.
    primary: Vec<Created>,
    standby: Created,
    transactions: i64,
}

impl Clusters {
    fn append(&mut self, step: Step) -> Update {
        let mut next = self.primary.last().cloned().unwrap_or_default();
        let update = update(&mut next, self.primary.len() as i64 + 1, step);
        self.primary.push(next);
        update
    }

    fn apply(&mut self, batch: &Batch) {
        self.transactions += 1;
        for write in batch.writes() {
            match write {
                Write::Put(put) => drop(self.standby.entry(put.key).or_insert(self.transactions)),
                Write::Delete(range) => self.standby.retain(|key, _| !range.contains(key)),
            }
        }
    }

    /// Requires that the transaction leaves the primary's order.
    fn commit(&mut self, batch: &Batch) {
        self.apply(batch);
        let replicated = usize::try_from(batch.revision().unwrap().0).unwrap();
        assert_eq!(queues(&self.standby), queues(&self.primary[replicated - 1]));
    }

    fn flush(&mut self, planner: &mut Planner, splits: bool) {
        let Some(mut batch) = planner.take() else {
            return;
        };
        if splits && let Some(first) = batch.split_first() {
            self.commit(&first);
        }
        self.commit(&batch);
    }
}

fn planner(batch_ops_max: usize) -> Planner {
    let limits = BatchLimits { batch_ops_max, batch_bytes_max: 1 << 20, txn_ops_max: 128 };
    Planner::new(limits, Arc::default())
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2_000,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_batching_keeps_the_order_of_each_lock(
        steps in prop::collection::vec((step(), batching()), 1..60),
        batch_ops_max in 1_usize..30,
    ) {
        let mut clusters = Clusters::default();
        let mut planner = planner(batch_ops_max);
        for (step, batching) in steps {
            let next = clusters.append(step);
            let end = batching.reach.map(|reach| next.position.revision.0.saturating_add(reach));
            planner.align(end.map(Revision), batching.merges_leased);
            if let Some(returned) = planner.push(next, batching.history, None).unwrap() {
                clusters.flush(&mut planner, batching.splits);
                prop_assert!(planner.push(returned, batching.history, None).unwrap().is_none());
            }
            if batching.flushes {
                clusters.flush(&mut planner, batching.splits);
            }
        }
        clusters.flush(&mut planner, false);
    }

    #[test]
    fn a_backlog_takes_one_transaction_for_each_surviving_candidate(
        backlogs in prop::collection::vec(prop::collection::vec(step(), 1..60), 1..4),
    ) {
        let mut clusters = Clusters::default();
        let mut state = PrimaryState::new(settings(), Position::START);
        let mut planner = planner(100);
        for steps in backlogs {
            let updates = Vec::from_iter(steps.into_iter().map(|step| clusters.append(step)));
            updates.iter().for_each(|update| state.apply(&update.change));
            let before = clusters.transactions;
            for mut next in updates {
                let latest = Some(&state);
                while let Some(back) = planner.push(next, HistoryMode::Last, latest).unwrap() {
                    clusters.apply(&planner.take().unwrap());
                    next = back;
                }
            }
            clusters.flush(&mut planner, false);
            prop_assert!(clusters.transactions - before <= state.keys().len() as i64 + 1);
        }
    }

    #[test]
    fn merging_a_history_keeps_the_order_of_each_lock(
        steps in prop::collection::vec(step(), 1..60),
    ) {
        let mut clusters = Clusters::default();
        let updates = steps.into_iter().map(|step| clusters.append(step)).collect();
        for batch in Batch::in_lock_order(&Arc::default(), updates) {
            clusters.commit(&batch);
        }
    }
}

#[test]
fn candidates_share_a_batch_unless_they_wait_for_each_other() {
    let batches = |steps: &[(Action, u8, i64)]| {
        let mut clusters = Clusters::default();
        let updates = steps
            .iter()
            .map(|&(action, lock, session)| clusters.append(Step { action, lock, session }));
        Batch::in_lock_order(&Arc::default(), updates.collect()).len()
    };
    use Action::{Delete, Put};
    assert_eq!(batches(&[(Put, 0, 1), (Put, 1, 1), (Put, 2, 2)]), 1);
    assert_eq!(batches(&[(Put, 0, 1), (Put, 0, 1)]), 1);
    assert_eq!(batches(&[(Put, 0, 1), (Delete, 0, 1), (Put, 0, 2)]), 1);
    assert_eq!(batches(&[(Put, 0, 1), (Put, 0, 2), (Put, 0, 3)]), 3);
}
