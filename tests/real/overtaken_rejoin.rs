//! Runs a second `switch --back` between the checks and the execution of the first.

use anyhow::{Result, ensure};
use clap::{Args as _, FromArgMatches as _};
use etcd_syncer_base::exit::Cause;
use etcd_syncer_config::{ClusterConfig, StandbyArgs};
use etcd_syncer_harness::{
    Cluster, Pair, STREAM, Version, as_strs, primary_args, read_keys, report,
};
use etcd_syncer_moves::rejoin::{Rejoin, RejoinOptions};

fn config_of(cluster: &Cluster) -> Result<ClusterConfig> {
    let words = ["switch", "--standby-endpoints", &cluster.endpoints()];
    let matches = StandbyArgs::augment_args(clap::Command::new("")).try_get_matches_from(words)?;
    Ok(StandbyArgs::from_arg_matches(&matches)?.check()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failback_that_was_overtaken_at_its_prompt_changes_nothing() -> Result<()> {
    let mut pair = Pair::start(Version::V3_6, Version::V3_6).await?;
    pair.wait_in_sync().await?;
    pair.run_move("switch", &[]).await?;
    let directory = tempfile::tempdir()?;
    let options = RejoinOptions::new(
        config_of(&pair.primary)?,
        config_of(&pair.standby)?,
        STREAM.to_owned(),
        directory.path().to_owned(),
    );
    let waiting = Box::pin(Rejoin::check(options, false)).await?;
    let mut args = primary_args(&pair.standby)?;
    args.push(format!("--dir={}", directory.path().display()));
    args.extend(["--back", "--yes"].map(str::to_owned));
    report("switch", &pair.primary, &as_strs(&args)).await?;
    let mut old = pair.primary.client().await?;
    let (before, _) = read_keys(&old).await?;

    let error = Box::pin(waiting.execute(|_| {})).await.err();
    ensure!(error.as_ref().is_some_and(|error| error.cause == Cause::ConcurrentMove), "{error:?}");
    ensure!(read_keys(&old).await?.0 == before);
    old.put("not-frozen", "", None).await?;
    Ok(())
}
