//! The manual's procedures that are too slow for `tests/program/manual_steps`, run in the same way.

use anyhow::Result;
use etcd_syncer_harness::manual::Scenario;

#[tokio::test]
async fn rotate_ca() -> Result<()> {
    Scenario::read("soak", "rotate_ca")?.follow().await
}

#[tokio::test]
async fn replace_standby_member() -> Result<()> {
    Scenario::read("soak", "replace_standby_member")?.follow().await
}
