//! An archive under test: starts instances that write it, and runs the commands that read it.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use etcd_syncer_base::time::Timestamp;
use serde_json::Value;

use super::cluster::Cluster;
use super::command_output::CommandOutput;
use super::compare::{Keys, key_differences, read_keys};
use super::poll::{PATIENCE, eventually};
use super::secured_cluster::Security;
use super::source::Source;
use super::start_replication::{attach_within, primary_args};
use super::subcommand::STREAM;
use super::syncer::{Syncer, SyncerBuilder};
use super::test_dir::TestDir;

/// The content of two key files.
pub const OLD_KEY: &str = include_str!("../../fixtures/encrypted-archive/old.key");
pub const NEW_KEY: &str = include_str!("../../fixtures/encrypted-archive/new.key");

#[derive(Debug)]
pub struct Archive {
    pub url: String,
    /// Without encryption, this is `none` for a bucket, and empty for a directory.
    pub key_file: String,
    directory: TestDir,
}

impl Archive {
    pub fn in_directory() -> Result<Self> {
        let directory = TestDir::new("archive")?;
        Ok(Self {
            url: format!("file://{}/store", directory.path().display()),
            key_file: String::new(),
            directory,
        })
    }

    /// A copy of the stream `default` of the stored archive in the directory `fixture`.
    pub fn copy_of(fixture: &str) -> Result<Self> {
        let archive = Self::in_directory()?;
        let mut copy = std::process::Command::new("cp");
        std::fs::create_dir(archive.path("store"))?;
        copy.args(["-r", &format!("{fixture}/default")]).arg(archive.path("store").join(STREAM));
        ensure!(copy.status()?.success());
        Ok(archive)
    }

    pub fn at(url: String) -> Result<Self> {
        Ok(Self { url, key_file: "none".to_owned(), ..Self::in_directory()? })
    }

    /// The key file starts with `OLD_KEY`.
    pub fn encrypted(self) -> Result<Self> {
        let archive = Self { key_file: self.path("keys").display().to_string(), ..self };
        archive.set_keys(&[OLD_KEY])?;
        Ok(archive)
    }

    /// Encrypted if `ETCD_SYNCER_TEST_ENCRYPTED` is set.
    pub fn encrypted_on_request(self) -> Result<Self> {
        match std::env::var_os("ETCD_SYNCER_TEST_ENCRYPTED") {
            Some(_) => self.encrypted(),
            None => Ok(self),
        }
    }

    /// The options that select and decrypt the archive.
    pub fn options(&self) -> [String; 2] {
        [format!("--archive={}", self.url), format!("--archive-key-file={}", self.key_file)]
    }

    pub fn set_keys(&self, keys: &[&str]) -> Result<()> {
        Ok(std::fs::write(&self.key_file, keys.concat())?)
    }

    /// A path in the commands' working directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The files in each timeline's `base` or `log`, in order.
    pub fn files(&self, kind: &str) -> Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for timeline in std::fs::read_dir(self.path(&format!("store/{STREAM}/v1")))? {
            for file in std::fs::read_dir(timeline?.path().join(kind))? {
                files.push(file?.path());
            }
        }
        files.sort();
        Ok(files)
    }

    pub fn instance(&self, primary: &Cluster, standby: Option<&Cluster>) -> Result<SyncerBuilder> {
        self.instance_of(Source::Raft, primary, standby)
    }

    pub fn instance_of(
        &self,
        source: Source,
        primary: &Cluster,
        standby: Option<&Cluster>,
    ) -> Result<SyncerBuilder> {
        let builder = Syncer::builder_for(primary, standby)?.source(source);
        let builder = builder
            .args(primary_args(primary)?)
            .env("ETCD_SYNCER_ARCHIVE", &self.url)
            .env("ETCD_SYNCER_ARCHIVE_KEY_FILE", &self.key_file);
        Ok(match primary.security().and_then(Security::password) {
            Some(password) => builder.env("ETCD_SYNCER_PRIMARY_PASSWORD", password),
            None => builder,
        })
    }

    /// Adds the learner, starts an instance, and waits for the first base.
    pub async fn attach(
        &self,
        primary: &Cluster,
        standby: Option<&Cluster>,
        args: &[&str],
    ) -> Result<Syncer> {
        let builder = self.instance(primary, standby)?.args(args.iter().copied());
        let (mut syncer, _) = Box::pin(attach_within(primary, builder, PATIENCE)).await?;
        wait_archived(&mut syncer, Timestamp(0)).await?;
        Ok(syncer)
    }

    /// Starts an instance with the watch source, and waits for the first base.
    pub async fn watch(&self, primary: &Cluster, standby: Option<&Cluster>) -> Result<Syncer> {
        let builder = self.instance_of(Source::Watch, primary, standby)?;
        let mut syncer = builder.spawn()?;
        wait_archived(&mut syncer, Timestamp(0)).await?;
        Ok(syncer)
    }

    /// Waits until the archive has the primary's current revision, whichever instance writes it.
    pub async fn wait_for(&self, primary: &Cluster) -> Result<i64> {
        let (revision, _) = read_keys(&primary.client().await?).await?;
        let cluster = format!("{:x}", primary.cluster_id().await?);
        eventually("the archive has the revision", PATIENCE, async || {
            let report = self.json(&["restore", "latest.db", "--force"]).await?;
            let is_of_primary = report["timeline"].to_string().contains(&cluster);
            ensure!(is_of_primary && report["revision"].as_i64() >= Some(revision), "{report}");
            Ok(())
        })
        .await?;
        Ok(revision)
    }

    /// Restores the state's revision into `cluster`, and compares every key.
    pub async fn assert_restores(&self, cluster: &mut Cluster, state: &(i64, Keys)) -> Result<()> {
        let until = format!("--until-revision={}", state.0);
        assert_identical(state, &self.restore_into(cluster, &[&until]).await?)
    }

    /// The revisions that `history` lists, which must be in order and list no key twice.
    pub async fn listed_revisions(&self) -> Result<Vec<i64>> {
        let mut changes = Vec::new();
        // By default, `history` omits a fixture once it is a day old.
        let history = ["history", "--json", "--since=2026-01-01T00:00:00Z"];
        for line in self.text(&history).await?.lines() {
            let change: Value = serde_json::from_str(line)?;
            let revision = change["revision"].as_i64().context("no revision")?;
            changes.push((revision, change["key"].to_string()));
        }
        let mut revisions = Vec::from_iter(changes.iter().map(|(revision, _)| *revision));
        ensure!(revisions.is_sorted(), "{revisions:?}");
        ensure!(BTreeSet::from_iter(&changes).len() == changes.len(), "{changes:?}");
        revisions.dedup();
        Ok(revisions)
    }

    /// A command for this archive, for a test whose output is not text.
    pub fn command(&self, args: &[&str]) -> tokio::process::Command {
        let envs = [
            ("ETCD_SYNCER_ARCHIVE", &*self.url),
            ("ETCD_SYNCER_ARCHIVE_KEY_FILE", &*self.key_file),
            ("ETCD_SYNCER_STREAM", STREAM),
        ];
        super::program::command(self.directory.path(), args, &envs)
    }

    pub async fn run(&self, args: &[&str]) -> Result<CommandOutput> {
        super::program::run_patiently(self.command(args)).await
    }

    /// The output of a command that must succeed.
    pub async fn text(&self, args: &[&str]) -> Result<String> {
        self.run(args).await?.into_stdout()
    }

    pub async fn json(&self, args: &[&str]) -> Result<Value> {
        Ok(serde_json::from_str(&self.text(&[args, &["--json"]].concat()).await?)?)
    }

    /// The last command that `history` suggests.
    pub async fn suggested_undo(&self, args: &[&str]) -> Result<String> {
        let text = self.text(&[&["history"], args].concat()).await?;
        let undo =
            text.lines().map(str::trim).rfind(|command| command.starts_with("etcd-syncer undo"));
        Ok(undo.with_context(|| text.clone())?.to_owned())
    }

    /// Replaces the data of `cluster` with a state of the archive, and returns that state with its
    /// original revision.
    pub async fn restore_into(&self, cluster: &mut Cluster, args: &[&str]) -> Result<(i64, Keys)> {
        let report = self.json(&[&["restore", "restored.db", "--force"], args].concat()).await?;
        cluster.restore(&self.path("restored.db")).await?;
        let (bumped, keys) = read_keys(&cluster.client().await?).await?;
        ensure!(report["bump_revision"] == bumped, "{report}: {bumped}");
        Ok((report["revision"].as_i64().context("no revision")?, keys))
    }
}

/// Compares the revision, and each key's value, revisions, version and lease.
pub fn assert_identical(expected: &(i64, Keys), found: &(i64, Keys)) -> Result<()> {
    let differences = key_differences(&expected.1, &found.1);
    ensure!(expected == found, "revisions {} and {}: {differences:?}", expected.0, found.0);
    Ok(())
}

/// Waits until the instance reports no problem, and that `time` is restorable.
async fn wait_archived(syncer: &mut Syncer, time: Timestamp) -> Result<()> {
    let is_archived = |status: &Value| {
        let until = status["archive"]["restorable_until"].as_f64();
        status["archive"]["problem"].is_null() && until > Some(time.unix_seconds())
    };
    syncer.wait_status("the archive is current", PATIENCE, is_archived).await.map(drop)
}

/// Waits until all writes so far are restorable.
pub async fn flush_archive(syncer: &mut Syncer, primary: &Cluster) -> Result<()> {
    let index = primary.client().await?.status().await?.raft_index();
    let has_all = |status: &Value| status["raft"]["committed"].as_u64() >= Some(index);
    syncer.wait_status("the entries have arrived", PATIENCE, has_all).await?;
    tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    // An entry without a revision, so that the next segment is due although the primary is idle.
    let now = Timestamp::now();
    primary.client().await?.delete("absent", None).await?;
    wait_archived(syncer, now).await
}
