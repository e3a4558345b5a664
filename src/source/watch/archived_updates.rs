//! Turns the archive's records of a watch into updates of a standby, for a failover. Pure.

use std::collections::BTreeMap;

use etcd_syncer_archive::RecordedLeases;
use etcd_syncer_archive::read::by_revision;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pb::archivepb::Record;
use etcd_syncer_model::pipeline::plan::Update;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;

use super::events::RevisionEvents;
use super::leases::{Ttls, change_from_poll};
use super::mirror::Mirror;

pub struct ArchivedUpdates {
    mirror: Mirror,
    /// The TTLs of the primary's leases. The mirror gets those without keys only at the end,
    /// because each update without a revision would shift the standby's revisions.
    leases: BTreeMap<LeaseId, i64>,
    /// True once the watch is known to record the history that the standby has.
    pub is_same_history: bool,
}

impl ArchivedUpdates {
    pub fn new(state: &PrimaryState, is_same_history: bool) -> Self {
        Self {
            mirror: Mirror::new(state, None),
            leases: state.leases().map(|(id, lease)| (id, lease.ttl())).collect(),
            is_same_history,
        }
    }

    /// The updates after the standby's revision. There are none unless the history is known to be
    /// the same, which the events of that revision can prove.
    pub fn of(&mut self, records: &[Record], scope: &Scope) -> Vec<Update> {
        let mut updates = Vec::new();
        for record in records {
            let leases = RecordedLeases::of(record);
            let is_current = record.after >= self.mirror.revision().0.unsigned_abs();
            if let Some(listed) = leases.listed.as_ref().filter(|_| is_current) {
                self.leases.retain(|id, _| listed.contains(id));
                self.leases.extend(&leases.ttls);
            }
            for (revision, events) in by_revision(&record.events) {
                let events = events.to_vec();
                let group = RevisionEvents { revision, events };
                let reached = self.mirror.revision();
                if revision == reached && !self.is_same_history {
                    self.is_same_history = self.mirror.matches_last_revision(&group, scope);
                } else if revision.0 == reached.0 + 1 && self.is_same_history {
                    updates.push(self.advance(&group, &leases));
                }
            }
        }
        updates
    }

    fn advance(&mut self, group: &RevisionEvents, leases: &RecordedLeases) -> Update {
        let mut ttls = Ttls::new();
        for id in group.events.iter().map(|event| LeaseId(event.lease)) {
            if let Some(&ttl) = leases.ttls.get(&id).or(self.leases.get(&id)) {
                self.leases.insert(id, ttl);
                ttls.insert(id, Some(ttl));
            }
        }
        let lease_of = |key: &[u8]| Some(self.mirror.keys.get(key)?.lease);
        if let Some(ended) = leases.ended_by(&group.events, lease_of) {
            self.leases.remove(&ended);
            ttls.insert(ended, None);
        }
        self.mirror.advance(group, &ttls, true)
    }

    /// The updates of the leases without keys, after the last revision.
    pub fn finish(mut self) -> Vec<Update> {
        let mut ttls: Ttls = self.mirror.leases.keys().map(|id| (*id, None)).collect();
        ttls.extend(self.leases.iter().map(|(id, ttl)| (*id, Some(*ttl))));
        self.mirror.updates(change_from_poll(&self.mirror.leases, ttls))
    }
}
