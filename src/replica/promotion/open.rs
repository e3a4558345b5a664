//! Writes the records that open a promoted standby, including the policy for the old primary.

use bytes::Bytes;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::ledger::HistorySample;
use etcd_syncer_model::ledger::checkpoint::PromotionStep;
use etcd_syncer_model::pipeline::freeze::GuardPolicy;
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::reserved;

use super::Promoting;
use crate::inspect::read_checkpoint::read_guard_policy;
use crate::standby::{Failure, Standby};
use crate::{WriteError, site_write, unix_now};

impl<S: Standby> Promoting<S> {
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
        self.write_step(PromotionStep::Open, vec![self.guard_policy_write()]).await?;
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
        writes.extend(site_write(&self.stream, self.site.as_deref()));
        // Shared keys now belong to the clients, so the private copies and the mark are deleted.
        if self.scope.is_shared() {
            writes.push(Write::Delete(reserved::copies(&self.stream)));
            writes.push(Write::Delete(KeyRange::single(&reserved::shared_mark_key(&self.stream))));
        }
        self.write_step(PromotionStep::Open, writes).await
    }
}
