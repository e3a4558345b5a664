//! Runs a second `rejoin` between the checks and the execution of the first.

use anyhow::{Result, ensure};
use clap::{Args as _, FromArgMatches as _};
use etcd_syncer_base::command_hints::{ConfigFile, NamedSite};
use etcd_syncer_base::exit::Cause;
use etcd_syncer_base::topology::Topology;
use etcd_syncer_config::{ClusterConfig, StandbyArgs};
use etcd_syncer_harness::Site::{self, Berlin, Paris};
use etcd_syncer_harness::{Cluster, Pair, STREAM, SitesFile, Source, Version, read_keys};
use etcd_syncer_moves::rejoin::{Rejoin, RejoinOptions};

fn config_of(site: Site, cluster: &Cluster) -> Result<ClusterConfig> {
    let words = ["rejoin", "--standby-endpoints", &cluster.endpoints()];
    let matches = StandbyArgs::augment_args(clap::Command::new("")).try_get_matches_from(words)?;
    let mut config = StandbyArgs::from_arg_matches(&matches)?.check()?;
    config.connection_flags.site = Some(NamedSite {
        name: site.to_string(),
        file: ConfigFile::default(),
        topology: Topology::Pair,
    });
    Ok(config)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejoin_that_was_overtaken_at_its_prompt_changes_nothing() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.wait_in_sync().await?;
    pair.run_move("switch", &[]).await?;
    let directory = tempfile::tempdir()?;
    let options = RejoinOptions::new(
        config_of(Paris, &pair.primary)?,
        config_of(Berlin, &pair.standby)?,
        STREAM.to_owned(),
        directory.path().to_owned(),
    );
    let waiting = Box::pin(Rejoin::check(options)).await?;
    let sites = SitesFile::write(&pair.primary, &pair.standby, Source::Watch, "")?.started()?;
    sites.rejoin(Paris, &["--yes"]).await?;
    drop(sites);
    let mut old = pair.primary.client().await?;
    let (before, _) = read_keys(&old).await?;

    let error = Box::pin(waiting.execute(|_| {})).await.err();
    ensure!(error.as_ref().is_some_and(|error| error.cause == Cause::ConcurrentMove), "{error:?}");
    ensure!(read_keys(&old).await?.0 == before);
    old.put("not-frozen", "", None).await?;
    Ok(())
}
