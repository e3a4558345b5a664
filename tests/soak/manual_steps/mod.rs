//! The manual's procedures that are too slow for `tests/program/manual_steps`, run in the same way.

use std::time::Duration;

use anyhow::Result;
use etcd_syncer_harness::manual::Scenario;
use etcd_syncer_harness::{go_client, zookeeper};

#[tokio::test]
async fn rotate_ca() -> Result<()> {
    Scenario::read("soak", "rotate_ca")?.follow().await
}

#[tokio::test]
async fn replace_standby_member() -> Result<()> {
    Scenario::read("soak", "replace_standby_member")?.follow().await
}

#[tokio::test]
async fn registry_on_separate_hosts() -> Result<()> {
    // The scenario has no network.
    for name in ["3.9", "dubbo"] {
        zookeeper::jars(name)?;
    }
    let _provider = go_client::build("clients/provider").await?;
    // The operator's decision, the hold, and the leases' expiry after it.
    let pauses = Duration::from_secs(120 + 180 + 20);
    Scenario::read("soak", "registry_on_separate_hosts")?.follow_with_pauses(pauses).await
}
