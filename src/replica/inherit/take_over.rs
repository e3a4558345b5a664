//! Takes over the keys that a move or an operator has given to a shared stream, and advances its
//! records. Every step is safe to repeat. IO.

use bytes::Bytes;
use etcd_syncer_model::ledger::checkpoint::Phase;
use etcd_syncer_model::ledger::{KeyDecision, OwnershipRecord};
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::Failure;

use super::marks::missing_marks;
use super::ownerless::OwnerlessKeys;
use super::past_moves::{Evidence, has_past_move};
use super::unclaimed::UnclaimedKey;
use crate::standby::EtcdStandby;
use crate::standby::shared::{Adoption, OwnerlessSample};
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

enum Step {
    /// Takes over `keys`, unless another client has written them since, and then writes `records`.
    TakeOver {
        keys: Vec<UnclaimedKey>,
        adoption: Adoption,
        records: Vec<Write>,
    },
    Record(Vec<Write>),
    /// Only an operator can decide about the remaining keys, if there are any.
    Publish(OwnerlessSample),
}

impl Replica<EtcdStandby> {
    /// Call this after each claim. Publishes the keys that remain without an owner.
    ///
    /// # Cancel safety
    /// Not cancel safe.
    pub async fn inherit_keys(&mut self) -> Result<Inheritance, CommitError> {
        if !self.options.scope.is_shared() {
            return Ok(Inheritance::Nothing);
        }
        loop {
            let step = match self.read_next_step().await {
                Ok(step) => step,
                Err(failure) => {
                    self.writer.retry_or_fail(failure).await?;
                    continue;
                }
            };
            self.writer.recovered();
            match step {
                Step::TakeOver { keys, adoption, records } => {
                    self.take_over(&keys, adoption).await?;
                    self.repair(records).await?;
                    if !keys.is_empty() {
                        let keys = keys.len();
                        tracing::info!(event = "keys-inherited", keys, "took over existing keys");
                        return Ok(Inheritance::Keys);
                    }
                }
                Step::Record(records) => self.repair(records).await?,
                Step::Publish(sample) => {
                    self.status.other_writers.ownerless.send_replace(Some(sample));
                    return Ok(Inheritance::Nothing);
                }
            }
        }
    }

    /// True if keys in the stream's scope can have come with a move.
    pub async fn is_after_move(&mut self) -> Result<bool, CommitError> {
        loop {
            match has_past_move(self.writer.standby().cluster(), &self.options.scope).await {
                Ok(found) => {
                    self.writer.recovered();
                    return Ok(found);
                }
                Err(failure) => self.writer.retry_or_fail(failure).await?,
            }
        }
    }

    /// The value of the stream's [`reserved::other_tree_key`].
    pub async fn read_other_tree(&mut self) -> Result<Option<Bytes>, CommitError> {
        let key = reserved::other_tree_key(&self.options.stream);
        Ok(self.writer.read(&key).await?.map(|stored| stored.value))
    }

    async fn read_next_step(&mut self) -> Result<Step, Failure> {
        let options = &self.options;
        let standby = self.writer.standby();
        let marks = missing_marks(standby.cluster(), &options.scope).await?;
        if !marks.is_empty() {
            return Ok(Step::Record(marks));
        }
        let found = OwnerlessKeys::read(standby, &options.stream, &options.scope).await?;
        let revision = standby.cluster().read_header().await?.revision;
        Ok(next_step(found, &options.stream, revision))
    }

    /// Writes each key again with its value, which gives it the mod revision of a new private copy.
    async fn take_over(
        &mut self,
        keys: &[UnclaimedKey],
        adoption: Adoption,
    ) -> Result<(), CommitError> {
        self.standby().adopt(adoption);
        for chunk in keys.chunks(KEYS_AT_ONCE) {
            let put = |found: &UnclaimedKey| Write::put(found.key.clone(), found.value.clone());
            self.checkpoint.phase = Phase::BY_CONTENT;
            self.repair(chunk.iter().map(put).collect()).await?;
        }
        self.standby().adopt(Adoption::Never);
        Ok(())
    }
}

/// `revision` is the cluster's current one.
fn next_step(found: OwnerlessKeys, stream: &str, revision: i64) -> Step {
    let sample = found.sample();
    let OwnerlessKeys { record, mut unrecorded, stopped, ended, evidence, .. } = found;
    let advance = |to: OwnershipRecord| Write::put(reserved::ownership_key(stream), to.encode());
    let settle = |other: &str| {
        Write::put(reserved::decision_key(stream, other), KeyDecision::Settled.encode())
    };
    match record {
        OwnershipRecord::Inheriting { until } => {
            unrecorded.retain(|key| evidence.iter().any(|past| past.proves_owned(key)));
            let mut records = vec![advance(OwnershipRecord::Undecided { until })];
            records.extend(evidence.iter().map(|past| past.mark_as_used(stream)));
            if evidence.iter().any(Evidence::had_other_tree) {
                let key = reserved::other_tree_key(stream);
                records.push(Write::put(key, reserved::OTHER_TREE_BEFORE_MOVE));
            }
            // A rejoin has ended those streams, and has overwritten their keys.
            let overwritten = ended
                .iter()
                .filter(|other| evidence.iter().any(|past| past.is_after(other.marked_at)));
            records.extend(overwritten.map(|other| settle(&other.name)));
            Step::TakeOver { keys: unrecorded, adoption: Adoption::Unchanged { until }, records }
        }
        OwnershipRecord::Adopting { until } => Step::TakeOver {
            keys: unrecorded,
            adoption: Adoption::Unchanged { until },
            records: vec![advance(OwnershipRecord::Settled)],
        },
        _ if !ended.is_empty() => {
            let mut records = Vec::from_iter(ended.iter().map(|other| settle(&other.name)));
            records.push(advance(OwnershipRecord::Undecided { until: revision }));
            Step::Record(records)
        }
        OwnershipRecord::Undecided { .. } if unrecorded.is_empty() => {
            Step::Record(vec![advance(OwnershipRecord::Settled)])
        }
        OwnershipRecord::Undecided { .. } | OwnershipRecord::Settled => {
            match stopped.into_iter().find(|other| other.is_replaced) {
                Some(other) => Step::TakeOver {
                    records: vec![settle(&other.name)],
                    keys: other.keys,
                    adoption: Adoption::FromStoppedStreams,
                },
                None => Step::Publish(sample),
            }
        }
    }
}
