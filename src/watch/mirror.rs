//! Turns revisions and polls into numbered updates. Pure.

use std::collections::BTreeSet;

use super::events::Revised;
use super::leases::{Ttls, UNKNOWN_TTL, is_keyless};
use crate::etcd::fingerprint::Fingerprint;
use crate::etcd::ids::{LeaseId, MemberId, Revision, Term};
use crate::etcd::pb::storagepb::KeyValue;
use crate::etcd::range::KeyRange;
use crate::ledger::checkpoint::{Checkpoint, RecordedSource};
use crate::pipeline::plan::{Update, UpdateOrigin};
use crate::pipeline::resolve::{Change, KeyMeta, Lease, Position, PrimaryState, Row, Value};
use crate::pipeline::scope::Scope;

const LEASES_PER_UPDATE: usize = 5_000;
const USERS_PER_UPDATE: usize = 200;
/// Of a revision whose events were not seen.
const UNSEEN: Fingerprint = Fingerprint(0);

/// A lower bound of the primary's raft index less its revision, if the checkpoint's history counts.
pub(super) fn index_lead(checkpoint: &Checkpoint) -> Option<i64> {
    match checkpoint.source {
        _ if checkpoint.is_by_content() || checkpoint.resync => None,
        RecordedSource::Watch(lead) => lead,
        RecordedSource::Raft if checkpoint.index.0 > 1 => {
            Some(checkpoint.index.0.cast_signed() - checkpoint.revision.0)
        }
        RecordedSource::Raft | RecordedSource::ZooKeeper(_) => None,
    }
}

/// Makes a checkpoint of the raft log one of a watch; its index goes on as a counter.
pub fn adopt(checkpoint: &mut Checkpoint) {
    checkpoint.member = MemberId(0);
    if checkpoint.source == RecordedSource::Raft {
        checkpoint.source = RecordedSource::Watch(index_lead(checkpoint));
        (checkpoint.term, checkpoint.fingerprint, checkpoint.releases) = (Term(0), None, None);
    }
}

/// Splits the change of a poll, since the replica splits no numbered update.
#[must_use]
pub fn in_parts(change: Change) -> Vec<Change> {
    let fits = |part: &Change| {
        part.leases.len() <= LEASES_PER_UPDATE
            && part
                .auth
                .as_ref()
                .is_none_or(|auth| auth.count() <= USERS_PER_UPDATE)
    };
    change.split_until(&fits)
}

/// The update after a position, in the same revision.
#[must_use]
pub fn next_update(after: Position, fingerprint: Option<Fingerprint>, change: Change) -> Update {
    let position = Position {
        index: after.index.next(),
        ..after
    };
    Update::new(
        UpdateOrigin::Entry(Term(0), fingerprint.unwrap_or(UNSEEN)),
        position,
        change,
    )
}

/// The primary's state after the last update that was sent. The replica's own lags by its backlog,
/// which the primary may have compacted by then.
pub struct Mirror {
    pub(super) state: PrimaryState,
    fingerprint: Fingerprint,
}

impl Mirror {
    #[must_use]
    pub fn new(state: PrimaryState, fingerprint: Option<Fingerprint>) -> Self {
        Self {
            state,
            fingerprint: fingerprint.unwrap_or(UNSEEN),
        }
    }

    pub(super) fn revision(&self) -> Revision {
        self.state.position().revision
    }

    /// Whether these events of the last revision are the ones that led to the state. Keys out of
    /// scope may be missing in it, if our user could not read them then.
    pub(super) fn recognises(&self, revised: &Revised, scope: &Scope) -> bool {
        let change = self.net_effect(
            revised
                .events
                .iter()
                .filter(|event| scope.contains(&event.key)),
        );
        let is_same = [UNSEEN, revised.fingerprint()].contains(&self.fingerprint);
        is_same
            && change
                .deletes
                .iter()
                .all(|range| self.state.keys_in(range).next().is_none())
            && change
                .puts
                .iter()
                .all(|(key, row)| self.state.key(key) == Some(&row.meta))
    }

    /// The update of the next revision. `ttls`: answers about the leases that are in doubt.
    pub(super) fn advance(
        &mut self,
        revised: &Revised,
        ttls: &Ttls,
        sees_all_keys: bool,
    ) -> Update {
        let mut change = self.net_effect(&revised.events);
        for id in change.puts.values().map(|row| row.meta.lease) {
            if id.0 != 0 && is_keyless(&self.state, id) {
                let known = self.state.lease(id).map(Lease::ttl);
                let ttl = ttls.get(&id).copied().flatten().unwrap_or(UNKNOWN_TTL);
                change
                    .leases
                    .extend((known != Some(ttl)).then_some((id, Some(ttl))));
            }
        }
        let previous = revised
            .events
            .iter()
            .filter_map(|event| self.state.key(&event.key));
        let ended: BTreeSet<LeaseId> = previous
            .map(|meta| meta.lease)
            .filter(|id| ttls.get(id) == Some(&None))
            .collect();
        let is_merged = revised.revision.0 != self.revision().0 + 1;
        self.state.restore_position(Position {
            revision: revised.revision,
            ..self.state.position()
        });
        self.fingerprint = if sees_all_keys {
            revised.fingerprint()
        } else {
            UNSEEN
        };
        let mut update = self.update(change);
        let ended = super::leases::polled(
            &self.state,
            ended.into_iter().map(|id| (id, None)).collect(),
        );
        self.state.apply(&ended);
        update.change.merge(&ended);
        Update {
            is_merged,
            ..update
        }
    }

    /// An update without a new revision.
    pub(super) fn update(&mut self, change: Change) -> Update {
        let update = next_update(self.state.position(), Some(self.fingerprint), change);
        self.state.apply(&update.change);
        self.state.restore_position(update.position);
        update
    }

    /// The next update carries it: one of its own could cost an aligned standby a revision.
    pub(super) fn compact(&mut self, compact_revision: Revision) {
        self.state.restore_position(Position {
            compact_revision,
            ..self.state.position()
        });
    }

    fn net_effect<'a>(&self, events: impl IntoIterator<Item = &'a KeyValue>) -> Change {
        let mut change = Change::default();
        for event in events {
            if event.version == 0 {
                change.delete(KeyRange::single(&event.key));
                continue;
            }
            let meta = KeyMeta {
                created: Revision(event.create_revision),
                modified: Revision(event.mod_revision),
                version: event.version,
                lease: LeaseId(event.lease),
                digest: self.state.digest_key().digest(&event.value),
            };
            change.put(
                event.key.clone(),
                Row {
                    meta,
                    value: Some(Value::Given(event.value.clone())),
                },
            );
        }
        change
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipeline::resolve::{DigestKey, ResolverSettings, Rules};
    use crate::watch::leases::{in_doubt, polled, to_poll};

    const LEASE: LeaseId = LeaseId(7);

    fn mirror() -> Mirror {
        let settings = ResolverSettings {
            digest_key: DigestKey::new(&[1; 32]),
            lease_ttl_min: 2,
            rules: Rules::newest(),
            voters: 1,
        };
        Mirror::new(PrimaryState::new(settings, Position::START), None)
    }

    /// Creates a key with the lease, or deletes it.
    fn revised(revision: i64, key: &'static str, value: Option<&'static str>) -> Revised {
        let deletion = KeyValue {
            key: key.into(),
            mod_revision: revision,
            ..KeyValue::default()
        };
        let event = match value {
            Some(value) => KeyValue {
                create_revision: revision,
                version: 1,
                value: value.into(),
                lease: LEASE.0,
                ..deletion
            },
            None => deletion,
        };
        Revised {
            revision: Revision(revision),
            events: vec![event],
        }
    }

    #[test]
    fn other_events_in_the_last_revision_are_not_recognised() {
        let mut mirror = mirror();
        mirror.advance(&revised(2, "a", Some("v")), &Ttls::new(), true);
        assert!(mirror.recognises(&revised(2, "a", Some("v")), &Scope::all()));
        for (key, value) in [("a", Some("w")), ("a", None), ("b", Some("v")), ("b", None)] {
            assert!(
                !mirror.recognises(&revised(2, key, value), &Scope::all()),
                "{key} {value:?}"
            );
        }
    }

    #[test]
    fn an_id_that_is_granted_again_gets_its_new_ttl() {
        let mut mirror = mirror();
        mirror.advance(
            &revised(2, "a", Some("v")),
            &[(LEASE, Some(10))].into(),
            true,
        );
        assert_eq!(in_doubt(&mirror.state, &[revised(3, "b", Some("v"))]), []);
        let again = [revised(3, "a", None), revised(4, "a", Some("v"))];
        assert_eq!(in_doubt(&mirror.state, &again), [LEASE]);
        for revised in &again {
            mirror.advance(revised, &[(LEASE, Some(20))].into(), true);
        }
        assert_eq!(mirror.state.lease(LEASE).map(Lease::ttl), Some(20));
        assert!(
            polled(&mirror.state, [(LEASE, Some(10))].into()).is_empty(),
            "a late answer"
        );
        let ended = mirror.advance(&revised(5, "a", None), &[(LEASE, None)].into(), true);
        assert_eq!(ended.change.leases, [(LEASE, None)].into());
    }

    #[test]
    fn a_ttl_that_was_not_told_is_asked_for_again() {
        let mut mirror = mirror();
        mirror.advance(&revised(2, "a", Some("v")), &Ttls::new(), true);
        assert_eq!(to_poll(&mirror.state, &[LEASE]), [LEASE]);
        assert!(
            polled(&mirror.state, [(LEASE, None)].into()).is_empty(),
            "it still has a key"
        );
        mirror.update(polled(&mirror.state, [(LEASE, Some(5))].into()));
        assert_eq!(to_poll(&mirror.state, &[LEASE, LeaseId(8)]), [LeaseId(8)]);
    }
}
