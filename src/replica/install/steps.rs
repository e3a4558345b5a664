//! Passes the revisions of a reconstruction or a replay to the installation loop, and keeps track
//! of the state that they give the standby. Pure.

use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_model::pipeline::plan::{Update, UpdateOrigin, Write};
use etcd_syncer_model::pipeline::resolve::{Change, DEFAULT_LEASE_TTL_MIN, Position, PrimaryState};
use etcd_syncer_model::snapshot::Contents;

use super::diff::InstallCounts;

/// The revision of a step that needs no padding.
pub(super) const ANY_REVISION: Revision = Revision(0);

/// One transaction of an installation.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) update: Update,
    /// The puts that only raise versions, of which the ledger knows nothing.
    pub(super) earlier_versions: Vec<Write>,
    /// The size of the keys and values that the step stores in the standby.
    pub(super) stored_bytes: u64,
}

impl Step {
    pub(super) fn new(origin: UpdateOrigin, revision: Revision, change: Change) -> Self {
        let update = Update::new(origin, Position { revision, ..Position::START }, change);
        Self { update, earlier_versions: Vec::new(), stored_bytes: 0 }
    }
}

pub(super) struct Steps<'a> {
    pub(super) snapshot: &'a Contents,
    /// The standby's state after the steps so far.
    pub(super) state: &'a mut PrimaryState,
    pub(super) tally: &'a mut InstallCounts,
    /// The revision of the latest step. The snapshot's own revision also leaves its change here,
    /// which is committed with the end of the installation.
    pub(super) last: &'a mut Update,
    /// Returns false once the rest is to be written as a difference.
    pub(super) send: &'a dyn Fn(Step, InstallCounts) -> bool,
}

impl Steps<'_> {
    /// Returns whether further steps are wanted.
    pub(super) fn push(&mut self, step: Step) -> bool {
        self.state.apply(&step.update.change);
        if step.update.position.revision == self.snapshot.revision {
            *self.last = step.update;
            return true;
        }
        self.last.position = step.update.position;
        (self.send)(step, *self.tally)
    }

    /// Adds the lease of a key to `change`, unless the standby's ledger has it.
    pub(super) fn grant(&self, lease: LeaseId, change: &mut Change) {
        if lease == LeaseId(0) || self.state.lease(lease).is_some() {
            return;
        }
        let leases = &self.snapshot.leases;
        // A lease that was revoked before the snapshot has an unknown TTL. With the minimum, its
        // key still expires if the standby is promoted before the revocation is replayed.
        let found = leases.binary_search_by_key(&lease, |lease| lease.id);
        let ttl = found.map_or(DEFAULT_LEASE_TTL_MIN, |place| leases[place].ttl);
        change.leases.insert(lease, Some(ttl));
    }
}
