//! The rule that decides whether two inputs of a replay belong to one history of the primary. An
//! input is a database, a log or the standby's checkpoint. Pure.
//!
//! Cluster ids, member ids and terms prove nothing: a restored cluster, and another cluster from
//! the same template, repeat all of them. Two inputs are proven to agree only at one index, by the
//! same request or by the same keys. Any evidence can show a conflict.

use std::collections::BTreeSet;
use std::fmt;

use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Revision, Term};
use etcd_syncer_base::etcd::log_position::MemberIds;
use etcd_syncer_model::pipeline::resolve::{DisplayKey, PrimaryState};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_replica::install::{DivergentWrite, contradiction};

/// What one input shows about the primary as of one entry. Each `None` is missing evidence.
#[derive(Clone, Debug, Default)]
pub(super) struct Observation<'a> {
    pub(super) index: RaftIndex,
    pub(super) term: Option<Term>,
    pub(super) fingerprint: Option<Fingerprint>,
    /// True if the entry is known to contain a request id, which no other history repeats.
    pub(super) is_unique_entry: bool,
    pub(super) revision: Option<Revision>,
    /// Both states of a comparison must have the same digest key.
    pub(super) state: Option<&'a PrimaryState>,
    /// Members that the cluster certainly had.
    pub(super) members: MemberIds,
    /// At least all members that the cluster has ever had.
    pub(super) all_members: Option<BTreeSet<MemberId>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Agreement {
    /// Nothing contradicts one history, and nothing proves it.
    Unproven,
    Proven,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Conflict {
    #[error("they have no voter in common")]
    Voters,
    #[error("only the older one has ever had learner {0}")]
    Learner(MemberId),
    #[error("term {earlier} contradicts term {later}")]
    Terms { earlier: String, later: String },
    #[error("they have different requests in entry {0}")]
    Entry(RaftIndex),
    #[error("revision {earlier} contradicts revision {later}")]
    Revisions { earlier: String, later: String },
    #[error("they disagree about key {key} at revision {revision}")]
    Key { key: DisplayKey, revision: Revision },
    #[error("they have different users or roles at entry {0}")]
    Users(RaftIndex),
}

/// The order of the arguments does not matter.
pub(super) fn compare(
    first: &Observation<'_>,
    second: &Observation<'_>,
) -> Result<Agreement, Conflict> {
    if first.index <= second.index {
        check_precedes(first, second)?;
    }
    if second.index <= first.index {
        check_precedes(second, first)?;
    }
    if first.index != second.index {
        return Ok(Agreement::Unproven);
    }
    let mut agreement = Agreement::Unproven;
    if let (Some(one), Some(other)) = (first.fingerprint, second.fingerprint) {
        if one != other {
            return Err(Conflict::Entry(first.index));
        }
        if first.is_unique_entry || second.is_unique_entry {
            agreement = Agreement::Proven;
        }
    }
    if let (Some(one), Some(other)) = (first.state, second.state) {
        let [one, other] = [one.auth(), other.auth()];
        if !one.users().keys().eq(other.users().keys())
            || !one.roles().keys().eq(other.roles().keys())
        {
            return Err(Conflict::Users(first.index));
        }
        agreement = Agreement::Proven;
    }
    Ok(agreement)
}

/// Fails if no log can lead from `earlier` to `later`.
fn check_precedes(earlier: &Observation<'_>, later: &Observation<'_>) -> Result<(), Conflict> {
    if let Some(all) = &later.all_members {
        let is_unknown =
            |ids: &[MemberId]| !ids.is_empty() && !ids.iter().any(|id| all.contains(id));
        if is_unknown(&earlier.members.voters) {
            return Err(Conflict::Voters);
        }
        if is_unknown(&earlier.members.learners) {
            return Err(Conflict::Learner(earlier.members.learners[0]));
        }
    }
    if let (Some(from), Some(to)) = (earlier.term, later.term)
        && to < from
    {
        return Err(Conflict::Terms { earlier: earlier.at(from), later: later.at(to) });
    }
    if let (Some(from), Some(to)) = (earlier.revision, later.revision) {
        // An entry creates at most one revision.
        let entries = earlier.index.distance_to(later.index);
        if to < from || to.0.abs_diff(from.0) > entries {
            return Err(Conflict::Revisions { earlier: earlier.at(from), later: later.at(to) });
        }
    }
    if let (Some(from), Some(to)) = (earlier.state, later.state) {
        let keys = to.keys().map(|(key, meta)| (key, *meta));
        let found = contradiction(keys, from, from.position().revision, &Scope::all());
        if let Some(DivergentWrite { key, revision }) = found {
            let key = DisplayKey(key);
            return Err(Conflict::Key { key, revision });
        }
    }
    Ok(())
}

impl<'a> Observation<'a> {
    pub(super) fn of_state(state: &'a PrimaryState) -> Self {
        Self {
            index: state.position().index,
            revision: Some(state.position().revision),
            state: Some(state),
            ..Self::default()
        }
    }

    fn at(&self, value: impl fmt::Display) -> String {
        format!("{value} at entry {}", self.index)
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_model::pipeline::resolve::{
        DigestKey, KeyMeta, Position, ResolverSettings, Role, Rules,
    };
    use itertools::iproduct;

    use super::*;

    fn at(index: u64) -> Observation<'static> {
        Observation { index: RaftIndex(index), ..Observation::default() }
    }

    /// Also asserts that the order of the arguments does not matter.
    fn agreement(first: &Observation<'_>, second: &Observation<'_>) -> Option<Agreement> {
        let found = compare(first, second).ok();
        assert_eq!(found, compare(second, first).ok());
        found
    }

    /// The state after one put for each value, each of another key.
    fn state(index: u64, values: &[&str]) -> PrimaryState {
        let digest_key = DigestKey::new(&[1; 32]);
        let settings = ResolverSettings {
            digest_key: digest_key.clone(),
            lease_ttl_min: 1,
            rules: Rules::newest(),
            voters: 1,
        };
        let position = Position {
            index: RaftIndex(index),
            revision: Revision(1 + i64::try_from(values.len()).unwrap()),
            ..Position::START
        };
        let mut state = PrimaryState::new(settings, position);
        for (revision, value) in (2..).zip(values) {
            let meta = KeyMeta {
                created: Revision(revision),
                modified: Revision(revision),
                ..KeyMeta::of_value(digest_key.digest(value.as_bytes()))
            };
            state.restore_key(format!("k{revision}").as_bytes(), meta);
        }
        state
    }

    #[test]
    fn terms_and_revisions_can_conflict_but_prove_nothing() {
        for (entries, terms, revisions) in iproduct!(0..3_i64, -1..3_i64, -1..4_i64) {
            let observed = |index: i64, term: i64, revision| Observation {
                term: Some(Term(term.cast_unsigned())),
                revision: Some(Revision(revision)),
                ..at(index.cast_unsigned())
            };
            let later = observed(10 + entries, 2 + terms, 5 + revisions);
            let is_possible =
                (0..=entries).contains(&revisions) && (terms == 0 || terms > 0 && entries > 0);
            let expected = is_possible.then_some(Agreement::Unproven);
            assert_eq!(agreement(&observed(10, 2, 5), &later), expected, "{later:?}");
        }
    }

    #[test]
    fn only_the_same_unique_entry_is_a_proof() {
        let checkpoint = Observation { fingerprint: Some(Fingerprint(7)), ..at(10) };
        for (index, fingerprint, is_unique_entry, expected) in [
            (10, 7, true, Some(Agreement::Proven)),
            (10, 7, false, Some(Agreement::Unproven)),
            (10, 8, true, None),
            (10, 8, false, None),
            (11, 7, true, Some(Agreement::Unproven)),
            (11, 8, true, Some(Agreement::Unproven)),
        ] {
            let fingerprint = Some(Fingerprint(fingerprint));
            let log = Observation { fingerprint, is_unique_entry, ..at(index) };
            assert_eq!(agreement(&checkpoint, &log), expected, "{log:?}");
        }
    }

    #[test]
    fn a_later_database_must_know_the_earlier_members() {
        let members =
            MemberIds { voters: vec![MemberId(1), MemberId(2)], learners: vec![MemberId(9)] };
        let log = Observation { members, ..at(10) };
        for (index, known, is_possible) in
            [(10, &[1, 9][..], true), (11, &[1, 2], false), (10, &[3, 9], false), (9, &[3], true)]
        {
            let all_members = Some(known.iter().copied().map(MemberId).collect());
            let database = Observation { all_members, ..at(index) };
            let expected = is_possible.then_some(Agreement::Unproven);
            assert_eq!(agreement(&log, &database), expected, "{database:?}");
        }
    }

    #[test]
    fn states_are_proven_only_at_one_index() {
        let first = state(10, &["a", "b"]);
        let mut with_role = first.clone();
        let mut auth = first.auth().clone();
        auth.insert_role("app".to_owned(), Role::default());
        with_role.restore_auth(auth);
        for (second, expected) in [
            (first.clone(), Some(Agreement::Proven)),
            (with_role, None),
            (state(10, &["a", "x"]), None),
            (state(12, &["a", "b", "c"]), Some(Agreement::Unproven)),
            (state(12, &["x", "b", "c"]), None),
            (state(8, &["a"]), Some(Agreement::Unproven)),
            (state(8, &["x"]), None),
        ] {
            let found = agreement(&Observation::of_state(&first), &Observation::of_state(&second));
            assert_eq!(found, expected, "{second:?}");
        }
    }
}
