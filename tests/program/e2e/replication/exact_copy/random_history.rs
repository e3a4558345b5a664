//! Writes a seeded random history: hot and recreated keys, transactions, leases and compactions.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use etcd_client::{Client, DeleteOptions, PutOptions, Txn, TxnOp};

pub(super) struct RandomHistory {
    random: fastrand::Rng,
    pub(super) client: Client,
    leases: Vec<i64>,
    compacted: i64,
    pub(super) revision: i64,
}

impl RandomHistory {
    /// The cluster's first two revisions create keys that are never deleted. One of them is never
    /// written again.
    pub(super) async fn start(mut client: Client, seed: u64) -> Result<Self> {
        client.put("oldest", "2", None).await?;
        client.put("hot/0", "3", None).await?;
        let random = fastrand::Rng::with_seed(seed);
        Ok(Self { random, client, leases: Vec::new(), compacted: 0, revision: 3 })
    }

    /// Adds at least this many revisions.
    pub(super) async fn write(&mut self, revisions: i64) -> Result<()> {
        let end = self.revision + revisions;
        while self.revision < end {
            match self.random.u8(..100) {
                0 => self.leases.push(self.client.lease_grant(3_600, None).await?.id()),
                1 if self.leases.len() > 3 => {
                    let lease = self.leases.swap_remove(self.random.usize(..self.leases.len()));
                    self.client.lease_revoke(lease).await?;
                }
                2 => {
                    let prefix = format!("dir/{}/", self.random.u8(..8));
                    self.client.delete(prefix, Some(DeleteOptions::new().with_prefix())).await?;
                }
                _ => self.transact().await?,
            }
        }
        Ok(())
    }

    /// Compacts at the latest revision, or up to this many revisions before it.
    pub(super) async fn compact(&mut self, history_max: i64) -> Result<()> {
        self.compacted = (self.revision - self.random.i64(0..=history_max)).max(self.compacted + 1);
        self.client.compact(self.compacted, None).await?;
        Ok(())
    }

    async fn transact(&mut self) -> Result<()> {
        let count = [1, 1, 1, 2, 6][self.random.usize(..5)];
        let keys = BTreeSet::from_iter((0..count).map(|_| self.key()));
        let ops = Vec::from_iter(keys.into_iter().map(|key| self.operation(key)));
        let response = self.client.txn(Txn::new().and_then(ops)).await?;
        self.revision = response.header().context("no header")?.revision();
        Ok(())
    }

    fn key(&mut self) -> String {
        match self.random.u8(..4) {
            0 => format!("hot/{}", self.random.u8(..3)),
            1 => format!("once/{}", self.random.u32(..)),
            _ => format!("dir/{}/{}", self.random.u8(..8), self.random.u8(..12)),
        }
    }

    fn operation(&mut self, key: String) -> TxnOp {
        if key.starts_with("dir/") && self.random.u8(..5) == 0 {
            return TxnOp::delete(key, None);
        }
        let may_expire = !key.starts_with("hot/") && self.random.bool();
        let lease = self.random.choice(&self.leases).filter(|_| may_expire);
        let options = lease.map(|lease| PutOptions::new().with_lease(*lease));
        // Few values, so that a key often returns to an earlier one, or to an empty one.
        TxnOp::put(key, "v".repeat(self.random.usize(..4) * 50), options)
    }
}
