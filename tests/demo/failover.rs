//! The demo's final steps: a failover to the standby, after which a client continues with its key
//! and lease.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use etcd_client::{Compare, CompareOp, PutOptions, Txn, TxnOp};

use crate::harness::{Cluster, STREAM, command};
use crate::screen::{Screen, seconds};

const KEY: &str = "services/web/1";
const BEFORE: &str = "data centre A";
const AFTER: &str = "data centre B";
const LEASE_SECONDS: i64 = 3600;

/// A service that has registered a key under a lease.
pub(crate) struct Service {
    lease: i64,
}

impl Service {
    pub(crate) async fn register(screen: &mut Screen, primary: &Cluster) -> Result<Self> {
        let mut client = primary.client().await?;
        let lease = client.lease_grant(LEASE_SECONDS, None).await?.id();
        client
            .put(KEY, BEFORE, Some(PutOptions::new().with_lease(lease)))
            .await?;
        screen.say(format!(
            "   a service registers in the primary: {KEY} = {BEFORE:?}, lease {lease:x}"
        ));
        Ok(Self { lease })
    }

    /// Checks that the standby has the service's key and lease, and accepts its write.
    pub(crate) async fn go_on(&self, screen: &mut Screen, standby: &Cluster) -> Result<()> {
        screen.say("\n7. The service connects to the standby and goes on.");
        let (mut client, lease) = (standby.client().await?, self.lease);
        let (mut keeper, mut answers) = client.lease_keep_alive(lease).await?;
        keeper.keep_alive().await?;
        let ttl = answers.message().await?.context("renew the lease")?.ttl();
        ensure!(ttl == LEASE_SECONDS, "the lease was renewed for {ttl} s");
        screen.say(format!("   renewed lease {lease:x} for {ttl} s"));
        let swap = Txn::new()
            .when([
                Compare::value(KEY, CompareOp::Equal, BEFORE),
                Compare::lease(KEY, CompareOp::Equal, lease),
            ])
            .and_then([TxnOp::put(
                KEY,
                AFTER,
                Some(PutOptions::new().with_lease(lease)),
            )]);
        ensure!(client.txn(swap).await?.succeeded(), "{KEY} has changed");
        screen.say(format!(
            "   compared and swapped {KEY}: {BEFORE:?} -> {AFTER:?}"
        ));
        Ok(())
    }
}

pub(crate) async fn promote(
    screen: &mut Screen,
    primary: &mut Cluster,
    standby: &Cluster,
) -> Result<()> {
    screen.say("\n6. Kill every member of the primary, and promote the standby.");
    for member in 0..primary.size() {
        primary.kill(member)?;
    }
    let killed = Instant::now();
    screen.say(format!(
        "   $ etcd-syncer promote --stream={STREAM} --standby-endpoints={} --yes",
        standby.client_endpoints().join(",")
    ));
    let output = command("promote", standby, &["--yes"]).await?;
    for line in String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).lines() {
        screen.say(format!("   | {line}"));
    }
    ensure!(output.status.success(), "promote: {}", output.status);
    screen.say(format!(
        "   promoted {} after the loss",
        seconds(killed.elapsed())
    ));
    Ok(())
}
