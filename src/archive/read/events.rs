//! Applies the events of a watch to a state. Pure.
//!
//! An event is an effect, so no rules of an etcd version are needed.

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_model::pipeline::resolve::{Change, PrimaryState, UNKNOWN_TTL};
use etcd_syncer_model::snapshot::RevisionChanges;

use super::key_changes::RequestKind;
use crate::leases::RecordedLeases;

/// What the events of one revision do.
pub(super) struct Effect {
    pub(super) change: Change,
    /// A guess, because a watch does not show the request.
    pub(super) request: RequestKind,
}

/// Splits events that are in order into their revisions.
pub fn by_revision(events: &[KeyValue]) -> impl Iterator<Item = (Revision, &[KeyValue])> {
    let revisions = events.chunk_by(|one, next| one.mod_revision == next.mod_revision);
    revisions.map(|events| (Revision(events[0].mod_revision), events))
}

/// The events that a watch would have delivered for a revision in a database's history.
pub(crate) fn events_of(changes: RevisionChanges) -> Vec<KeyValue> {
    let events = changes.keys.into_iter().map(|(key, version)| {
        let deletion = KeyValue { key, mod_revision: changes.revision.0, ..KeyValue::default() };
        match version {
            Some(version) => KeyValue {
                create_revision: version.created.0,
                version: version.version,
                value: version.value,
                lease: version.lease.0,
                ..deletion
            },
            None => deletion,
        }
    });
    events.collect()
}

/// Fails if the events show that an earlier one was lost.
pub(super) fn check_continues(state: &PrimaryState, change: &Change) -> Result<(), String> {
    match state.first_discontinuous_put(change) {
        Some(key) => Err(format!("the watch has missed a change of {}", key.in_quotes())),
        None => Ok(()),
    }
}

pub(super) fn effect(state: &PrimaryState, events: &[KeyValue], leases: &RecordedLeases) -> Effect {
    let mut change = Change::of_events(events, state.digest_key());
    let ended = leases
        .ended_by(events, |key| Some(state.key(key)?.lease))
        .filter(|id| state.lease(*id).is_some_and(|lease| lease.keys().len() == events.len()));
    change.leases.extend(ended.map(|id| (id, None)));
    let deleted = change.deletes.iter().flat_map(|range| state.keys_in(range));
    change.deletes = state.ranges_of(deleted.map(|(key, _)| key));
    for (key, row) in &change.puts {
        change.deletes.remove(&KeyRange::single(key));
        let id = row.meta.lease;
        if id.0 != 0 {
            let recorded = leases.ttls.get(&id).copied();
            let known = state.lease(id).map(|lease| lease.ttl());
            change.leases.insert(id, Some(recorded.or(known).unwrap_or(UNKNOWN_TTL)));
        }
    }
    let request = match ended {
        Some(_) => RequestKind::LeaseEnd,
        None => RequestKind::of_deletions(&change),
    };
    Effect { change, request }
}

/// `None` unless the record is that of a poll. A lease with keys ends only with their deletion.
pub(super) fn effect_of_poll(state: &PrimaryState, leases: &RecordedLeases) -> Option<Change> {
    let listed = leases.listed.as_ref()?;
    let ended = state
        .leases()
        .filter(|(id, lease)| lease.keys().len() == 0 && !listed.contains(id))
        .map(|(id, _)| (id, None));
    let granted = leases.ttls.iter().map(|(id, ttl)| (*id, Some(*ttl)));
    Some(Change { leases: ended.chain(granted).collect(), ..Change::default() })
}
