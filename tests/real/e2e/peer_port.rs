//! Tests that etcd-syncer's peer port keeps serving the primary when the standby or the network
//! fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{
    Cluster, Syncer, Version, attach, attach_within, eventually, http_get, wait_phase,
    wait_same_keys_and_values,
};

const SOON: Duration = Duration::from_secs(30);

/// etcd raises the cluster version only when every member, including learners, reports the new
/// version.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_upgrade_completes_while_the_standby_is_down() -> Result<()> {
    let mut primary = Cluster::builder(Version::V3_5).start().await?;
    let mut standby = Cluster::builder(Version::V3_6).start().await?;
    let mut syncer = attach(&primary, &standby, &[]).await?;
    standby.kill(0)?;
    // Restart the instance: one that is already replicating keeps its peer port open anyway.
    syncer.respawn()?;
    wait_phase(&mut syncer, "contacting").await?;
    primary.restart_as(0, Version::V3_6).await?;
    let address = primary.client_endpoints()[0].replace("http://", "");
    eventually("the cluster runs 3.6", SOON, async || {
        let response = http_get(&address, "/version").await?;
        ensure!(
            response.body.contains(r#""etcdcluster":"3.6.0""#),
            "{response:?}"
        );
        Ok(())
    })
    .await?;
    standby.restart(0).await?;
    primary.client().await?.put("a", "b", None).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await
}

/// Proxies connections to `to`. Once `forgets` is set, drops the responses on existing connections;
/// new connections work.
async fn carry(listener: TcpListener, to: String, forgets: Arc<AtomicBool>) -> Result<()> {
    loop {
        let (member, _) = listener.accept().await?;
        let Ok(program) = TcpStream::connect(&to).await else {
            continue;
        };
        let is_new = forgets.load(Ordering::Relaxed);
        let (from_member, to_member) = member.into_split();
        let (from_program, to_program) = program.into_split();
        let never = Arc::<AtomicBool>::default();
        let back = if is_new {
            Arc::clone(&never)
        } else {
            Arc::clone(&forgets)
        };
        tokio::spawn(pump(from_member, to_program, never));
        tokio::spawn(pump(from_program, to_member, back));
    }
}

async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    is_lost: Arc<AtomicBool>,
) -> Result<()> {
    let mut bytes = vec![0; 64 << 10];
    loop {
        let count = from.read(&mut bytes).await?;
        if is_lost.load(Ordering::Relaxed) {
            if count == 0 {
                // The close is dropped as well.
                std::future::pending::<()>().await;
            }
            continue;
        }
        if count == 0 {
            return Ok(());
        }
        to.write_all(&bytes[..count]).await?;
    }
}

/// Simulates a restarted firewall, which drops what etcd-syncer sends on existing connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_that_drops_acknowledgements_is_replaced() -> Result<()> {
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let standby = Cluster::builder(Version::V3_6).start().await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let proxy = format!("http://{}", listener.local_addr()?);
    let builder = Syncer::builder(&primary, &standby)?.advertise(proxy);
    let forgets = Arc::<AtomicBool>::default();
    let to = builder.listen_url().replace("http://", "");
    tokio::spawn(carry(listener, to, Arc::clone(&forgets)));
    let (syncer, _) = attach_within(&primary, builder, SOON).await?;
    primary.client().await?.put("first", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await?;
    forgets.store(true, Ordering::Relaxed);
    // More entries than a leader sends without an acknowledgement.
    let mut client = primary.client().await?;
    for number in 0..700 {
        client.put(format!("{number}"), "", None).await?;
    }
    wait_same_keys_and_values(&primary, &standby, SOON).await?;
    eventually("it is noticed", SOON, async || {
        let log = syncer.log()?;
        ensure!(
            log.contains("is not receiving this learner's responses"),
            "{log}"
        );
        Ok(())
    })
    .await?;
    client.put("last", "", None).await?;
    wait_same_keys_and_values(&primary, &standby, SOON).await
}
