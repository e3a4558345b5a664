//! Leases and their keys in a standby that is about to be opened. IO.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Attached, DONE_WITHIN, Promoting};
use crate::client::Wait;
use crate::etcd::ids::LeaseId;
use crate::ledger::checkpoint::PromotionStep;
use crate::pipeline::resolve::Lease;
use crate::pipeline::scope::Prefixes;
use crate::replica::Signal;
use crate::replica::WriteError;
use crate::replica::kept::Kept;
use crate::replica::leased::Attaching;
use crate::replica::lock::{lease_of, thaw_of};
use crate::replica::standby::{Failure, Leases, Standby};

impl<S: Standby> Promoting<S> {
    #[must_use]
    pub fn kept(&self) -> &Kept {
        &self.kept
    }

    /// Goes on with leases that were granted before.
    pub fn keep(&mut self, kept: Kept) {
        self.kept = kept;
    }

    /// The standby's names of keys that have a lease on the primary.
    fn keys_of_leases(&self) -> Vec<(Bytes, LeaseId)> {
        let mut keys: Vec<(Bytes, LeaseId)> = Vec::new();
        for (id, lease) in self.state.leases() {
            let names = Lease::keys(lease).map(Bytes::copy_from_slice);
            let names = names.filter_map(|key| self.scope.to_standby(&key));
            keys.extend(names.map(|key| (key, id)));
        }
        // etcd finds neighbours in its index faster.
        keys.sort_unstable();
        keys
    }

    /// Gives keys these leases, with the values that they have; how many are not there.
    pub(super) async fn put_leases(
        &mut self,
        keys: Vec<(Bytes, LeaseId)>,
    ) -> Result<usize, WriteError> {
        let step = self.record.step;
        let mut attaching = Attaching::new(keys);
        while let Some(puts) = attaching.next_puts() {
            attaching.settle(self.note(step, puts).await)?;
        }
        Ok(attaching.missing.len())
    }

    /// Takes the keys off their leases; how many ran out with them.
    pub(super) async fn detach_keys(&mut self) -> Result<usize, WriteError> {
        let keys = self.keys_of_leases().into_iter();
        let without = keys.map(|(key, _)| (key, LeaseId(0))).collect();
        self.put_leases(without).await
    }
}

impl<S: Standby + Leases> Promoting<S> {
    /// Makes every shared key of the primary exist, and no other stream's: the copies end with the
    /// promotion, so nothing would put it back. Keys that clients wrote here stay theirs.
    async fn reclaim_keys(&mut self) -> Result<(), WriteError> {
        let mut wait = Wait::new(DONE_WITHIN);
        loop {
            let keys = self
                .persist(async |this| this.standby().reclaim().await)
                .await?;
            if keys.is_empty() {
                return Ok(());
            }
            self.put_leases(keys.into_iter().map(|key| (key, LeaseId(0))).collect())
                .await?;
            let why = Failure::NotApplied("other writers keep changing them".to_owned());
            if !wait.again("the shared keys", &why).await {
                return Err(WriteError::Refused(why));
            }
        }
    }

    /// Grants every lease of the primary under its own id with its own TTL, unless it is there.
    pub async fn grant_leases(&mut self) -> Result<usize, WriteError> {
        let wanted = self.state.leases();
        let wanted: BTreeMap<LeaseId, i64> = wanted.map(|(id, lease)| (id, lease.ttl())).collect();
        // Grants are not fenced, so first make sure that no other process has taken over the
        // promotion.
        self.writer.check().await?;
        let (kept, is_first) = (self.kept.clone(), self.record.step < PromotionStep::Granted);
        self.persist(async |this| {
            let others = kept.grant(this.standby(), &wanted).await?;
            match is_first {
                true => this.end_others(others).await,
                false => Ok(()),
            }
        })
        .await?;
        if is_first {
            self.note(PromotionStep::Granted, Vec::new()).await?;
        }
        Ok(wanted.len())
    }

    /// Ends leases without keys that the primary does not have: clients ended them there after they
    /// were granted here. One with keys is another's, and would take those with it.
    async fn end_others(
        &mut self,
        others: impl IntoIterator<Item = LeaseId>,
    ) -> Result<(), Failure> {
        if self.record.checkpoint.scope != Prefixes::default() {
            return Ok(());
        }
        let command = Signal::Promoting.lease(&self.stream);
        let ours = [lease_of(&self.stream), thaw_of(&self.stream), command];
        let others = others.into_iter().filter(|lease| !ours.contains(lease));
        let others: Vec<LeaseId> = others.collect();
        let found = self.standby().look(&others).await?;
        let idle = others.into_iter().zip(found);
        let idle = idle.filter(|(_, found)| found.is_some_and(|found| !found.has_keys));
        let idle: Vec<LeaseId> = idle.map(|(lease, _)| lease).collect();
        self.standby().revoke(&idle).await
    }

    /// Attaches keys to their leases, with the values that they have. A lease that has run out is
    /// granted again.
    pub async fn attach_keys(&mut self) -> Result<Attached, WriteError> {
        Box::pin(self.reclaim_keys()).await?;
        let keys = self.keys_of_leases();
        let count = keys.len();
        let step = self.record.step;
        let mut wait = Wait::new(DONE_WITHIN);
        let mut attaching = Attaching::new(keys);
        while let Some(puts) = attaching.next_puts() {
            let written = self.note(step, puts).await;
            if let Err(WriteError::Refused(gone @ Failure::LeaseNotFound(_))) = &written
                && wait.again("a lease that ran out", gone).await
            {
                self.grant_leases().await?;
                continue;
            }
            attaching.settle(written)?;
        }
        let missing = attaching.missing.len();
        self.note(PromotionStep::Attached, Vec::new()).await?;
        Ok(Attached {
            leases: self.state.leases().len(),
            keys: count - missing,
            missing,
        })
    }

    /// Renews the leases of which a third of the time has passed, so that each client finds its
    /// own with enough left; how many are gone.
    pub async fn renew_leases(&mut self) -> Result<usize, WriteError> {
        let kept = self.kept.clone();
        self.persist(async |this| kept.renew(this.standby()).await)
            .await
    }
}
