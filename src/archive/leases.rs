//! What the records of a watch show about leases. Pure.
//!
//! No event shows a grant or the end of a lease. The instance therefore queries the leases of the
//! events' keys, and polls the list of all leases.

use std::collections::{BTreeMap, BTreeSet};

use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pb::archivepb::Record;
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use itertools::Itertools as _;

/// True if one revision's events may be the end of a lease.
pub fn only_deletes(events: &[KeyValue]) -> bool {
    events.iter().all(|event| event.version == 0)
}

/// The leases in one record.
pub struct RecordedLeases {
    /// The leases that existed after the record's events, with their TTLs in seconds.
    pub ttls: BTreeMap<LeaseId, i64>,
    /// Set by a poll: no other lease existed.
    pub listed: Option<BTreeSet<LeaseId>>,
}

impl RecordedLeases {
    pub fn of(record: &Record) -> Self {
        let ttls = record.leases.iter().map(|lease| (LeaseId(lease.id), lease.seconds));
        let listed = record.listed_leases.as_ref();
        Self {
            ttls: ttls.collect(),
            listed: listed.map(|list| list.ids.iter().copied().map(LeaseId).collect()),
        }
    }

    /// The lease that has ended with one revision, provided that it has no other keys. `lease_of`
    /// returns a key's lease before that revision.
    pub fn ended_by(
        &self,
        events: &[KeyValue],
        lease_of: impl Fn(&[u8]) -> Option<LeaseId>,
    ) -> Option<LeaseId> {
        if !only_deletes(events) {
            return None;
        }
        let mut leases = events.iter().map(|event| lease_of(&event.key));
        let lease = leases.all_equal_value().ok()??;
        (lease.0 != 0 && !self.ttls.contains_key(&lease)).then_some(lease)
    }
}
