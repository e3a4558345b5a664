//! Writes to a cluster that stays frozen for its clients. One proposal clears the alarms, carries
//! the transactions, and raises the alarms again, so that no other request comes in between.

use std::time::Duration;

use etcd_client::{AlarmAction, AlarmType};
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::pb::etcdpb::TxnRequest;
use etcd_syncer_base::text::ToMessage as _;
use etcd_syncer_net::client::Cluster;

use super::fallback::PeerPort;
use super::leader::LeaderError;
use super::proposal::{Proposal, REQUEST_IDS};
use crate::standby::Failure;

const TIMEOUT: Duration = Duration::from_secs(10);

impl PeerPort {
    /// Proposes `txns`. `frozen_by` has the member ids of the cluster's freezes, if any. Only a
    /// read tells whether the proposal was applied.
    pub(in crate::standby) async fn propose_behind_freeze(
        &self,
        cluster: &Cluster,
        txns: Vec<TxnRequest>,
        frozen_by: &[MemberId],
    ) -> Result<(), Failure> {
        let not_applied = |error: LeaderError| Failure::NotApplied(error.to_message());
        let mut leader = self.connect(cluster).await.map_err(not_applied)?;
        let mut proposal = Proposal::new(leader.id, &leader.login, fastrand::u64(..REQUEST_IDS));
        for member in frozen_by {
            proposal.push_alarm(AlarmAction::Deactivate, *member, AlarmType::Corrupt);
            proposal.push_alarm(AlarmAction::Deactivate, *member, AlarmType::Nospace);
        }
        for txn in txns {
            proposal.push(txn);
        }
        for member in frozen_by {
            proposal.push_alarm(AlarmAction::Activate, *member, AlarmType::Nospace);
            proposal.push_alarm(AlarmAction::Activate, *member, AlarmType::Corrupt);
        }
        if let Some(message) = proposal.take() {
            leader.propose(message, TIMEOUT).await.map_err(not_applied)?;
        }
        // This request follows the proposal in the log.
        cluster.try_alarms().await.map(drop)
    }
}
