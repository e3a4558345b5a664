//! `capture` with sites, whose learner changes with each move.

use anyhow::{Context as _, Result, ensure};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::{NamedSites, PATIENCE, Source, Version, clusters, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_direction_has_its_own_captured_log() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let captured = directory.path().join("captured");
    let both = clusters(Version::V3_6, Version::V3_6).await?;
    let options = format!("capture: {}", captured.display());
    let mut sites = NamedSites::configure(both, Source::Raft, &options)?;
    sites.protect_paris().await?;
    for (primary, key) in [(Paris, "before the move"), (Berlin, "after the move")] {
        if primary == Berlin {
            sites.run("switch --to berlin --yes").await?;
            sites.run("rejoin paris --yes").await?;
            sites.wait_protected(Berlin).await?;
        }
        sites.put(primary, key).await?;
        let members = sites[primary].client().await?.member_list().await?;
        let mut members = members.members().iter();
        let learner = members.find(|member| member.is_learner());
        let log = captured.join(format!("{:x}", learner.context("no learner")?.id()));
        eventually("the write is captured", PATIENCE, async || {
            let entries = sites.run(&format!("dump wal {}", log.display())).await?;
            ensure!(entries.contains(key), "{entries}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
