//! Fills a cluster with many keys quickly.

use anyhow::Result;
use etcd_client::{PutOptions, Txn, TxnOp};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::Cluster;

/// Within etcd's default limits for a transaction, with values of up to 8 KB.
const KEYS_PER_TXN: u64 = 125;
const CONCURRENT_TXNS: usize = 8;

/// Puts `count` keys under `k/`, in no order. `describe` gives each key's value size and lease.
pub async fn fill(
    cluster: &Cluster,
    count: u64,
    describe: impl Fn(u64) -> (usize, i64),
) -> Result<()> {
    let client = cluster.client().await?;
    let txns = (0..count.div_ceil(KEYS_PER_TXN)).map(|txn| {
        let numbers = txn * KEYS_PER_TXN..count.min((txn + 1) * KEYS_PER_TXN);
        let puts = numbers.map(|number| {
            let (bytes, lease) = describe(number);
            let key = format!("k/{:08x}", number * 2_654_435_761 % (1 << 32));
            let options = PutOptions::new().with_lease(lease);
            TxnOp::put(key, vec![b'v'; bytes], Some(options))
        });
        let mut kv = client.kv_client();
        let txn = Txn::new().and_then(Vec::from_iter(puts));
        async move { kv.txn(txn).await.map(drop) }
    });
    let written = stream::iter(txns).buffer_unordered(CONCURRENT_TXNS);
    Ok(written.try_collect().await?)
}
