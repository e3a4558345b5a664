//! Deletes the keys of one entry that no transaction can name, in one revision of the standby. IO.
//!
//! ```text
//! journals of the ledger; the checkpoint says what is under way     the keys are as before
//! a lease of our own is granted, the keys are attached to it        the same values
//! the checkpoint says that all of them are                          the entry is done from now on
//! the lease is revoked                                              one revision: all are gone
//! the checkpoint passes the entry
//! ```
//!
//! Whichever process takes the stream next goes on where the last one ended. Neither the grant nor
//! the revoke has a guard, and both may arrive late: no other deletion has the same lease, and it
//! is revoked only once every key is attached, when nothing else can become of them. The lease has
//! a TTL of decades, so it never ends by itself.

use bytes::Bytes;

use super::commit::{self, now};
use super::standby::{Auth, Failure, Leases, Standby};
use super::writer::{self, LeaseCall, Writer, Written};
use super::{Options, Replica};
use crate::etcd::ids::LeaseId;
use crate::etcd::range::KeyRange;
use crate::etcd::range_set::RangeSet;
use crate::ledger::checkpoint::{Checkpoint, Deletion, Phase};
use crate::ledger::deletes_of;
use crate::pipeline::plan::{Batch, Write, list_max, nest, on_standby};
use crate::pipeline::reserved;
use crate::pipeline::resolve::{Changes, Put, Value};

/// In seconds; etcd takes up to 285 years.
const TTL: i64 = 1_000_000_000;
/// Keys that are looked up at once.
const KEYS_AT_ONCE: usize = 10_000;

/// Bytes of the puts in one transaction: some thousand keys.
const ATTACHED_BYTES_MAX: usize = 768 << 10;
/// What a put takes beside its key.
const PUT_BYTES: usize = 40;

/// A deletion on its way.
pub(super) struct Deleting<'a, S> {
    pub(super) writer: &'a mut Writer<S>,
    pub(super) options: &'a Options,
    pub(super) txn_ops_max: usize,
    pub(super) checkpoint: Checkpoint,
}

impl<S: Standby + Leases> Deleting<'_, S> {
    /// Does all that is left of the deletion that the checkpoint names, and writes the checkpoint
    /// that is past it.
    pub(super) async fn finish(&mut self) -> Result<Written, writer::Error> {
        let Some(deletion) = self.checkpoint.deletion.clone() else {
            return Ok(Written::default());
        };
        // Where a snapshot is due, it brings back what goes with the lease.
        if !deletion.is_attached && self.checkpoint.phase == Phase::Streaming {
            self.attach(&deletion).await?;
        }
        self.writer.call(deletion.lease, LeaseCall::Revoke).await?;
        self.checkpoint.finish_deletion();
        let written = self.note(Vec::new()).await?;
        tracing::debug!(index = %deletion.index, "deleted the keys of an entry by a lease");
        Ok(written)
    }

    async fn attach(&mut self, deletion: &Deletion) -> Result<(), writer::Error> {
        let lease = deletion.lease;
        let Some(doomed) = self.doomed(deletion).await? else {
            self.checkpoint.phase = Phase::BY_CONTENT;
            return self.note(Vec::new()).await.map(drop);
        };
        self.writer.call(lease, LeaseCall::Grant(TTL)).await?;
        let mut parts = vec![doomed.as_slice()];
        while let Some(part) = parts.pop() {
            let halves = part.split_at(part.len() / 2);
            let bytes: usize = part.iter().map(|key| PUT_BYTES + key.len()).sum();
            if part.len() > 1 && bytes > ATTACHED_BYTES_MAX {
                parts.extend([halves.1, halves.0]);
                continue;
            }
            match self
                .note(part.iter().map(|key| kept(key, lease)).collect())
                .await
            {
                Ok(_) => {}
                Err(writer::Error::Refused(
                    Failure::Diverged(_) | Failure::TooLarge(_) | Failure::TooManyOps(_),
                )) if part.len() > 1 => parts.extend([halves.1, halves.0]),
                // It is gone already.
                Err(writer::Error::Refused(Failure::Diverged(_))) => {}
                Err(error) => return Err(error),
            }
        }
        if let Some(deletion) = &mut self.checkpoint.deletion {
            deletion.is_attached = true;
        }
        self.note(Vec::new()).await.map(drop)
    }

    /// The standby's keys that are to go, ascending; None if the journals are damaged.
    async fn doomed(&mut self, deletion: &Deletion) -> Result<Option<Vec<Bytes>>, writer::Error> {
        let mut deletes = Vec::new();
        for number in self.checkpoint.ledger.next_journal..deletion.next_journal {
            let key = reserved::ledger_journal(&self.options.stream, number);
            let record = self.writer.value(&key).await?.unwrap_or_default();
            match deletes_of(&key, number, &record) {
                Ok(ranges) => deletes.extend(ranges),
                Err(damaged) => {
                    tracing::error!(error = %damaged, "a snapshot of the primary is needed");
                    return Ok(None);
                }
            }
        }
        let changes = Changes {
            puts: Vec::new(),
            deletes,
        };
        let ranges = on_standby(changes, &self.options.scope).deletes;
        self.keys_in(&ranges).await.map(Some)
    }

    /// The keys in these ranges, which are ascending. What lies between them is read, too, but for
    /// long stretches.
    async fn keys_in(&mut self, ranges: &[KeyRange]) -> Result<Vec<Bytes>, writer::Error> {
        let mut wanted = RangeSet::default();
        ranges.iter().for_each(|range| wanted.insert(range.clone()));
        let mut keys = Vec::new();
        let mut next = ranges.first().map(|range| range.start().clone());
        while let Some(start) = next {
            let page = KeyRange::from(start);
            let page = self.writer.revisions(&page, KEYS_AT_ONCE).await?;
            next = page.last().and_then(|(last, _)| {
                let rest = ranges.iter().find_map(|range| range.after(last));
                rest.map(|range| range.start().clone())
            });
            let found = page.into_iter().map(|(key, _)| key);
            keys.extend(found.filter(|key| wanted.contains(key)));
        }
        Ok(keys)
    }

    /// Writes with the checkpoint.
    pub(super) async fn note(&mut self, writes: Vec<Write>) -> Result<Written, writer::Error> {
        self.checkpoint.batch += 1;
        self.checkpoint.time = now();
        // This transaction and the end of the lease make events in revisions of their own.
        let reached = self.writer.written_at().unwrap_or_default() + 2;
        self.checkpoint
            .note_merged(self.checkpoint.revision, reached);
        let Some(writes) = nest(writes, list_max(self.txn_ops_max)) else {
            let why = "keys to delete".to_owned();
            return Err(writer::Error::Refused(Failure::TooManyOps(why)));
        };
        self.writer.write(writes, self.checkpoint.encode()).await
    }
}

/// Attaches a key to a lease, with the value that it has.
fn kept(key: &Bytes, lease: LeaseId) -> Write {
    Write::Put(Put {
        key: key.clone(),
        value: Value::Kept,
        lease,
    })
}

impl<S: Standby + Auth + Leases> Replica<S> {
    /// Writes batches, as [`Self::commit_all`] does any parts. An entry that is too large for one
    /// transaction, and that only deletes, goes another way.
    ///
    /// # Cancel safety
    /// Not cancel safe: dropped half-way, the replica cannot be used any more.
    pub(super) async fn commit_batches(
        &mut self,
        mut parts: Vec<Batch>,
    ) -> Result<Written, commit::Error> {
        parts.reverse();
        let mut all = Written::default();
        while let Some(failure) = self.commit_parts(&mut parts, &mut all).await? {
            let entry = parts.pop().filter(Batch::only_deletes);
            let Some(entry) = entry else {
                return Err(commit::Error::TooLarge(failure));
            };
            all.add(self.delete_by_lease(&entry).await?);
        }
        Ok(all)
    }

    async fn delete_by_lease(&mut self, entry: &Batch) -> Result<Written, commit::Error> {
        let mut checkpoint = self.checkpoint.clone();
        let Some(unit) = entry.units().last() else {
            return Ok(Written::default());
        };
        let digest_key = self.pipeline.state().digest_key();
        let mut record = self.ledger.journals_ahead(entry.delta(), digest_key);
        checkpoint.releases = entry.releases.or(checkpoint.releases);
        let deletion = Deletion {
            lease: Deletion::lease_of(unit.index, checkpoint.writer),
            is_attached: false,
            index: unit.index,
            term: unit.term,
            fingerprint: unit.fingerprint,
            revision: unit.revision,
            next_journal: record.place.next_journal,
        };
        let mut deleting = Deleting {
            writer: &mut self.writer,
            options: &self.options,
            txn_ops_max: self.txn_ops_max,
            checkpoint,
        };
        let mut journals = std::mem::take(&mut record.puts).into_iter().peekable();
        while let Some((key, journal)) = journals.next() {
            // Nothing counts before all of them are there.
            if journals.peek().is_none() {
                deleting.checkpoint.deletion = Some(deletion.clone());
            }
            let put = Write::Put(Put {
                key,
                value: Value::Given(journal),
                lease: LeaseId(0),
            });
            deleting.note(vec![put]).await?;
        }
        let written = deleting.finish().await?;
        let checkpoint = deleting.checkpoint;
        if checkpoint.index != unit.index {
            return Err(commit::Error::Unfinished(unit.index));
        }
        self.ledger.recorded(record);
        let before = std::mem::replace(&mut self.checkpoint, checkpoint);
        self.report_merged(&before);
        // Those before it were ours, too.
        self.at = self.at.max(written.revision - 1);
        self.note_revision(written.revision);
        Ok(written)
    }
}
