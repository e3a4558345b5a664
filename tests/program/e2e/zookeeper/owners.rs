//! Tests the rule for keys without an owner, in each way in which a stream or its record can
//! disappear without a move. `moves` has the ways with one.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::zookeeper::{
    Nodes, Tree, ZooKeeper, delete, etcd, keys, stream, wait_in_sync, wait_keys,
};
use etcd_syncer_harness::{Cluster, Syncer, Terminal, Version, command_without_stream};

use super::wait_not_in_sync;

const STOPPED: &str = "keys-shadowed-by-stopped-stream";
const UNKNOWN: &str = "ownership-unknown";
const OF_APPLICATION: &str = "/dubbo/of-application";

/// The stream "old" has replicated two providers and was stopped. One of them has left since.
struct Abandoned {
    etcd: Cluster,
    nodes: Nodes,
    zookeeper: ZooKeeper,
}

impl Abandoned {
    async fn start() -> Result<Self> {
        let (zookeeper, etcd) = tokio::try_join!(ZooKeeper::start("3.9"), etcd(Version::V3_6))?;
        let mut nodes = zookeeper.client().await?;
        nodes.add(&["/dubbo", "/dubbo/dies", "/dubbo/lives"]).await?;
        etcd.client().await?.put(OF_APPLICATION, "", None).await?;
        let mut registry = Self { etcd, nodes, zookeeper };
        let mut old = registry.run("old")?;
        wait_in_sync(&mut old).await?;
        old.kill()?;
        registry.nodes.send([delete("/dubbo/dies")]).await?;
        Ok(registry)
    }

    fn run(&self, name: &str) -> Result<Syncer> {
        stream(&self.zookeeper.connect_string(), &self.etcd)?.stream(name).spawn()
    }

    async fn end_old_stream(&self) -> Result<()> {
        self.etcd.etcdctl(&["del", "--prefix", "--", "-etcd-syncer-meta-/old/"]).await.map(drop)
    }

    async fn keys(&self) -> Result<Tree> {
        keys(&self.etcd.client().await?, "/").await
    }

    /// Runs the command that the status prints, and returns the keys that it announces to delete.
    async fn adopt(&self, syncer: &mut Syncer, reason: &str) -> Result<String> {
        let status = wait_not_in_sync(syncer, reason).await?;
        let printed = status["not_in_sync"].as_str().context("no reason")?;
        let shown = Terminal::new(self.etcd.binaries()?)?.paste(printed, &["adopt-keys"]).await?;
        let (_, deleted) = shown.split_once("WILL BE DELETED").context(shown.clone())?;
        Ok(deleted.to_owned())
    }

    /// Fails unless the keys follow the nodes, and the application's key remains.
    async fn assert_follows(&mut self, syncer: &mut Syncer) -> Result<()> {
        self.nodes.send([delete("/dubbo/lives")]).await?;
        let mut expected = self.nodes.tree("/dubbo").await?;
        expected.insert(OF_APPLICATION.to_owned(), String::new());
        wait_keys(&self.etcd, &expected).await?;
        wait_in_sync(syncer).await.map(drop)
    }
}

#[tokio::test]
async fn a_renamed_stream_adopts_the_keys_of_its_former_name() -> Result<()> {
    let mut registry = Abandoned::start().await?;
    // Up to 0.6.0, a stream wrote no mark.
    let mark = "-etcd-syncer-meta-/shared=old";
    ensure!(registry.etcd.client().await?.delete(mark, None).await?.deleted() == 1);
    let mut new = registry.run("new")?;
    wait_not_in_sync(&mut new, STOPPED).await?;
    // This takes only the keys that have a node.
    let servers = format!("--zookeeper-servers={}", registry.zookeeper.connect_string());
    let take = ["check", "--repair", "--take", "--stream=new", &servers];
    command_without_stream(&registry.etcd, &take).await?.assert_code(2)?;
    let deleted = registry.adopt(&mut new, STOPPED).await?;
    ensure!(deleted.contains("/dubbo/dies") && !deleted.contains(OF_APPLICATION), "{deleted}");
    registry.assert_follows(&mut new).await
}

#[tokio::test]
async fn the_keys_of_a_stopped_stream_can_be_left_until_it_runs_again() -> Result<()> {
    let mut registry = Abandoned::start().await?;
    let before = registry.keys().await?;
    let mut new = registry.run("new")?;
    wait_not_in_sync(&mut new, STOPPED).await?;
    let words = ["adopt-keys", "--stream=new", "--none", "--yes"];
    command_without_stream(&registry.etcd, &words).await?.assert_success()?;
    wait_in_sync(&mut new).await?;
    ensure!(registry.keys().await? == before);

    let mut old = registry.run("old")?;
    registry.assert_follows(&mut old).await?;
    old.kill()?;
    wait_not_in_sync(&mut new, STOPPED).await.map(drop)
}

#[tokio::test]
async fn a_stream_asks_about_the_keys_of_an_ended_one() -> Result<()> {
    for (name, is_running) in [("old", false), ("new", false), ("new", true)] {
        let mut registry = Abandoned::start().await?;
        let mut syncer = if is_running {
            let mut syncer = registry.run(name)?;
            wait_not_in_sync(&mut syncer, STOPPED).await?;
            registry.end_old_stream().await?;
            syncer
        } else {
            registry.end_old_stream().await?;
            registry.run(name)?
        };
        wait_not_in_sync(&mut syncer, UNKNOWN).await?;
        // As the command advises, this keeps the key from the stream.
        registry.etcd.client().await?.put(OF_APPLICATION, "", None).await?;
        let deleted = registry.adopt(&mut syncer, UNKNOWN).await?;
        ensure!(deleted.contains("/dubbo/dies"), "{name} {is_running}: {deleted}");
        registry.assert_follows(&mut syncer).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_stream_adopts_the_keys_of_a_prefix_that_another_has_dropped() -> Result<()> {
    let mut registry = Abandoned::start().await?;
    registry.nodes.add(&["/jobs"]).await?;
    let old = stream(&registry.zookeeper.connect_string(), &registry.etcd)?
        .stream("old")
        .args(["--zookeeper-prefix=/jobs"])
        .spawn()?;
    old.wait_logged("zookeeper-compared").await?;
    let mut new = registry.run("new")?;
    let deleted = registry.adopt(&mut new, STOPPED).await?;
    ensure!(deleted.contains("/dubbo/dies") && !deleted.contains("/jobs"), "{deleted}");
    let mut expected = registry.nodes.tree("/dubbo").await?;
    expected.extend(registry.nodes.tree("/jobs").await?);
    expected.insert(OF_APPLICATION.to_owned(), String::new());
    wait_keys(&registry.etcd, &expected).await?;
    wait_in_sync(&mut new).await.map(drop)
}
