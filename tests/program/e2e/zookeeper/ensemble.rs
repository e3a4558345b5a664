//! Tests what "in sync" rests on, with three servers and with ACLs.

use anyhow::{Result, ensure};
use etcd_syncer_base::etcd::secret::{Credentials, Secret};
use etcd_syncer_harness::zookeeper::{
    Kind, ZooKeeper, create, create_private, delete, etcd, keys, stream, wait_in_sync, wait_keys,
};
use etcd_syncer_harness::{Version, cases};
use etcd_syncer_net::zookeeper::codec::Request;

use super::wait_not_in_sync;

const LOGIN: [&str; 1] = ["--zookeeper-user=app"];

fn login() -> Request {
    Request::login(&Credentials { name: "app".to_owned(), password: Secret::new("secret") })
}

#[tokio::test]
async fn a_private_node_is_noticed_and_reaches_an_open_etcd_only_on_request() -> Result<()> {
    for version in cases(&["3.9", "3.8", "3.6"]) {
        let (zookeeper, etcd) = tokio::try_join!(ZooKeeper::start(version), etcd(Version::V3_6))?;
        let mut nodes = zookeeper.client().await?;
        nodes.add(&["/dubbo", "/dubbo/providers"]).await?;
        let mut syncer = stream(&zookeeper.connect_string(), &etcd)?.spawn()?;
        wait_in_sync(&mut syncer).await?;
        let mut public = nodes.tree("/dubbo").await?;
        nodes.send([login(), create_private("/dubbo/providers/a", "secret")]).await?;
        wait_not_in_sync(&mut syncer, "zookeeper-nodes-unreadable").await?;
        syncer.kill()?;

        let builder = || {
            let builder = stream(&zookeeper.connect_string(), &etcd)?.args(LOGIN);
            anyhow::Ok(builder.env("ETCD_SYNCER_ZOOKEEPER_PASSWORD", "secret"))
        };
        let mut syncer = builder()?.spawn()?;
        wait_not_in_sync(&mut syncer, "zookeeper-standby-open").await?;
        nodes.add(&["/dubbo/public"]).await?;
        public.insert("/dubbo/public".to_owned(), "/dubbo/public".to_owned());
        wait_keys(&etcd, &public).await?;

        syncer.add_arg("--zookeeper-public");
        syncer.respawn()?;
        wait_keys(&etcd, &nodes.tree("/dubbo").await?).await?;
        wait_in_sync(&mut syncer).await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_election_deletes_keys_as_usual_and_a_restore_does_not() -> Result<()> {
    let (mut zookeeper, etcd) =
        tokio::try_join!(ZooKeeper::start_with("3.9", 3, ""), etcd(Version::V3_6))?;
    let rules = |numbers: std::ops::Range<u32>| {
        numbers.map(|number| create(&format!("/dubbo/rule-{number}"), "", Kind::Persistent))
    };
    let mut nodes = zookeeper.client().await?;
    nodes.add(&["/dubbo", "/dubbo/old"]).await?;
    nodes.send(rules(0..40)).await?;
    let mut syncer = stream(&zookeeper.connect_string(), &etcd)?.spawn()?;
    wait_in_sync(&mut syncer).await?;

    // The election starts a new epoch, in which a node is deleted while the instance is away.
    syncer.pause()?;
    let backup = zookeeper.back_up()?;
    let mut nodes = zookeeper.client().await?;
    nodes.send([login(), create_private("/dubbo/private", ""), delete("/dubbo/old")]).await?;
    syncer.resume()?;
    wait_not_in_sync(&mut syncer, "zookeeper-nodes-unreadable").await?;
    nodes.send(rules(40..45).chain([delete("/dubbo/private")])).await?;
    let tree = nodes.tree("/dubbo").await?;
    wait_keys(&etcd, &tree).await?;
    wait_in_sync(&mut syncer).await?;

    // A second election raises the restored ensemble's zxid above every one that was replicated.
    syncer.pause()?;
    zookeeper.restore(&backup)?;
    zookeeper.client().await?;
    zookeeper.back_up()?;
    zookeeper.client().await?;
    syncer.resume()?;
    wait_not_in_sync(&mut syncer, "zookeeper-tree-rewound").await?;
    let kept = keys(&etcd.client().await?, "/dubbo/rule-").await?;
    ensure!(kept.len() == 45, "{kept:?}");
    Ok(())
}
