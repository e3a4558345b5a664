//! Writes several revisions to an aligned standby at once, each in a transaction of its own. IO.
//!
//! etcd does not keep the order of requests that are in flight together. So each request holds the
//! whole chain, and does the revision that is next when its turn comes:
//!
//! ```text
//! if the checkpoint is the one we know:   revision 11, checkpoint 11
//! else if it is checkpoint 11:            revision 12, checkpoint 12
//! else if it is checkpoint 12:            revision 13, checkpoint 13
//! ```
//!
//! Three copies of that make three revisions, and further copies do nothing. Links compare the
//! checkpoint's value, which names the process and the batch. Its mod revision would not do: a
//! write of another process could give it the number that a link waits for.

use super::standby::{Failure, Leases, Link, Standby, request};
use super::{Replica, WriteError, Written};
use crate::pipeline::plan::{Batch, Nested, Write};
use crate::pipeline::resolve::Value;

/// Revisions in a chain. The standby's work grows with the square of it.
pub(super) const LINKS_MAX: usize = 8;
/// Bytes of a chain. Each copy is an entry of the standby's log, of which a member up to 3.5 keeps
/// 100,000 in memory.
pub(super) const BYTES_MAX: usize = 12 << 10;

impl<S: Standby + Leases> Replica<S> {
    /// Writes as many batches as make a chain, the last one first, and removes them. None if the
    /// next batch has to go alone.
    pub(super) async fn commit_chain(
        &mut self,
        batches: &mut Vec<Batch>,
    ) -> Result<Option<Written>, WriteError> {
        let folds = self.is_streaming() && (self.ledger.has_step() || self.ledger.is_overgrown());
        if batches.len() < 2 || self.owed() != Some(0) || folds {
            return Ok(None);
        }
        let (mut ledger, mut at) = (self.ledger.clone(), self.at);
        let (mut links, mut checkpoints) = (Vec::new(), Vec::new());
        let (mut ops, mut bytes) = (0, 0);
        for batch in batches.iter().rev().take(LINKS_MAX) {
            let before = checkpoints.last().unwrap_or(&self.checkpoint);
            // A batch that is too large is dealt with when it goes alone.
            let Ok((link, record, checkpoint)) = self.prepare(batch, (before, &ledger, at), false)
            else {
                break;
            };
            // The lists of all levels count together against `--max-txn-ops`.
            ops += link.writes.len() + 1;
            bytes += request::link_bytes(&link);
            let fits = ops <= self.txn_ops_max && bytes <= self.chain_bytes_max;
            if !fits || !is_plain(&link) || checkpoint.revision.0 != at + 1 {
                break;
            }
            at += 1;
            ledger.recorded(record);
            links.push(link);
            checkpoints.push(checkpoint);
        }
        if links.len() < 2 {
            return Ok(None);
        }
        let first = links.remove(0);
        let written = match self.writer.write_chain(first, links).await {
            Err(WriteError::Refused(Failure::TooLarge(_) | Failure::TooManyOps(_))) => {
                self.chain_bytes_max /= 2;
                return Ok(None);
            }
            written => written?,
        };
        self.ledger = ledger;
        let done = batches.split_off(batches.len() - checkpoints.len());
        // Revisions of other writers count as if they had come first: no link was later than that.
        let foreign = written.revision - at;
        for (batch, checkpoint) in done.iter().rev().zip(checkpoints) {
            let at = checkpoint.revision.0 + foreign;
            self.advance(batch, checkpoint, at);
        }
        Ok(Some(written))
    }
}

/// True if the standby cannot refuse this link after it has taken the one before: it does refuse
/// to keep the value of a key that is gone.
fn is_plain(link: &Link) -> bool {
    link.writes.iter().all(|write| match write {
        Nested::Op(Write::Put(put)) => put.value != Value::Kept,
        Nested::Op(Write::Delete(_)) => true,
        Nested::Txn(_) => false,
    })
}
