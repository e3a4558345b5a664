//! Tests the errors at startup: an address or data directory that is in use, and a standby that
//! must not be written to.

use std::net::TcpListener;

use anyhow::{Context, Result, ensure};
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex, Term};
use etcd_syncer_harness::{PATIENCE, Syncer, assert_wording, clusters, read_keys, wait_phase};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::scope::Prefixes;

use super::{
    LOOKUP_FAILED, V3_7, assert_exits, assert_stops, assert_waits, one_member, store_checkpoint,
    without_detail,
};

#[tokio::test]
async fn a_json_log_includes_the_reason_for_the_exit() -> Result<()> {
    let (primary, standby) = clusters(V3_7, V3_7).await?;
    let builder = Syncer::builder(&primary, &standby)?.args(["--log-format=json"]);
    let _taken = TcpListener::bind(builder.status_address())?;
    let mut syncer = builder.spawn()?;
    ensure!(syncer.wait_exit(PATIENCE).await? == Some(20));
    let log = syncer.log()?;
    let lines = log.lines().map(serde_json::from_str);
    let lines: Vec<serde_json::Value> = lines.collect::<Result<_, _>>().context(log.clone())?;
    let last = lines.last().context("the log is empty")?;
    ensure!(last["fields"]["event"] == "cannot-listen", "{log}");
    Ok(())
}

#[tokio::test]
async fn address_or_data_directory_in_use_is_reported() -> Result<()> {
    let (primary, standby) = clusters(V3_7, V3_7).await?;
    let builder = Syncer::builder(&primary, &standby)?;
    let address = builder.status_address();
    let taken = TcpListener::bind(&address)?;
    let mut syncer = builder.spawn()?;
    let facts = ["--listen-status", &address, "in use"];
    let error = assert_exits(&mut syncer, 20, "cannot-listen", &facts).await?;
    assert_wording("run-cannot-listen", &error);
    drop(taken);

    let builder = Syncer::builder(&primary, &standby)?;
    let url = builder.peer_url();
    let address = url.trim_start_matches("http://");
    let taken = TcpListener::bind(address)?;
    let mut syncer = builder.spawn()?;
    let facts = ["--listen-peer-url", address, "in use"];
    assert_exits(&mut syncer, 20, "cannot-listen", &facts).await?;
    drop(taken);

    let directory = tempfile::tempdir()?;
    let path = directory.path().to_str().context("the path is not UTF-8")?;
    let holder = Syncer::builder(&primary, &standby)?.data_dir(directory.path());
    let mut holder = holder.spawn()?;
    wait_phase(&mut holder, "joining").await?;
    let builder = Syncer::builder(&primary, &standby)?.data_dir(directory.path());
    let mut syncer = builder.spawn()?;
    let error = assert_exits(&mut syncer, 21, "data-dir-in-use", &["--data-dir", path]).await?;
    assert_wording("run-data-dir-in-use", &error);
    // The lock on the data directory is released even if its process is killed.
    holder.kill()?;
    syncer.respawn()?;
    wait_phase(&mut syncer, "joining").await?;
    assert_stops(&mut syncer).await
}

#[tokio::test]
async fn primary_is_refused_as_its_own_standby() -> Result<()> {
    let primary = one_member().start().await?;
    let builder = Syncer::builder(&primary, &primary)?;
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.spawn()?;
    let cluster = format!("{:x}", primary.cluster_id().await?);
    let facts = [&cluster, "--standby-endpoints"];
    let error = assert_exits(&mut syncer, 13, "same-cluster", &facts).await?;
    assert_wording("run-same-cluster", &error);
    // This is detected from the URLs, without logging in to the cluster.
    let endpoints = primary.endpoints();
    syncer.respawn_with(["--primary-endpoints", &endpoints])?;
    let error = assert_exits(&mut syncer, 13, "same-endpoint", &[&endpoints]).await?;
    assert_wording("run-same-endpoint", &error);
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
    let (primary, standby) = clusters(V3_7, V3_7).await?;
    let mut client = standby.client().await?;
    client.put("foreign", "key", None).await?;
    let builder = Syncer::builder(&primary, &standby)?;
    let learner = primary.add_learner(&builder.peer_url()).await?;
    let cluster = primary.cluster_id().await?;
    let mut syncer = builder.spawn()?;
    let error =
        assert_exits(&mut syncer, 14, "standby-not-empty", &["foreign", "\"test\""]).await?;
    assert_wording("run-standby-not-empty", &error);
    client.delete("foreign", None).await?;

    let cluster_hex = format!("{cluster:x}");
    let mut newer = checkpoint(cluster, learner, 0).encode();
    // The first protobuf field is the format version.
    ensure!(newer[..2] == [8, 6], "{newer:?}");
    newer[1] = 7;
    let mut errors = String::new();
    for (stored, id, facts) in [
        (
            checkpoint(0xabc, learner, 9).encode(),
            "checkpoint-of-another-primary",
            &[" abc", &cluster_hex][..],
        ),
        (b"garbage".to_vec(), "checkpoint-unreadable", &[]),
        (newer, "checkpoint-unreadable", &["format 7", "3 to 6"]),
    ] {
        store_checkpoint(&mut client, stored).await?;
        let (before, _) = read_keys(&client).await?;
        syncer.respawn()?;
        errors += &assert_exits(&mut syncer, 15, id, facts).await?;
        let (after, _) = read_keys(&client).await?;
        ensure!(before == after, "revision {before} became {after}");
    }
    assert_wording("run-foreign-checkpoints", &errors);
    Ok(())
}

#[tokio::test]
async fn wrong_standby_endpoints_are_reported() -> Result<()> {
    let ((mut primary, standby), other) =
        tokio::try_join!(clusters(V3_7, V3_7), one_member().start())?;
    let mut reasons = Vec::new();
    for (endpoint, facts) in [
        ("http://etcd-b.invalid:2379", &["etcd-b.invalid", LOOKUP_FAILED][..]),
        (&standby.peer_urls()[0], &[" 2379"]),
    ] {
        let builder = Syncer::builder(&primary, &standby)?;
        let learner = primary.add_learner(&builder.peer_url()).await?;
        let mut syncer = builder.standby_endpoints(vec![endpoint.to_owned()]).spawn()?;
        let reason = assert_waits(&mut syncer, "contacting", "standby-unreachable", facts).await?;
        reasons.push(without_detail(&reason, LOOKUP_FAILED, "; hint"));
        syncer.kill()?;
        primary.remove_member(learner).await?;
    }
    assert_wording("contacting-wrong-endpoints", &reasons.join("\n"));

    let endpoints = [standby.client_endpoints(), other.client_endpoints()].concat();
    let builder = Syncer::builder(&primary, &standby)?;
    primary.add_learner(&builder.peer_url()).await?;
    let mut syncer = builder.standby_endpoints(endpoints).spawn()?;
    let ids = [standby.cluster_id().await?, other.cluster_id().await?];
    let [one, another] = ids.map(|id| format!("{id:x}"));
    let facts = ["--standby-endpoints", &one, &another];
    let error = assert_exits(&mut syncer, 11, "standby-endpoints-of-two-clusters", &facts).await?;
    assert_wording("run-standby-endpoints-of-two-clusters", &error);
    Ok(())
}
