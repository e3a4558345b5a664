//! Promotes a standby, so that clients can write to it. The `promote` and `switch` commands call
//! these steps. The directory also contains the checks before a switchover, lease handling, the
//! treatment of users, locks, merged revisions and stray writes, and rejoining the old primary.
//!
//! ```text
//! Replica --fence--> Promoting: grant leases --> attach keys --> open
//! ```
//!
//! The first transaction marks the checkpoint as promoted, which fails the guard of every write
//! that another process still has in flight. Each later step is recorded there too, so an
//! interrupted promotion can be resumed.

mod abort;
pub(super) mod grant_and_attach_leases;
pub(super) mod lease_keeper;
mod leased_key_order;
mod lock_order;
pub(super) mod merged_revisions;
mod open;
mod raise_revision;
pub(super) mod rejoin;
mod repair_stray_writes;
mod restore_lock_order;
pub(super) mod revision_diff;
pub(super) mod revision_scan;
pub(super) mod seen_revisions;
pub(super) mod switchover_precheck;
pub(super) mod users;
pub(super) mod write_repairs;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use etcd_syncer_model::ledger::Ledger;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Holder, Promotion, PromotionStep};
use etcd_syncer_model::pipeline::plan::{Write, list_max, nest};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::PrimaryState;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::RetryTimer;
use tokio::sync::watch;
use tokio::time::timeout;

use super::inspect::read_checkpoint::StoredRecord;
use super::inspect::{LedgerParts, load_ledger};
use super::writer::exactly_once_writer::StreamWriter;
use super::{Replica, unix_now};
use crate::WriteError;
use crate::standby::{Failure, Standby};
use lease_keeper::LeaseKeeper;
use revision_diff::KeyDifferences;
use revision_scan::RevisionScan;

/// A promotion in progress: the stream is fenced, and the standby is not yet open for clients.
#[derive(Debug)]
pub struct Promoting<S> {
    writer: StreamWriter<S>,
    stream: String,
    record: Promotion,
    state: PrimaryState,
    unreplicated_passwords: BTreeSet<String>,
    scope: Arc<Scope>,
    txn_ops_max: usize,
    lease_keeper: LeaseKeeper,
    scan: RevisionScan,
    /// The leased keys that were absent when they were to be attached.
    missing: BTreeSet<Bytes>,
    lost_locks: Vec<Bytes>,
    key_differences: KeyDifferences,
    /// The highest revision that clients have seen, as far as the standby has reached it.
    seen: i64,
    /// Set by `promote --fence-primary`.
    fences_primary: bool,
    /// The time of the opening is at least this.
    chosen_at: u64,
    site: Option<String>,
    /// An earlier command began this promotion.
    is_resumed: bool,
    /// Set by `--all-streams`.
    has_siblings: bool,
    /// The standby must not be compacted, because others need its history.
    keeps_history: bool,
    /// Stray writes up to this point have been repaired or reported.
    verified: Option<super::Watermark>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Attached {
    pub leases: usize,
    /// Keys that were attached to their lease.
    pub keys: usize,
    /// Leased keys that are in the ledger, but have expired in the standby.
    pub missing: usize,
}

/// Timeout for one write. Long enough for a leader election.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to retry a request that the standby responds to but does not apply.
const RETRY_FOR: Duration = Duration::from_secs(60);

impl<S: Standby> Replica<S> {
    /// Ends the stream. Afterwards no instance can write it, not even with a request that is
    /// already in flight.
    ///
    /// The record keeps `last_holder`, whose list of instances a rebuilt site needs for its rejoin.
    pub async fn fence(self, last_holder: Option<Holder>) -> Result<Promoting<S>, WriteError> {
        let record = Promotion {
            checkpoint: Checkpoint { holder: last_holder, ..self.checkpoint },
            time: unix_now(),
            step: PromotionStep::Fenced,
            fenced_at: self.aligner.standby_revision() + 1,
            user: String::new(),
            raised_to: 0,
            strayed_keys: 0,
            rewritten_keys: 0,
        };
        let mut promoting = Promoting::new(
            self.writer,
            self.options.stream,
            record,
            self.pipeline.into_state(),
            &self.ledger,
            self.options.scope,
            self.txn_ops_max,
        );
        promoting.write_step(PromotionStep::Fenced, Vec::new()).await?;
        Ok(promoting)
    }
}

impl<S: Standby> Promoting<S> {
    fn new(
        writer: StreamWriter<S>,
        stream: String,
        record: Promotion,
        state: PrimaryState,
        ledger: &Ledger,
        scope: Arc<Scope>,
        txn_ops_max: usize,
    ) -> Self {
        Self {
            writer,
            stream,
            record,
            state,
            unreplicated_passwords: ledger.unreplicated_passwords().clone(),
            scope,
            txn_ops_max,
            lease_keeper: LeaseKeeper::default(),
            scan: RevisionScan::default(),
            missing: BTreeSet::new(),
            lost_locks: Vec::new(),
            key_differences: KeyDifferences::default(),
            seen: 0,
            fences_primary: false,
            chosen_at: 0,
            site: None,
            has_siblings: false,
            keeps_history: false,
            is_resumed: false,
            verified: None,
        }
    }

    /// Resumes an interrupted promotion under `writer_id`, a new random id.
    pub async fn resume(
        mut standby: S,
        stream: &str,
        stored: StoredRecord<Promotion>,
        writer_id: u64,
    ) -> Result<Self, Fatal> {
        let StoredRecord { mut record, guard } = stored;
        let scope = record.checkpoint.checked_scope()?;
        standby.set_scope(stream, &scope);
        let txn_ops_max = standby.txn_ops_max().await?;
        let loaded =
            load_ledger(&mut standby, stream, &record.checkpoint, LedgerParts::Everything, None)
                .await?;
        record.checkpoint.writer = writer_id;
        let key = reserved::checkpoint_key(stream);
        let writer = StreamWriter::new(standby, key, guard, watch::Sender::default());
        let mut promoting = Self::new(
            writer,
            stream.to_owned(),
            record,
            loaded.state,
            &loaded.ledger,
            Arc::new(scope),
            txn_ops_max,
        );
        promoting.is_resumed = true;
        let step = promoting.record.step;
        // Do not rewrite a finished promotion, so that the release that wrote it can still read it.
        if step != PromotionStep::Open {
            promoting.write_step(step, Vec::new()).await?;
        }
        Ok(promoting)
    }

    pub fn record(&self) -> &Promotion {
        &self.record
    }

    /// The primary state at the checkpoint.
    pub fn state(&self) -> &PrimaryState {
        &self.state
    }

    /// Users whose passwords could not be replicated.
    pub fn unreplicated_passwords(&self) -> &BTreeSet<String> {
        &self.unreplicated_passwords
    }

    pub fn standby(&mut self) -> &mut S {
        self.writer.standby()
    }

    /// Keeps the record's frozen mark only if the primary is still frozen by member `by`. The
    /// checkpoint only knows the past state. Once the standby is open, the mark is final.
    pub fn confirm_frozen(&mut self, by: Option<MemberId>) {
        if !self.record.is_open() {
            let frozen = self.record.checkpoint.frozen;
            self.record.checkpoint.frozen = frozen.filter(|member| Some(*member) == by);
        }
    }

    /// Commits `writes` with the promotion record at `step`. Retries for up to `WRITE_TIMEOUT`.
    async fn write_step(
        &mut self,
        step: PromotionStep,
        writes: Vec<Write>,
    ) -> Result<(), WriteError> {
        self.record.step = step;
        self.record.checkpoint.batch += 1;
        let Some(writes) = nest(writes, list_max(self.txn_ops_max)) else {
            let why = "too many keys to attach to leases".into();
            return Err(WriteError::Refused(Failure::TooManyOps(why)));
        };
        let write = self.writer.write(writes, self.record.encode());
        let written = timeout(WRITE_TIMEOUT, write).await;
        written.unwrap_or_else(|_| Err(self.timeout_error()))?;
        Ok(())
    }

    /// The error for a write that timed out.
    fn timeout_error(&self) -> WriteError {
        let why = self
            .writer
            .blocking_error()
            .map_or_else(|| "the standby does not respond".into(), |failure| failure.message);
        let message = message!["nothing was written within {WRITE_TIMEOUT:?}: ", why.without_id()];
        WriteError::Refused(Failure::Unknown(message))
    }

    /// Retries `attempt` for up to `RETRY_FOR`. Stops early if the standby refuses permanently or
    /// is unresponsive, or if another process has written the record.
    async fn retry<T>(
        &mut self,
        mut attempt: impl AsyncFnMut(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, WriteError> {
        let mut wait = RetryTimer::new(RETRY_FOR);
        loop {
            let failure = match attempt(self).await {
                Ok(done) => return Ok(done),
                Err(failure) => failure,
            };
            let is_final = matches!(failure, Failure::Refused(_));
            if is_final || !wait.wait_for_retry("the standby", &failure).await {
                return Err(WriteError::Refused(failure));
            }
            if failure.is_retryable() {
                self.writer.standby().try_another_endpoint();
            }
            let checked = timeout(WRITE_TIMEOUT, self.writer.check_fence()).await;
            checked.unwrap_or_else(|_| Err(self.timeout_error()))?;
        }
    }

    /// Keeps all later steps from compacting the standby.
    pub fn keep_history(&mut self) {
        self.keeps_history = true;
    }

    pub fn keeps_history(&self) -> bool {
        self.keeps_history
    }
}
