//! Tests values that exceed a gRPC client's default message size limit.

use anyhow::{Result, ensure};
use etcd_client::{Client, Compare, CompareOp, Txn, TxnOp};
use etcd_syncer_harness::{Cluster, PATIENCE, Pair, Version, eventually};

const VALUE_BYTES: usize = 9 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_value_is_compared_by_order() -> Result<()> {
    let large = ["--max-request-bytes=20000000"];
    let cluster = || Cluster::builder(Version::V3_6).extra_args(large);
    let pair = Pair::start(cluster(), cluster()).await?;
    let mut kv = pair.primary.client().await?.kv_client();
    kv.put("large", vec![b'm'; VALUE_BYTES], None).await?;
    for (bound, is_greater) in [("a", true), ("z", false)] {
        let greater = Compare::value("large", CompareOp::Greater, bound);
        let txn = Txn::new()
            .when([greater])
            .and_then([TxnOp::put(format!("{bound}/greater"), "", None)])
            .or_else([TxnOp::put(format!("{bound}/less"), "", None)]);
        ensure!(kv.txn(txn).await?.succeeded() == is_greater);
    }
    pair.wait_same().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_above_64_mib_reaches_the_standby() -> Result<()> {
    let large = ["--max-request-bytes=100000000"];
    let cluster = || Cluster::builder(Version::V3_6).extra_args(large);
    // The entry also exceeds the receive buffer.
    let options = ["--standby-timeout=30s", "--receive-bytes-max=33554432"];
    let pair = Pair::builder(cluster(), cluster()).args(options).start().await?;
    let installed = pair.syncer.installations()?;
    // This client does not have the harness's timeout.
    let mut kv = Client::connect(pair.primary.client_endpoints(), None).await?;
    let value = vec![b'm'; 65 << 20];
    // On a slow machine, etcd gives up responding after 7 s, and applies the entry nevertheless.
    if let Err(error) = kv.put("large", value.clone(), None).await {
        ensure!(error.to_string().contains("request timed out"), error);
    }
    let reader = Client::connect(pair.standby.client_endpoints(), None).await?;
    let mut reader = reader.kv_client().max_decoding_message_size(usize::MAX);
    eventually("the standby has the value", PATIENCE, async || {
        let found = reader.get("large", None).await?;
        ensure!(found.kvs().iter().any(|found| found.value() == value));
        Ok(())
    })
    .await?;
    ensure!(pair.syncer.installations()? == installed, "the value arrived in a snapshot");
    Ok(())
}
