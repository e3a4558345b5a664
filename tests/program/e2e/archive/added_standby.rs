//! Tests adding a standby to an instance that only archives, and removing it again.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Archive, Cluster, PATIENCE, Syncer, Version, assert_aligned, assert_wording, clusters,
    eventually, flush_archive, free_port, on, seed, wait_in_sync, wait_same_keys_and_values,
};
use serde_json::Value;
use tempfile::TempDir;

/// One instance, whose options change between its starts.
struct Host {
    archive: Archive,
    primary: Cluster,
    standby: Cluster,
    peer_url: String,
    data_dir: TempDir,
}

impl Host {
    /// Also adds the learner, as for an archive without a standby.
    async fn new(version: Version) -> Result<Self> {
        let (primary, standby) = clusters(version, version).await?;
        let peer_url = format!("http://127.0.0.1:{}", free_port()?);
        primary.add_learner(&peer_url).await?;
        Ok(Self {
            archive: Archive::in_directory()?,
            primary,
            standby,
            peer_url,
            data_dir: tempfile::tempdir()?,
        })
    }

    fn start(&self, standby: Option<&Cluster>) -> Result<Syncer> {
        let builder = self.archive.instance(&self.primary, standby)?;
        let port = self.peer_url.rsplit(':').next().context("no port")?;
        let builder = builder.peer_port(port.parse()?);
        builder.data_dir(self.data_dir.path()).spawn()
    }

    /// Starts the instance without the standby, and waits until it has archived a new key.
    async fn only_archive(&self, key: &str) -> Result<Syncer> {
        let mut syncer = self.start(None)?;
        let streams = |status: &Value| status["phase"] == "streaming";
        syncer.wait_status("archiving", PATIENCE, streams).await?;
        self.put(key).await?;
        flush_archive(&mut syncer, &self.primary).await?;
        Ok(syncer)
    }

    /// Starts the instance with the standby, and waits until it has replicated a new key.
    async fn replicate(&self, key: &str) -> Result<Syncer> {
        let mut syncer = self.start(Some(&self.standby))?;
        self.put(key).await?;
        wait_in_sync(&mut syncer, &self.primary).await?;
        wait_same_keys_and_values(&self.primary, &self.standby, PATIENCE).await?;
        Ok(syncer)
    }

    async fn put(&self, key: &str) -> Result<()> {
        self.primary.client().await?.put(key, "1", None).await?;
        Ok(())
    }

    /// For a few seconds, the standby still shows an instance that has stopped as connected.
    async fn wait_for_signals_to_expire(&self) -> Result<()> {
        eventually("the signals have expired", PATIENCE, async || {
            let leases = self.standby.client().await?.leases().await?;
            ensure!(leases.leases().is_empty(), "{leases:?}");
            Ok(())
        })
        .await
    }

    /// Runs `attach` with the standby. Returns whether it has replaced the learner.
    async fn attach(&self, data_dir: &Path) -> Result<bool> {
        let args = [
            "attach",
            "--yes",
            &format!("--primary-endpoints={}", self.primary.endpoints()),
            &format!("--standby-endpoints={}", self.standby.endpoints()),
            &format!("--advertise-peer-url={}", self.peer_url),
            &format!("--listen-peer-url={}", self.peer_url),
            &format!("--data-dir={}", data_dir.display()),
        ];
        Ok(!self.archive.json(&args).await?["added"].is_null())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_is_added_removed_and_added_again() -> Result<()> {
    on(&[Version::V3_6], async |version| {
        let host = Host::new(version).await?;
        drop(host.only_archive("a").await?);

        let mut syncer = host.start(Some(&host.standby))?;
        let halts = |status: &Value| status["halted"]["id"] == "acked-entries-lost";
        let status = syncer.wait_status("a halt", PATIENCE, halts).await?;
        let reason = status["halted"]["reason"].as_str().context("no reason")?;
        assert_wording("halted-standby-added-without-attach", reason);
        ensure!(host.attach(host.data_dir.path()).await?);
        drop(syncer);
        let mut syncer = host.replicate("b").await?;
        flush_archive(&mut syncer, &host.primary).await?;
        drop(syncer);

        // On another host, only the archive shows how the learner was used.
        let elsewhere = host.archive.path("elsewhere");
        let mut syncer = host.only_archive("c").await?;
        host.wait_for_signals_to_expire().await?;
        ensure!(host.attach(&elsewhere).await?);
        assert_eq!(syncer.wait_exit(PATIENCE).await?, Some(17));
        let mut syncer = host.replicate("d").await?;
        flush_archive(&mut syncer, &host.primary).await?;
        syncer.terminate()?;
        syncer.wait_exit(PATIENCE).await?;
        host.wait_for_signals_to_expire().await?;
        ensure!(!host.attach(&elsewhere).await?, "replaced without need");

        let restored = host.archive.json(&["restore", "latest.db"]).await?;
        ensure!(restored["revision"] == 5, "{restored}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seeded_standby_is_added_while_the_instance_runs() -> Result<()> {
    let mut host = Host::new(Version::V3_7).await?;
    let mut syncer = host.only_archive("a").await?;
    seed(&host.primary, &mut host.standby, &[]).await?;
    host.put("b").await?;
    ensure!(host.attach(host.data_dir.path()).await?);
    assert_eq!(syncer.wait_exit(PATIENCE).await?, Some(17));
    let _syncer = host.replicate("c").await?;
    assert_aligned(&host.primary, &host.standby).await
}

/// A seed that has every acknowledged entry needs no new learner, and makes the position obsolete.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_took_over_the_learner_can_be_removed() -> Result<()> {
    let mut host = Host::new(Version::V3_6).await?;
    drop(host.only_archive("a").await?);
    host.put("b").await?;
    seed(&host.primary, &mut host.standby, &[]).await?;
    drop(host.replicate("c").await?);
    host.only_archive("d").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_service_keeps_archiving_after_its_learner_is_removed() -> Result<()> {
    let host = Host::new(Version::V3_6).await?;
    let mut syncer = host.only_archive("a").await?;
    let members = host.primary.member_list().await?;
    let learner = members.iter().find(|member| member.is_learner());
    let learner = learner.context("no learner")?.id();
    host.primary.client().await?.member_remove(learner).await?;
    let code = syncer.wait_exit(PATIENCE).await?.context("no exit code")?;

    let final_codes = include_str!("../../../../deploy/etcd-syncer.service")
        .lines()
        .find_map(|line| line.strip_prefix("RestartPreventExitStatus="))
        .context("the unit lists no codes")?;
    ensure!(code != 0 && !final_codes.split(' ').any(|listed| listed.parse() == Ok(code)));
    let _syncer = host.start(None)?;
    host.put("b").await?;
    host.archive.wait_for(&host.primary).await.map(drop)
}
