//! Writes to the standby: the one place that advances a checkpoint, and that splits what is too
//! large. IO.

use std::time::SystemTime;

use bytes::Bytes;

use super::Replica;
use super::events::Events;
use super::standby::{Failure, Link, Standby};
use super::writer::{self, Written};
use crate::etcd::ids::{LeaseId, RaftIndex, Revision};
use crate::exit::Exit;
use crate::ledger::checkpoint::Checkpoint;
use crate::ledger::{Ledger, Record};
use crate::pipeline::plan::{Batch, Nested, Write, enough_txn_ops, list_max, nest};
use crate::pipeline::resolve::{Delta, Put, Value};
use crate::pipeline::scope::Scope;

/// What one transaction is to carry, or several if the standby takes less.
pub(super) trait Part: Sized {
    /// The writes in scope, under the standby's names.
    fn writes(&self, scope: &Scope) -> Vec<Write>;

    /// What they change in the primary state.
    fn delta(&self) -> Delta;

    /// What the checkpoint says once it is written.
    fn advance(&self, checkpoint: &mut Checkpoint);

    /// Which events of the primary the writes stand for.
    fn events(&self) -> Events {
        Events::None
    }

    /// The revision that an aligned standby must have after it, where that matters.
    fn needs_revision(&self) -> Option<Revision> {
        None
    }

    /// True for an entry, which is never split.
    fn is_single(&self) -> bool {
        false
    }

    /// Two parts that do the same one after the other; None if there is nothing to split.
    fn split(self) -> Option<(Self, Self)>;
}

/// Why something cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Standby(#[from] writer::Error),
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

impl Error {
    /// The code of a process that ends for it.
    #[must_use]
    pub fn exit(&self) -> Exit {
        match self {
            Self::Standby(error) => error.exit(),
            Self::TooLarge(_) | Self::Ledger(_) | Self::Unfinished(_) => Exit::Halted,
        }
    }
}

impl<S: Standby> Replica<S> {
    /// Writes a part, each write exactly once; waits as long as waiting can help.
    ///
    /// # Errors
    /// [`Error`]; what was written before it is in the checkpoint.
    ///
    /// # Cancel safety
    /// Not cancel safe: dropped half-way, the replica cannot be used any more.
    pub(super) async fn commit<P: Part>(&mut self, part: P) -> Result<Written, Error> {
        self.commit_all(vec![part]).await
    }

    /// The same for parts in this order.
    pub(super) async fn commit_all<P: Part>(
        &mut self,
        mut parts: Vec<P>,
    ) -> Result<Written, Error> {
        parts.reverse();
        let mut all = Written::default();
        match self.commit_parts(&mut parts, &mut all).await? {
            None => Ok(all),
            Some(failure) => Err(Error::TooLarge(failure)),
        }
    }

    /// Writes parts, the last one first, and adds to `all` how. Stops at one that no transaction
    /// can take and that cannot be split, which stays the last: then with what the standby said.
    pub(super) async fn commit_parts<P: Part>(
        &mut self,
        parts: &mut Vec<P>,
        all: &mut Written,
    ) -> Result<Option<Failure>, Error> {
        loop {
            if let Some(written) = self.commit_chain(parts).await? {
                all.add(written);
                continue;
            }
            let Some(part) = parts.pop() else {
                return Ok(None);
            };
            self.pad_before(&part).await?;
            match self.commit_whole(&part).await? {
                Ok(written) => all.add(written),
                Err(failure) if part.is_single() => {
                    parts.push(part);
                    return Ok(Some(failure));
                }
                Err(failure) => {
                    tracing::debug!(%failure, "splitting a transaction");
                    let (first, second) = part.split().ok_or(Error::TooLarge(failure))?;
                    parts.extend([second, first]);
                }
            }
        }
    }

    /// Writes a part in one transaction; the inner error is that the standby refuses its size.
    async fn commit_whole<P: Part>(&mut self, part: &P) -> Result<Result<Written, Failure>, Error> {
        // A ledger that grows smaller does so beside whole states only.
        let mut takes_step = self.is_streaming();
        let mut chunk_refused = None;
        loop {
            let before = (&self.checkpoint, &self.ledger, self.at);
            let (link, record, step) = match self.prepare(part, before, takes_step) {
                Ok(prepared) => prepared,
                Err(failure) => return Ok(Err(failure)),
            };
            match self.writer.write_chain(link, Vec::new()).await {
                Ok(written) => {
                    self.ledger.recorded(record);
                    self.advance(step, written.revision);
                    return match chunk_refused {
                        Some(failure) if !self.ledger.shrink() => Err(Error::Ledger(failure)),
                        _ => Ok(Ok(written)),
                    };
                }
                Err(writer::Error::Refused(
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

    /// The transaction for a part, when the standby has this checkpoint, ledger and revision.
    pub(super) fn prepare(
        &self,
        part: &impl Part,
        (before, ledger, at): (&Checkpoint, &Ledger, i64),
        takes_step: bool,
    ) -> Result<(Link, Record, Advance), Failure> {
        let mut checkpoint = before.clone();
        checkpoint.releases = self.pipeline.releases().or(checkpoint.releases);
        part.advance(&mut checkpoint);
        if checkpoint.held_before <= checkpoint.index {
            checkpoint.held_before = RaftIndex(0);
        }
        checkpoint.batch += 1;
        checkpoint.time = now();
        let writes = part.writes(&self.options.scope);
        checkpoint.meant_for = checkpoint.aligned.then_some(at + 1);
        if !part.events().of(&writes).fit(at + 1) {
            checkpoint.note_merged(before.revision, at + 1);
        }
        let ops = writes.len();
        let Some(mut writes) = nest(writes, list_max(self.txn_ops_max)) else {
            let enough = enough_txn_ops(ops);
            let why =
                format!("{ops} in one revision; --max-txn-ops={enough} on the standby is enough");
            return Err(Failure::TooManyOps(why));
        };
        let (state, delta) = (self.pipeline.state(), part.delta());
        let mut record = ledger.record(&delta, state.digest_key());
        if takes_step {
            ledger.add_step(&mut record, state, checkpoint.index);
        }
        checkpoint.ledger = record.place.clone();
        let puts = record.puts.iter().cloned();
        writes.extend(puts.map(|(key, value)| own_put(key, value)));
        let delete = record.delete.iter().cloned();
        writes.extend(delete.map(|range| Nested::Op(Write::Delete(range))));
        let link = Link {
            checkpoint: checkpoint.encode().into(),
            writes,
        };
        Ok((link, record, Advance { checkpoint, delta }))
    }

    /// A transaction was applied in the standby's revision `at`.
    pub(super) fn advance(&mut self, step: Advance, at: i64) {
        self.note_strayed(&step.delta, at);
        let before = std::mem::replace(&mut self.checkpoint, step.checkpoint);
        // A link of a chain was prepared before it was known where the one before it landed.
        let merged = self.checkpoint.merged;
        self.checkpoint.merged = before.merged.map(|known| known.with(merged)).or(merged);
        self.checkpoint.landed_at(at);
        self.report_merged(&before);
        self.note_revision(at);
    }
}

/// How a transaction changes the replica, once it is applied.
pub(super) struct Advance {
    pub(super) checkpoint: Checkpoint,
    delta: Delta,
}

/// Seconds since 1970.
pub(super) fn now() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs())
}

/// A write under a key of ours.
fn own_put(key: Bytes, record: Bytes) -> Nested<Write> {
    Nested::Op(Write::Put(Put {
        key,
        value: Value::Given(record),
        lease: LeaseId(0),
    }))
}

impl Part for Batch {
    fn writes(&self, _scope: &Scope) -> Vec<Write> {
        self.writes().collect()
    }

    fn delta(&self) -> Delta {
        self.delta()
    }

    fn advance(&self, checkpoint: &mut Checkpoint) {
        let Some(last) = self.units().last() else {
            return;
        };
        checkpoint.index = last.index;
        checkpoint.term = last.term;
        checkpoint.fingerprint = Some(last.fingerprint);
        checkpoint.revision = last.revision;
        checkpoint.compact_revision = last.compact_revision;
        checkpoint.frozen = last.frozen;
        checkpoint.releases = self.releases.or(checkpoint.releases);
        let mut units = self.units().iter().rev();
        if let Some(members) = units.find_map(|unit| unit.members.as_ref()) {
            checkpoint.set_members(members);
        }
    }

    fn events(&self) -> Events {
        let seen = self.units().iter().filter(|unit| !unit.changes.is_empty());
        seen.map(|unit| Events::Of(unit.revision))
            .fold(Events::None, Events::and)
    }

    fn needs_revision(&self) -> Option<Revision> {
        self.needs_revision()
    }

    fn is_single(&self) -> bool {
        self.units().len() == 1
    }

    fn split(self) -> Option<(Self, Self)> {
        self.split()
    }
}

/// Writes that change nothing in the primary state, and perhaps the checkpoint.
pub(super) struct Writes<F> {
    writes: Vec<Write>,
    advance: F,
}

fn stays(_checkpoint: &mut Checkpoint) {}

impl Writes<fn(&mut Checkpoint)> {
    pub(super) fn new(writes: Vec<Write>) -> Self {
        Self {
            writes,
            advance: stays,
        }
    }

    /// The last of them also changes the checkpoint.
    pub(super) fn and<F: Fn(&mut Checkpoint)>(self, advance: F) -> Writes<F> {
        Writes {
            writes: self.writes,
            advance,
        }
    }
}

impl<F: Fn(&mut Checkpoint)> Part for Writes<F> {
    fn writes(&self, _scope: &Scope) -> Vec<Write> {
        self.writes.clone()
    }

    fn delta(&self) -> Delta {
        Delta::default()
    }

    fn advance(&self, checkpoint: &mut Checkpoint) {
        (self.advance)(checkpoint);
    }

    fn split(self) -> Option<(Self, Self)> {
        None
    }
}
