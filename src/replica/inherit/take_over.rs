//! Takes over the keys that belong to a shared stream after a move, and advances its ownership
//! record. Every step is safe to repeat. IO.

use etcd_syncer_model::ledger::OwnershipRecord;
use etcd_syncer_model::ledger::checkpoint::Phase;
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::Failure;

use super::past_moves::{Evidence, evidence};
use super::unclaimed::{StoredOwnership, UnclaimedKey, unclaimed_keys};
use crate::standby::EtcdStandby;
use crate::standby::shared::{Adoption, KeySample};
use crate::{CommitError, Replica};

const KEYS_AT_ONCE: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inheritance {
    /// The stream has taken over no key, and can replicate.
    Nothing,
    /// The ledger lacks the new keys, so the standby must be claimed again. The source then
    /// compares the keys by content, and deletes those that it no longer has.
    Keys,
}

#[derive(Default)]
struct Plan {
    own: Vec<UnclaimedKey>,
    /// The revision after which none of `own` was written.
    until: i64,
    /// The keys about which an operator must decide.
    unknown: Option<KeySample>,
    /// The writes that end the step.
    records: Vec<Write>,
}

impl Replica<EtcdStandby> {
    /// Call this after each claim. Publishes the keys whose owner remains unknown.
    ///
    /// # Cancel safety
    /// Not cancel safe.
    pub async fn inherit_keys(&mut self) -> Result<Inheritance, CommitError> {
        if !self.options.scope.is_shared() {
            return Ok(Inheritance::Nothing);
        }
        let plan = loop {
            match self.plan_inheritance().await {
                Ok(plan) => break plan,
                Err(failure) => self.writer.retry_or_fail(failure).await?,
            }
        };
        self.writer.recovered();
        self.take_over(&plan.own, plan.until).await?;
        if !plan.records.is_empty() {
            self.repair(plan.records).await?;
        }
        let undecided = &self.status.other_writers.undecided;
        undecided.send_replace(plan.unknown);
        if plan.own.is_empty() {
            return Ok(Inheritance::Nothing);
        }
        tracing::info!(
            event = "keys-inherited",
            keys = plan.own.len(),
            "took over the stream's keys that came with a move"
        );
        Ok(Inheritance::Keys)
    }

    /// True if a move preceded the stream's first start in this cluster.
    pub async fn has_started_after_move(&mut self) -> Result<bool, CommitError> {
        let key = reserved::ownership_key(&self.options.stream);
        Ok(self.writer.read(&key).await?.is_some())
    }

    async fn plan_inheritance(&mut self) -> Result<Plan, Failure> {
        let options = &self.options;
        let stream = &options.stream;
        let standby = self.writer.standby();
        let stored = StoredOwnership::read(standby.cluster(), stream).await?;
        let record = stored.map_or(OwnershipRecord::Settled, |stored| stored.record);
        let (OwnershipRecord::Inheriting { until }
        | OwnershipRecord::Undecided { until }
        | OwnershipRecord::Adopting { until }) = record
        else {
            return Ok(Plan::default());
        };
        let evidence = if matches!(record, OwnershipRecord::Inheriting { .. }) {
            evidence(standby, options).await?
        } else {
            Vec::new()
        };
        let unclaimed = unclaimed_keys(standby.cluster(), stream, &options.scope, until).await?;
        let is_adopting = matches!(record, OwnershipRecord::Adopting { .. });
        let (own, others): (Vec<_>, Vec<_>) = unclaimed
            .into_iter()
            .partition(|key| is_adopting || evidence.iter().any(|past| past.proves_owned(key)));
        let is_settled = others.is_empty() || evidence.iter().any(Evidence::is_complete);
        let next = if is_settled {
            OwnershipRecord::Settled
        } else {
            OwnershipRecord::Undecided { until }
        };
        let mut records = Vec::from_iter(evidence.iter().map(|past| past.mark_as_used(stream)));
        if next != record {
            records.push(Write::put(reserved::ownership_key(stream), next.encode()));
        }
        Ok(Plan {
            own,
            until,
            unknown: (!is_settled).then(|| KeySample::of(others.iter().map(|other| &other.key))),
            records,
        })
    }

    /// Writes each key again with its value, which gives it the mod revision of a new private copy.
    async fn take_over(&mut self, keys: &[UnclaimedKey], until: i64) -> Result<(), CommitError> {
        self.standby().adopt(Adoption::Unchanged { until });
        for chunk in keys.chunks(KEYS_AT_ONCE) {
            let put = |found: &UnclaimedKey| Write::put(found.key.clone(), found.value.clone());
            self.checkpoint.phase = Phase::BY_CONTENT;
            self.repair(chunk.iter().map(put).collect()).await?;
        }
        self.standby().adopt(Adoption::Never);
        Ok(())
    }
}
