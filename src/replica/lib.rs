//! The only writer of replicated keys. Every source and every command that changes replicated data
//! goes through a `Replica`.
//!
//! ```text
//! Claimable::inspect -> Claimable::take -> Replica
//!   Replica::follow   entries or updates -+
//!   Replica::install  a snapshot ---------+-> Batch -> commit -> StreamWriter -> a guarded txn
//!   Replica::apply    one update ---------+
//! ```
//!
//! Each transaction contains the writes, their ledger records and the next checkpoint. Users and
//! roles cannot be part of a transaction, so they are reconciled by state before the checkpoint
//! passes the entry that changed them.
//!
//! Keys in the standby have no leases. The ledger records which key belongs to which lease, and the
//! revocation of a lease becomes deletes in the batch. The exception is an entry that deletes more
//! keys than fit into one transaction: those keys are attached to a temporary lease, which is then
//! revoked.
//!
//! Around this write path, the directory contains the lock between instances, the checks before the
//! first write (`inspect`), snapshot installation, revision alignment, the audit and repair of the
//! standby's keys, lookups on the primary, promotion, and the migration of format 3.
//!
//! `Replica` owns the checkpoint and the ledger, and makes every commit. Its parts (`Aligner`,
//! `Compactor`, `Auditor`, `StrayRepair`, `TtlChecks` and `AuthReconciler`) keep their own state
//! and schedule, and never commit a batch.
#![cfg_attr(test, allow(clippy::cast_possible_truncation, clippy::cast_sign_loss))]

mod align;
mod audit;
mod auth;
mod claim;
mod commit;
mod control;
mod errors;
mod follow;
mod inherit;
mod inspect;
pub mod install;
pub mod keys;
mod lease_signals;
mod legacy;
pub mod lock;
pub mod progress;
mod promotion;
mod query_primary;
pub mod resync;
pub mod standby;
mod start_records;
mod stray;
mod tenancy;
mod writer;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

pub use align::RevisionMode;
pub use align::merge_policy::ReplayLimit;
pub use align::missing_revisions::{
    FIRST_GAP_MAX, OUT_OF_REACH, RAISED_MAX, padding_time, padding_warning, seed_command,
    seed_needed,
};
pub use align::record_backlog::{FILES_REPLAY_LIMIT, HURRIED_REPLAY_MAX};
pub use audit::AuditResult;
pub use auth::enable_before_keys::PrimaryAuth;
pub use auth::promoted_login::{locked_out_users, promoted_user};
pub use auth::reconciler::{AuthReconciler, AuthSyncStatus};
pub use auth::write_access::{access_changes, set_write_access};
pub use claim::{Claimable, ClaimedPrimary};
pub use control::ReplicaControl;
pub use errors::commit_error::CommitError;
pub use errors::follow_end::FollowEnd;
pub use errors::write_error::{WriteError, WriteFailure};
use follow::compactor::Compactor;
pub use follow::replication_loop::Input;
pub use inherit::{
    Inheritance, OwnerlessKeys, StoppedStream, UnclaimedKey, mark_streams_of_former_primary,
};
pub use inspect::ledger_cache::{LedgerCache, LockedState};
pub use inspect::read_checkpoint::{
    StoredRecord, decode_active_checkpoint, find_checkpoint, read_guard_policy, read_record,
    read_valid_record,
};
pub use inspect::read_ledger_unclaimed::{RecordedState, auth_at, read_recorded_state, state_at};
pub use inspect::{
    Claim, Contact, ContactError, LedgerParts, check_no_overlap, check_not_promoted, check_scope,
    first_contact, unreadable_checkpoint_hint,
};
pub use keys::key_meta::key_meta;
pub use lease_signals::LeaseSignal;
pub use progress::metrics::Metrics;
pub use progress::status_channels::{BatchStats, ReplicaStatus, ReplicationProgress};
pub use promotion::grant_and_attach_leases::moved_leases;
pub use promotion::lease_keeper::LeaseKeeper;
pub use promotion::merged_revisions::Correction;
pub use promotion::rejoin::Rejoining;
pub use promotion::revision_diff::KeyDifferences;
pub use promotion::revision_scan::RevisionScan;
pub use promotion::seen_revisions::{Reach, SeenRevisions};
pub use promotion::switchover_precheck::{
    ClientImpact, ScannedKeys, client_impact, scan_revisions,
};
pub use promotion::users::{is_replaceable, restore_stream_user};
pub use promotion::write_repairs::PROMOTION_CHAIN_LEN_MAX;
pub use promotion::{Attached, Promoting};
pub use query_primary::revision_verifier::{
    Agreement, RevisionHistory, RevisionMismatch, RevisionVerifier,
};
pub use stray::{
    StrayStatus, Watermark, WatermarkReading, stray_file_in, temporary_stray_file, unverified_keys,
};
pub use tenancy::{StoredOptions, StoredOwners, Tenancy, TenantShare, update_owners};
pub use writer::exactly_once_writer::{StreamWriter, Written};

use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::ledger::{Ledger, LedgerSizes};
use etcd_syncer_model::pipeline::plan::auth::{
    CannotEnable, StandbyLogin, UserSelection, WriteAccess,
};
use etcd_syncer_model::pipeline::plan::{BatchLimits, CompactionPolicy, Write};
use etcd_syncer_model::pipeline::resolve::{Position, PrimaryState, ResolverSettings};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_model::pipeline::{HistoryPolicy, Pipeline};

use crate::standby::Standby;

#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    pub stream: String,
    pub scope: Arc<Scope>,
    pub history: HistoryPolicy,
    pub batch_ops_max: usize,
    pub batch_bytes_max: usize,
    pub compaction: CompactionPolicy,
    /// `None` keeps the selection of an existing stream. See [`StoredOptions::selection`].
    pub users: Option<UserSelection>,
    /// False for a move or a repair. Such a command follows the stored options instead of replacing
    /// them, and has its own confirmation for the standby's users.
    pub is_configured: bool,
    pub revisions: RevisionMode,
    /// An aligned standby's backlog is merged if exact replay would take longer than this.
    pub exact_replay_max: ReplayLimit,
    /// Interval of the audit, which compares the standby's keys with the ledger. `None` disables
    /// it.
    pub check_every: Option<Duration>,
    /// The file in which stray writes are saved before they are repaired. `None` disables
    /// monitoring for them.
    pub stray_file: Option<PathBuf>,
    /// Whether to honour a pending `resync` by waiting for a snapshot. False for a promotion, which
    /// uses the standby's current contents.
    pub obeys_resync: bool,
    /// The name of etcd-syncer's user in the standby. `access` is how that user authenticates.
    pub user: String,
    pub access: StandbyLogin,
    /// `user` is also etcd-syncer's login for the primary.
    pub is_primary_login: bool,
    /// The name of the standby's site, if it has one.
    pub site: Option<String>,
}

impl ReplicaOptions {
    /// True if the stream replicates any users. A shared scope has other writers' keys, whom the
    /// primary's permissions were not meant for.
    pub fn has_users(&self) -> bool {
        !self.scope.is_shared() && self.users != Some(UserSelection::None)
    }

    /// True if the standby may have the keys of others, whose history must not be compacted. The
    /// primary's revisions could fill such a standby.
    pub fn keeps_others_history(&self) -> bool {
        self.is_configured && !self.scope.is_whole() && !self.compaction.follows()
    }
}

/// Exclusive write access to one stream of a standby, together with the stream's checkpoint, ledger
/// and primary state.
#[derive(Debug)]
pub struct Replica<S> {
    writer: StreamWriter<S>,
    /// The checkpoint as last written.
    checkpoint: Checkpoint,
    ledger: Ledger,
    /// Owns the primary state, which is ahead of the checkpoint by the unwritten updates.
    pipeline: Pipeline,
    aligner: align::aligner::Aligner,
    merge_policy: align::merge_policy::MergePolicy,
    padding: align::padding::Padding,
    backlog: Option<progress::backlog::Backlog>,
    compactor: Compactor,
    auth: AuthReconciler,
    auditor: audit::Auditor,
    stray_repair: Box<stray::StrayRepair>,
    ttl_checks: query_primary::ttl_checks::TtlChecks,
    /// The lease that stands for the checkpoint until that is written.
    claim_lease: Option<LeaseId>,
    /// Replication has halted at an entry, and the checkpoint can still be written.
    is_halted: bool,
    /// Each write of the affected user would repeat that warning.
    has_warned_of_former_record: bool,
    options: ReplicaOptions,
    /// The standby's `--max-txn-ops`.
    txn_ops_max: usize,
    control: ReplicaControl,
    status: ReplicaStatus,
}

impl<S> Replica<S> {
    pub fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Lets tests use small ledger records.
    pub fn set_ledger_sizes(&mut self, sizes: LedgerSizes) {
        self.ledger.set_sizes(sizes);
    }

    /// The primary state after the last resolved entry.
    pub fn state(&self) -> &PrimaryState {
        self.pipeline.state()
    }

    /// Makes replication stop at the first entry that would create a revision above `revision`.
    pub fn stop_after_revision(&mut self, revision: Option<Revision>) {
        self.pipeline.set_last_revision(revision);
    }

    pub fn set_replay_limit(&mut self, limit: ReplayLimit) {
        self.options.exact_replay_max = limit;
    }

    /// Keeps the next changes of users from making the roles read-only again.
    pub fn keep_write_access(&mut self) {
        self.auth.set_write_access(WriteAccess::Granted);
    }

    pub fn options(&self) -> &ReplicaOptions {
        &self.options
    }

    pub fn auth(&self) -> &AuthReconciler {
        &self.auth
    }
}

impl<S: Standby> Replica<S> {
    /// The underlying client, for reads between writes.
    pub fn standby(&mut self) -> &mut S {
        self.writer.standby()
    }

    /// Verifies that no other process has written the checkpoint. Retries while the standby is
    /// unavailable.
    pub async fn check_fence(&mut self) -> Result<(), WriteError> {
        self.writer.check_fence().await
    }

    /// Deletes all keys in scope, so that replication can start from the first entry of the
    /// primary's log.
    ///
    /// # Cancel safety
    /// Not cancel safe.
    pub async fn reset_to_log_start(&mut self) -> Result<(), CommitError>
    where
        S: standby::Leases,
    {
        self.delete_shared_keys().await?;
        let settings = ResolverSettings { voters: 1, ..self.state().settings().clone() };
        let old = Some(&self.checkpoint.ledger);
        self.ledger = Ledger::new(&self.options.stream, old, &settings.digest_key);
        self.set_state(PrimaryState::new(settings, Position::START));
        let deletes =
            self.options.scope.standby_ranges().iter().cloned().map(Write::Delete).collect();
        let beginning = Checkpoint::initial(
            self.checkpoint.primary,
            self.ledger.extent().digest_key,
            self.checkpoint.scope.clone(),
        );
        let old = &self.checkpoint;
        self.checkpoint = Checkpoint {
            member: old.member,
            writer: old.writer,
            batch: old.batch,
            holder: old.holder.clone(),
            index_before_reset: old.index.max(old.index_before_reset),
            ..beginning
        };
        self.repair(deletes).await?;
        self.reset_compactor();
        Ok(())
    }

    /// Makes the standby's users and roles match the primary state. Auth requests cannot carry a
    /// guard, so the checkpoint is verified immediately before them.
    async fn reconcile_auth(&mut self) -> Result<(), WriteError>
    where
        S: standby::Auth,
    {
        if !self.options.has_users() {
            if !self.state().auth().is_enabled() {
                self.auth.cancel_recheck();
                return Ok(());
            }
            let standby = self.writer.standby();
            return self.auth.require_enabled(standby, CannotEnable::NotAllUsers).await;
        }
        self.writer.check_fence().await?;
        self.auth.set_guard(self.writer.written_at().unwrap_or_default());
        let state = self.pipeline.state();
        let auth = state.auth();
        let digest_key = state.digest_key();
        let current_from = *self.control.current_from.borrow();
        self.auth.set_outdated(state.position().index < current_from);
        let standby = self.writer.standby();
        if let Err(error) = self.auth.reconcile_to(standby, auth, digest_key).await {
            // A takeover or a promotion is the better explanation.
            self.writer.check_fence().await?;
            return Err(error);
        }
        // The next journal record lists the users whose passwords could not be replicated.
        if !self.auth.is_postponed() {
            let users = self.auth.unreplicated_passwords().clone();
            self.ledger.set_unreplicated_passwords(users);
        }
        Ok(())
    }

    /// Moves the primary state out, and leaves an empty one until `set_state` is called.
    fn take_state(&mut self) -> PrimaryState {
        let empty = PrimaryState::new(self.state().settings().clone(), Position::START);
        let empty = pipeline(&self.options, self.txn_ops_max, empty);
        std::mem::replace(&mut self.pipeline, empty).into_state()
    }

    /// Replaces the primary state, and drops queued entries.
    fn set_state(&mut self, state: PrimaryState) {
        self.auth.note_advanced();
        self.pipeline = pipeline(&self.options, self.txn_ops_max, state);
        self.count_keys_in_scope();
    }

    /// Starts counting the keys in scope for an instance's status page. A command skips the count,
    /// because clients would wait for it.
    fn count_keys_in_scope(&mut self) {
        if self.checkpoint.holder.is_some() {
            let parts = self.options.scope.parts().map(|(part, _)| part.clone());
            self.pipeline.state_mut().count_keys_in(parts.collect());
        }
    }

    /// Restarts the compactor: the standby revision of the last write corresponds to the
    /// checkpoint's primary revision.
    fn reset_compactor(&mut self) {
        let written = self.writer.written_at().unwrap_or_default();
        self.compactor = Compactor::new(self.options.compaction, &self.checkpoint, written);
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

/// Unix time in seconds, the format of timestamps in a stream's records.
pub fn unix_now() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs())
}

/// Records for which site the stream's records are written.
fn site_write(stream: &str, site: Option<&str>) -> Option<Write> {
    let name = bytes::Bytes::from(site?.to_owned());
    Some(Write::put(etcd_syncer_model::pipeline::reserved::site_key(stream), name))
}
