//! Replaces the primary's members, and leaves its endpoints in the file outdated.

use anyhow::{Result, ensure};
use etcd_syncer_harness::Site::{Berlin, Paris};
use etcd_syncer_harness::{NamedSites, PATIENCE, Source, Version, eventually};

use super::configured;

async fn replicate(sites: &NamedSites, key: &str) -> Result<()> {
    let replicated = eventually("a write is replicated", PATIENCE, async || {
        sites.put(Paris, key).await?;
        ensure!(sites.has(Berlin, key).await?, "{}", sites.logs());
        Ok(())
    });
    replicated.await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_instance_reads_the_roles_from_the_recorded_members() -> Result<()> {
    let mut sites = configured(Version::V3_6, Source::Raft).await?;
    sites.protect_paris().await?;
    let old = sites[Paris].member_id(0)?;
    let new = sites[Paris].add_member().await?;
    let address = sites[Paris].client_address(new)?;
    let recorded = eventually("the new member is recorded", PATIENCE, async || {
        let members = std::fs::read_to_string(sites.path("instance-0/primary-members.json"))?;
        ensure!(members.contains(&address), "{members}");
        Ok(())
    });
    recorded.await?;
    sites[Paris].move_leader(new).await?;
    sites[Paris].remove_member(old).await?;
    replicate(&sites, "before-the-restart").await?;
    sites.restart_instance(0)?;
    replicate(&sites, "after-the-restart").await
}
