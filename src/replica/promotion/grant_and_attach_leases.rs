//! The lease steps of a promotion: grants the primary's leases, attaches their keys, and renews
//! them before the standby is opened for clients.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_model::ledger::IncomingStream;
use etcd_syncer_model::ledger::checkpoint::PromotionStep;
use etcd_syncer_model::pipeline::resolve::{Lease, PrimaryState};
use etcd_syncer_net::client::RetryTimer;

use super::leased_key_order::{Round, rounds};
use super::write_repairs::Events;
use super::{Attached, Promoting, RETRY_FOR};
use crate::keys::key_diff;
use crate::promotion::lease_keeper::LeaseKeeper;
use crate::standby::{
    Failure, KeyRevisions, KeyValue, Leases, Standby, lock_lease_id, unfreeze_lease_id,
};
use crate::writer::lease_attach::LeaseAttacher;
use crate::{LeaseSignal, WriteError};

/// The TTL of each lease that a move grants in the new primary. The lock of a stream that writes
/// into the old primary stays behind, or it would keep that stream from starting in the new one.
pub fn moved_leases(primary: &PrimaryState) -> BTreeMap<LeaseId, i64> {
    let leases = primary.leases().map(|(id, lease)| (id, lease.ttl()));
    let mut leases = BTreeMap::from_iter(leases);
    for stream in IncomingStream::all(primary) {
        leases.remove(&lock_lease_id(&stream.name));
    }
    leases
}

impl<S: Standby> Promoting<S> {
    /// Takes over leases that were granted before the promotion.
    pub fn set_lease_keeper(&mut self, lease_keeper: LeaseKeeper) {
        self.lease_keeper = lease_keeper;
    }

    /// A lease's keys on the primary, under their standby names.
    fn keys_of(&self, lease: LeaseId) -> impl Iterator<Item = Bytes> {
        let keys = self.state.lease(lease).into_iter().flat_map(Lease::keys);
        keys.filter_map(|key| self.scope.to_standby(&Bytes::copy_from_slice(key)))
    }

    /// The leased keys that are known to have expired in the standby.
    pub fn expired_keys(&self) -> BTreeSet<Bytes> {
        let keys = self.lease_keeper.expired().into_iter().flat_map(|lease| self.keys_of(lease));
        keys.chain(self.missing.iter().cloned()).collect()
    }

    /// The keys whose leases this process renews, those with the shortest TTL first.
    pub fn renewed_keys(&self) -> Vec<Bytes> {
        self.lease_keeper.leases().into_iter().flat_map(|lease| self.keys_of(lease)).collect()
    }

    pub fn attached(&self) -> Attached {
        let leases = self.state.leases().flat_map(|(_, lease)| lease.keys());
        let count = leases.filter(|key| self.scope.contains(key)).count();
        let missing = self.expired_keys().len();
        Attached { leases: moved_leases(&self.state).len(), keys: count - missing, missing }
    }

    /// Sets the leases of keys, keeping their values. Returns the number of missing keys.
    pub(super) async fn put_leases(
        &mut self,
        keys: Vec<(Bytes, LeaseId)>,
    ) -> Result<usize, WriteError> {
        let mut attacher = LeaseAttacher::new(keys);
        self.put_again(&mut attacher, Events::Shown).await?;
        Ok(attacher.missing.len())
    }

    /// Detaches the keys from their leases. Returns the number of keys that have already expired.
    pub(super) async fn detach_keys(&mut self) -> Result<usize, WriteError> {
        let keys = rounds(&self.state, &self.scope).into_iter().flatten();
        self.put_leases(keys.map(|(key, _)| (key, LeaseId(0))).collect()).await
    }
}

impl<S: Standby + Leases> Promoting<S> {
    /// Ensures that each of the primary's shared keys exists and is not owned by another stream.
    /// The promotion deletes the private copies, so nothing could restore a key later. Keys that
    /// clients wrote in the standby are left unchanged.
    pub(super) async fn reclaim_keys(&mut self) -> Result<(), WriteError> {
        if !self.scope.is_shared() {
            return Ok(());
        }
        let landmarks = key_diff::landmarks(&self.scope, &self.state);
        let mut wait = RetryTimer::new(RETRY_FOR);
        loop {
            let keys = self.retry(async |this| this.standby().reclaim(&landmarks).await).await?;
            if keys.is_empty() {
                return Ok(());
            }
            self.put_leases(keys.into_iter().map(|key| (key, LeaseId(0))).collect()).await?;
            let why = Failure::NotApplied("other clients keep changing these keys".into());
            if !wait.wait_for_retry("the shared keys", &why).await {
                return Err(WriteError::Refused(why));
            }
        }
    }

    /// Grants each of the primary's leases with its original id and TTL, unless it already exists.
    pub async fn grant_leases(&mut self) -> Result<usize, WriteError> {
        let wanted = moved_leases(&self.state);
        // Grants have no guard, so first verify that no other process has taken over the promotion.
        self.writer.check_fence().await?;
        let lease_keeper = self.lease_keeper.clone();
        let is_first = self.record.step < PromotionStep::Granted;
        self.retry(async |this| {
            let others = lease_keeper.grant(this.standby(), &wanted).await?;
            if is_first { this.revoke_obsolete_leases(others).await } else { Ok(()) }
        })
        .await?;
        if is_first {
            self.write_step(PromotionStep::Granted, Vec::new()).await?;
        }
        Ok(wanted.len())
    }

    /// Revokes leases that have no keys and do not exist on the primary: they ended there after
    /// they were granted in the standby.
    async fn revoke_obsolete_leases(
        &mut self,
        others: impl IntoIterator<Item = LeaseId>,
    ) -> Result<(), Failure> {
        if !self.scope.is_whole() {
            return Ok(());
        }
        let command = LeaseSignal::Promoting.lease(&self.stream);
        let own_leases = [lock_lease_id(&self.stream), unfreeze_lease_id(&self.stream), command];
        let others: Vec<LeaseId> =
            others.into_iter().filter(|lease| !own_leases.contains(lease)).collect();
        self.standby().revoke_without_keys(others).await
    }

    /// Attaches keys to their leases, keeping their values. An expired lease is granted again.
    pub async fn attach_keys(&mut self) -> Result<(), WriteError> {
        self.reclaim_keys().await?;
        // No key is attached yet, so none was lost.
        self.lease_keeper.take_renewed_late();
        let mut wait = RetryTimer::new(RETRY_FOR);
        let mut attacher = LeaseAttacher::in_rounds(self.unattached().await?);
        loop {
            let written = self.put_again(&mut attacher, Events::Shown).await;
            if let Err(WriteError::Refused(gone @ Failure::LeaseNotFound(_))) = &written
                && wait.wait_for_retry("an expired lease to be granted again", gone).await
            {
                self.grant_leases().await?;
                // Keys that were already attached have expired with the lease.
                attacher = LeaseAttacher::in_rounds(rounds(&self.state, &self.scope));
                continue;
            }
            break written?;
        }
        self.missing = attacher.missing.into_iter().collect();
        self.write_step(PromotionStep::Attached, Vec::new()).await
    }

    /// Leaves out the keys that an earlier command has attached, unless clients may have seen that
    /// revision since. Each put stores the value again, so repeating them could fill the standby.
    async fn unattached(&mut self) -> Result<Vec<Round>, WriteError> {
        let mut rounds = rounds(&self.state, &self.scope);
        // Attaching a shared key also takes it over from other streams.
        if self.is_resumed && !self.scope.is_shared() {
            let names = Vec::from_iter(rounds.iter().flatten().map(|(key, _)| key.clone()));
            let seen = self.seen;
            let reading = self.retry(async |this| {
                let mut attached = BTreeMap::new();
                let note = |kv: KeyValue, revisions: KeyRevisions| {
                    attached.extend((revisions.modified.0 > seen).then_some((kv.key, kv.lease)));
                };
                this.standby().read_each(names.clone(), note).await?;
                Ok(attached)
            });
            let attached = reading.await?;
            for round in &mut rounds {
                round.retain(|(key, lease)| attached.get(key) != Some(lease));
            }
        }
        Ok(rounds)
    }

    /// Those of these keys that exist.
    pub(super) async fn read_by_name(
        &mut self,
        keys: &[Bytes],
    ) -> Result<BTreeMap<Bytes, KeyValue>, WriteError> {
        self.retry(async |this| {
            let mut found = BTreeMap::new();
            let note = |kv: KeyValue, _| found.extend([(kv.key.clone(), kv)]);
            this.standby().read_each(keys.to_vec(), note).await?;
            Ok(found)
        })
        .await
    }

    /// Renews the leases with a third of their TTL elapsed, so that clients have enough time to
    /// resume their keepalives.
    pub async fn renew_leases(&mut self) -> Result<(), WriteError> {
        let lease_keeper = self.lease_keeper.clone();
        self.retry(async |this| lease_keeper.renew(this.standby()).await).await?;
        // Once the standby is open, a client may have deleted a key.
        if self.record.is_open() { Ok(()) } else { self.find_lost_keys().await }
    }

    /// Looks up the keys of the leases that were renewed too late.
    async fn find_lost_keys(&mut self) -> Result<(), WriteError> {
        let keys: Vec<Bytes> = self
            .lease_keeper
            .take_renewed_late()
            .into_iter()
            .flat_map(|lease| self.keys_of(lease))
            .collect();
        let found = self.read_by_name(&keys).await?;
        let lost = keys.into_iter().filter(|key| !found.contains_key(key));
        self.missing.extend(lost);
        Ok(())
    }
}
