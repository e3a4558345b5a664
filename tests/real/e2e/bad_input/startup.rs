//! Tests the errors at startup: an address or data directory that is in use, and a standby that
//! must not be written to.

use std::net::TcpListener;

use anyhow::{Context, Result, ensure};
use etcd_syncer::etcd::ids::{ClusterId, MemberId, RaftIndex, Term};
use etcd_syncer::ledger::checkpoint::Checkpoint;
use etcd_syncer::pipeline::scope::Prefixes;

use super::{assert_exits, assert_stops, assert_waits, pair, store_checkpoint};
use crate::harness::{Syncer, read_keys};

#[tokio::test]
async fn address_or_data_directory_in_use_is_reported() -> Result<()> {
    let (primary, standby) = pair().await?;
    let builder = Syncer::builder(&primary, &standby)?;
    let address = builder.status_address();
    let taken = TcpListener::bind(&address)?;
    let mut syncer = builder.spawn()?;
    let words = [
        "--listen-status",
        &address,
        "in use",
        "specify a different one",
    ];
    assert_exits(&mut syncer, 20, &words).await?;
    drop(taken);

    let builder = Syncer::builder(&primary, &standby)?;
    let url = builder.peer_url();
    let address = url.trim_start_matches("http://");
    let taken = TcpListener::bind(address)?;
    let mut syncer = builder.spawn()?;
    let words = [
        "--listen-peer-url",
        address,
        "in use",
        "specify a different one",
    ];
    assert_exits(&mut syncer, 20, &words).await?;
    drop(taken);

    let directory = tempfile::tempdir()?;
    let path = directory.path().to_str().context("a path")?;
    let holder = Syncer::builder(&primary, &standby)?.data_dir(directory.path());
    let mut holder = holder.spawn()?;
    holder
        .wait_status("it runs", super::SOON, |status| {
            status["phase"] == "joining"
        })
        .await?;
    let builder = Syncer::builder(&primary, &standby)?.data_dir(directory.path());
    let mut syncer = builder.spawn()?;
    let words = [
        "--data-dir",
        path,
        "another etcd-syncer",
        "another directory",
    ];
    assert_exits(&mut syncer, 21, &words).await?;
    // The lock on the data directory is released even if its process is killed.
    holder.kill()?;
    syncer.respawn()?;
    syncer
        .wait_status("it runs", super::SOON, |status| {
            status["phase"] == "joining"
        })
        .await?;
    assert_stops(&mut syncer).await
}

#[tokio::test]
async fn primary_is_refused_as_its_own_standby() -> Result<()> {
    let primary = super::one_member().start().await?;
    let builder = Syncer::builder(&primary, &primary)?;
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.spawn()?;
    let cluster = format!("{:x}", primary.cluster_id().await?);
    let words = ["the same cluster", &cluster, "--standby-endpoints"];
    assert_exits(&mut syncer, 13, &words).await?;
    // This is detected from the URLs, without logging in to the cluster.
    let endpoints = primary.endpoints();
    syncer.respawn_with(["--primary-endpoints", &endpoints])?;
    let words = ["the same cluster", "both contain", &endpoints];
    assert_exits(&mut syncer, 13, &words).await?;
    let (revision, keys) = read_keys(&primary.client().await?).await?;
    ensure!(revision == 1 && keys.is_empty(), "written: {keys:?}");
    Ok(())
}

fn checkpoint(primary: u64, member: u64, index: u64) -> Checkpoint {
    Checkpoint {
        member: MemberId(member).into(),
        index: RaftIndex(index),
        term: Term(1),
        writer: 7,
        batch: 1,
        ..Checkpoint::initial(ClusterId(primary), [0; 32], Prefixes::default())
    }
}

/// Tries several standby states that the instance must refuse without writing.
#[tokio::test]
async fn standby_with_foreign_keys_or_checkpoint_is_not_modified() -> Result<()> {
    let (primary, standby) = pair().await?;
    let mut client = standby.client().await?;
    client.put("somebody's", "key", None).await?;
    let builder = Syncer::builder(&primary, &standby)?;
    let us = primary.add_learner(&builder.peer_url()).await?;
    let cluster = primary.cluster_id().await?;
    let mut syncer = builder.spawn()?;
    let words = [
        "somebody's",
        "\"test\"",
        "if this cluster is your primary, swap",
        "use a cluster that has no keys",
    ];
    assert_exits(&mut syncer, 14, &words).await?;
    client.delete("somebody's", None).await?;

    let ours = format!("{cluster:x}");
    let mut newer = checkpoint(cluster, us, 0).encode();
    // The first protobuf field is the format version.
    ensure!(newer[..2] == [8, 6], "{newer:?}");
    newer[1] = 7;
    for (stored, code, words) in [
        (
            checkpoint(0xabc, us, 9).encode(),
            15,
            &["primary abc", &ours, "specify the correct primary"][..],
        ),
        (b"garbage".to_vec(), 15, &["cannot be decoded", "damaged"]),
        (newer, 15, &["has format 7", "reads formats 3 to 6"]),
    ] {
        store_checkpoint(&mut client, stored).await?;
        let (before, _) = read_keys(&client).await?;
        syncer.respawn()?;
        assert_exits(&mut syncer, code, words).await?;
        let (after, _) = read_keys(&client).await?;
        ensure!(before == after, "revision {before} became {after}");
    }
    Ok(())
}

#[tokio::test]
async fn wrong_standby_endpoints_are_reported() -> Result<()> {
    let (mut primary, standby) = pair().await?;
    let waits = [
        (
            "http://etcd-b.invalid:2379",
            "cannot resolve etcd-b.invalid",
        ),
        (
            &standby.peer_urls()[0],
            "this looks like a peer port; hint: use a client URL, which usually ends in 2379",
        ),
    ];
    for (endpoint, words) in waits {
        let builder = Syncer::builder(&primary, &standby)?;
        let learner = primary.add_learner(&builder.peer_url()).await?;
        let mut syncer = builder
            .standby_endpoints(vec![endpoint.to_owned()])
            .spawn()?;
        let why = assert_waits(&mut syncer, "contacting", &[words]).await?;
        ensure!(!why.contains("quorum"), "{why}");
        syncer.kill()?;
        primary.remove_member(learner).await?;
    }

    let other = super::one_member().start().await?;
    let endpoints = [standby.client_endpoints(), other.client_endpoints()].concat();
    let builder = Syncer::builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.standby_endpoints(endpoints).spawn()?;
    let ids = [standby.cluster_id().await?, other.cluster_id().await?];
    let [one, another] = ids.map(|id| format!("{id:x}"));
    let words = [
        "--standby-endpoints belong to different clusters",
        &one,
        &another,
    ];
    assert_exits(&mut syncer, 11, &words).await
}
