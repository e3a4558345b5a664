//! Promotes a standby, so that clients can write to it. The `promote` and `switch` commands call
//! these steps. The directory also contains the checks before a switchover, lease handling, the
//! treatment of users, merged revisions and stray writes, and rejoining the old primary.
//!
//! ```text
//! Replica --fence--> Promoting: grant leases --> attach keys --> open
//! ```
//!
//! The first transaction marks the checkpoint as promoted, which fails the guard of every write
//! that another process still has in flight. Each later step is recorded there too, so an
//! interrupted promotion can be resumed.

mod grant_and_attach_leases;
pub(super) mod lease_keeper;
mod merged_revisions;
pub(super) mod rejoin;
mod repair_stray_writes;
mod revision_diff;
pub(super) mod revision_scan;
pub(super) mod switchover_precheck;
pub(super) mod users;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lease_keeper::LeaseKeeper;
use revision_scan::RevisionScan;
use tokio::sync::watch;
use tokio::time::timeout;

use super::align::aligner::AHEAD_MAX;
use super::exactly_once_writer::StreamWriter;
use super::inspect::read_checkpoint::{StoredRecord, read_guard_policy};
use super::inspect::{LedgerParts, load_ledger};
use super::{Replica, unix_now};
use crate::client::RetryTimer;
use crate::etcd::ids::MemberId;
use crate::exit::Fatal;
use crate::ledger::checkpoint::{Checkpoint, Holder, Promotion, PromotionStep};
use crate::ledger::{HistorySample, Ledger};
use crate::pipeline::freeze::GuardPolicy;
use crate::pipeline::plan::{Write, list_max, nest};
use crate::pipeline::reserved;
use crate::pipeline::resolve::PrimaryState;
use crate::pipeline::scope::Scope;
use crate::replica::WriteError;
use crate::standby::{Auth, Failure, Standby};
use crate::text::message;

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
/// The most revisions that a promotion pads. Padding writes about 4,000 per second.
pub const PADDING_MAX: i64 = 200_000;

impl<S: Standby> Replica<S> {
    /// Ends the stream. Afterwards no instance can write it, not even with a request that is
    /// already in flight.
    ///
    /// The record keeps `last_holder`, whose list of instances a rebuilt site needs for its rejoin.
    pub async fn fence(self, last_holder: Option<Holder>) -> Result<Promoting<S>, WriteError> {
        let record = Promotion {
            checkpoint: Checkpoint {
                holder: last_holder,
                ..self.checkpoint
            },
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
        promoting
            .write_step(PromotionStep::Fenced, Vec::new())
            .await?;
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
        let loaded = load_ledger(
            &mut standby,
            stream,
            &record.checkpoint,
            LedgerParts::Everything,
            None,
        )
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

    #[must_use]
    pub fn record(&self) -> &Promotion {
        &self.record
    }

    /// The primary state at the checkpoint.
    #[must_use]
    pub fn state(&self) -> &PrimaryState {
        &self.state
    }

    /// Users whose passwords could not be replicated.
    #[must_use]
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
        let why = self.writer.blocking_error().map_or_else(
            || "the standby does not respond".into(),
            |failure| failure.message,
        );
        let message = message![
            "nothing was written within {WRITE_TIMEOUT:?}: ",
            why.without_id()
        ];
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

    #[must_use]
    pub fn keeps_history(&self) -> bool {
        self.keeps_history
    }

    /// Raises the standby's revision above `seen` and compacts there, so that watches that resume
    /// from a revision of the primary are cancelled instead of hanging. `None` if that would take
    /// too long.
    pub async fn raise_revision(&mut self, seen: i64) -> Result<Option<i64>, WriteError> {
        self.retry(async |this| this.try_raise_revision(seen).await)
            .await
    }

    async fn try_raise_revision(&mut self, seen: i64) -> Result<Option<i64>, Failure> {
        let padding = reserved::padding_key(&self.stream);
        let record = reserved::checkpoint_key(&self.stream);
        let guard = self.writer.written_at().map(|at| (record, at));
        let standby = self.writer.standby();
        // etcd does not cancel a watch that starts exactly at the compact revision, and a watch
        // resumes at `seen + 1`.
        let merged = self.record.checkpoint.merged();
        let to = (seen + 2).max(merged.map_or(0, |merged| merged.required_compaction().0));
        if to - standby.about().await?.revision > PADDING_MAX {
            return Ok(None);
        }
        let raised = standby.raise_revision(&padding, guard.as_ref(), to).await?;
        if raised < to {
            return Err(Failure::NotApplied(
                "the promotion's record has changed".into(),
            ));
        }
        if !self.keeps_history {
            standby.compact(raised).await?;
        }
        self.record.raised_to = raised;
        Ok(Some(raised))
    }

    /// Lets `run` freeze the old primary whenever it accepts writes, as after a switchover. Also
    /// works once the standby is open, but returns false if the guard has been lifted since.
    pub async fn fence_primary(&mut self) -> Result<bool, WriteError> {
        self.fences_primary = true;
        if !self.record.is_open() {
            return Ok(true);
        }
        let key = reserved::guard_key(&self.stream);
        let stored = self.retry(async |this| this.standby().read(&key).await);
        if stored.await?.is_none() {
            return Ok(false);
        }
        self.write_step(PromotionStep::Open, vec![self.guard_policy_write()])
            .await?;
        Ok(true)
    }

    /// True if `run` may freeze the old primary of this open standby.
    pub async fn is_primary_fenced(&mut self) -> Result<bool, Failure> {
        let policy = read_guard_policy(self.writer.standby(), &self.stream).await?;
        Ok(policy == Some(GuardPolicy::Freeze))
    }

    fn guard_policy_write(&self) -> Write {
        let policy = if self.fences_primary || self.record.checkpoint.frozen.is_some() {
            GuardPolicy::Freeze
        } else {
            GuardPolicy::Alert
        };
        let policy = Bytes::from_static(policy.encode());
        Write::put(reserved::guard_key(&self.stream), policy)
    }

    /// Sets what the opening records about the operator's choice.
    pub fn set_choice(&mut self, site: Option<&str>, chosen_at: u64) {
        self.site = site.map(str::to_owned);
        self.chosen_at = chosen_at;
    }

    /// Opens the standby for clients, and signals load balancers in the same transaction.
    pub async fn open(&mut self) -> Result<(), WriteError> {
        let now = Bytes::from(unix_now().max(self.chosen_at).to_string());
        let sample = HistorySample::of(&self.state).encode();
        let mut writes = vec![
            Write::put(reserved::open_key(&self.stream), now),
            self.guard_policy_write(),
            Write::put(reserved::sample_key(&self.stream), sample),
        ];
        writes.extend(super::site_write(&self.stream, self.site.as_deref()));
        // Shared keys now belong to the clients, so the private copies are deleted.
        if self.scope.is_shared() {
            writes.push(Write::Delete(reserved::copies(&self.stream)));
        }
        self.write_step(PromotionStep::Open, writes).await
    }
}

impl<S: Standby + Auth> Promoting<S> {
    /// Aborts the promotion and restores the checkpoint, so that replication can resume. `own_user`
    /// is the stream's user, if it has a password. Returns true if a snapshot of the primary is
    /// needed to restore keys whose leases expired.
    ///
    /// # Errors
    /// If another process has resumed the promotion, or the standby rejects a request. The
    /// promotion can then be aborted again, or finished.
    pub async fn abort(mut self, own_user: Option<&str>) -> Result<bool, Fatal> {
        // No instance has written this checkpoint.
        let mut checkpoint = Checkpoint {
            holder: None,
            ..self.record.checkpoint.clone()
        };
        if self.record.step > PromotionStep::Fenced && self.detach_keys().await? > 0 {
            checkpoint.request_resync();
        }
        if let Some(own_user) = own_user.filter(|_| !self.scope.is_shared()) {
            users::restore_stream_user(self.writer.standby(), own_user).await?;
        }
        // The revision may have been raised and compacted before the record was updated.
        let at = self.writer.written_at().unwrap_or_default();
        if at > checkpoint.revision.0 + AHEAD_MAX {
            checkpoint.note_merged(checkpoint.revision, at);
        }
        checkpoint.writer = fastrand::u64(1..);
        checkpoint.batch = 0;
        self.writer.write(Vec::new(), checkpoint.encode()).await?;
        Ok(checkpoint.resync || checkpoint.is_by_content())
    }
}
