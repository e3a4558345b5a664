//! Feeds the same ops to a resolver, the model and a simulated standby, and compares them after
//! each op.

use std::collections::BTreeMap;

use etcd_syncer_base::etcd::ids::{LeaseId, Revision};

use super::model::{Crash, Model};
use super::*;

#[derive(Clone)]
pub(super) struct Harness {
    pub(super) state: PrimaryState,
    voters: usize,
    model: Model,
    standby: Standby,
}

/// The contents of a standby that receives only the net changes.
#[derive(Clone, Default)]
pub(super) struct Standby {
    /// Value and lease by key.
    keys: BTreeMap<Bytes, (Bytes, LeaseId)>,
    /// The TTL of each lease.
    leases: BTreeMap<LeaseId, i64>,
}

/// Whether a history can continue.
#[derive(Debug, PartialEq)]
pub(super) enum Continuation {
    Continues,
    Halts,
}

impl Harness {
    pub(super) fn new(voters: usize) -> Self {
        let settings = ResolverSettings { voters, ..settings() };
        Self {
            voters,
            state: PrimaryState::new(settings, Position::START),
            model: Model::new(),
            standby: Standby::default(),
        }
    }

    /// Feeds the op to all three and asserts that they agree.
    pub(super) fn feed(&mut self, op: &Op) -> Continuation {
        let before = self.model.clone();
        // The majority has the proposer's view only if there is a single voter.
        let modelled = self.model.apply(op, self.voters == 1);
        let mut other = self.model.clone();
        let mut otherwise = Ok(());
        if matches!(op, Op::Txn(_)) {
            other = before.clone();
            otherwise = other.apply(op, self.voters != 1);
        }
        let header = Header::default();
        let resolved = match resolve(&mut self.state, &self.standby, &header, op) {
            Ok(resolved) => resolved,
            Err(problem) => {
                self.assert_halt_is_due(op, &problem, &before, &other, [modelled, otherwise]);
                return Continuation::Halts;
            }
        };
        assert_eq!(modelled, Ok(()), "a crash went unnoticed: {op:?}");
        assert_eq!(otherwise, Ok(()), "a crash went unnoticed: {op:?}");
        assert_eq!(resolved.disagreement.is_some(), other != self.model, "{op:?}");
        if let (Op::Compaction(_), true) = (op, before.compacted < self.model.compacted) {
            assert!(!before.reputs.contains(&self.model.compacted), "{op:?}");
        }
        assert_eq!(resolved.outcome == EntryOutcome::Effect, before != self.model, "{op:?}");
        assert_well_formed(&resolved, &before, &self.model);
        self.standby.write(resolved);
        assert_equal(&self.state, &self.standby, &self.model);
        Continuation::Continues
    }

    /// Asserts that the model confirms the cause of a halt.
    fn assert_halt_is_due(
        &self,
        op: &Op,
        problem: &ResolveProblem,
        before: &Model,
        other: &Model,
        modelled: [Result<(), Crash>; 2],
    ) {
        match problem {
            ResolveProblem::Poison(_) => assert!(modelled.contains(&Err(Crash)), "{op:?}"),
            ResolveProblem::CompactionLosesKeys { revision, .. } => {
                assert!(before.reputs.contains(&revision.0), "{op:?}");
            }
            ResolveProblem::MembersDisagree(_) => {
                assert_eq!(self.voters, 2);
                assert_ne!(other, &self.model, "{op:?}");
            }
            other => panic!("{other:?} for {op:?}"),
        }
        // An error leaves the state unchanged.
        assert_equal(&self.state, &self.standby, before);
    }
}

/// Resolves the next entry, fetching values from the standby as needed.
pub(super) fn resolve(
    state: &mut PrimaryState,
    standby: &Standby,
    header: &Header,
    op: &Op,
) -> Result<Resolved, ResolveProblem> {
    let entry =
        Entry { header: header.clone(), ..entry(state.position().index.next().0, op.clone()) };
    let mut values = Values::default();
    let mut asked = 0;
    loop {
        let before = state.position();
        match state.resolve_with(&entry, &values) {
            Ok(Resolution::Done(resolved)) => return Ok(resolved),
            Ok(Resolution::NeedsValues(keys)) => {
                assert_eq!(state.position(), before);
                assert!(keys.len() > asked, "asks for the same again");
                asked = keys.len();
                values = Values::default();
                for key in keys {
                    let value = standby.keys.get(&key).map(|(value, _)| value.clone());
                    values.insert(key, value);
                }
            }
            Err(error) => {
                assert_eq!((error.index, error.kind), (entry.index, op.kind()));
                return Err(error.problem);
            }
        }
    }
}

/// Asserts the invariants that apply to every resolved entry.
pub(super) fn assert_well_formed(resolved: &Resolved, before: &Model, after: &Model) {
    for range in resolved.change.deletes.iter() {
        assert_eq!(resolved.change.puts_in(range).count(), 0);
        assert!(before.keys.keys().any(|key| range.contains(key)));
    }
    assert_eq!(resolved.revision.0, after.revision);
    assert_eq!(resolved.compact_revision.0, after.compacted);
    assert!((0..=1).contains(&(resolved.revision.0 - before.revision)));
    if resolved.revision.0 == before.revision {
        assert!(resolved.keys().is_empty());
    }
}

impl Standby {
    pub(super) fn write(&mut self, resolved: Resolved) {
        for range in resolved.change.deletes.iter() {
            self.keys.retain(|key, _| !range.contains(key));
        }
        for (key, row) in resolved.change.puts {
            let value = match row.value.unwrap() {
                Value::Given(value) => value,
                Value::Kept => self.keys[&key].0.clone(),
            };
            self.keys.insert(key, (value, row.meta.lease));
        }
        for (id, ttl) in resolved.change.leases {
            match ttl {
                Some(ttl) => assert_eq!(self.leases.insert(id, ttl), None),
                None => assert!(self.leases.remove(&id).is_some()),
            }
        }
    }
}

/// Asserts that a resolver and a standby match the model.
pub(super) fn assert_equal(state: &PrimaryState, standby: &Standby, model: &Model) {
    let digest_key = state.digest_key();
    let stated = state.keys().map(|(key, meta)| (key.to_vec(), *meta));
    let modelled = model.keys.iter().map(|(key, kv)| {
        let meta = KeyMeta {
            created: Revision(kv.created),
            modified: Revision(kv.modified),
            version: kv.version,
            lease: LeaseId(kv.lease),
            digest: digest_key.digest(&kv.value),
        };
        (key.to_vec(), meta)
    });
    assert!(stated.eq(modelled), "{:?} {model:?}", state);

    let held = standby.keys.iter();
    let modelled = model.keys.iter();
    assert!(
        held.map(|(key, (value, lease))| (key, value, lease.0))
            .eq(modelled.map(|(key, kv)| (key, &kv.value, kv.lease))),
        "{:?} {model:?}",
        standby.keys
    );

    assert_eq!(state.leases().len(), model.leases.len());
    assert_eq!(standby.leases.len(), model.leases.len());
    for (id, lease) in state.leases() {
        assert_eq!(Some(&lease.ttl()), model.leases.get(&id.0));
        assert_eq!(Some(&lease.ttl()), standby.leases.get(&id));
        let attached = model.keys.iter().filter(|(_, kv)| kv.lease == id.0);
        assert!(lease.keys().eq(attached.map(|(key, _)| key.as_ref())));
    }
    assert_eq!(state.position().revision.0, model.revision);
    assert_eq!(state.position().compact_revision.0, model.compacted);
    let reputs = state.reputs().map(|(revision, _)| revision.0);
    let modelled = model.reputs.range(model.compacted + 1..);
    assert!(reputs.eq(modelled.copied()));
}
