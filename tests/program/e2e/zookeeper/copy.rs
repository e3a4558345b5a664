//! Tests that each kind of ZooKeeper node and change is replicated, on each server version and
//! across outages.

use anyhow::{Result, ensure};
use etcd_client::DeleteOptions;
use etcd_syncer_base::etcd::secret::{Credentials, Secret};
use etcd_syncer_harness::zookeeper::{
    Kind, Nodes, Tree, ZooKeeper, create, delete, etcd, keys, restrict, set, stream, wait_in_sync,
    wait_keys, wait_reason,
};
use etcd_syncer_harness::{
    Authority, CertificateSpec, Cluster, Login, PATIENCE, STREAM, TcpProxy, Version, cases,
    eventually, free_port, report, wait_phase,
};
use etcd_syncer_net::zookeeper::codec::Request;
use etcd_syncer_replica::standby::lock_lease_id;

use super::{findings, wait_figures, wait_not_in_sync};

async fn change(nodes: &mut Nodes, round: usize) -> Result<Tree> {
    let [new, old] = [round + 1, round].map(|round| format!("/dubbo/{round}"));
    nodes
        .send([
            set("/dubbo/configs", &new),
            set("/dubbo/config/a", &new),
            create(&new, "", Kind::Persistent),
            create(&format!("{new}/服务"), "值", Kind::Ephemeral),
            delete(&format!("{old}/服务")),
            delete(&old),
            delete("/dubbo/again"),
            create("/dubbo/again", "same", Kind::Persistent),
        ])
        .await?;
    let mut tree = nodes.tree("/dubbo").await?;
    tree.retain(|path, _| !["/dubbo/config", "/dubbo/config/a"].contains(&path.as_str()));
    Ok(tree)
}

async fn follows(zookeeper_version: &str, version: Version) -> Result<()> {
    let (zookeeper, mut etcd) =
        tokio::try_join!(ZooKeeper::start(zookeeper_version), etcd(version))?;
    let server = zookeeper.connect_string();
    let mut nodes = zookeeper.client().await?;
    let relay = TcpProxy::to(&server).await?;
    let mut syncer = stream(&relay.address, &etcd)?.spawn()?;
    wait_not_in_sync(&mut syncer, "zookeeper-no-nodes").await?;
    let status = syncer.status().await?.to_string();
    ensure!(status.contains("one-shot") == (zookeeper_version < "3.6"), "{status}");
    nodes
        .add(&["/dubbo", "/dubbo-admin", "/dubbo/config", "/dubbo/config/a", "/dubbo/configs"])
        .await?;
    nodes.add(&["/dubbo/again", "/dubbo/0", "/dubbo/0/服务"]).await?;
    for round in 0..2 {
        wait_keys(&etcd, &change(&mut nodes, round).await?).await?;
    }

    let before = keys(&etcd.client().await?, "/").await?;
    relay.refuse();
    wait_not_in_sync(&mut syncer, "zookeeper-unreachable").await?;
    let tree = change(&mut nodes, 2).await?;
    // Deleted keys are restored even while ZooKeeper is unreachable.
    let all = Some(DeleteOptions::new().with_prefix());
    etcd.client().await?.delete("/", all.clone()).await?;
    wait_keys(&etcd, &before).await?;
    relay.redirect_to(&server);
    wait_keys(&etcd, &tree).await?;

    etcd.stop(0).await?;
    let tree = change(&mut nodes, 3).await?;
    etcd.restart(0).await?;
    wait_keys(&etcd, &tree).await?;
    // The lock may have expired while etcd was stopping.
    eventually("the first instance holds the lock", PATIENCE, async || {
        let mut client = etcd.client().await?;
        let lock = lock_lease_id(STREAM).0;
        ensure!(client.lease_time_to_live(lock, None).await?.ttl() > 2);
        Ok(())
    })
    .await?;

    let mut second = stream(&relay.address, &etcd)?.spawn()?;
    wait_phase(&mut second, "waiting").await?;
    syncer.kill()?;
    wait_keys(&etcd, &change(&mut nodes, 4).await?).await?;

    second.kill()?;
    etcd.client().await?.delete("-etcd-syncer-meta-/test/ledger/", all).await?;
    let tree = change(&mut nodes, 5).await?;
    second.respawn()?;
    wait_keys(&etcd, &tree).await?;
    let checked = report("check", &etcd, &["--zookeeper-servers", &server]).await?;
    ensure!(
        checked["nodes"] == tree.len() && checked["keys"] == serde_json::json!({}),
        "{checked}"
    );

    // Change the prefixes: new ones are copied, and the keys of removed ones are kept unchanged
    // until their prefix is configured again.
    second.respawn_with(["--zookeeper-prefix=/dubbo-admin"])?;
    let admin = nodes.tree("/dubbo-admin").await?;
    let later = change(&mut nodes, 6).await?;
    wait_in_sync(&mut second).await?;
    wait_keys(&etcd, &tree.into_iter().chain(admin.clone()).collect()).await?;
    second.respawn_with(["--zookeeper-prefix=/dubbo,/dubbo-admin"])?;
    wait_keys(&etcd, &later.into_iter().chain(admin).collect()).await
}

#[tokio::test]
async fn recursive_watches_follow_through_outages() -> Result<()> {
    for (zookeeper_version, version) in
        cases(&[("3.9", Version::V3_7), ("3.8", Version::V3_6), ("3.6", Version::V3_5)])
    {
        Box::pin(follows(zookeeper_version, *version)).await?;
    }
    Ok(())
}

#[tokio::test]
async fn one_shot_watches_follow_through_outages() -> Result<()> {
    for zookeeper_version in cases(&["3.4", "3.5"]) {
        Box::pin(follows(zookeeper_version, Version::V3_4)).await?;
    }
    Ok(())
}

#[tokio::test]
async fn tls_login_and_chroot_work_and_uncopyable_nodes_are_reported() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let port = free_port()?;
    let authority = Authority::new("zookeeper")?;
    let ca = authority.write(&directory.path().join("ca.pem"))?;
    let store = directory.path().join("store.pem");
    let pair =
        authority.issue(&CertificateSpec::new("both", &["127.0.0.1"]), directory.path(), "both")?;
    std::fs::write(&store, [std::fs::read(&pair.key)?, std::fs::read(&pair.cert)?].concat())?;
    let settings = format!(
        "secureClientPort={port}\nsecureClientPortAddress=127.0.0.1\n\
         serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
         ssl.keyStore.location={}\nssl.trustStore.location={}",
        store.display(),
        ca.display()
    );
    let zookeeper = ZooKeeper::start_with("3.9", 1, &settings);
    let etcd = Cluster::builder(Version::V3_6).secured(Login::Passwords);
    let (zookeeper, etcd) = tokio::try_join!(zookeeper, Box::pin(etcd.start()))?;
    let mut nodes = zookeeper.client().await?;
    nodes.add(&["/prod", "/prod/a", "/prod/a/b", "/other"]).await?;
    let user = Credentials { name: "dubbo".to_owned(), password: Secret::new("s3cret") };
    nodes.send([Request::login(&user), restrict("/prod/a")]).await?;
    let [right, wrong] = ["s3cret", "other"].map(|password| {
        let file = directory.path().join(password.len().to_string());
        std::fs::write(&file, password)
            .map(|()| [format!("--zookeeper-password-file={}", file.display())])
    });
    let right = right?;
    let mut syncer = stream(&format!("127.0.0.1:{port}/prod"), &etcd)?
        .env("ETCD_SYNCER_ZOOKEEPER_PREFIX", "/")
        .env("ETCD_SYNCER_ZOOKEEPER_USER", "dubbo")
        .env("ETCD_SYNCER_ZOOKEEPER_CACERT", ca)
        .env("ETCD_SYNCER_ZOOKEEPER_CERT", pair.cert)
        .env("ETCD_SYNCER_ZOOKEEPER_KEY", pair.key)
        .args(&right)
        .spawn()?;
    let tree = [("/", "/prod"), ("/a", "/prod/a"), ("/a/b", "/prod/a/b")];
    let mut tree: Tree = tree.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    wait_in_sync(&mut syncer).await?;
    etcd.client().await?.delete("/a", None).await?;
    wait_keys(&etcd, &tree).await?;

    nodes.send([set("/prod/a", &"x".repeat(1_000_000)), set("/prod/a/b", "replicated")]).await?;
    let reason = wait_reason(&mut syncer, "(/a)").await?;
    wait_figures(&mut syncer, &[("oversized_nodes", 1)]).await?;
    ensure!(reason.contains("--max-request-bytes=20"), "{reason}");
    tree.insert("/a/b".to_owned(), "replicated".to_owned());
    wait_keys(&etcd, &tree).await?;
    tree.insert("/a".to_owned(), "x".repeat(700_000));
    nodes.send([set("/prod/a", &tree["/a"])]).await?;
    wait_in_sync(&mut syncer).await?;

    syncer.respawn_with(wrong?)?;
    let reason = wait_reason(&mut syncer, "(/a)").await?;
    wait_figures(&mut syncer, &[("unreadable_nodes", 1)]).await?;
    ensure!(reason.contains("--zookeeper-user"), "{reason}");
    wait_keys(&etcd, &tree).await?;
    let plain = format!("--zookeeper-servers={}/prod", zookeeper.connect_string());
    let (code, found) = findings(&etcd, &plain).await?;
    ensure!(code == Some(2) && found["unreadable"].is_array(), "{code:?} {found}");
    ensure!(!syncer.log()?.contains("s3cret"));
    Ok(())
}
