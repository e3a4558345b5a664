//! An unrelated cluster at the standby's peer URL gets no value, even if it has the standby's ID.

use anyhow::{Result, ensure};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_harness::{
    Cluster, Version, as_strs, attach, clusters, on, standby as client_of, wait_in_sync,
};
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_net::client::PeerUrls;
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_replica::standby::{PeerPort, PortChoice};

use super::mvcc_history::burst;

/// Two clusters with etcd's default name and peer URL.
async fn twins(version: Version) -> Result<(Cluster, Cluster)> {
    let default = || {
        Cluster::builder(version).extra_args([
            "--name=default",
            "--initial-advertise-peer-urls=http://localhost:2380",
            "--initial-cluster=default=http://localhost:2380",
            "--initial-cluster-token=etcd-cluster",
        ])
    };
    let (standby, stranger) = clusters(default(), default()).await?;
    ensure!(standby.cluster_id().await? == stranger.cluster_id().await?);
    Ok((standby, stranger))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_sends_nothing_to_a_twin() -> Result<()> {
    let (standby, stranger) = twins(Version::V3_6).await?;
    let primary = Cluster::builder(Version::V3_6).start().await?;
    let index = stranger.status(0).await?.raft_index();
    let args = standby.ordered_args_via(&stranger.peer_urls())?;
    let mut syncer = attach(&primary, &standby, &as_strs(&args)).await?;
    syncer.pause()?;
    burst(&primary.client().await?, 300).await?;
    syncer.resume()?;
    let status = wait_in_sync(&mut syncer, &primary).await?;
    ensure!(status["ordered_writes"]["fallback"].is_string(), "{status}");
    ensure!(stranger.status(0).await?.raft_index() == index);
    Ok(())
}

async fn alarms(cluster: &Cluster) -> Result<usize> {
    let listed = cluster.client().await?.alarm(AlarmAction::Get, AlarmType::None, None).await?;
    Ok(listed.alarms().len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_proof_works_behind_a_freeze_and_leaves_it_intact() -> Result<()> {
    on(&[Version::V3_4, Version::V3_5, Version::V3_6, Version::V3_7], async |version| {
        let (standby, stranger) = twins(version).await?;
        let mut client = standby.client().await?;
        for is_frozen in [false, true] {
            for kind in [AlarmType::Nospace, AlarmType::Corrupt].into_iter().filter(|_| is_frozen) {
                let mut options = AlarmOptions::new();
                options.with_member(freeze::member(ClusterId(1), "test", 1).0);
                client.alarm(AlarmAction::Activate, kind, Some(options)).await?;
            }
            for (at, is_proven) in [(&standby, true), (&stranger, false)] {
                let urls = PeerUrls::configured(at.peer_urls());
                let port = PeerPort::new(urls, None, PortChoice::Configured);
                let writer = client_of(standby.client_endpoints(), AuthSession::new(None))
                    .with_peer_port(Some(port));
                ensure!(writer.can_propose(0).await == is_proven, "frozen: {is_frozen}");
            }
            ensure!(client.leases().await?.leases().is_empty());
            ensure!(alarms(&standby).await? == if is_frozen { 2 } else { 0 });
            ensure!(client.delete("key", None).await.is_err() == is_frozen);
            ensure!(alarms(&stranger).await? == 0);
        }
        Ok(())
    })
    .await
}
