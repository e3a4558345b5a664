//! Writes to the standby: the one place that advances a checkpoint, and that splits oversized
//! batches. IO.

use std::time::SystemTime;

use super::events::is_exact;
use super::standby::{Failure, Leases, Link, Standby};
use super::writer::Written;
use super::{Replica, WriteError};
use crate::etcd::ids::RaftIndex;
use crate::exit::Exit;
use crate::ledger::checkpoint::Checkpoint;
use crate::ledger::{Group, Ledger, Record};
use crate::pipeline::plan::{
    Batch, Nested, Update, Write, capacity, enough_txn_ops, list_max, nest,
};
use crate::text::{Message, ToMessage};

#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    #[error(transparent)]
    Standby(#[from] WriteError),
    /// Not even the smallest part fits into a request.
    #[error("{0}")]
    TooLarge(Failure),
    #[error(
        "write the ledger: {0}; raise --max-request-bytes and --max-txn-ops on the standby to \
         etcd's defaults or more"
    )]
    Ledger(Failure),
    #[error(
        "the records of entry {0} in the ledger were damaged while its keys were deleted; the next \
         process compares a snapshot of the primary with the standby"
    )]
    Unfinished(RaftIndex),
}

impl ToMessage for CommitError {
    fn to_message(&self) -> Message {
        match self {
            Self::Standby(error) => error.to_message(),
            Self::TooLarge(_) | Self::Ledger(_) | Self::Unfinished(_) => Message::plain(self),
        }
    }
}

impl CommitError {
    #[must_use]
    pub fn exit(&self) -> Exit {
        match self {
            Self::Standby(error) => error.exit(),
            Self::TooLarge(_) | Self::Ledger(_) | Self::Unfinished(_) => Exit::Halted,
        }
    }
}

impl<S: Standby + Leases> Replica<S> {
    /// Writes batches in order, each write exactly once; waits as long as waiting can help. After
    /// an error the checkpoint says how far it came.
    ///
    /// Not cancel safe: dropped half-way, the replica cannot be used any more.
    pub(super) async fn commit(&mut self, mut batches: Vec<Batch>) -> Result<Written, CommitError> {
        batches.reverse();
        let mut all = Written::default();
        loop {
            if let Some(written) = self.commit_chain(&mut batches).await? {
                all.add(written);
                continue;
            }
            let Some(mut batch) = batches.pop() else {
                return Ok(all);
            };
            self.pad_before(&batch).await?;
            match self.commit_whole(&batch).await? {
                Ok(written) => all.add(written),
                Err(failure) => match batch.split_first() {
                    Some(first) => {
                        tracing::debug!(%failure, "splitting a transaction");
                        batches.extend([batch, first]);
                    }
                    // The journal of a group that was cut short may be what makes it too large.
                    None if self.ledger.is_in_group() && !batch.updates().is_empty() => {
                        batches.extend([batch, self.batch(None)]);
                    }
                    None => all.add(Box::pin(self.delete_by_lease(&batch, failure)).await?),
                },
            }
        }
    }

    /// Writes the checkpoint as it is, with writes that stand for no change of the primary.
    pub async fn repair(&mut self, writes: Vec<Write>) -> Result<(), CommitError> {
        let mut batch = self.batch(None);
        batch.repairs = writes;
        self.commit(vec![batch]).await.map(drop)
    }

    pub(super) fn batch(&self, updates: impl IntoIterator<Item = Update>) -> Batch {
        Batch::new(&self.options.scope, updates)
    }

    /// Writes a batch in one transaction; the inner error is that the standby refuses its size.
    async fn commit_whole(
        &mut self,
        batch: &Batch,
    ) -> Result<Result<Written, Failure>, CommitError> {
        // A ledger that grows smaller does so beside whole states only.
        let mut takes_step = self.is_streaming();
        let mut chunk_refused = None;
        loop {
            let before = (&self.checkpoint, &self.ledger, self.at);
            let (link, record, next) = match self.prepare(batch, before, takes_step, None) {
                Ok(prepared) => prepared,
                Err(failure) => return Ok(Err(failure)),
            };
            match self.writer.write_chain(link, Vec::new()).await {
                Ok((written, _)) => {
                    self.ledger.recorded(record);
                    self.advance(batch, next, written.revision);
                    return match chunk_refused {
                        Some(failure) if !self.ledger.shrink() => Err(CommitError::Ledger(failure)),
                        _ => Ok(Ok(written)),
                    };
                }
                Err(WriteError::Refused(
                    failure @ (Failure::TooLarge(_) | Failure::TooManyOps(_)),
                )) => {
                    if !record.has_chunk() {
                        return Ok(Err(failure));
                    }
                    takes_step = false;
                    chunk_refused = Some(failure);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The transaction for a batch, when the standby has this checkpoint, ledger and revision.
    pub(super) fn prepare(
        &self,
        batch: &Batch,
        (before, ledger, at): (&Checkpoint, &Ledger, i64),
        takes_step: bool,
        group: Option<&Group>,
    ) -> Result<(Link, Record, Checkpoint), Failure> {
        let mut checkpoint = before.clone();
        let releases = batch.releases.or(self.pipeline.resolver.releases());
        checkpoint.releases = releases.or(checkpoint.releases);
        for update in batch.updates() {
            checkpoint.advance(update);
        }
        self.note_backlog(&mut checkpoint);
        checkpoint.batch += 1;
        checkpoint.time = unix_now();
        let mut writes: Vec<Write> = batch.writes().collect();
        checkpoint.aim_at(at + 1);
        if checkpoint.is_aligned() && !is_exact(batch, &self.options.scope, at + 1) {
            checkpoint.note_merged(before.revision, at + 1);
        }
        let ops = writes.len();
        // Only the first link of a chain carries it, and no batch is split for its sake.
        if let Some(verified) = self.tending.to_store().filter(|_| at == self.at)
            && ops < capacity(list_max(self.txn_ops_max))
        {
            writes.push(verified.to_write(&self.options.stream));
        }
        let Some(mut writes) = nest(writes, list_max(self.txn_ops_max)) else {
            let enough = enough_txn_ops(ops);
            let why =
                format!("{ops} in one revision; --max-txn-ops={enough} on the standby is enough");
            return Err(Failure::TooManyOps(why));
        };
        let state = self.pipeline.state();
        let mut record = match group {
            Some(group) => ledger.record_in(group, batch.change()),
            None => ledger.record(batch.change(), state.digest_key()),
        };
        if takes_step {
            ledger.add_step(&mut record, state, checkpoint.index);
        }
        checkpoint.ledger = record.place.clone();
        let puts = record.puts.iter().cloned();
        writes.extend(puts.map(|(key, value)| Nested::Op(Write::put(key, value))));
        let delete = record.delete.iter().cloned();
        writes.extend(delete.map(|range| Nested::Op(Write::Delete(range))));
        let link = Link {
            checkpoint: checkpoint.encode().into(),
            writes,
        };
        Ok((link, record, checkpoint))
    }

    /// A transaction was applied in the standby's revision `at`.
    pub(super) fn advance(&mut self, batch: &Batch, next: Checkpoint, at: i64) {
        self.note_strayed(batch.change(), at);
        let before = std::mem::replace(&mut self.checkpoint, next);
        // A link of a chain was prepared before it was known where the one before it landed.
        if let Some(known) = before.merged() {
            self.checkpoint.add_merged(known);
        }
        self.checkpoint.landed_at(at);
        self.report_merged(&before);
        self.note_revision(at);
        self.tending.note_stored();
    }
}

/// Seconds since 1970, as the records of a stream store times.
pub(crate) fn unix_now() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs())
}
