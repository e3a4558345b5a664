//! The standby, and the one way to write to it. IO.
//!
//! ```text
//! Claimable::search -> Claimable::take -> Replica
//!   Replica::follow   entries or updates -+
//!   Replica::install  a snapshot ---------+-> Batch -> commit -> StreamWriter -> a guarded txn
//!   Replica::apply    one update ---------+
//! ```
//!
//! Every transaction holds writes, their ledger records, and the next checkpoint. Users and roles,
//! which no transaction carries, are brought from state to state before the checkpoint passes the
//! entry that changed them.
//!
//! The standby's keys have no leases: the ledger knows which key belongs to which lease, and the
//! end of a lease deletes its keys in the batch. Only an entry that deletes more of them than one
//! transaction can name attaches them to a lease, for the moment before they go (`deletion`).

mod ahead;
mod align;
mod apply;
mod auth;
mod backlog;
mod chain;
mod check;
mod claim;
mod commit;
pub mod compare;
mod deletion;
mod detach;
mod end;
mod events;
mod evidence;
mod follow;
mod former;
mod hold;
pub mod install;
mod kept;
mod leased;
pub mod lock;
mod merging;
mod metrics;
mod moved;
mod pace;
mod padding;
mod promotion;
mod proof;
mod record;
mod recorded;
mod rejoin;
pub mod resync;
mod sharing;
mod show;
mod signal;
pub mod standby;
pub mod state_file;
mod stray;
mod ttls;
mod view;
mod writer;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::etcd::ids::{LeaseId, Revision};
use crate::ledger::Ledger;
use crate::ledger::checkpoint::{Checkpoint, Phase};
use crate::pipeline::plan::auth::Access;
use crate::pipeline::plan::{BatchLimits, CompactionPolicy, Milestones, Write};
use crate::pipeline::resolve::{Position, PrimaryState, ResolverSettings};
use crate::pipeline::scope::Scope;
use crate::pipeline::{HistoryPolicy, Pipeline};
use standby::Standby;

pub use ahead::{leases_of, shortfall};
pub use align::Revisions;
pub use auth::{AuthView, Reconciler};
pub use backlog::{FILES_REPLAY_LIMIT, HURRIED_REPLAY_MAX};
pub use check::Checked;
pub use claim::{
    Claim, Claimable, Contact, ContactError, Wanted, check_no_overlap, check_not_promoted,
    first_contact, if_unreadable,
};
pub use commit::CommitError;
pub(crate) use commit::unix_now;
pub use end::End;
pub use follow::Input;
pub use kept::Kept;
pub use merging::ReplayLimit;
pub use metrics::Metrics;
pub use promotion::{
    Attached, Promoting, RAISED_MAX, is_replaceable, promoted_user, take_user_back,
};
pub use proof::{Agreement, Difference, Proof, RevisionHistory};
pub use record::{following, read_guard_policy, read_record};
pub use recorded::{RecordedState, known, state_at};
pub use rejoin::Rejoining;
pub use signal::Signal;
pub use stray::{
    Reading, StrayView, Watermark, stray_file_in, temporary_stray_file, unverified_keys,
};
pub use view::{BatchView, ReplicaView, Shown};
pub use writer::{StreamWriter, WriteError, Written};

#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    pub stream: String,
    pub scope: Arc<Scope>,
    pub history: HistoryPolicy,
    pub batch_ops_max: usize,
    pub batch_bytes_max: usize,
    pub compaction: CompactionPolicy,
    pub revisions: Revisions,
    /// An aligned standby gets a backlog merged that would take longer one revision at a time.
    pub exact_replay_max: ReplayLimit,
    /// How often the standby's keys are compared with the ledger, if ever.
    pub check_every: Option<Duration>,
    /// Where stray writes are saved before their repair. Without it they are not looked for.
    pub stray_file: Option<PathBuf>,
    /// Whether a snapshot is waited for after `resync`. A promotion takes the standby
    /// as it is.
    pub obeys_resync: bool,
    /// The name of our own user there, and how it gets in.
    pub user: String,
    pub access: Access,
}

/// A standby that this process alone may write, and all that is known of it.
#[derive(Debug)]
pub struct Replica<S> {
    writer: StreamWriter<S>,
    /// As it was last written.
    checkpoint: Checkpoint,
    /// The standby's revision, as far as we know.
    at: i64,
    /// Revisions that others made, as far as the standby is ahead by them.
    others: i64,
    /// Keys with a lease that were created in another revision than on the primary, as far as we
    /// know.
    strayed: usize,
    backlog: backlog::Backlog,
    padding: padding::Padding,
    ledger: Ledger,
    /// Holds the primary state, which is ahead of the checkpoint by the updates not yet written.
    pipeline: Pipeline,
    auth: Reconciler,
    milestones: Milestones,
    checks: check::Checks,
    tending: Box<stray::Tending>,
    doubts: ttls::Doubts,
    /// Leases that an older release may have left.
    former: Vec<LeaseId>,
    /// The primary's compact revision that was carried over last.
    compacted: Revision,
    options: ReplicaOptions,
    /// The standby's `--max-txn-ops`.
    txn_ops_max: usize,
    shown: Shown,
}

impl<S> Replica<S> {
    #[must_use]
    pub fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    #[must_use]
    pub fn ledger(&mut self) -> &mut Ledger {
        &mut self.ledger
    }

    /// The primary state after the last entry that was resolved.
    #[must_use]
    pub fn state(&self) -> &PrimaryState {
        self.pipeline.state()
    }

    /// Refuses the first entry that makes a revision after this one.
    pub fn until(&mut self, revision: Option<Revision>) {
        self.pipeline.set_until(revision);
    }

    #[must_use]
    pub fn options(&self) -> &ReplicaOptions {
        &self.options
    }

    #[must_use]
    pub fn auth(&self) -> &Reconciler {
        &self.auth
    }
}

impl<S: Standby> Replica<S> {
    /// For reads between writes.
    pub fn standby(&mut self) -> &mut S {
        self.writer.standby()
    }

    /// Makes sure that no other process has written the stream; waits while the standby does not
    /// answer.
    pub async fn check_fence(&mut self) -> Result<(), WriteError> {
        self.writer.check().await
    }

    /// Deletes everything in scope, to begin with the first entry of the primary's log.
    ///
    /// # Cancel safety
    /// Not cancel safe.
    pub async fn restart(&mut self) -> Result<(), CommitError>
    where
        S: standby::Leases,
    {
        self.withdraw_all().await?;
        let settings = ResolverSettings {
            voters: 1,
            ..self.state().settings().clone()
        };
        let old = Some(&self.checkpoint.ledger);
        self.ledger = Ledger::new(&self.options.stream, old, &settings.digest_key);
        self.set_state(PrimaryState::new(settings, Position::START));
        let ranges = self.options.scope.standby_ranges().iter();
        let deletes = ranges.cloned().map(Write::Delete).collect();
        let beginning = Checkpoint::beginning(
            self.checkpoint.primary,
            self.ledger.place().digest_key,
            self.checkpoint.scope.clone(),
        );
        let old = &self.checkpoint;
        self.checkpoint = Checkpoint {
            member: old.member,
            writer: old.writer,
            batch: old.batch,
            holder: old.holder.clone(),
            held_before: old.index.max(old.held_before),
            ..beginning
        };
        self.repair(deletes).await?;
        self.begin_milestones();
        Ok(())
    }

    /// Brings users and roles of the standby to those of the primary state. Nothing guards them
    /// as a transaction guards keys, so the fence is checked right before.
    async fn reconcile(&mut self) -> Result<(), WriteError>
    where
        S: standby::Auth,
    {
        // The users of a shared cluster belong to its other writers, too.
        if self.options.scope.is_shared() {
            return Ok(());
        }
        self.writer.check().await?;
        let state = self.pipeline.state();
        let (auth, digest_key) = (state.auth(), state.digest_key());
        let current_from = *self.shown.current_from.borrow();
        self.auth
            .set_outdated(state.position().index < current_from);
        let standby = self.writer.standby();
        self.auth.bring(standby, auth, digest_key).await?;
        // The next journal names them.
        let not_carried = self.auth.not_carried().clone();
        self.ledger.note_not_carried(not_carried);
        Ok(())
    }

    /// Takes the primary state; until another one is set, an empty one is there.
    fn take_state(&mut self) -> PrimaryState {
        let empty = PrimaryState::new(self.state().settings().clone(), Position::START);
        let empty = pipeline(&self.options, self.txn_ops_max, empty);
        std::mem::replace(&mut self.pipeline, empty).into_state()
    }

    /// Goes on from another state of the primary.
    fn set_state(&mut self, state: PrimaryState) {
        self.pipeline = pipeline(&self.options, self.txn_ops_max, state);
    }

    /// The standby's revision now stands for the primary's at the checkpoint.
    fn begin_milestones(&mut self) {
        let written = self.writer.written_at().unwrap_or_default();
        self.milestones = Milestones::new(self.checkpoint.revision, written);
        self.compacted = self.checkpoint.compact_revision;
    }

    fn is_streaming(&self) -> bool {
        self.checkpoint.phase == Phase::Streaming
    }
}

fn pipeline(options: &ReplicaOptions, txn_ops_max: usize, state: PrimaryState) -> Pipeline {
    let limits = BatchLimits {
        batch_ops_max: options.batch_ops_max,
        batch_bytes_max: options.batch_bytes_max,
        txn_ops_max,
    };
    Pipeline::new(state, Arc::clone(&options.scope), limits, options.history)
}
