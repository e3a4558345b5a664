//! The writes that prepare a cluster without a stream for clients: padding, and putting keys again.
//! With the peer port, they go in bulk, and also behind a freeze.

use bytes::Bytes;
use etcd_client::proto::PbTxnResponse;
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::pb::etcdpb::TxnRequest;
use prost::Message as _;

use super::EtcdStandby;
use crate::standby::{Failure, GROUP_BYTES_MAX, GROUP_LEN_MAX, Standby as _, request};

/// Within etcd's default `--max-txn-ops`, which also counts the nested operations.
const PUTS_AT_ONCE: usize = 100;
/// Below the 5,000 unapplied entries at which etcd rejects requests.
const PROPOSAL_LEN_MAX: usize = 4 * GROUP_LEN_MAX;

/// Each method is one attempt, and can be repeated.
pub struct ChosenSite {
    pub site: EtcdStandby,
    pub padding_key: Bytes,
    /// The member ids of the freezes that stay raised. Not empty only with a working peer port.
    pub frozen_by: Vec<MemberId>,
}

impl ChosenSite {
    /// Raises the revision to `to`, and returns the one reached.
    pub async fn pad(&mut self, to: i64) -> Result<i64, Failure> {
        if self.frozen_by.is_empty() {
            return self.site.raise_revision(&self.padding_key, None, to).await;
        }
        let padding = request::padding(&self.padding_key, None, to);
        loop {
            let now = self.site.cluster.read_header().await?.revision;
            let Ok(missing @ 1..) = usize::try_from(to - now) else {
                return Ok(now);
            };
            // The confirmation is one more revision.
            self.propose(vec![padding.clone(); missing.min(PROPOSAL_LEN_MAX) - 1]).await?;
        }
    }

    /// Puts each key again that still has its mod revision and no lease. Each round follows the
    /// previous one.
    pub async fn put_again(&mut self, rounds: &[Vec<(Bytes, i64)>]) -> Result<(), Failure> {
        let parts = rounds.iter().flat_map(|round| round.chunks(PUTS_AT_ONCE));
        let mut txns = parts.map(request::puts_if_unchanged).peekable();
        if self.frozen_by.is_empty() && !self.site.can_propose(0).await {
            for txn in txns {
                self.site.cluster.send::<_, PbTxnResponse>(request::TXN, &txn).await?;
            }
            return Ok(());
        }
        while txns.peek().is_some() {
            let mut group = Vec::new();
            let mut bytes = 0;
            while bytes < GROUP_BYTES_MAX
                && group.len() < PROPOSAL_LEN_MAX
                && let Some(txn) = txns.next()
            {
                bytes += txn.encoded_len();
                group.push(txn);
            }
            self.propose(group).await?;
        }
        Ok(())
    }

    /// Entries are applied in order, so a random value in the last one confirms them all.
    async fn propose(&mut self, mut txns: Vec<TxnRequest>) -> Result<(), Failure> {
        let EtcdStandby { cluster, ordered, .. } = &self.site;
        let port =
            ordered.port().ok_or_else(|| Failure::Refused("no peer port is known".into()))?;
        let nonce = Bytes::from(fastrand::u64(..).to_string());
        txns.push(request::put(&self.padding_key, &nonce));
        port.propose_behind_freeze(cluster, txns, &self.frozen_by).await?;
        match cluster.read(&self.padding_key).await? {
            Some(stored) if stored.value == nonce => Ok(()),
            Some(_) | None => Err(Failure::NotApplied("a proposal was not applied".into())),
        }
    }
}
