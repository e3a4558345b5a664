//! Tests that padding does not make a slow standby exceed the request timeout.

use anyhow::{Result, ensure};
use bytes::Bytes;
use etcd_syncer_harness::{Cluster, Link, Version, standby};
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_replica::standby::Standby as _;

#[tokio::test]
async fn a_standby_that_accepts_a_hundred_writes_per_second_is_padded() -> Result<()> {
    const REVISION: i64 = 800;
    let cluster = Cluster::builder(Version::V3_6).start().await?;
    // A request contains the key twice: in its comparison and in its put.
    let key = Bytes::from(vec![b'p'; 450]);
    let link = Link::slow(&cluster.endpoints(), 100_000).await?;
    let mut standby = standby(vec![link.url.clone()], AuthSession::new(None));
    let reached = standby.raise_revision(&key, None, REVISION).await?;
    ensure!(reached == REVISION, "revision {reached}");
    Ok(())
}
