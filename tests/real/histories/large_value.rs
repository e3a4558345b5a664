//! Tests values that exceed a gRPC client's default message size limit.

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::{Client, Compare, CompareOp, Txn, TxnOp};

use crate::harness::{Cluster, Version, attach, eventually, wait_same};

const SOON: Duration = Duration::from_secs(60);
const VALUE_BYTES: usize = 9 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_value_is_compared_by_order() -> Result<()> {
    let large = ["--max-request-bytes=20000000"];
    let cluster = || Cluster::builder(Version::V3_6).extra_args(large);
    let (primary, standby) = tokio::try_join!(cluster().start(), cluster().start())?;
    let _syncer = attach(&primary, &standby, &[]).await?;
    let mut kv = primary.client().await?.kv_client();
    kv.put("large", vec![b'm'; VALUE_BYTES], None).await?;
    for (bound, is_greater) in [("a", true), ("z", false)] {
        let greater = Compare::value("large", CompareOp::Greater, bound);
        let txn = Txn::new()
            .when([greater])
            .and_then([TxnOp::put(format!("{bound}/greater"), "", None)])
            .or_else([TxnOp::put(format!("{bound}/less"), "", None)]);
        ensure!(kv.txn(txn).await?.succeeded() == is_greater);
    }
    wait_same(&primary, &standby, SOON).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_above_64_mib_reaches_the_standby() -> Result<()> {
    let large = ["--max-request-bytes=100000000"];
    let cluster = || Cluster::builder(Version::V3_6).extra_args(large);
    let (primary, standby) = tokio::try_join!(cluster().start(), cluster().start())?;
    // The entry also exceeds the receive buffer.
    let options = ["--standby-timeout=30s", "--receive-bytes-max=33554432"];
    let syncer = attach(&primary, &standby, &options).await?;
    let installed = syncer.installations()?;
    // This client does not have the harness's timeout.
    let mut kv = Client::connect(primary.client_endpoints(), None).await?;
    let value = vec![b'm'; 65 << 20];
    kv.put("large", value.clone(), None).await?;
    let reader = Client::connect(standby.client_endpoints(), None).await?;
    let mut reader = reader.kv_client().max_decoding_message_size(usize::MAX);
    eventually("the standby has the value", SOON, async || {
        let found = reader.get("large", None).await?;
        ensure!(found.kvs().iter().any(|found| found.value() == value));
        Ok(())
    })
    .await?;
    ensure!(
        syncer.installations()? == installed,
        "it came by a snapshot"
    );
    Ok(())
}
