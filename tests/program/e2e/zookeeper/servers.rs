//! Tests the ZooKeeper source with non-default settings of ZooKeeper or etcd.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use etcd_client::GetOptions;
use etcd_syncer_harness::zookeeper::{
    Kind, ZooKeeper, create, delete, etcd, stream, wait_in_sync, wait_keys, wait_reason,
};
use etcd_syncer_harness::{
    CaptureBlocking as _, Cluster, PATIENCE, STREAM, Version, cases, eventually, free_port,
};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, RecordedSource};
use etcd_syncer_model::pipeline::reserved::checkpoint_key;
use etcd_syncer_net::zookeeper::codec::{BadResponse, NodePart, ReadOutcome};

#[tokio::test]
async fn split_batch_is_marked_as_copied_only_with_its_last_part() -> Result<()> {
    let etcd = Cluster::builder(Version::V3_6).extra_args(["--max-request-bytes=100000"]);
    let (zookeeper, etcd) = tokio::try_join!(ZooKeeper::start("3.9"), etcd.start())?;
    let mut nodes = zookeeper.client().await?;
    let data = "x".repeat(20_000);
    nodes.add(&["/dubbo"]).await?;
    nodes
        .send((0..6).map(|number| create(&format!("/dubbo/{number}"), &data, Kind::Persistent)))
        .await?;
    let mut syncer = stream(&zookeeper.connect_string(), &etcd)?.spawn()?;
    wait_in_sync(&mut syncer).await?;
    wait_keys(&etcd, &nodes.tree("/dubbo").await?).await?;

    let mut client = etcd.client().await?;
    let all = Some(GetOptions::new().with_prefix());
    let keys = client.get("/dubbo/", all).await?;
    let created = || keys.kvs().iter().map(|kv| kv.create_revision());
    let last = created().max().context("no keys")?;
    ensure!(created().any(|revision| revision < last), "not split");
    for (revision, is_copied) in [(last - 1, false), (last, true)] {
        let at = Some(GetOptions::new().with_revision(revision));
        let stored = client.get(checkpoint_key(STREAM).to_vec(), at).await?;
        let source = Checkpoint::decode(stored.kvs()[0].value())?.source;
        ensure!(
            matches!(&source, RecordedSource::ZooKeeper(mark) if mark.is_copied == is_copied),
            "at revision {revision}: {source:?}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn container_node_as_prefix_may_be_deleted_and_recreated() -> Result<()> {
    let (zookeeper, etcd) = tokio::try_join!(ZooKeeper::start("3.9"), etcd(Version::V3_6))?;
    let mut nodes = zookeeper.client().await?;
    let job = || {
        [("/jobs", Kind::Container), ("/jobs/one", Kind::Persistent)]
            .map(|(path, kind)| create(path, "", kind))
    };
    nodes.add(&["/dubbo", "/dubbo/a", "/dubbo/b"]).await?;
    nodes.send(job()).await?;
    let mut syncer = stream(&zookeeper.connect_string(), &etcd)?
        .args(["--zookeeper-prefix=/dubbo,/jobs"])
        .spawn()?;
    wait_in_sync(&mut syncer).await?;
    nodes.send([delete("/jobs/one")]).await?;
    wait_keys(&etcd, &nodes.tree("/dubbo").await?).await?;
    nodes.send(job().into_iter().chain([delete("/dubbo/a")])).await?;
    let mut tree = nodes.tree("/dubbo").await?;
    tree.extend(nodes.tree("/jobs").await?);
    wait_keys(&etcd, &tree).await?;

    syncer.kill()?;
    nodes.send([delete("/jobs/one")]).await?;
    eventually("the container is gone", PATIENCE, async || {
        ensure!(nodes.read(NodePart::Data, "/jobs").await? == ReadOutcome::Missing);
        Ok(())
    })
    .await?;
    nodes.send(job().into_iter().chain([delete("/dubbo/b")])).await?;
    syncer.respawn()?;
    tree.remove("/dubbo/b");
    wait_keys(&etcd, &tree).await?;
    wait_in_sync(&mut syncer).await.map(drop)
}

#[tokio::test]
async fn servers_that_fail_or_ignore_a_recursive_watch_are_followed() -> Result<()> {
    let optimized = "watchManagerName=org.apache.zookeeper.server.watch.WatchManagerOptimized";
    for (zookeeper_version, settings) in cases(&[("3.9", optimized), ("3.4.5", "")]) {
        let zookeeper = ZooKeeper::start_with(zookeeper_version, 1, settings);
        let (zookeeper, etcd) = tokio::try_join!(zookeeper, etcd(Version::V3_6))?;
        let mut nodes = zookeeper.client().await?;
        nodes.add(&["/dubbo", "/dubbo/a", "/dubbo/a/old"]).await?;
        let mut syncer = stream(&zookeeper.connect_string(), &etcd)?.spawn()?;
        let status = wait_in_sync(&mut syncer).await?.to_string();
        ensure!(status.contains("one-shot"), "{status}");
        nodes.add(&["/dubbo/a/new"]).await?;
        nodes.send([delete("/dubbo/a/old")]).await?;
        wait_keys(&etcd, &nodes.tree("/dubbo").await?).await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_enforced_login_is_reported_with_its_option() -> Result<()> {
    let settings = "enforce.auth.enabled=true\nenforce.auth.schemes=digest";
    let zookeeper = ZooKeeper::start_with("3.9", 1, settings);
    let (zookeeper, etcd) = tokio::try_join!(zookeeper, etcd(Version::V3_6))?;
    let mut syncer = stream(&zookeeper.connect_string(), &etcd)?.spawn()?;
    let reason = wait_reason(&mut syncer, "--zookeeper-user").await?;
    ensure!(reason.contains(&BadResponse::NeedsLogin.to_string()), "{reason}");
    Ok(())
}

#[tokio::test]
async fn a_response_above_the_limit_is_refused() -> Result<()> {
    let (zookeeper, etcd) = tokio::try_join!(ZooKeeper::start("3.9"), etcd(Version::V3_6))?;
    let mut nodes = zookeeper.client().await?;
    let name = "x".repeat(1_000_000);
    nodes.add(&["/dubbo"]).await?;
    let children = (0..17).map(|number| format!("/dubbo/{number}{name}"));
    nodes.send(children.map(|path| create(&path, "", Kind::Persistent))).await?;
    let mut syncer = stream(&zookeeper.connect_string(), &etcd)?
        .args([format!("--receive-bytes-max={}", 16 << 20)])
        .spawn()?;
    eventually("the list is refused", PATIENCE, async || {
        ensure!(syncer.log()?.contains("--receive-bytes-max"));
        Ok(())
    })
    .await?;
    ensure!(!syncer.status().await?["not_in_sync"].is_null());
    syncer.kill()
}

/// The certificate is created as in the ZooKeeper Administrator's Guide, without a subject
/// alternative name.
#[tokio::test]
async fn a_certificate_with_only_a_common_name_is_valid_for_that_host() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let port = free_port()?;
    for action in [
        "-genkeypair -keyalg RSA -keysize 2048 -dname cn=zk.test -keypass secret",
        "-exportcert -rfc -file ca.pem",
    ] {
        let output = Command::new("keytool")
            .args(action.split(' '))
            .args("-alias zk -keystore store.jks -storepass secret -storetype JKS".split(' '))
            .current_dir(&directory)
            .capture_blocking()?;
        output.assert_success()?;
    }
    let settings = format!(
        "secureClientPort={port}\nsecureClientPortAddress=127.0.0.1\nssl.clientAuth=none\n\
         serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
         ssl.keyStore.password=secret\nssl.keyStore.location={}",
        directory.path().join("store.jks").display()
    );
    let zookeeper = ZooKeeper::start_with("3.9", 1, &settings);
    let (zookeeper, etcd) = tokio::try_join!(zookeeper, etcd(Version::V3_6))?;
    zookeeper.client().await?.add(&["/dubbo"]).await?;
    let mut syncer = stream(&format!("127.0.0.1:{port}"), &etcd)?
        .env("ETCD_SYNCER_ZOOKEEPER_CACERT", directory.path().join("ca.pem"))
        .args(["--zookeeper-server-name=zk.test"])
        .spawn()?;
    wait_in_sync(&mut syncer).await?;
    syncer.respawn_with(["--zookeeper-server-name=other.test"])?;
    wait_reason(&mut syncer, "other.test").await.map(drop)
}
