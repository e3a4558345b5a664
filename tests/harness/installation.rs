//! Two clusters with a CA each, a certificate login and a password login, and one flat
//! configuration file, which commands and instances read with or without `--reverse`.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, Result};

use super::binaries::Version;
use super::binary_under_test::binary;
use super::cluster::Cluster;
use super::command_output::CommandOutput;
use super::compare::wait_same_keys_and_values;
use super::invocation::Invocation;
use super::pair::clusters;
use super::poll::{PATIENCE, eventually};
use super::ports::ReversiblePorts;
use super::process::{Process, read_log};
use super::secured_cluster::Login;
use super::test_dir::TestDir;

const CONFIG: &str = "etcd-syncer.yaml";

/// The direction in which a command reads the configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// A is the primary.
    Forward,
    /// B is the primary.
    Reverse,
}

pub struct Installation {
    // Field order is drop order: the processes must exit before their directory is deleted.
    forward: Option<Process>,
    reverse: Option<Process>,
    pub a: Cluster,
    pub b: Cluster,
    program: String,
    ports: ReversiblePorts,
    directory: TestDir,
}

impl Installation {
    /// Seeds B and attaches an instance, with one member in each cluster.
    pub async fn production(version: Version) -> Result<Self> {
        Self::production_of(binary(), version).await
    }

    /// Runs another binary instead of the one under test, until [`Installation::upgrade`].
    pub async fn production_of(program: &str, version: Version) -> Result<Self> {
        let secured = |login| Cluster::builder(version).secured(login);
        let b = secured(Login::ProductionStandby).extra_args(["--max-request-bytes=3211264"]);
        let (a, b) = clusters(secured(Login::ProductionPrimary), b).await?;
        let mut installation = Self::configure(a, b)?;
        program.clone_into(&mut installation.program);
        installation.seed().await?;
        installation.attach().await?;
        installation.b.require_auth().await?;
        Ok(installation)
    }

    /// Writes the configuration file. Both users have their default names, and B's has a password
    /// of its own.
    pub fn configure(a: Cluster, b: Cluster) -> Result<Self> {
        let installation = Self {
            forward: None,
            reverse: None,
            a,
            b,
            program: binary().to_owned(),
            ports: ReversiblePorts::reserve()?,
            directory: TestDir::new("installation")?,
        };
        let directory = installation.directory();
        std::fs::write(directory.join("standby-password"), "only-for-the-standby\n")?;
        std::fs::write(directory.join(CONFIG), installation.configuration()?)?;
        Ok(installation)
    }

    fn configuration(&self) -> Result<String> {
        let a = self.a.security().context("A is not secured")?;
        let b = self.b.security().context("B is not secured")?;
        let mut text = format!(
            "advertise-peer-url: https://127.0.0.1:{}\n\
             listen-status: 127.0.0.1:{}\n\
             data-dir: data\n\
             fence-primary: true\n\
             primary-endpoints: {}\n\
             standby-endpoints: {}\n\
             standby-peer-urls: auto\n\
             standby-password-file: standby-password\n",
            self.ports.peer,
            self.ports.status,
            self.a.endpoints(),
            self.b.endpoints(),
        );
        for flag in [a.primary_args()?, b.standby_args()?].concat() {
            writeln!(text, "{}", flag.trim_start_matches('-').replacen('=', ": ", 1))?;
        }
        if let Some(file) = a.password_file()? {
            writeln!(text, "primary-password-file: {}", file.display())?;
        }
        Ok(text)
    }

    pub fn edit_file(&self, edit: impl FnOnce(String) -> String) -> Result<()> {
        let file = self.directory().join(CONFIG);
        let text = edit(std::fs::read_to_string(&file)?);
        Ok(std::fs::write(file, text)?)
    }

    /// Moves the options of the primary below the name a, and those of the standby below b.
    pub fn adopt_sites(&self) -> Result<()> {
        self.edit_file(|flat| {
            let mut lines = vec!["sites:".to_owned()];
            for (site, role) in [("a", "primary-"), ("b", "standby-")] {
                lines.push(format!("  {site}:"));
                let options = flat.lines().filter_map(|line| line.strip_prefix(role));
                lines.extend(options.map(|option| format!("    {option}")));
            }
            let moved = ["primary-", "standby-"];
            let is_kept = |line: &&str| !moved.iter().any(|start| line.starts_with(start));
            lines.extend(flat.lines().filter(is_kept).map(str::to_owned));
            lines.join("\n")
        })
    }

    /// Uses the binary under test for every process that starts from now on.
    pub fn upgrade(&mut self) {
        binary().clone_into(&mut self.program);
    }

    pub async fn seed(&mut self) -> Result<()> {
        self.run(Direction::Forward, "seed seed.db").await?;
        let file = self.directory().join("seed.db");
        self.b.restore(&file).await?;
        Ok(std::fs::remove_file(file)?)
    }

    /// Adds the learner, starts the service, and waits until B is in sync.
    pub async fn attach(&mut self) -> Result<()> {
        self.run(Direction::Forward, "attach --yes").await?;
        self.start_instance(Direction::Forward)?;
        self.wait_status(Direction::Forward).await
    }

    /// The working directory of all commands.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn primary(&self, direction: Direction) -> &Cluster {
        match direction {
            Direction::Forward => &self.a,
            Direction::Reverse => &self.b,
        }
    }

    pub fn standby(&self, direction: Direction) -> &Cluster {
        match direction {
            Direction::Forward => &self.b,
            Direction::Reverse => &self.a,
        }
    }

    pub fn invocation(&self, direction: Direction) -> Invocation<'_> {
        Invocation {
            program: &self.program,
            directory: self.directory(),
            config: Path::new(CONFIG),
            flag: (direction == Direction::Reverse).then_some("--reverse"),
        }
    }

    /// [`Invocation::try_run`].
    pub async fn try_run(&self, direction: Direction, words: &str) -> Result<CommandOutput> {
        self.invocation(direction).try_run(words).await
    }

    /// [`Invocation::run`].
    pub async fn run(&self, direction: Direction, words: &str) -> Result<String> {
        self.invocation(direction).run(words).await
    }

    fn instance(&mut self, direction: Direction) -> &mut Option<Process> {
        match direction {
            Direction::Forward => &mut self.forward,
            Direction::Reverse => &mut self.reverse,
        }
    }

    /// Starts the service, or the instance of the failback runbook, unless it is running.
    pub fn start_instance(&mut self, direction: Direction) -> Result<()> {
        if let Some(process) = self.instance(direction)
            && process.exit_status()?.is_none()
        {
            return Ok(());
        }
        let words = match direction {
            Direction::Forward => "run --after-promotion stay",
            Direction::Reverse => "run",
        };
        let log = self.directory().join(format!("{direction:?}.log"));
        let process = self.invocation(direction).start_instance(words, &log)?;
        *self.instance(direction) = Some(process);
        Ok(())
    }

    pub async fn stop_instance(&mut self, direction: Direction) -> Result<()> {
        if let Some(mut process) = self.instance(direction).take()
            && process.exit_status()?.is_none()
        {
            process.terminate(PATIENCE).await?;
        }
        Ok(())
    }

    /// Waits until `status` succeeds.
    pub async fn wait_status(&self, direction: Direction) -> Result<()> {
        let status = async || self.run(direction, "status").await.map(drop);
        let waited = eventually("the standby is in sync", PATIENCE, status).await;
        waited.with_context(|| self.log(direction))
    }

    /// Writes to the primary, and waits until the standby has the same keys and is in sync.
    pub async fn wait_replicating(&self, direction: Direction) -> Result<()> {
        let primary = self.primary(direction);
        let value = fastrand::u64(..).to_string();
        primary.client().await?.put("replicated", value, None).await?;
        let standby = self.standby(direction);
        let same = Box::pin(wait_same_keys_and_values(primary, standby, PATIENCE)).await;
        same.with_context(|| self.log(direction))?;
        self.wait_status(direction).await
    }

    pub fn log(&self, direction: Direction) -> String {
        let log = read_log(&self.directory().join(format!("{direction:?}.log")));
        log.unwrap_or_else(|error| error.to_string())
    }
}
