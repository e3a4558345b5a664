//! Builds chains: consecutive batches that are sent together, each as its own transaction. The
//! commit path uses them while ordered writes are available, for the revisions of an aligned
//! standby, the states of a busy key and the candidates of a lock.
//!
//! ```text
//! if the checkpoint is unchanged:         write revision 11 and checkpoint 11
//! if the checkpoint is checkpoint 11:     write revision 12 and checkpoint 12
//! if the checkpoint is checkpoint 12:     write revision 13 and checkpoint 13
//! ```
//!
//! Each link compares the checkpoint's value, which identifies the process and the batch. Comparing
//! the mod revision would be unsafe: another process's write could produce the revision that a link
//! expects.

use etcd_syncer_model::ledger::LedgerWrites;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::plan::Batch;

use super::aligner::padding_target;
use crate::standby::{Failure, GROUP_BYTES_MAX, GROUP_LEN_MAX, Leases, Link, Standby};
use crate::{Replica, WriteError, Written};

/// How many links of a full-length chain carry a step of folding the ledger. Steps are small and
/// spread out, because each delays the revisions behind it. Together they delete at least twice as
/// many journals as the links add.
const STEPS_PER_CHAIN: usize = 8;

/// The maximum number of revisions that share one ledger record.
const GROUP_CHANGES_MAX: usize = 127;

/// A batch's transaction, ready to be sent alone or in a chain.
pub(crate) struct PreparedTxn {
    pub(crate) link: Link,
    pub(crate) effect: TxnEffect,
}

/// What the replica records in memory once a transaction is applied.
pub(crate) struct TxnEffect {
    pub(crate) ledger_writes: LedgerWrites,
    pub(crate) checkpoint: Checkpoint,
}

/// Consecutive batches, collected for one chain.
#[derive(Debug, Default)]
pub(crate) struct Chain {
    pub(crate) batches: Vec<Batch>,
    bytes: usize,
}

impl Chain {
    pub(crate) fn push(&mut self, batch: Batch) {
        let repairs = batch.repairs.iter().map(|write| write.first_key().len());
        self.bytes += batch.size().bytes + repairs.sum::<usize>();
        self.batches.push(batch);
    }

    pub(crate) fn is_full(&self, standby: &impl Standby) -> bool {
        let len_max = standby.chain_len_max();
        let groups = len_max.div_ceil(GROUP_LEN_MAX);
        self.batches.len() >= len_max || self.bytes >= groups * GROUP_BYTES_MAX
    }
}

impl<S: Standby + Leases> Replica<S> {
    /// Writes batches from the end of `batches` as one chain, and removes those that were written.
    /// `None` if the next batch must be written alone.
    pub(crate) async fn commit_chain(
        &mut self,
        batches: &mut Vec<Batch>,
    ) -> Result<Option<Written>, WriteError> {
        let len_max = self.writer.standby().chain_len_max();
        if batches.len().min(len_max) < 2 {
            return Ok(None);
        }
        // A long chain means that the standby is behind, and folding the ledger would slow it
        // further.
        let is_deferred = batches.len() > len_max / 4 && self.ledger.can_defer();
        let may_fold = self.is_streaming() && !is_deferred;
        let step_every = i64::try_from(len_max.div_ceil(STEPS_PER_CHAIN)).unwrap_or(1);
        let mut ledger = self.ledger.clone();
        let revisions = self.aligner.standby_revision()..;
        let mut links = Vec::new();
        let mut effects: Vec<TxnEffect> = Vec::new();
        let chained: Vec<&Batch> = batches.iter().rev().take(len_max).collect();
        let mut group = None;
        for (standby_revision, (number, batch)) in revisions.zip(chained.iter().enumerate()) {
            if padding_target(&self.checkpoint, batch, standby_revision).is_some() {
                break;
            }
            if !ledger.is_in_group() {
                // The last link is in no group, so that a complete chain ends with a journal.
                let changes = chained[number..chained.len() - 1]
                    .iter()
                    .take(GROUP_CHANGES_MAX)
                    .map(|batch| batch.change());
                group = ledger.group(changes, self.pipeline.state().digest_key());
            }
            let grouped = ledger.extent().grouped as usize;
            let group = group.as_ref().filter(|group| grouped < group.changes());
            let before = effects.last().map_or(&self.checkpoint, |last| &last.checkpoint);
            let folds_ledger = may_fold && standby_revision % step_every == 0;
            // An oversized batch ends the chain, and is split when it is written alone.
            let Ok(PreparedTxn { link, effect }) =
                self.prepare(batch, before, &ledger, standby_revision, folds_ledger, group)
            else {
                break;
            };
            ledger.mark_written(effect.ledger_writes.clone());
            links.push(link);
            effects.push(effect);
        }
        if links.len() < 2 {
            return Ok(None);
        }
        let first = links.remove(0);
        let (written, count) = match self.writer.write_chain(first, links).await {
            Err(WriteError::Refused(Failure::TooLarge(_) | Failure::TooManyOps(_))) => {
                return Ok(None);
            }
            written => written?,
        };
        effects.truncate(count);
        // Assume that all writes of other clients preceded the chain. That gives an upper bound on
        // each link's revision.
        let first_revision = written.revision - i64::try_from(count - 1).unwrap_or(0);
        let done = batches.split_off(batches.len() - count);
        let links = done.iter().rev().zip(effects);
        for (standby_revision, (batch, effect)) in (first_revision..).zip(links) {
            self.ledger.mark_written(effect.ledger_writes);
            self.advance(batch, effect.checkpoint, standby_revision);
        }
        Ok(Some(written))
    }
}
