//! Tests all short histories on a primary that runs one of two etcd versions, where the resolver
//! does not know which.

use itertools::Itertools as _;

use super::fixture::*;
use super::*;

/// With three voters, 3.6 applies a Txn that has a Range at a future revision, and 3.7 rejects it.
fn doubtful(write: RequestOp) -> Op {
    always(vec![op(range_at(1_000)), write])
}

fn ops() -> Vec<Op> {
    let absent = || vec![compare(0, 0, "n", TargetUnion::Version(0))];
    let both = || vec![op(put("n", "1")), op(put("m", "1"))];
    vec![
        doubtful(op(put("n", "1"))),
        doubtful(op(delete("a", ""))),
        Op::Put(put("n", "1")),
        Op::Put(put("n", "2")),
        Op::Txn(txn(absent(), both(), vec![])),
        Op::Txn(txn(absent(), vec![], both())),
        Op::DeleteRange(delete("a", "c")),
        grant(9, 60),
        Op::Put(put_leased("n", "1", 9)),
    ]
}

/// Asserts that the resolver tracks the primary. Returns false if it halts.
fn follows(release: &str, ops: &[Op]) -> bool {
    let entries: Vec<Entry> = (5..)
        .zip(ops)
        .map(|(index, op)| entry(index, op.clone()))
        .collect();
    let mut primary = Fixture::new().state;
    let mut ours = Fixture::new().state;
    primary.set_rules(rules_of(release));
    let both = [Version::new(3, 6, 14), Version::new(3, 7, 1)];
    ours.set_candidate_versions(&both).unwrap();
    let states = entries.iter().map(|entry| {
        primary.resolve(entry).unwrap();
        primary.clone()
    });
    let states: Vec<_> = states.collect();
    let values = Values::default();
    for (at, entry) in entries.iter().enumerate() {
        let mut evidence = Vec::new();
        let mut is_done = ours.resolve(entry).is_ok();
        while !is_done {
            let later = entries[at + 1..].iter().cloned().map(Some);
            match ours.infer_rules(entry, later, &values, &evidence) {
                LookupVerdict::By(rules) => {
                    is_done = ours.resolve_by(rules, entry, &values).is_ok()
                }
                LookupVerdict::NeedsEvidence(write) => {
                    let next = states
                        .iter()
                        .find(|state| state.position.revision > ours.position.revision);
                    let is_there = next.is_some_and(|state| {
                        write.deletes.iter().all(|range| !state.has_key_in(range))
                            && write
                                .puts
                                .iter()
                                .all(|(key, row)| state.key(key) == Some(&row.meta))
                    });
                    evidence.push(Evidence {
                        write: *write,
                        is_there,
                        committed: primary.position.index,
                    });
                }
                LookupVerdict::Inconclusive => return false,
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(ours.position, states[at].position, "{release} {ops:?}");
        assert!(ours.keys().eq(states[at].keys()), "{release} {ops:?}");
    }
    true
}

#[test]
fn ambiguous_entry_is_resolved_correctly_or_halts() {
    let all = ops();
    for release in ["3.6.14", "3.7.1"] {
        for history in (0..4).map(|_| ops()).multi_cartesian_product() {
            // Only a plain request with an identical write can hide which entry created a revision.
            let has_twin = history.contains(&all[0]) && history.contains(&all[2]);
            let repeats_after_grant = history.contains(&all[7])
                && all[..2]
                    .iter()
                    .any(|op| history.iter().filter(|other| *other == op).count() > 1);
            assert!(
                follows(release, &history) || has_twin || repeats_after_grant,
                "{release} {history:?}"
            );
        }
        assert!(!follows(release, &[all[0].clone(), all[2].clone()]));
    }
}
