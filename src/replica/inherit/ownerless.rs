//! Lists the keys without an owner in a shared stream's scope, for the instance, `check` and
//! `adopt-keys` alike, and stores an operator's decision about them. IO.

use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use etcd_syncer_base::text::message;
use etcd_syncer_model::ledger::{KeyDecision, OwnershipRecord};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{Cluster, Failure};
use futures_util::future::BoxFuture;

use super::absent_streams::{Absence, AbsentStream, absent_streams};
use super::past_moves::{Evidence, evidence};
use super::unclaimed::{UnclaimedKey, keys_of_stopped_stream, unclaimed_keys};
use crate::standby::EtcdStandby;
use crate::standby::shared::{KeySample, OwnerlessSample};

pub struct OwnerlessKeys {
    pub(super) record: OwnershipRecord,
    /// The mod revision of `record`, or 0 if no key has ever been in doubt.
    recorded_at: i64,
    /// Keys that an application may have written, or a stream whose record is gone.
    pub unrecorded: Vec<UnclaimedKey>,
    /// The streams that own keys, and have no running instance for them.
    pub stopped: Vec<StoppedStream>,
    /// The streams whose records were deleted since the stream last looked.
    pub(super) ended: Vec<AbsentStream>,
    pub(super) evidence: Vec<Evidence>,
}

pub struct StoppedStream {
    pub name: String,
    pub keys: Vec<UnclaimedKey>,
    /// An operator has given the keys to the stream.
    pub(super) is_replaced: bool,
    marked_at: i64,
}

impl OwnerlessKeys {
    pub fn read<'a>(
        standby: &'a mut EtcdStandby,
        stream: &'a str,
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<Self, Failure>> {
        Box::pin(async move {
            let stored = standby.cluster().read(&reserved::ownership_key(stream)).await?;
            let recorded_at = stored.as_ref().map_or(0, |stored| stored.mod_revision);
            let record = match stored {
                Some(stored) => decode_record(stream, &stored.value)?,
                None => OwnershipRecord::Settled,
            };
            let evidence = evidence(standby, stream, scope, record).await?;
            let cluster = standby.cluster();
            let mut unrecorded = match record.until() {
                Some(until) => unclaimed_keys(cluster, stream, scope, until).await?,
                None => Vec::new(),
            };
            unrecorded.retain(|key| !evidence.iter().any(|past| past.proves_foreign(key)));
            let mut stopped = Vec::new();
            let mut ended = Vec::new();
            for absent in absent_streams(cluster, stream, scope).await? {
                if absent.absence == Absence::Ended {
                    ended.push(absent);
                    continue;
                }
                let AbsentStream { name, marked_at, absence } = absent;
                let keys = keys_of_stopped_stream(cluster, stream, scope, &name).await?;
                let is_replaced = absence == Absence::Replaced;
                if is_replaced || !keys.is_empty() {
                    stopped.push(StoppedStream { name, keys, is_replaced, marked_at });
                }
            }
            Ok(Self { record, recorded_at, unrecorded, stopped, ended, evidence })
        })
    }

    pub fn count(&self) -> usize {
        self.unrecorded.len() + self.stopped.iter().map(|stream| stream.keys.len()).sum::<usize>()
    }

    /// True until an instance has established which keys are without an owner.
    pub fn is_incomplete(&self) -> bool {
        matches!(self.record, OwnershipRecord::Inheriting { .. }) || !self.ended.is_empty()
    }

    /// True until an instance has carried out an operator's decision.
    pub fn is_adopting(&self) -> bool {
        matches!(self.record, OwnershipRecord::Adopting { .. })
            || self.stopped.iter().any(|stream| stream.is_replaced)
    }

    /// True if the stream's next claim has something to write.
    pub fn needs_claim(&self) -> bool {
        let has_open_record = self.record != OwnershipRecord::Settled;
        self.is_incomplete() || self.is_adopting() || has_open_record && self.unrecorded.is_empty()
    }

    /// The keys that the status names first.
    pub fn sample(&self) -> OwnerlessSample {
        let stopped = self.stopped.first();
        let keys = stopped.map_or(&self.unrecorded, |stream| &stream.keys);
        OwnerlessSample {
            keys: KeySample::of(keys.iter().map(|found| &found.key)),
            stopped_stream: stopped.map(|stream| stream.name.clone()),
        }
    }

    /// False if a record has changed, or a stopped stream has run, since these keys were listed.
    pub async fn decide(
        &self,
        cluster: &Cluster,
        stream: &str,
        decision: KeyDecision,
    ) -> Result<bool, Failure> {
        if let OwnershipRecord::Undecided { until } = self.record {
            let record = match decision {
                KeyDecision::Adopting => OwnershipRecord::Adopting { until },
                KeyDecision::Settled => OwnershipRecord::Settled,
            };
            let key = reserved::ownership_key(stream);
            let unchanged = Compare::mod_revision(key.clone(), CompareOp::Equal, self.recorded_at);
            let put = TxnOp::put(key, record.encode(), None);
            if !cluster.txn(&Txn::new().when([unchanged]).and_then([put])).await?.succeeded() {
                return Ok(false);
            }
        }
        for other in &self.stopped {
            let mark = reserved::shared_mark_key(&other.name);
            let has_not_run = Compare::mod_revision(mark, CompareOp::Equal, other.marked_at);
            let put =
                TxnOp::put(reserved::decision_key(stream, &other.name), decision.encode(), None);
            if !cluster.txn(&Txn::new().when([has_not_run]).and_then([put])).await?.succeeded() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn decode_record(stream: &str, value: &[u8]) -> Result<OwnershipRecord, Failure> {
    OwnershipRecord::decode(value).ok_or_else(|| {
        Failure::Refused(message![
            "cannot read the ownership record of stream {stream:?}",
            hint = "use the etcd-syncer version that wrote it"
        ])
    })
}
