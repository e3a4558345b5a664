//! Tests that a stream which writes into the primary still knows its own keys after a move, and
//! asks the operator where it cannot. `manual_steps::service_registry` runs such a stream with
//! `sites`.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::zookeeper::{
    Nodes, Tree, ZooKeeper, delete, etcd, keys, set, stream, wait_in_sync, wait_keys,
};
use etcd_syncer_harness::{
    Cluster, NamedSites, PATIENCE, Site::Berlin, Site::Paris, Source, Syncer, TcpProxy, Version,
    attach, attach_within, clusters, command, command_without_stream, eventually, free_port,
    report,
};

use super::{wait_figures, wait_not_in_sync};

const RECORDS: &str = "-etcd-syncer-meta-/in/";

/// ZooKeeper is replicated into Paris, whose standby is Berlin.
struct Registry {
    feed: Syncer,
    sites: NamedSites,
    nodes: Nodes,
    zookeeper: ZooKeeper,
}

impl Registry {
    async fn start(source: Source) -> Result<Self> {
        let (zookeeper, both) =
            tokio::try_join!(ZooKeeper::start("3.9"), clusters(Version::V3_6, Version::V3_6))?;
        let mut sites = NamedSites::configure(both, source, "")?;
        let mut nodes = zookeeper.client().await?;
        let paths = ["/dubbo", "/dubbo/changes", "/dubbo/dies", "/dubbo/lives"];
        nodes.add(&paths).await?;
        let mut feed = feed(&zookeeper.connect_string(), &sites[Paris])?;
        wait_in_sync(&mut feed).await?;
        sites.protect_paris().await?;
        Ok(Self { feed, sites, nodes, zookeeper })
    }

    async fn change_nodes(&mut self) -> Result<()> {
        let changes = [delete("/dubbo/dies"), set("/dubbo/changes", "new")];
        self.nodes.send(changes).await
    }

    /// Moves to Berlin as 0.5.0 advised, which leaves no record of the stream's keys.
    async fn end_stream_and_move(&mut self) -> Result<()> {
        self.feed.kill()?;
        let deletion = ["del", "--prefix", "--", RECORDS];
        self.sites[Paris].etcdctl(&deletion).await?;
        self.sites.move_ahead_of_clients("switch --to berlin").await?;
        self.change_nodes().await?;
        self.feed = feed(&self.zookeeper.connect_string(), &self.sites[Berlin])?;
        Ok(())
    }
}

fn feed(servers: &str, target: &Cluster) -> Result<Syncer> {
    stream(servers, target)?.stream("in").spawn()
}

/// Writes a key again with the value that it has, as an application may.
async fn write_again(cluster: &Cluster, key: &str) -> Result<String> {
    let mut client = cluster.client().await?;
    let value = keys(&client, key).await?.remove(key).context("no key")?;
    client.put(key, value.as_str(), None).await?;
    Ok(value)
}

#[tokio::test]
async fn a_failover_keeps_the_ownership_and_the_old_site_rejoins() -> Result<()> {
    let mut registry = Registry::start(Source::Raft).await?;
    let overwritten = ["/dubbo/overwritten-before", "/dubbo/overwritten-after"];
    registry.nodes.add(&overwritten).await?;
    let tree = registry.nodes.tree("/dubbo").await?;
    wait_keys(&registry.sites[Paris], &tree).await?;
    let mut of_applications = Tree::new();
    let value = write_again(&registry.sites[Paris], overwritten[0]).await?;
    of_applications.insert(overwritten[0].to_owned(), value);
    registry.sites.wait_protected(Paris).await?;

    registry.feed.kill()?;
    registry.sites[Paris].kill(0)?;
    registry.change_nodes().await?;
    let forecast = registry.sites.report("promote berlin --dry-run").await?;
    let incoming = &forecast["incoming_streams"][0];
    ensure!(incoming["name"] == "in", "{forecast}");
    ensure!(incoming["follows_moves"] == false, "{forecast}");
    assert_contains_all(&forecast["caveats"].to_string(), &["DOES NOT FOLLOW"])?;
    registry.sites.report("promote berlin").await?;
    let berlin = &registry.sites[Berlin];
    let value = write_again(berlin, overwritten[1]).await?;
    of_applications.insert(overwritten[1].to_owned(), value);

    // An empty ensemble at a wrong address must not cost the registry its keys.
    let other = ZooKeeper::start("3.9").await?;
    let mut feed = stream(&other.connect_string(), berlin)?
        .stream("in")
        .args(["--hold-deletions=0s"])
        .spawn()?;
    wait_not_in_sync(&mut feed, "zookeeper-no-nodes").await?;
    ensure!(keys(&berlin.client().await?, "/").await? == tree);
    drop(feed);

    let mut feed = self::feed(&registry.zookeeper.connect_string(), berlin)?;
    wait_in_sync(&mut feed).await?;
    registry.nodes.send(overwritten.map(delete)).await?;
    registry.nodes.send([delete("/dubbo/lives")]).await?;
    let mut expected = registry.nodes.tree("/dubbo").await?;
    expected.extend(of_applications);
    wait_keys(berlin, &expected).await?;

    let sites = &mut registry.sites;
    sites[Paris].restart(0).await?;
    sites.wait_role(Paris, "replaced", "frozen").await?;
    let forecast = sites.report("rejoin paris --dry-run").await?;
    assert_contains_all(&forecast["warnings"][0].to_string(), &["in", "deleted"])?;
    sites.report("rejoin paris").await?;
    sites.wait_protected(Berlin).await?;
    ensure!(keys(&sites[Paris].client().await?, RECORDS).await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn the_printed_command_adopts_keys_of_unknown_ownership() -> Result<()> {
    let mut registry = Registry::start(Source::Watch).await?;
    registry.sites.put(Paris, "/dubbo/kept").await?;
    registry.end_stream_and_move().await?;
    let status = wait_not_in_sync(&mut registry.feed, "ownership-unknown").await?;
    let berlin = &registry.sites[Berlin];
    ensure!(registry.sites.has(Berlin, "/dubbo/dies").await?);
    let servers = format!("--zookeeper-servers={}", registry.zookeeper.connect_string());
    command_without_stream(berlin, &["check", "--stream=in", &servers]).await?.assert_code(2)?;

    // The question outlasts the instance.
    registry.feed.respawn()?;
    wait_not_in_sync(&mut registry.feed, "ownership-unknown").await?;
    let mut expected = registry.nodes.tree("/dubbo").await?;
    let value = write_again(berlin, "/dubbo/kept").await?;
    expected.insert("/dubbo/kept".to_owned(), value);
    let reason = status["not_in_sync"].as_str().context("no reason")?;
    let shown = registry.sites.paste(reason, &["adopt-keys"]).await?;
    let (_, deleted) = shown.split_once("WILL BE DELETED").context(shown.clone())?;
    ensure!(deleted.contains("/dubbo/dies"), "{shown}");
    ensure!(!shown.contains("/dubbo/kept"), "{shown}");
    wait_keys(berlin, &expected).await?;
    wait_in_sync(&mut registry.feed).await.map(drop)
}

#[tokio::test]
async fn keys_of_unknown_ownership_can_be_left_to_applications() -> Result<()> {
    let mut registry = Registry::start(Source::Raft).await?;
    let mut expected = registry.nodes.tree("/dubbo").await?;
    registry.end_stream_and_move().await?;
    wait_not_in_sync(&mut registry.feed, "ownership-unknown").await?;
    let berlin = &registry.sites[Berlin];
    let words = ["adopt-keys", "--stream=in", "--none", "--yes"];
    command_without_stream(berlin, &words).await?.assert_success()?;
    wait_in_sync(&mut registry.feed).await?;
    registry.nodes.send([delete("/dubbo/lives")]).await?;
    registry.nodes.add(&["/dubbo/new"]).await?;
    expected.extend(registry.nodes.tree("/dubbo/new").await?);
    wait_keys(berlin, &expected).await
}

#[tokio::test]
async fn a_hold_for_another_tree_outlasts_a_move() -> Result<()> {
    let (mut registry, other) =
        tokio::try_join!(Registry::start(Source::Watch), ZooKeeper::start("3.9"))?;
    let mut other_nodes = other.client().await?;
    other_nodes.add(&["/dubbo"]).await?;
    let tree = registry.nodes.tree("/dubbo").await?;
    let servers = other.connect_string();
    registry.feed = feed(&servers, &registry.sites[Paris])?;
    wait_not_in_sync(&mut registry.feed, "zookeeper-tree-recreated").await?;
    let record = format!("{RECORDS}other-tree");
    eventually("the hold is recorded", PATIENCE, async || {
        ensure!(registry.sites.has(Paris, &record).await?);
        Ok(())
    })
    .await?;
    registry.sites.move_ahead_of_clients("switch --to berlin").await?;
    let berlin = &registry.sites[Berlin];
    registry.feed = feed(&servers, berlin)?;
    for _ in 0..2 {
        registry.feed.wait_logged("zookeeper-compared").await?;
        wait_not_in_sync(&mut registry.feed, "zookeeper-tree-differed-before-move").await?;
        ensure!(keys(&berlin.client().await?, "/").await? == tree);
        registry.feed.respawn()?;
    }
    wait_figures(&mut registry.feed, &[("held_keys", 3)]).await?;
    let words = ["allow-deletions", "--stream=in", "--yes"];
    command_without_stream(berlin, &words).await?.assert_success()?;
    wait_keys(berlin, &other_nodes.tree("/dubbo").await?).await?;
    wait_in_sync(&mut registry.feed).await?;
    ensure!(!registry.sites.has(Berlin, &record).await?);
    Ok(())
}

/// A second ensemble has its own providers under the same prefix.
#[tokio::test]
async fn the_keys_of_a_stream_that_has_not_followed_a_move_have_no_owner() -> Result<()> {
    let (mut registry, other) =
        tokio::try_join!(Registry::start(Source::Watch), ZooKeeper::start("3.9"))?;
    other.client().await?.add(&["/dubbo", "/dubbo/of-other"]).await?;
    let run_other = |site: &Cluster| stream(&other.connect_string(), site)?.stream("other").spawn();
    let mut second = run_other(&registry.sites[Paris])?;
    wait_in_sync(&mut second).await?;
    registry.sites.put(Paris, "/dubbo/of-application").await?;
    registry.sites.move_ahead_of_clients("switch --to berlin").await?;
    let berlin = &registry.sites[Berlin];
    registry.feed = feed(&registry.zookeeper.connect_string(), berlin)?;
    let status = wait_not_in_sync(&mut registry.feed, "ownership-unknown").await?;
    let reason = status["not_in_sync"].as_str().context("no reason")?;
    assert_contains_all(reason, &["1 key (/dubbo/of-other)"])?;

    second = run_other(berlin)?;
    wait_in_sync(&mut second).await?;
    wait_in_sync(&mut registry.feed).await.map(drop)
}

/// `remove` deletes every record of the move.
#[tokio::test]
async fn a_stream_asks_after_a_move_that_was_forgotten() -> Result<()> {
    let (zookeeper, (old, new)) =
        tokio::try_join!(ZooKeeper::start("3.9"), clusters(Version::V3_6, Version::V3_6))?;
    let mut nodes = zookeeper.client().await?;
    nodes.add(&["/dubbo", "/dubbo/dies"]).await?;
    let mut before = feed(&zookeeper.connect_string(), &old)?;
    wait_in_sync(&mut before).await?;
    before.kill()?;
    let syncer = attach(&old, &new, &[]).await?;
    report("switch", &new, &["--yes", &format!("--primary-endpoints={}", old.endpoints())]).await?;
    drop(syncer);
    command("remove", &new, &["--yes"]).await?.assert_success()?;
    nodes.send([delete("/dubbo/dies")]).await?;
    let mut after = feed(&zookeeper.connect_string(), &new)?;
    wait_not_in_sync(&mut after, "ownership-unknown").await?;
    command_without_stream(&new, &["adopt-keys", "--stream=in", "--yes"])
        .await?
        .assert_success()?;
    wait_keys(&new, &nodes.tree("/dubbo").await?).await?;
    wait_in_sync(&mut after).await.map(drop)
}

#[tokio::test]
async fn a_stream_behind_a_load_balancer_follows_a_switchover() -> Result<()> {
    let mut registry = Registry::start(Source::Watch).await?;
    let balancer = TcpProxy::to(&registry.sites[Paris].client_address(0)?).await?;
    registry.feed.kill()?;
    let mut feed = stream(&registry.zookeeper.connect_string(), &registry.sites[Paris])?
        .stream("in")
        .standby_endpoints(vec![balancer.url.clone()])
        .spawn()?;
    feed.wait_logged("zookeeper-compared").await?;
    registry.sites.move_ahead_of_clients("switch --to berlin").await?;
    registry.change_nodes().await?;
    balancer.redirect_to(&registry.sites[Berlin].client_address(0)?);
    let tree = registry.nodes.tree("/dubbo").await?;
    wait_keys(&registry.sites[Berlin], &tree).await?;
    wait_in_sync(&mut feed).await.map(drop)
}

/// The old instance keeps renewing its lock in the frozen site.
#[tokio::test]
async fn a_shared_stream_starts_on_the_new_primary_at_once() -> Result<()> {
    let (origin, both) =
        tokio::try_join!(etcd(Version::V3_6), clusters(Version::V3_6, Version::V3_6))?;
    let mut sites = NamedSites::configure(both, Source::Raft, "")?;
    let mut writer = origin.client().await?;
    for key in ["/changes", "/dies", "/lives"] {
        writer.put(key, "old", None).await?;
    }
    let shared = |target: &Cluster| {
        let builder = Syncer::builder(&origin, target)?.source(Source::Watch);
        anyhow::Ok(builder.stream("in").args(["--shared", "--lock-ttl=60s"]))
    };
    let _old = attach_within(&origin, shared(&sites[Paris])?, PATIENCE).await?;
    wait_keys(&sites[Paris], &keys(&writer, "/").await?).await?;
    let of_application = write_again(&sites[Paris], "/lives").await?;
    sites.protect_paris().await?;
    sites.move_ahead_of_clients("switch --to berlin").await?;
    writer.put("/changes", "new", None).await?;
    for key in ["/dies", "/lives"] {
        writer.delete(key, None).await?;
    }
    let mut expected = keys(&writer, "/").await?;
    expected.insert("/lives".to_owned(), of_application);
    let mut new = shared(&sites[Berlin])?.spawn()?;
    wait_keys(&sites[Berlin], &expected).await?;
    wait_in_sync(&mut new).await?;
    ensure!(!new.log()?.contains("the lock is held"), "{}", new.log()?);
    Ok(())
}

#[tokio::test]
async fn the_file_with_sites_finds_the_primary_and_serves_no_move() -> Result<()> {
    let mut registry = Registry::start(Source::Raft).await?;
    registry.feed.kill()?;
    let sites = &registry.sites;
    let file = sites.path("zookeeper.yaml");
    let text = format!(
        "zookeeper-servers: {}\nstream: in\nsites:\n  berlin:\n    endpoints: {}\n  paris:\n    \
         endpoints: {}\n",
        registry.zookeeper.connect_string(),
        sites[Berlin].endpoints(),
        sites[Paris].endpoints()
    );
    std::fs::write(&file, text)?;
    let config = format!("--config={}", file.display());
    let checked = sites.run(&format!("check {config}")).await?;
    ensure!(!checked.contains("does not exist yet"), "{checked}");
    for words in ["promote berlin --yes", "rejoin paris --yes", "resync --yes"] {
        sites.try_run(&format!("{words} {config}")).await?.assert_code(64)?;
    }
    // The stream's checkpoint would make the primary look like a standby.
    let same_name = format!("run {config} --stream=test --listen-status=127.0.0.1:0");
    let refused = sites.try_run(&same_name).await?;
    assert_contains_all(&refused.stderr, &["another name"])?;
    sites.wait_protected(Paris).await
}

#[tokio::test]
async fn a_stream_with_sites_explains_why_it_waits_beside_flat_streams() -> Result<()> {
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let sites = NamedSites::configure(both, Source::Watch, "")?;
    sites.put(Paris, "/dubbo/provider").await?;
    let _flat = attach(&sites[Paris], &sites[Berlin], &["--include-prefix=/dubbo/"]).await?;
    let file = sites.path("zookeeper.yaml");
    let text = format!(
        "zookeeper-servers: 127.0.0.1:{}\nlisten-status: 127.0.0.1:{}\ndata-dir: {}\nsites:\n  \
         berlin:\n    endpoints: {}\n  paris:\n    endpoints: {}\n",
        free_port()?,
        free_port()?,
        sites.path("zookeeper").display(),
        sites[Berlin].endpoints(),
        sites[Paris].endpoints()
    );
    std::fs::write(&file, text)?;
    let config = format!("--config={}", file.display());
    let _waiting = sites.subcommand(&format!("run {config}")).kill_on_drop(true).spawn()?;
    eventually("the status has the hint", PATIENCE, async || {
        let status = sites.try_run(&format!("status {config}")).await?;
        assert_contains_all(&status.stdout, &["`standby-endpoints`"])
    })
    .await
}
