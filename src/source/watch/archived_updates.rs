//! Turns the archive's records of a watch into updates of a standby, for a failover. Pure.

use super::events::RevisionEvents;
use super::leases::Ttls;
use super::mirror::Mirror;
use crate::archive::read::by_revision;
use crate::etcd::ids::LeaseId;
use crate::etcd::pb::archivepb::Record;
use crate::pipeline::plan::Update;
use crate::pipeline::resolve::PrimaryState;
use crate::pipeline::scope::Scope;

pub(crate) struct ArchivedUpdates {
    mirror: Mirror,
    /// True once the watch is known to record the history that the standby has.
    pub(crate) is_same_history: bool,
}

impl ArchivedUpdates {
    pub(crate) fn new(state: &PrimaryState, is_same_history: bool) -> Self {
        Self {
            mirror: Mirror::new(state, None),
            is_same_history,
        }
    }

    /// The updates after the standby's revision. There are none unless the history is known to be
    /// the same, which the events of that revision can prove.
    pub(crate) fn of(&mut self, records: &[Record], scope: &Scope) -> Vec<Update> {
        let mut updates = Vec::new();
        for record in records {
            let leases = record.leases.iter();
            let ttls: Ttls = leases
                .map(|lease| (LeaseId(lease.id), Some(lease.seconds)))
                .collect();
            for (revision, events) in by_revision(&record.events) {
                let events = events.to_vec();
                let revised = RevisionEvents { revision, events };
                let reached = self.mirror.revision();
                if revision == reached && !self.is_same_history {
                    self.is_same_history = self.mirror.matches_last_revision(&revised, scope);
                } else if revision.0 == reached.0 + 1 && self.is_same_history {
                    updates.push(self.mirror.advance(&revised, &ttls, true));
                }
            }
        }
        updates
    }
}
