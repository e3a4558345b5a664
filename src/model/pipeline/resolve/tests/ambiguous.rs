//! Tests all short histories on a primary whose way of applying them the resolver does not know.
//! The lookups must never lead to a wrong state, and halt only if the outcomes look alike.

use etcd_syncer_base::etcd::ids::{LeaseId, MemberId, Revision};
use etcd_syncer_base::etcd::pb::etcdpb::AlarmRequest;
use itertools::Itertools as _;

use super::fixture::*;
use super::*;

const NO_SPACE: i32 = 1;
const CORRUPT: i32 = 2;

/// A primary that has applied a whole history.
struct Primary {
    first: PrimaryState,
    entries: Vec<Entry>,
    /// The state after each entry.
    states: Vec<PrimaryState>,
    keeps_history: bool,
}

impl Primary {
    fn new(mut state: PrimaryState, ops: &[Op], keeps_history: bool) -> Self {
        let first = state.clone();
        let indexes = state.position.index.0 + 1..;
        let entries = indexes.zip(ops).map(|(index, op)| entry(index, op.clone()));
        let entries = entries.collect_vec();
        let states = entries.iter().map(|entry| {
            state.resolve(entry).unwrap();
            state.clone()
        });
        Self { first, states: states.collect(), entries, keeps_history }
    }

    fn now(&self) -> &PrimaryState {
        self.states.last().unwrap()
    }

    fn presence(&self, write: &PredictedWrite) -> Presence {
        let mut states = self.states.iter();
        let Some(state) = states.find(|state| state.position.revision == write.revision) else {
            return Presence::Absent;
        };
        let Change { deletes, puts, .. } = &write.change;
        if !self.keeps_history && write.revision < self.now().position.revision {
            Presence::Compacted
        } else if deletes.iter().all(|range| !state.has_key_in(range))
            && puts.iter().all(|(key, row)| state.key(key) == Some(&row.meta))
        {
            let committed = self.now().position.index;
            Presence::Present { committed }
        } else {
            Presence::Absent
        }
    }

    fn reading(&self, subjects: &[Subject]) -> Reading {
        let now = self.now();
        let leases = subjects.iter().map(|subject| {
            let Subject::Lease(id) = *subject else {
                panic!("{subject:?}");
            };
            let exists = now.lease(id).is_some();
            Fact::Lease { id, exists }
        });
        let revision = Fact::Revision(now.position.revision);
        Reading {
            first: now.position.index,
            last: now.position.index,
            facts: leases.chain([revision]).collect(),
        }
    }

    /// Asserts that `ours` tracks the primary. Returns the number of entries that needed a lookup,
    /// or the state at a halt.
    fn is_followed_by(&self, mut ours: PrimaryState) -> Result<usize, Box<PrimaryState>> {
        let values = Values::default();
        let mut lookups = 0;
        for (at, entry) in self.entries.iter().enumerate() {
            let mut evidence = Evidence::default();
            let mut is_done = ours.resolve(entry).is_ok();
            lookups += usize::from(!is_done);
            while !is_done {
                let later = self.entries[at + 1..].iter().cloned().map(Some);
                match ours.find_outcome(entry, later, &values, &evidence) {
                    LookupVerdict::Settled(outcome) => {
                        ours.resolve_as(*outcome, entry, &values).unwrap();
                        is_done = true;
                    }
                    LookupVerdict::NeedsEvidence(Question::Write(write)) => {
                        let presence = self.presence(&write);
                        let write = *write;
                        evidence.writes.push(WriteReport { write, presence });
                    }
                    LookupVerdict::NeedsEvidence(Question::Current(subjects)) => {
                        evidence.readings.push(self.reading(&subjects));
                    }
                    LookupVerdict::Inconclusive => return Err(Box::new(ours)),
                    other => panic!("{other:?} for {:?}", self.entries),
                }
            }
            let theirs = &self.states[at];
            assert_eq!(ours.position, theirs.position, "{:?}", self.entries);
            assert!(ours.keys().eq(theirs.keys()), "{:?}", self.entries);
            assert!(ours.leases().eq(theirs.leases()), "{:?}", self.entries);
        }
        Ok(lookups)
    }

    /// The last revision, if this primary had applied the rest of its history to `halted`.
    fn revision_after(&self, halted: &PrimaryState) -> Revision {
        let mut state = halted.clone();
        let done = self.states.iter();
        let mut done = done.filter(|done| done.position.index <= halted.position.index);
        let ours = done.next_back().unwrap_or(&self.first);
        state.candidate_versions = None;
        state.settings = ours.settings.clone();
        state.alarms = ours.alarms.clone();
        let entries = self.entries.iter();
        for entry in entries.filter(|entry| entry.index > halted.position.index) {
            state.resolve(entry).unwrap();
        }
        state.position.revision
    }
}

/// Tests every history of four `ops` on both primaries, with and without their MVCC history.
fn assert_follows_both(ours: &PrimaryState, primaries: &[PrimaryState; 2], ops: &[Op]) {
    for history in (0..4).map(|_| ops.to_vec()).multi_cartesian_product() {
        for keeps_history in [true, false] {
            let both = primaries.clone();
            let [first, second] = both.map(|state| Primary::new(state, &history, keeps_history));
            for primary in [&first, &second] {
                if let Err(halted) = primary.is_followed_by(ours.clone()) {
                    let [one, other] = [&first, &second].map(|of| of.revision_after(&halted));
                    assert_eq!(one, other, "a needless halt in {history:?}");
                }
            }
        }
    }
}

/// With three voters, 3.6 applies a Txn that has a Range at a future revision, and 3.7 rejects it.
fn doubtful(write: RequestOp) -> Op {
    always(vec![op(range_at(1_000)), write])
}

fn of_version(version: &str) -> PrimaryState {
    let mut state = Fixture::new().state;
    state.set_rules(rules_of(version));
    state
}

fn of_either_version() -> PrimaryState {
    let mut state = Fixture::new().state;
    let both = [Version::new(3, 6, 14), Version::new(3, 7, 1)];
    state.set_candidate_versions(&both).unwrap();
    state
}

#[test]
fn entry_of_an_unknown_version_is_resolved_correctly() {
    let absent = || vec![compare(0, 0, "n", TargetUnion::Version(0))];
    let both = || vec![op(put("n", "1")), op(put("m", "1"))];
    let ops = [
        doubtful(op(put("n", "1"))),
        doubtful(op(delete("a", ""))),
        Op::Put(put("n", "1")),
        Op::Put(put("n", "2")),
        Op::Txn(txn(absent(), both(), vec![])),
        Op::Txn(txn(absent(), vec![], both())),
        Op::DeleteRange(delete("a", "c")),
        grant(9, 60),
        Op::Put(put_leased("n", "1", 9)),
    ];
    let primaries = ["3.6.14", "3.7.1"].map(of_version);
    assert_follows_both(&of_either_version(), &primaries, &ops);
}

#[test]
fn outcomes_with_the_same_revision_are_told_apart_by_their_writes() {
    let absent = vec![compare(0, 0, "n", TargetUnion::Version(0))];
    let both = vec![op(put("n", "1")), op(put("m", "1"))];
    let first = doubtful(op(put("n", "1")));
    let larger = [first.clone(), Op::Txn(txn(absent.clone(), both, vec![]))];
    let same = [first, Op::Txn(txn(absent, vec![op(put("n", "1"))], vec![]))];
    for version in ["3.6.14", "3.7.1"] {
        let lookups = |history: &[Op]| {
            let primary = Primary::new(of_version(version), history, true);
            primary.is_followed_by(of_either_version()).ok()
        };
        assert_eq!(lookups(&larger), Some(1));
        assert_eq!(lookups(&same), None);
    }
}

fn alarm(action: i32, alarm: i32) -> Op {
    Op::Alarm(AlarmRequest { action, member_id: 1, alarm })
}

/// A primary of 3.5 with the alarm NOSPACE that rejects puts, and one that accepts them again.
fn full_primaries() -> [PrimaryState; 2] {
    let raise = alarm(1, NO_SPACE);
    let capped = [raise.clone(), raise.clone(), raise.clone()];
    let uncapped = [raise, alarm(1, CORRUPT), alarm(CLEAR_ALARM, CORRUPT)];
    [capped, uncapped].map(|ops| Primary::new(of_version("3.5.33"), &ops, true).now().clone())
}

/// Either of them, as its snapshot shows it.
fn restored_during_the_alarm() -> PrimaryState {
    let [mut state, _] = full_primaries();
    state.restore_alarm(MemberId(1), NO_SPACE);
    state
}

#[test]
fn entry_after_a_snapshot_with_an_alarm_is_resolved_correctly() {
    let absent = vec![compare(0, 0, "n", TargetUnion::Version(0))];
    let ops = [
        Op::Put(put("n", "1")),
        Op::Txn(txn(absent, vec![op(put("n", "1"))], vec![])),
        Op::DeleteRange(delete("a", "c")),
        grant(9, 60),
        Op::Put(put_leased("m", "1", 9)),
        alarm(CLEAR_ALARM, NO_SPACE),
    ];
    assert_follows_both(&restored_during_the_alarm(), &full_primaries(), &ops);
}

#[test]
fn one_lookup_settles_all_retries_during_an_alarm() {
    for retried in [Op::Put(put("n", "1")), grant(9, 60)] {
        let mut history = vec![retried; 3];
        history.extend([grant(8, 60), alarm(CLEAR_ALARM, NO_SPACE)]);
        history.push(Op::Put(put("n", "1")));
        for state in full_primaries() {
            let primary = Primary::new(state, &history, false);
            let lookups = primary.is_followed_by(restored_during_the_alarm());
            assert_eq!(lookups.ok(), Some(1));
        }
    }
}

#[test]
fn members_with_different_leases_contradict_every_outcome() {
    let members = full_primaries().map(|state| Primary::new(state, &[grant(9, 60)], true));
    let subjects = [Subject::Lease(LeaseId(9))];
    let evidence = Evidence {
        readings: members.iter().map(|of| of.reading(&subjects)).collect(),
        writes: Vec::new(),
    };
    let verdict = restored_during_the_alarm().find_outcome(
        &members[0].entries[0],
        std::iter::empty(),
        &Values::default(),
        &evidence,
    );
    assert_eq!(verdict, LookupVerdict::Contradictory);
}
