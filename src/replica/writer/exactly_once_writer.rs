//! Applies each transaction to the standby exactly once, retrying as needed. Used by the commit
//! path and by promotion.
//!
//! Every transaction compares the checkpoint key's mod revision with the expected one, and writes
//! that key. So at most one copy of a transaction is applied, however often it is resent or
//! delayed. After a lost response the writer reads the checkpoint, which identifies the process and
//! the batch that wrote it.
//!
//! ```text
//!              applied ----------------------------------------------> done
//!   send -->   guard failed --> read: this batch's ------------------> done
//!     ^                         read: another process's -------------> fenced, stop
//!     |        not applied --> wait ---------------------------------> send
//!     |        unknown ------> wait, read: this batch's -------------> done
//!     +------------------------------------ read: unchanged ---------> send
//! ```

use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::etcd::pager::BoundedRange;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_model::ledger::checkpoint::{self, Checkpoint};
use etcd_syncer_model::pipeline::plan::{Nested, Write};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::backoff::Backoff;
use tokio::sync::watch;

use crate::errors::write_error::{WriteError, WriteFailure};
use crate::standby::{
    Failure, Guard, KeyRevisions, KeyValue, Leases, Link, OversizedProposal, Pages, Standby,
    StoredValue, Transaction, TxnOutcome, request,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// The standby revision of the last transaction.
    pub revision: i64,
    /// Number of transactions sent, including retries.
    pub attempts: u32,
}

impl Written {
    pub(crate) fn add(&mut self, later: Self) {
        self.revision = later.revision;
        self.attempts += later.attempts;
    }
}

/// The first `count` transactions of a chain were applied, the last of them at `revision`.
#[derive(Clone, Copy, Debug)]
struct ChainProgress {
    count: usize,
    revision: i64,
}

/// What to do with a transaction that exceeds the standby's `--max-request-bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Oversized {
    /// Return the refusal, so that the caller can split the transaction.
    Refuse,
    /// The transaction cannot be split, so it goes to the peer port if that is possible.
    Propose,
}

/// Sends a stream's guarded transactions, and tracks the guard for the next one.
#[derive(Debug)]
pub struct StreamWriter<S> {
    standby: S,
    key: Bytes,
    guard: Guard,
    /// The checkpoint that `guard` stands for, once this writer has written or read it.
    record: Option<Bytes>,
    backoff: Backoff,
    write_error: watch::Sender<Option<WriteFailure>>,
}

/// The proposals of one oversized transaction. With their waits, they outlast a leader election.
const PROPOSALS_MAX: u32 = 20;
const FIRST_WAIT: Duration = Duration::from_millis(20);
/// A promotion considers a stream idle after twice this time without a write.
const LONGEST_WAIT: Duration = Duration::from_millis(500);

impl<S: Standby> StreamWriter<S> {
    /// Creates a writer for the checkpoint at `key`, with `guard` for its first transaction. While
    /// the writer retries, it publishes the error on `write_error`.
    pub fn new(
        standby: S,
        key: Bytes,
        guard: Guard,
        write_error: watch::Sender<Option<WriteFailure>>,
    ) -> Self {
        let backoff = Backoff::new(FIRST_WAIT, LONGEST_WAIT);
        Self { standby, key, guard, record: None, backoff, write_error }
    }

    pub fn standby(&mut self) -> &mut S {
        &mut self.standby
    }

    /// The failure that currently blocks a write, if any.
    pub(crate) fn blocking_error(&self) -> Option<WriteFailure> {
        self.write_error.borrow().clone()
    }

    /// The mod revision of the checkpoint, as this writer knows it. `None` if there is none yet.
    pub fn written_at(&self) -> Option<i64> {
        match self.guard {
            Guard::WrittenAt(revision) => Some(revision),
            Guard::SeparatePromotion(_) | Guard::EmptyScope | Guard::NoKey | Guard::NoRecord => {
                None
            }
        }
    }

    /// Writes a batch together with the checkpoint `record`. Retries transient failures
    /// indefinitely.
    ///
    /// # Errors
    /// [`WriteError::Refused`] with [`Failure::TooLarge`] or [`Failure::TooManyOps`] if the batch
    /// must be split. Every other error ends the stream.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the batch may or may not have been applied.
    pub async fn write(
        &mut self,
        writes: Vec<Nested<Write>>,
        record: Vec<u8>,
    ) -> Result<Written, WriteError> {
        let oversized = match writes.as_slice() {
            [Nested::Op(_)] => Oversized::Propose,
            _ => Oversized::Refuse,
        };
        let checkpoint = record.into();
        self.write_one(Link { checkpoint, writes }, oversized).await
    }

    /// Like `write`, for a caller that knows whether it could split the transaction.
    pub(crate) async fn write_one(
        &mut self,
        link: Link,
        oversized: Oversized,
    ) -> Result<Written, WriteError> {
        let (written, _) = self.send(link, Vec::new(), oversized).await?;
        Ok(written)
    }

    /// Like `write`, for several batches that each get their own revision. Also returns how many
    /// were written, which is fewer than all if the standby refuses the next one.
    ///
    /// Retries use the same checkpoint values, because a delayed proposal may still apply any of
    /// them and must be recognised.
    pub async fn write_chain(
        &mut self,
        first: Link,
        links: Vec<Link>,
    ) -> Result<(Written, usize), WriteError> {
        self.send(first, links, Oversized::Refuse).await
    }

    async fn send(
        &mut self,
        first: Link,
        links: Vec<Link>,
        oversized: Oversized,
    ) -> Result<(Written, usize), WriteError> {
        let mut chain = Transaction {
            guard: self.guard,
            replaces: self.record.clone(),
            is_link: false,
            checkpoint_key: self.key.clone(),
            checkpoint: first.checkpoint,
            writes: first.writes,
            links,
        };
        let mut written = Written::default();
        let mut applied = 0;
        loop {
            let progress = match self.attempt(&chain).await {
                Err(WriteError::Refused(_)) if applied > 0 => return Ok((written, applied)),
                Err(WriteError::Refused(Failure::TooLarge(refusal)))
                    if oversized == Oversized::Propose =>
                {
                    self.propose(&chain, refusal).await?
                }
                progress => progress?,
            };
            let Some(ChainProgress { count, revision }) = progress else {
                written.attempts += 1;
                continue;
            };
            let attempts = u32::try_from(count).unwrap_or(u32::MAX);
            written.add(Written { revision, attempts });
            applied += count;
            self.guard = Guard::WrittenAt(revision);
            self.record = chain.records().take(count).last().cloned();
            self.recovered();
            if count > chain.links.len() {
                return Ok((written, applied));
            }
            if let Some(next) = chain.links.drain(..count).next_back() {
                chain.checkpoint = next.checkpoint;
                chain.writes = next.writes;
            }
            chain.guard = self.guard;
            chain.replaces.clone_from(&self.record);
            chain.is_link = chain.replaces.is_some();
        }
    }

    /// Sends a chain once, and resolves an unknown outcome. `None` if nothing was applied.
    async fn attempt(&mut self, chain: &Transaction) -> Result<Option<ChainProgress>, WriteError> {
        match self.standby.write(chain).await {
            Ok(TxnOutcome::Applied(revision)) => {
                let count = chain.links.len() + 1;
                Ok(Some(ChainProgress { count, revision }))
            }
            Ok(TxnOutcome::Partial { count, revision }) => {
                Ok(Some(ChainProgress { count, revision }))
            }
            Ok(TxnOutcome::Unconfirmed) => self.resolve_outcome(Some(chain)).await,
            Ok(TxnOutcome::GuardFailed) => {
                let progress = self.resolve_outcome(Some(chain)).await?;
                progress.map(Some).ok_or_else(|| self.unexplained_guard_failure())
            }
            Err(failure @ Failure::NotApplied(_)) => {
                self.wait(&failure).await;
                Ok(None)
            }
            Err(
                failure @ (Failure::Unknown(_)
                | Failure::ConnectionRejected(_)
                | Failure::NoSpace(_)),
            ) => {
                self.wait(&failure).await;
                self.resolve_outcome(Some(chain)).await
            }
            Err(Failure::TooLarge(what)) => {
                let enough = self.standby.required_request_bytes(chain);
                let what = message![what, hint = "set --max-request-bytes={enough} on the standby"];
                Err(WriteError::Refused(Failure::TooLarge(what)))
            }
            Err(
                failure @ (Failure::TooManyOps(_)
                | Failure::Diverged(_)
                | Failure::LeaseNotFound(_)
                | Failure::AlreadyDone(_)
                | Failure::Refused(_)),
            ) => Err(WriteError::Refused(failure)),
        }
    }

    /// Proposes a transaction for which the client API has returned `refusal`. `None` if the
    /// standby has failed in a way that the next attempt through the client API must handle.
    async fn propose(
        &mut self,
        transaction: &Transaction,
        refusal: Message,
    ) -> Result<Option<ChainProgress>, WriteError> {
        let mut failure = Failure::TooLarge(refusal.clone());
        for _ in 0..PROPOSALS_MAX {
            let why = match self.standby.propose_oversized(transaction).await {
                Ok(OversizedProposal::Impossible) => break,
                Ok(OversizedProposal::Processed) => "the proposal was not applied".into(),
                Ok(OversizedProposal::Failed(why)) => why,
                Err(failure) => {
                    self.retry_or_fail(failure).await?;
                    return self.resolve_outcome(Some(transaction)).await;
                }
            };
            if let Some(progress) = self.resolve_outcome(Some(transaction)).await? {
                return Ok(Some(progress));
            }
            let hint = message!["or repair ordered writes, which can exceed that limit: ", why];
            failure = Failure::TooLarge(refusal.clone().with_hint(hint));
            self.wait(&failure).await;
        }
        Err(WriteError::Refused(failure))
    }

    /// Reads the checkpoint's value, so that the first transaction can compare it too. That
    /// transaction may be hours away, and the standby may be replaced meanwhile.
    pub(crate) async fn remember_record(&mut self) -> Result<(), WriteError> {
        let stored = self.read(&self.key.clone()).await?;
        self.recovered();
        self.record = stored.map(|stored| stored.value);
        Ok(())
    }

    /// Verifies that no other process wrote the checkpoint. Call before a request without a guard.
    pub async fn check_fence(&mut self) -> Result<(), WriteError> {
        self.resolve_outcome(None).await?;
        self.recovered();
        Ok(())
    }

    /// Pads the standby's revision up to `to`, and returns the revision reached. Retries transient
    /// failures, and fails if another process wrote the checkpoint.
    pub(crate) async fn raise_revision(
        &mut self,
        stream: &str,
        to: i64,
    ) -> Result<i64, WriteError> {
        let padding = reserved::padding_key(stream);
        let record = self.written_at().map(|revision| (self.key.clone(), revision));
        loop {
            match self.standby.raise_revision(&padding, record.as_ref(), to).await {
                Ok(revision) if revision >= to => {
                    self.recovered();
                    return Ok(revision);
                }
                // The guard failed, so another process has written the checkpoint.
                Ok(_) => self.check_fence().await?,
                Err(failure) => self.retry_or_fail(failure).await?,
            }
        }
    }

    /// Reads one key. Retries transient failures indefinitely.
    pub async fn read(&mut self, key: &Bytes) -> Result<Option<StoredValue>, WriteError> {
        loop {
            match self.standby.read(key).await {
                Ok(stored) => return Ok(stored),
                Err(failure) => self.retry_or_fail(failure).await?,
            }
        }
    }

    /// Reads a value of any size, retrying like [`StreamWriter::read`].
    pub(crate) async fn value(&mut self, key: &Bytes) -> Result<Option<Bytes>, WriteError> {
        let range = BoundedRange::single(key);
        loop {
            // With a limit of 1, the client accepts the largest response that etcd can send.
            match self.standby.read_range(&range, 1).await {
                Ok(found) => return Ok(found.into_iter().next().map(|found| found.value)),
                Err(failure) => self.retry_or_fail(failure).await?,
            }
        }
    }

    /// Reads keys with their create and mod revisions, retrying like [`StreamWriter::read`].
    pub(crate) async fn revisions(
        &mut self,
        range: &BoundedRange,
        limit: usize,
    ) -> Result<Vec<(Bytes, KeyRevisions)>, WriteError> {
        loop {
            match self.standby.read_revisions(range, limit).await {
                Ok(found) => return Ok(found),
                Err(failure) => self.retry_or_fail(failure).await?,
            }
        }
    }

    /// Visits those of `keys` that exist, some of them again after a failure. Retries like
    /// [`StreamWriter::read`].
    pub(crate) async fn read_each(
        &mut self,
        keys: &[Bytes],
        mut visit: impl FnMut(KeyValue, KeyRevisions) + Send,
    ) -> Result<(), WriteError> {
        loop {
            match self.standby.read_each(keys.to_vec(), &mut visit).await {
                Ok(()) => return Ok(()),
                Err(failure) => self.retry_or_fail(failure).await?,
            }
        }
    }

    /// Reads the next page, retrying like [`StreamWriter::read`].
    pub(crate) async fn page(&mut self, pages: &mut Pages) -> Result<Vec<KeyValue>, WriteError> {
        loop {
            match pages.next(&mut self.standby).await {
                Ok(page) => {
                    self.recovered();
                    return Ok(page);
                }
                Err(failure) => self.retry_or_fail(failure).await?,
            }
        }
    }

    /// Reads the checkpoint to find out how much of `chain` was applied. `None` if the checkpoint
    /// is unchanged.
    async fn resolve_outcome(
        &mut self,
        chain: Option<&Transaction>,
    ) -> Result<Option<ChainProgress>, WriteError> {
        let key = self.key.clone();
        let stored = self.read(&key).await?;
        if let Some((chain, stored)) = chain.zip(stored.as_ref())
            && let Some(position) = chain.records().position(|record| *record == stored.value)
        {
            let count = position + 1;
            let revision = stored.mod_revision;
            return Ok(Some(ChainProgress { count, revision }));
        }
        match (stored, self.guard) {
            (Some(stored), Guard::WrittenAt(revision))
                if stored.mod_revision == revision
                    && self.record.iter().all(|record| *record == stored.value) =>
            {
                Ok(None)
            }
            (
                None,
                Guard::SeparatePromotion(_) | Guard::EmptyScope | Guard::NoKey | Guard::NoRecord,
            ) => Ok(None),
            (Some(stored), _) => Err(self.foreign_write_error(&stored)),
            (None, Guard::WrittenAt(_)) => match self.read(&request::promotion_key(&key)).await? {
                Some(_) => Err(WriteError::Promoted),
                None => Err(WriteError::Emptied { key }),
            },
        }
    }

    /// The error for a guard that failed although the checkpoint is unchanged.
    fn unexplained_guard_failure(&self) -> WriteError {
        match self.guard {
            Guard::WrittenAt(_) => self.fenced("unchanged, but was rewritten"),
            Guard::SeparatePromotion(_) | Guard::NoRecord => {
                self.fenced("missing, replaced by the record of a promotion")
            }
            Guard::EmptyScope | Guard::NoKey => WriteError::Refused(Failure::Refused(message![
                "keys were written to the standby after it was found empty",
                hint = "stop other clients of the standby, which must be empty at the first start"
            ])),
        }
    }

    /// The error for a checkpoint that another process wrote.
    fn foreign_write_error(&self, stored: &StoredValue) -> WriteError {
        match Checkpoint::decode(&stored.value) {
            Ok(record) => {
                let found = describe(&record, stored.mod_revision);
                match record.holder {
                    Some(_) => WriteError::TakenOver { found },
                    None => self.fenced(&found),
                }
            }
            Err(checkpoint::CheckpointError::Promoted) => WriteError::Promoted,
            Err(error) => self.fenced(&format!("unreadable ({error})")),
        }
    }

    fn fenced(&self, found: &str) -> WriteError {
        WriteError::Fenced { key: self.key.clone(), found: found.to_owned() }
    }

    /// Backs off before the next attempt, or fails if the standby's refusal is permanent.
    pub(crate) async fn retry_or_fail(&mut self, failure: Failure) -> Result<(), WriteError> {
        if let Failure::Refused(_) = failure {
            return Err(WriteError::Refused(failure));
        }
        self.wait(&failure).await;
        Ok(())
    }

    async fn wait(&mut self, failure: &Failure) {
        let wait = self.backoff.next_wait();
        let known = self.write_error.borrow().is_some();
        if !known {
            tracing::warn!(error = %failure, "cannot write to the standby, retrying");
        }
        self.write_error.send_replace(Some(failure.into()));
        if failure.is_retryable() {
            self.standby.try_another_endpoint();
        }
        tokio::time::sleep(wait).await;
    }

    pub(crate) fn recovered(&mut self) {
        self.backoff.reset();
        if self.write_error.send_replace(None).is_some() {
            tracing::info!("the standby accepts writes again");
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaseCall {
    /// The TTL is in seconds.
    Grant(i64),
    Revoke,
}

impl<S: Standby + Leases> StreamWriter<S> {
    /// Retries a lease request until it succeeds, verifying the checkpoint before each attempt.
    /// Lease requests cannot carry a guard, so a delayed copy must be harmless.
    pub(crate) async fn call_lease(
        &mut self,
        lease: LeaseId,
        call: LeaseCall,
    ) -> Result<(), WriteError> {
        loop {
            self.resolve_outcome(None).await?;
            let done = match call {
                LeaseCall::Grant(ttl) => {
                    let granted = self.standby.grant(&[(lease, ttl)]).await;
                    granted.into_iter().collect()
                }
                LeaseCall::Revoke => self.standby.revoke(&[lease]).await,
            };
            match done {
                Ok(()) | Err(Failure::AlreadyDone(_)) => {
                    self.recovered();
                    return Ok(());
                }
                Err(failure) => self.retry_or_fail(failure).await?,
            }
        }
    }
}

fn describe(record: &Checkpoint, revision: i64) -> String {
    let mut text = format!(
        "at index {} of cluster {}, written by instance {:016x} at the standby's revision \
         {revision}",
        record.index, record.primary, record.writer
    );
    if let Some(holder) = &record.holder {
        text += &format!(", the lock is held {holder}");
    }
    text
}
