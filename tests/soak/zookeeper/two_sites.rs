//! A registry of 10,000 providers flows from ZooKeeper into a primary that has a standby. Measures
//! how soon changes reach a new primary, and compares the steady lag with an earlier release's.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::zookeeper::{PATIENCE, ZooKeeper, stream, wait_in_sync, wait_keys};
use etcd_syncer_harness::{
    Cluster, NamedSites, Process, STREAM, Site, Source, Syncer, TcpProxy, Version, attach_within,
    binary, clusters, eventually, free_port, primary_args,
};
use etcd_syncer_model::pipeline::reserved;
use tokio::time::sleep;

use super::churn::Churn;
use super::dubbo;
use crate::lag_recorder::{exact_delays, observe};
use crate::released::old_binary;
use crate::settings::{load_duration, sized};

const FOLLOWS_WITHIN: Duration = Duration::from_secs(15);
const LAG_RATIO_MAX: f64 = 1.2;
const ROUNDS: usize = 3;

/// Starts the ZooKeeper stream with a file that names both sites.
fn feed(
    directory: &Path,
    zookeeper: &ZooKeeper,
    [paris, berlin]: [&Cluster; 2],
) -> Result<Process> {
    let file = directory.join("zookeeper.yaml");
    let text = format!(
        "zookeeper-servers: {}\ndata-dir: {}\nlisten-status: 127.0.0.1:{}\nsites:\n  paris:\n    \
         endpoints: {}\n  berlin:\n    endpoints: {}\n",
        zookeeper.connect_string(),
        directory.join("feed").display(),
        free_port()?,
        paris.endpoints(),
        berlin.endpoints()
    );
    std::fs::write(&file, text)?;
    let mut command = Command::new(binary());
    command.args(["run", "--config"]).arg(&file);
    Process::spawn("etcd-syncer", command, &file.with_extension("log"))
}

async fn wait_copied(zookeeper: &ZooKeeper, cluster: &Cluster) -> Result<()> {
    wait_keys(cluster, &zookeeper.client().await?.tree("/dubbo").await?).await
}

struct Registry {
    sites: NamedSites,
    churn: Churn,
    zookeeper: ZooKeeper,
    /// Where Dubbo's programs run.
    directory: tempfile::TempDir,
}

impl Registry {
    /// Moves the primary under load. At the opening, a node appears and Dubbo's provider leaves.
    async fn measure_move(&mut self, verb: &str, to: Site) -> Result<()> {
        let directory = self.directory.path();
        let balancer = TcpProxy::to(&self.sites[to.other()].client_address(0)?).await?;
        let etcd = format!("etcd3://{}", balancer.address);
        let consumer = dubbo::start(directory, &format!("consumer-{to}"), &[&etcd])?;
        let port = free_port()?.to_string();
        let registry = format!("zookeeper://{}", self.zookeeper.connect_string());
        let mut provider = dubbo::start(directory, &port, &[&registry, &port])?;
        dubbo::wait_for_line(&consumer, &format!("hello from {port}")).await?;

        let mut nodes = self.zookeeper.client().await?;
        let mut client = self.sites[to].client().await?;
        let new_address = self.sites[to].client_address(0)?;
        let mut opening = client.watch(reserved::open_key(STREAM), None).await?;
        let sites = &mut self.sites;
        let moving = async {
            sleep(Duration::from_secs(3)).await;
            // The lost site does not refuse connections, so every request to it has to time out.
            if verb == "promote" {
                sites[to.other()].pause(0)?;
            }
            sites.move_ahead_of_clients(&format!("{verb} --to {to}")).await.map(drop)
        };
        let watcher = client.clone();
        let following = async {
            while opening.message().await?.context("no watch")?.events().is_empty() {}
            let opened_at = Instant::now();
            balancer.redirect_to(&new_address);
            let marker = format!("/dubbo/moved-to-{to}");
            nodes.add(&[&marker]).await?;
            let arriving = async {
                eventually("the node has its key", PATIENCE, async || {
                    ensure!(client.get(marker.as_str(), None).await?.count() == 1);
                    Ok(opened_at.elapsed())
                })
                .await
            };
            let (delay, _) = tokio::try_join!(arriving, provider.terminate(PATIENCE))?;
            dubbo::wait_for_line(&consumer, "no provider").await?;
            println!(
                "{verb}: a new node reached {to} {delay:.1?} after its opening; Dubbo's consumer \
                 had dropped its provider after {:.1?}",
                opened_at.elapsed()
            );
            ensure!(delay <= FOLLOWS_WITHIN, "{delay:?}");
            Ok(())
        };
        let both = async { tokio::try_join!(moving, following).map(drop) };
        Box::pin(self.churn.run(watcher, both)).await.map(drop)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_reach_the_new_primary_soon_after_its_opening() -> Result<()> {
    let (zookeeper, both) =
        tokio::try_join!(ZooKeeper::start("3.9"), clusters(Version::V3_6, Version::V3_6))?;
    let mut registry = Registry {
        churn: Churn::register(&zookeeper).await?,
        sites: NamedSites::configure(both, Source::chosen(), "")?,
        directory: dubbo::compile()?,
        zookeeper,
    };
    let sites = &mut registry.sites;
    sites.protect_paris().await?;
    let clusters = [&sites[Paris], &sites[Berlin]];
    let feed = feed(registry.directory.path(), &registry.zookeeper, clusters)?;
    wait_copied(&registry.zookeeper, &sites[Berlin]).await?;
    let moves = async {
        registry.measure_move("switch", Berlin).await?;
        // Dubbo's consumer has left the old primary, but its lease there is still running down.
        let sites = &registry.sites;
        let rejoin = async || sites.report("rejoin paris").await;
        eventually("Paris has rejoined", PATIENCE, rejoin).await?;
        sites.wait_replicating(Berlin).await?;
        registry.measure_move("promote", Paris).await
    };
    Box::pin(moves).await.with_context(|| feed.log_excerpt())
}

/// The median delays of a new key.
struct Lag {
    to_primary: Duration,
    to_standby: Duration,
}

/// The earlier release has a flat file, because it accepts no other for ZooKeeper.
async fn steady_lag(zookeeper: &ZooKeeper, churn: &mut Churn, old: Option<&str>) -> Result<Lag> {
    let (primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    let program = old.unwrap_or(binary()).to_owned();
    primary.client().await?.put("first", "", None).await?;
    let builder = Syncer::builder(&primary, &standby)?.program(program.clone());
    let builder = builder.stream("default").args(primary_args(&primary)?);
    let (mut syncer, _) = attach_within(&primary, builder, PATIENCE).await?;
    let directory = tempfile::tempdir()?;
    let flat = stream(&zookeeper.connect_string(), &primary)?.program(program);
    let _flat_feed = old.map(|_| flat.spawn()).transpose()?;
    let with_sites = || feed(directory.path(), zookeeper, [&primary, &standby]);
    let _feed = old.is_none().then(with_sites).transpose()?;
    wait_copied(zookeeper, &standby).await?;
    wait_in_sync(&mut syncer).await?;
    let on_primary = observe(primary.client().await?, "/dubbo").await?;
    let on_standby = observe(standby.client().await?, "/dubbo").await?;
    let load = async {
        sleep(load_duration(sized(30, 5))?).await;
        Ok(())
    };
    let to_primary = Box::pin(churn.run(primary.client().await?, load)).await?;
    let delays = exact_delays(&on_primary, &on_standby, true);
    Ok(Lag { to_primary, to_standby: *delays.get(delays.len() / 2).context("no events")? })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ETCD_SYNCER_TEST_OLD_BINARY"]
async fn both_streams_lag_no_more_than_in_the_earlier_release() -> Result<()> {
    let old = old_binary()?;
    let zookeeper = ZooKeeper::start("3.9").await?;
    let mut churn = Churn::register(&zookeeper).await?;
    let mut earlier = Vec::new();
    let mut current = Vec::new();
    for _ in 0..ROUNDS {
        earlier.push(Box::pin(steady_lag(&zookeeper, &mut churn, Some(&old))).await?);
        current.push(Box::pin(steady_lag(&zookeeper, &mut churn, None)).await?);
    }
    let compare = |name: &str, of: fn(&Lag) -> Duration| {
        let [earlier, current] = [&earlier, &current].map(|rounds| {
            let mut medians = Vec::from_iter(rounds.iter().map(of));
            medians.sort();
            medians
        });
        let ratio = current[ROUNDS / 2].div_duration_f64(earlier[ROUNDS / 2]);
        println!("{name}: {current:.2?}, earlier {earlier:.2?}, ratio {ratio:.2}");
        ratio
    };
    let ratios = [
        compare("ZooKeeper to the primary", |lag| lag.to_primary),
        compare("the primary to the standby", |lag| lag.to_standby),
    ];
    ensure!(ratios.iter().all(|ratio| *ratio <= LAG_RATIO_MAX), "{ratios:?}");
    Ok(())
}
