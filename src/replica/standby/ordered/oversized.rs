//! Proposes a transaction that exceeds the standby's `--max-request-bytes`. A request that the
//! primary has accepted can do so, because the checkpoint and the ledger's record come on top.
//!
//! Only the client API enforces that limit. Raft and the WAL take larger entries.

use std::time::Duration;

use bytes::Bytes;
use etcd_client::proto::PbTxnResponse;
use etcd_syncer_base::etcd::pb::etcdpb::TxnRequest;
use etcd_syncer_base::text::{Message, ToMessage as _};
use etcd_syncer_net::client::Cluster;
use prost::Message as _;

use super::fallback::PeerPort;
use super::leader::LeaderError;
use super::proposal::{Proposal, REQUEST_IDS};
use super::validation::is_valid;
use crate::standby::Failure;
use crate::standby::request::{self, TXN};

/// The largest transaction that is proposed. Some patches of etcd 3.4 cannot read a WAL record of
/// 10 MiB, so a member with such an entry would not restart.
pub const OVERSIZED_BYTES_MAX: usize = 8 << 20;
/// Enough to send that much over a slow link.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The outcome of an attempt to propose an oversized transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OversizedProposal {
    /// The standby has processed the proposal. The checkpoint shows whether it was applied.
    Processed,
    /// The peer port has failed. The proposal may still be applied.
    Failed(Message),
    /// Ordered writes are not configured, or the transaction is too large for them too.
    Impossible,
}

impl PeerPort {
    /// True if a transaction of this size could be proposed now.
    pub(in crate::standby) async fn can_propose(&self, cluster: &Cluster, bytes: usize) -> bool {
        bytes <= OVERSIZED_BYTES_MAX && self.connect(cluster).await.is_ok()
    }

    /// # Errors
    /// If the standby's client API fails, as it would for any other write.
    pub(in crate::standby) async fn propose_oversized(
        &self,
        cluster: &Cluster,
        txn: TxnRequest,
        checkpoint_key: &Bytes,
    ) -> Result<OversizedProposal, Failure> {
        if txn.encoded_len() > OVERSIZED_BYTES_MAX || !is_valid(&txn) {
            return Ok(OversizedProposal::Impossible);
        }
        match self.propose_alone(cluster, txn).await {
            Ok(()) => {}
            Err(LeaderError::Status(failure)) => return Err(failure),
            Err(error) => return Ok(OversizedProposal::Failed(error.to_message())),
        }
        // This entry follows the proposal in the log, and fails for the same reasons.
        let barrier = request::unexecuted_put(checkpoint_key);
        cluster.send::<_, PbTxnResponse>(TXN, &barrier).await?;
        Ok(OversizedProposal::Processed)
    }

    async fn propose_alone(&self, cluster: &Cluster, txn: TxnRequest) -> Result<(), LeaderError> {
        let mut leader = self.connect(cluster).await?;
        let mut proposal = Proposal::new(leader.id, &leader.login, fastrand::u64(..REQUEST_IDS));
        proposal.push(txn);
        match proposal.take() {
            Some(message) => leader.propose(message, TIMEOUT).await,
            None => Ok(()),
        }
    }
}
