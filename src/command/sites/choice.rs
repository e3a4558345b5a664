//! Records in a cluster that the operator has chosen it as the primary, and ends that claim.
//!
//! Each write is conditional on the key `open`, which every later move changes or deletes. A
//! delayed request therefore does no harm.

use etcd_client::{Compare, CompareOp, DeleteOptions, Txn, TxnOp};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::ledger::checkpoint::Promotion;
use etcd_syncer_model::pipeline::freeze::GuardPolicy;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_roles::{End, Survey};

/// A choice of one site, valid while its records stay as the survey has found them.
pub struct Choice<'a> {
    pub survey: &'a Survey,
    pub chosen: End,
    pub time: u64,
    pub policy: GuardPolicy,
    /// False to replace the site's record by one that says nothing about the other site's data.
    pub keeps_promotion: bool,
}

impl Choice<'_> {
    pub async fn write(&self, cluster: &Cluster) -> Result<(), Fatal> {
        let name = &self.survey[self.chosen].name;
        let written = self.try_write(cluster).await;
        if written.map_err(|failure| cluster.fatal("record the roles in", &failure))? {
            return Ok(());
        }
        Err(fatal![
            Cause::ConcurrentMove,
            "another command has changed the records of {name}",
            hint = "check the status"
        ])
    }

    async fn try_write(&self, cluster: &Cluster) -> Result<bool, Failure> {
        let stream = &self.survey.stream;
        let surveyed_revision = self.survey.state(self.chosen).map_or(0, |state| state.revision);
        let unchanged = [reserved::checkpoint_key(stream), reserved::open_key(stream)]
            .map(|key| Compare::mod_revision(key, CompareOp::Less, surveyed_revision + 1));
        let time = self.time.to_string();
        let mut writes = vec![
            TxnOp::put(reserved::open_key(stream), &*time, None),
            TxnOp::put(reserved::guard_key(stream), self.policy.encode(), None),
        ];
        if self.survey.topology.is_pair() {
            writes.push(TxnOp::put(
                reserved::site_key(stream),
                &*self.survey[self.chosen].name,
                None,
            ));
        }
        if !self.keeps_promotion {
            let replaced = self.survey.state(self.chosen.other()).map(|state| state.cluster);
            let digest_key = std::array::from_fn(|_| fastrand::u8(..));
            let record = Promotion::as_is(replaced.unwrap_or_default(), digest_key, self.time);
            let ledger = reserved::ledger(stream).start().clone();
            writes.push(TxnOp::delete(ledger, Some(DeleteOptions::new().with_prefix())));
            writes.push(TxnOp::put(reserved::checkpoint_key(stream), record.encode(), None));
        }
        if cluster.txn(&Txn::new().when(unchanged).and_then(writes)).await?.succeeded() {
            return Ok(true);
        }
        // An earlier attempt may have succeeded without a response.
        let open = cluster.read(&reserved::open_key(stream)).await?;
        Ok(open.is_some_and(|open| open.value == time))
    }
}

/// Tells a site the time of the other site's choice. This only orders later choices, so it needs
/// no condition.
pub async fn note_other_choice(cluster: &Cluster, stream: &str, time: u64) -> Result<(), Failure> {
    let put = TxnOp::put(reserved::other_open_key(stream), time.to_string(), None);
    cluster.txn(&Txn::new().and_then([put])).await.map(drop)
}

/// Ends the claim of the choice at `time` to have replaced the other site.
pub async fn release_guard(cluster: &Cluster, stream: &str, time: u64) -> Result<(), Failure> {
    let is_same_claim = [
        Compare::value(reserved::open_key(stream), CompareOp::Equal, time.to_string()),
        Compare::version(reserved::guard_key(stream), CompareOp::Greater, 0),
    ];
    let delete = TxnOp::delete(reserved::guard_key(stream), None);
    cluster.txn(&Txn::new().when(is_same_claim).and_then([delete])).await.map(drop)
}
