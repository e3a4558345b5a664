//! The standby's state that a snapshot is compared with, from its ledger or from its keys.

use std::sync::Arc;

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_model::ledger::checkpoint::Basis;
use etcd_syncer_model::pipeline::resolve::{PrimaryState, ResolverSettings};
use etcd_syncer_model::pipeline::scope::Scope;

use super::diff::Before;
use super::standby_keys::state_from_keys;
use crate::standby::Standby;
use crate::{Replica, WriteError};

/// What is known about the standby besides its keys.
pub(super) struct Baseline {
    /// The primary revision that the standby has replicated completely, if any.
    pub(super) replicated_revision: Option<Revision>,
    /// `replicated_revision` came from this primary's log, so the snapshot's history must agree
    /// with the standby up to that revision.
    pub(super) is_followed: bool,
    /// Users and leases without keys were polled, so they may be newer than the snapshot's.
    pub(super) is_polled: bool,
    /// The keys are the primary's at `replicated_revision`, without any part of a later snapshot.
    pub(super) is_consistent: bool,
    pub(super) is_first_copy: bool,
    pub(super) is_rejoining: bool,
    pub(super) standby_revision: Revision,
    pub(super) scope: Arc<Scope>,
    /// The keys that the ledger is certain to contain. A watch may have no permission to read the
    /// others.
    pub(super) ledger_scope: Arc<Scope>,
}

impl Baseline {
    pub(super) fn before<'a>(&'a self, state: &'a PrimaryState) -> Before<'a> {
        Before {
            state,
            replicated: self.replicated_revision,
            is_followed: self.is_followed,
            scope: &self.scope,
        }
    }
}

impl<S: Standby> Replica<S> {
    pub(super) async fn load_baseline(
        &mut self,
        basis: Basis,
        settings: &ResolverSettings,
    ) -> Result<(Baseline, PrimaryState), WriteError> {
        let by_ledger = self.take_state();
        let scope = Arc::clone(&self.options.scope);
        let source = self.checkpoint.source.traits();
        let ledger_scope =
            if source.has_scoped_ledger { Arc::clone(&scope) } else { Arc::default() };
        // A standby that used to be a primary has its checkpoint at the first entry, and has not
        // followed this log.
        let is_followed = self.checkpoint.index > RaftIndex(1);
        // A watch that has found no key may not have counted its second update yet.
        let is_empty_watch = !source.has_raft_index && by_ledger.keys().len() == 0;
        let has_ledger = basis != Basis::Content;
        let state = if has_ledger {
            by_ledger
        } else {
            state_from_keys(&mut self.writer, &scope, settings.clone()).await?
        };
        let baseline = Baseline {
            replicated_revision: has_ledger.then_some(self.checkpoint.revision),
            is_followed: has_ledger && (is_followed || is_empty_watch),
            is_polled: has_ledger && is_followed && source.polls_users_and_leases,
            is_consistent: self.checkpoint.is_consistent(),
            is_first_copy: self.checkpoint.index == RaftIndex(0),
            is_rejoining: self.checkpoint.is_rejoining(),
            standby_revision: Revision(self.aligner.standby_revision()),
            scope,
            ledger_scope,
        };
        Ok((baseline, state))
    }
}
