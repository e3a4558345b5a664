//! A file with `sites` for two clusters that have had a flat stream, and an instance that reads it.
//! Unlike [`NamedSites`](super::NamedSites), it leaves the clusters to the test.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::Value;

use super::binary_under_test::binary;
use super::cluster::Cluster;
use super::command_output::CommandOutput;
use super::invocation::Invocation;
use super::named_sites::{Site, instance_options, site_section};
use super::process::{Process, read_log};
use super::source::Source;
use super::subcommand::STREAM;
use super::test_dir::TestDir;

const CONFIG: &str = "sites.yaml";
const LOG: &str = "instance.log";
/// The `--dir` of a rejoin.
const SAVED: &str = "saved";

pub struct SitesFile {
    // Field order is drop order: the process must exit before its directory is deleted.
    instance: Option<Process>,
    has_real_margins: bool,
    directory: TestDir,
}

impl SitesFile {
    /// `options` are further lines.
    pub fn write(paris: &Cluster, berlin: &Cluster, source: Source, options: &str) -> Result<Self> {
        let directory = TestDir::new("sites")?;
        let text = format!(
            "sites:\n{}{}{}\nstream: {STREAM}\nlisten-status: 127.0.0.1:{}\n{options}\n",
            site_section(Site::Paris, paris, source)?,
            site_section(Site::Berlin, berlin, source)?,
            instance_options(paris, source)?,
            super::ports::free_port()?
        );
        std::fs::write(directory.path().join(CONFIG), text)?;
        std::fs::create_dir(directory.path().join(SAVED))?;
        Ok(Self { instance: None, has_real_margins: paris.flags.has_real_margins, directory })
    }

    /// Starts the instance. Without one, a rejoin waits 20 s at its end.
    pub fn started(mut self) -> Result<Self> {
        let log = self.directory.path().join(LOG);
        self.instance = Some(self.invocation().start_instance(&log)?);
        Ok(self)
    }

    pub fn instance(&mut self) -> Result<&mut Process> {
        self.instance.as_mut().context("the instance was not started")
    }

    pub fn log(&self) -> String {
        read_log(&self.directory.path().join(LOG)).unwrap_or_else(|error| error.to_string())
    }

    pub fn invocation(&self) -> Invocation<'_> {
        Invocation {
            program: binary(),
            directory: self.directory.path(),
            config: Path::new(CONFIG),
            has_real_margins: self.has_real_margins,
        }
    }

    /// The words of a rejoin of `site`, whose files [`SitesFile::saved`] lists.
    pub fn rejoin_words(site: Site, more: &[&str]) -> String {
        [&["rejoin", &site.to_string(), "--dir", SAVED], more].concat().join(" ")
    }

    /// Runs a rejoin, and returns its output whatever its exit code.
    pub async fn try_rejoin(&self, site: Site, more: &[&str]) -> Result<CommandOutput> {
        self.invocation().try_run(&Self::rejoin_words(site, more)).await
    }

    /// Runs a rejoin that must succeed, and returns its report.
    pub async fn rejoin(&self, site: Site, more: &[&str]) -> Result<Value> {
        let output = self.try_rejoin(site, &[more, &["--json"]].concat()).await?;
        output.assert_success().with_context(|| self.log())?;
        output.json()
    }

    /// The files that rejoins have left.
    pub fn saved(&self) -> Result<Vec<PathBuf>> {
        let entries = std::fs::read_dir(self.directory.path().join(SAVED))?;
        entries.map(|entry| Ok(entry?.path())).collect()
    }
}
