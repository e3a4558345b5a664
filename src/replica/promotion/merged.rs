//! Keeps merged revisions from misleading the clients that come to an aligned standby. IO.
//!
//! The standby is compacted past them, so reads and watches there end with "compacted".
//!
//! A key that was written in revision 11 of the primary may have been written in revision 12 here.
//! A client that goes on from a later revision would never learn that, and its compare-and-swap
//! would fail for ever. So each such key is written once more, with the value that it has, in a
//! revision of its own: Kubernetes takes one revision for one object.

use bytes::Bytes;

use super::{Promoting, RAISED_MAX};
use crate::etcd::ids::LeaseId;
use crate::replica::WriteError;
use crate::replica::leased::Attaching;
use crate::replica::moved::Moved;
use crate::replica::standby::Standby;

/// Keys that get a revision each, in about a second. More are written together, and compacted away
/// with the merged revisions: then every watch is told.
const ONE_BY_ONE_MAX: usize = 1_000;

impl<S: Standby> Promoting<S> {
    /// Brings an aligned standby to the primary's revision, and writes every key anew that was
    /// written in another revision there; how many. Those with a lease are written anyway.
    /// Clients may have `seen` a later revision than the standby holds: then no watch goes on.
    pub async fn touch_merged(&mut self, seen: i64) -> Result<usize, WriteError> {
        let last = self.record.checkpoint.revision;
        let watches_go_on = seen == last.0;
        // A key must not get the mod revision that a client knows with a lost value.
        let to = if seen - last.0 <= RAISED_MAX {
            seen
        } else {
            last.0
        };
        let at = self.writer.raise_revision(&self.stream, to).await?;
        if self.record.checkpoint.merged().is_none() {
            return Ok(0);
        }
        let finding = self.persist(async |this| {
            Moved::find(this.writer.standby(), &this.scope, &this.state, last).await
        });
        let Moved { keys, strayed } = finding.await?;
        let count = keys.len();
        self.record.strayed_keys = strayed;
        self.record.rewritten_keys = self.record.rewritten_keys.max(count as u64);
        let keys = keys.into_iter().map(|key| (key, LeaseId(0)));
        if watches_go_on && count <= ONE_BY_ONE_MAX {
            for key in keys {
                self.put_leases(vec![key]).await?;
            }
        } else {
            self.touch_together(keys.collect(), at).await?;
        }
        Ok(count)
    }

    /// `at`: the standby's revision before.
    async fn touch_together(
        &mut self,
        keys: Vec<(Bytes, LeaseId)>,
        at: i64,
    ) -> Result<(), WriteError> {
        let (step, last) = (self.record.step, self.record.checkpoint.revision);
        let mut attaching = Attaching::new(keys);
        while let Some(puts) = attaching.next_puts() {
            let next = at.max(self.writer.written_at().unwrap_or_default()) + 1;
            self.record.checkpoint.note_merged(last, next);
            attaching.settle(self.note(step, puts).await)?;
        }
        Ok(())
    }

    /// Compacts the standby past its merged revisions, unless raising its revision has done that;
    /// the first revision that is left.
    pub async fn compact_merged(&mut self) -> Result<Option<i64>, WriteError> {
        let merged = self.record.checkpoint.merged();
        let Some(merged) = merged.filter(|merged| self.record.raised_to <= merged.last.0) else {
            return Ok(None);
        };
        let revision = merged.hidden_by().0;
        self.writer.raise_revision(&self.stream, revision).await?;
        self.persist(async |this| this.standby().compact(revision).await)
            .await?;
        Ok(Some(revision))
    }
}
