//! Commits the writes of a promotion that the primary does not have, in chains if that is possible.

use std::time::Duration;

use etcd_syncer_model::pipeline::plan::{Write, list_max, nest};
use tokio::time::timeout;

use super::{Promoting, WRITE_TIMEOUT};
use crate::WriteError;
use crate::standby::{Failure, Link, Standby};
use crate::writer::lease_attach::LeaseAttacher;

/// What each link adds to the timeout of a chain, which is sent link by link if the peer port
/// fails.
const LINK_TIMEOUT: Duration = Duration::from_millis(200);
pub const PROMOTION_CHAIN_LEN_MAX: usize = 256;

/// Whether a watch that resumes in an aligned standby gets the events of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Events {
    Shown,
    /// The write's revision counts as merged, so the promotion compacts past it.
    Hidden,
}

impl<S: Standby> Promoting<S> {
    /// Commits the attacher's puts in their order.
    pub(super) async fn put_again(
        &mut self,
        attacher: &mut LeaseAttacher,
        events: Events,
    ) -> Result<(), WriteError> {
        while let Some(puts) = attacher.next_puts() {
            let len_max = self.chain_len_max();
            let written = self.write_chain(&attacher.next_small_parts(len_max), events).await?;
            if written > 0 {
                attacher.skip(written);
            } else {
                self.note_writes(1, events);
                attacher.handle_result(self.write_step(self.record.step, puts).await)?;
            }
        }
        Ok(())
    }

    /// Commits hidden writes in one transaction, or else in their order.
    pub(super) async fn write_repairs(&mut self, writes: Vec<Write>) -> Result<(), WriteError> {
        if writes.is_empty() {
            return Ok(());
        }
        let mut parts = vec![writes];
        while let Some(mut part) = parts.pop() {
            self.note_writes(1, Events::Hidden);
            match self.write_step(self.record.step, part.clone()).await {
                Err(WriteError::Refused(Failure::TooLarge(_) | Failure::TooManyOps(_)))
                    if part.len() > 1 =>
                {
                    let second = part.split_off(part.len() / 2);
                    parts.extend([second, part]);
                }
                written => written?,
            }
        }
        Ok(())
    }

    /// Like [`Self::write_repairs`] for each transaction, but in chains if that is possible.
    pub(super) async fn write_repairs_in_order(
        &mut self,
        mut transactions: &[Vec<Write>],
    ) -> Result<(), WriteError> {
        while let Some(first) = transactions.first() {
            let mut written = self.write_chain(transactions, Events::Hidden).await?;
            if written == 0 {
                self.write_repairs(first.clone()).await?;
                written = 1;
            }
            transactions = &transactions[written..];
        }
        Ok(())
    }

    fn chain_len_max(&mut self) -> usize {
        self.standby().chain_len_max().min(PROMOTION_CHAIN_LEN_MAX)
    }

    /// Returns how many transactions were written, which is 0 if the first must be sent alone.
    async fn write_chain(
        &mut self,
        transactions: &[Vec<Write>],
        events: Events,
    ) -> Result<usize, WriteError> {
        let len_max = self.chain_len_max();
        let ops_max = list_max(self.txn_ops_max);
        let nested =
            transactions.iter().take(len_max).map_while(|each| nest(each.clone(), ops_max));
        let nested = Vec::from_iter(nested);
        if nested.len() < 2 {
            return Ok(0);
        }
        let mut links = Vec::new();
        for (number, writes) in (1..).zip(nested) {
            self.note_writes(number, events);
            self.record.checkpoint.batch += 1;
            links.push(Link { checkpoint: self.record.encode().into(), writes });
        }
        let limit = WRITE_TIMEOUT + LINK_TIMEOUT * u32::try_from(links.len()).unwrap_or(0);
        let first = links.remove(0);
        match timeout(limit, self.writer.write_chain(first, links)).await {
            Ok(Err(WriteError::Refused(_))) => Ok(0),
            Ok(written) => Ok(written?.1),
            Err(_) => Err(self.timeout_error()),
        }
    }

    /// Marks the next `count` revisions as merged, if their events are hidden.
    fn note_writes(&mut self, count: i64, events: Events) {
        if events == Events::Hidden {
            let last = self.seen.max(self.writer.written_at().unwrap_or_default()) + count;
            let checkpoint = &mut self.record.checkpoint;
            checkpoint.note_merged(checkpoint.revision, last);
        }
    }
}
