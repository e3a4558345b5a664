//! Two clusters with a CA each, a certificate login and a password login, and a flat configuration
//! file for each direction. The first of these files can be converted to `sites`.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::binaries::Version;
use super::binary_under_test::binary;
use super::cluster::Cluster;
use super::command_output::CommandOutput;
use super::compare::wait_same_keys_and_values;
use super::invocation::Invocation;
use super::pair::clusters;
use super::poll::{PATIENCE, eventually};
use super::ports::free_port;
use super::process::{Process, read_log};
use super::secured_cluster::Login;
use super::test_dir::TestDir;
use super::way_back::WayBack;

/// The direction of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// A is the primary.
    Forward,
    /// B is the primary.
    Reverse,
}

impl Direction {
    const BOTH: [Self; 2] = [Self::Forward, Self::Reverse];

    fn file(self) -> &'static str {
        match self {
            Self::Forward => "etcd-syncer.yaml",
            Self::Reverse => "reverse.yaml",
        }
    }
}

pub struct Installation {
    // Field order is drop order: the processes must exit before their directory is deleted.
    forward: Option<Process>,
    reverse: Option<Process>,
    pub a: Cluster,
    pub b: Cluster,
    program: String,
    /// Once set, the first file and its instance serve both directions.
    has_sites: bool,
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

    /// Writes the configuration files. Both users have their default names, and the standby's has a
    /// password of its own.
    pub fn configure(a: Cluster, b: Cluster) -> Result<Self> {
        let installation = Self {
            forward: None,
            reverse: None,
            a,
            b,
            program: binary().to_owned(),
            has_sites: false,
            directory: TestDir::new("installation")?,
        };
        let directory = installation.directory();
        std::fs::write(directory.join("standby-password"), "only-for-the-standby\n")?;
        for direction in Direction::BOTH {
            std::fs::write(
                directory.join(direction.file()),
                installation.configuration(direction)?,
            )?;
        }
        Ok(installation)
    }

    fn configuration(&self, direction: Direction) -> Result<String> {
        let primary = self.primary(direction).security().context("not secured")?;
        let standby = self.standby(direction).security().context("not secured")?;
        let mut text = format!(
            "advertise-peer-url: https://127.0.0.1:{}\n\
             listen-status: 127.0.0.1:{}\n\
             data-dir: {direction:?}\n\
             primary-endpoints: {}\n\
             standby-endpoints: {}\n\
             standby-peer-urls: auto\n\
             standby-password-file: standby-password\n",
            free_port()?,
            free_port()?,
            self.primary(direction).endpoints(),
            self.standby(direction).endpoints(),
        );
        for flag in [primary.primary_args()?, standby.standby_args()?].concat() {
            writeln!(text, "{}", flag.trim_start_matches('-').replacen('=', ": ", 1))?;
        }
        // B has the replicated user of A.
        if let Some(file) = self.a.security().context("not secured")?.password_file()? {
            writeln!(text, "primary-password-file: {}", file.display())?;
        }
        Ok(text)
    }

    /// Edits the files of both directions.
    pub fn edit_files(&self, edit: impl Fn(String) -> String) -> Result<()> {
        for direction in Direction::BOTH {
            let file = self.directory().join(direction.file());
            std::fs::write(&file, edit(std::fs::read_to_string(&file)?))?;
        }
        Ok(())
    }

    /// Follows the steps that a move from A to B has printed in `report`, and returns the words of
    /// the rejoin. The sites are then site-a and site-b.
    pub async fn convert_as_printed(&mut self, report: &str) -> Result<String> {
        let way = WayBack::printed_in(report)?;
        std::fs::write(self.directory().join(&way.path), way.file)?;
        self.has_sites = true;
        self.stop_instance(Direction::Forward).await?;
        self.start_instance(Direction::Forward)?;
        Ok(way.rejoin.replace("etcd-syncer rejoin", "rejoin --yes"))
    }

    /// Fails over to B with the binary under test, while A has an unreplicated write. Then follows
    /// the printed steps, and moves back to A.
    pub async fn fail_over_and_return(&mut self) -> Result<()> {
        let instance = self.forward.as_mut().context("no instance")?;
        instance.kill()?;
        self.a.client().await?.put("lost", "", None).await?;
        self.a.kill(0)?;
        self.start_instance(Direction::Forward)?;
        self.upgrade();
        let report = self.run(Direction::Forward, "promote --yes").await?;
        self.b.client().await?.put("later", "", None).await?;

        let rejoin = self.convert_as_printed(&report).await?;
        self.a.spawn(0)?;
        let frozen = eventually("A is frozen", PATIENCE, async || {
            let deleted = self.a.client().await?.delete("absent", None).await;
            ensure!(deleted.is_err_and(|error| error.to_string().contains("corrupt")));
            Ok(())
        });
        frozen.await.with_context(|| self.log(Direction::Forward))?;
        let rejoined = self.try_run(Direction::Reverse, &rejoin).await?;
        rejoined.assert_success()?;
        ensure!(rejoined.stderr.contains("1 written key: lost"), "{rejoined:?}");
        self.wait_replicating(Direction::Reverse).await?;
        self.run(Direction::Reverse, "switch --yes --to site-a").await?;
        self.run(Direction::Forward, "rejoin --yes site-b").await?;
        self.wait_replicating(Direction::Forward).await?;
        let mut client = self.a.client().await?;
        ensure!(client.get("later", None).await?.count() == 1);
        ensure!(client.get("lost", None).await?.count() == 0);
        tokio::try_join!(self.a.require_auth(), self.b.require_auth())?;
        self.run(Direction::Forward, "check").await.map(drop)
    }

    /// Moves the options of the primary below the name a, and those of the standby below b.
    pub fn adopt_sites(&mut self) -> Result<()> {
        self.has_sites = true;
        self.edit_files(|flat| {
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

    /// The direction whose file and instance serve `direction`.
    fn served_by(&self, direction: Direction) -> Direction {
        if self.has_sites { Direction::Forward } else { direction }
    }

    pub fn invocation(&self, direction: Direction) -> Invocation<'_> {
        Invocation {
            program: &self.program,
            directory: self.directory(),
            config: Path::new(self.served_by(direction).file()),
            has_real_margins: false,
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
        match self.served_by(direction) {
            Direction::Forward => &mut self.forward,
            Direction::Reverse => &mut self.reverse,
        }
    }

    /// Starts the instance of a direction, unless it is running.
    pub fn start_instance(&mut self, direction: Direction) -> Result<()> {
        if let Some(process) = self.instance(direction)
            && process.exit_status()?.is_none()
        {
            return Ok(());
        }
        let log = self.directory().join(format!("{direction:?}.log"));
        let process = self.invocation(direction).start_instance(&log)?;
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
        let direction = self.served_by(direction);
        let log = read_log(&self.directory().join(format!("{direction:?}.log")));
        log.unwrap_or_else(|error| error.to_string())
    }
}
