//! Starts and controls the `etcd-syncer run` process under test, and reads its status, metrics and
//! log.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use serde_json::Value;

use super::binary_under_test::binary;
use super::cluster::Cluster;
use super::http;
use super::identifiers::error_id;
use super::poll::{Fatal, PATIENCE, eventually};
use super::ports::free_port;
use super::process::Process;
use super::source::{Source, watch_variables};
use super::subcommand::STREAM;
use super::test_dir::TestDir;

const REPLAY_LIMIT: &str = "ETCD_SYNCER_EXACT_REPLAY_MAX";

/// The network location of a [`Syncer`].
#[derive(Clone, Debug)]
pub struct Host {
    /// The network namespace to run in, if any.
    pub namespace: Option<String>,
    /// The address at which the primary's members reach the instance.
    pub peer: String,
    /// The address of the status page.
    pub status: String,
}

impl Default for Host {
    fn default() -> Self {
        Self { namespace: None, peer: "127.0.0.1".to_owned(), status: "127.0.0.1".to_owned() }
    }
}

impl Host {
    fn command(&self, program: &str) -> Command {
        let Some(namespace) = &self.namespace else {
            return Command::new(program);
        };
        let mut command = Command::new("ip");
        command.args(["netns", "exec", namespace, program]);
        command
    }
}

/// The settings for starting a [`Syncer`].
#[derive(Debug)]
pub struct SyncerBuilder {
    program: String,
    pub(super) source: Source,
    watch_variables: Vec<(String, String)>,
    primary_peer_urls: Vec<String>,
    standby_endpoints: Vec<String>,
    stream: String,
    /// `https` if the primary's peer ports use TLS, otherwise `http`.
    scheme: &'static str,
    /// The TLS flags for secured clusters.
    security: Vec<String>,
    host: Host,
    peer_port: u16,
    /// The advertised peer URL, if it differs from the listen URL.
    advertised: Option<String>,
    status_port: u16,
    data_dir: PathBuf,
    args: Vec<OsString>,
    envs: Vec<(OsString, OsString)>,
    directory: TestDir,
}

impl SyncerBuilder {
    /// The advertised peer URL, for adding the learner before the instance starts.
    pub fn peer_url(&self) -> String {
        let listen_url = || self.listen_url();
        self.advertised.clone().unwrap_or_else(listen_url)
    }

    pub fn listen_url(&self) -> String {
        format!("{}://{}:{}", self.scheme, self.host.peer, self.peer_port)
    }

    /// Listens on the port of an earlier instance, instead of a free one.
    #[must_use]
    pub fn peer_port(mut self, port: u16) -> Self {
        self.peer_port = port;
        self
    }

    /// Advertises another peer URL to the primary, such as a proxy's.
    #[must_use]
    pub fn advertise(mut self, url: String) -> Self {
        self.advertised = Some(url);
        self
    }

    #[must_use]
    pub fn source(mut self, source: Source) -> Self {
        self.source = source;
        self
    }

    /// The default is the test's own network namespace and the loopback address.
    #[must_use]
    pub fn on(mut self, host: Host) -> Self {
        self.host = host;
        self
    }

    /// Runs another binary instead of the one under test, until [`Syncer::upgrade`].
    #[must_use]
    pub fn program(mut self, path: String) -> Self {
        self.program = path;
        self
    }

    /// The default stream name is `test`.
    #[must_use]
    pub fn stream(mut self, stream: &str) -> Self {
        stream.clone_into(&mut self.stream);
        self
    }

    /// Overrides the primary's peer URLs, for example with those of a proxy.
    #[must_use]
    pub fn primary_peer_urls(mut self, urls: Vec<String>) -> Self {
        self.primary_peer_urls = urls;
        self
    }

    /// Overrides the standby's endpoints, for example with those of a proxy.
    #[must_use]
    pub fn standby_endpoints(mut self, endpoints: Vec<String>) -> Self {
        self.standby_endpoints = endpoints;
        self
    }

    /// Uses a data directory that outlives the instance, instead of a temporary one.
    #[must_use]
    pub fn data_dir(mut self, directory: &Path) -> Self {
        directory.clone_into(&mut self.data_dir);
        self
    }

    /// Like `args`, but replaces those that were added before.
    #[must_use]
    pub fn only_args<S: Into<OsString>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.args.clear();
        self.args(args)
    }

    /// Adds arguments after those of the harness.
    #[must_use]
    pub fn args<S: Into<OsString>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Uses etcd-syncer's default for `--exact-replay-max` instead of the harness's 30 s.
    #[must_use]
    pub fn default_replay_limit(mut self) -> Self {
        self.envs.retain(|(name, _)| name != REPLAY_LIMIT);
        self
    }

    #[must_use]
    pub fn env(mut self, name: impl Into<OsString>, value: impl Into<OsString>) -> Self {
        self.envs.push((name.into(), value.into()));
        self
    }

    /// Starts the process without waiting until it is ready.
    pub fn spawn(self) -> Result<Syncer> {
        let process = self.run()?;
        Ok(Syncer { process, settings: self })
    }

    fn run(&self) -> Result<Process> {
        let peer_url = self.peer_url();
        let listen_url = self.listen_url();
        let mut command = self.host.command(&self.program);
        command.arg("run");
        match self.source {
            Source::Watch => command.envs(self.watch_variables.clone()),
            Source::Raft => command
                .args(["--primary-peer-urls", &self.primary_peer_urls.join(",")])
                .args(["--listen-peer-url", &listen_url])
                .args(["--advertise-peer-url", &peer_url]),
        };
        if self.lacks_primary_endpoints() {
            command.env("ETCD_SYNCER_FENCE_PRIMARY", "false");
        }
        command
            .args(["--standby-endpoints", &self.standby_endpoints.join(",")])
            .args(["--stream", &self.stream])
            .arg("--data-dir")
            .arg(&self.data_dir)
            .args(["--listen-status", &self.status_address()])
            .args(&self.security)
            .args(&self.args)
            .env("ETCD_SYNCER_ORDERED_WRITES", if self.has_peer_port() { "auto" } else { "off" })
            .envs(self.envs.iter().map(|(name, value)| (name, value)));
        Process::spawn("etcd-syncer", command, &self.log_file())
    }

    /// True for a learner that could not freeze the primary, and so starts only if it need not.
    fn lacks_primary_endpoints(&self) -> bool {
        let is_option = |arg: &OsString| arg.as_encoded_bytes().starts_with(b"--primary-endpoints");
        self.source == Source::Raft
            && !self.primary_peer_urls.is_empty()
            && !self.args.iter().any(is_option)
            && !self.envs.iter().any(|(name, _)| name == "ETCD_SYNCER_PRIMARY_ENDPOINTS")
    }

    /// A test covers the client API unless it names the peer port, which would bypass its proxies.
    fn has_peer_port(&self) -> bool {
        self.args.iter().any(|arg| arg.as_encoded_bytes().starts_with(b"--standby-peer-"))
    }

    /// The `host:port` of the status and metrics endpoints.
    pub fn status_address(&self) -> String {
        format!("{}:{}", self.host.status, self.status_port)
    }

    fn log_file(&self) -> PathBuf {
        self.directory.path().join("etcd-syncer.log")
    }
}

/// A started instance of etcd-syncer. Dropping it kills the process and deletes its directory.
#[derive(Debug)]
pub struct Syncer {
    // Field order is drop order: the process must exit before its directory is deleted.
    process: Process,
    settings: SyncerBuilder,
}

impl Syncer {
    /// Returns a builder for an instance that replicates `primary` into `standby`.
    pub fn builder(primary: &Cluster, standby: &Cluster) -> Result<SyncerBuilder> {
        Self::builder_for(primary, Some(standby))
    }

    pub(super) fn builder_for(
        primary: &Cluster,
        standby: Option<&Cluster>,
    ) -> Result<SyncerBuilder> {
        let directory = TestDir::new("syncer")?;
        let mut security = Vec::new();
        // With the default, a busy test machine would decide which revisions are merged.
        let mut envs = vec![(REPLAY_LIMIT.into(), "30s".into())];
        let is_tls = primary.peer_urls().iter().any(|url| url.starts_with("https"));
        match primary.security() {
            Some(primary) => security.extend(primary.peer_args()?),
            None if is_tls => security.push("--peer-insecure-skip-tls-verify".to_owned()),
            None => {}
        }
        if let Some(standby) = standby.and_then(Cluster::security) {
            security.extend(standby.standby_args()?);
            let password = standby.password();
            envs.extend(
                password.map(|password| ("ETCD_SYNCER_STANDBY_PASSWORD".into(), password.into())),
            );
        }
        Ok(SyncerBuilder {
            program: binary().to_owned(),
            source: Source::chosen(),
            watch_variables: watch_variables(primary)?,
            primary_peer_urls: primary.peer_urls(),
            standby_endpoints: standby.map(Cluster::client_endpoints).unwrap_or_default(),
            stream: STREAM.to_owned(),
            scheme: if is_tls { "https" } else { "http" },
            security,
            host: Host::default(),
            peer_port: free_port()?,
            advertised: None,
            status_port: free_port()?,
            data_dir: directory.path().join("data"),
            args: Vec::new(),
            envs,
            directory,
        })
    }

    /// Restarts the instance with the same settings, ports and data, killing it first if it is
    /// running.
    pub fn respawn(&mut self) -> Result<()> {
        self.process.kill()?;
        self.process = self.settings.run()?;
        Ok(())
    }

    /// Like [`Syncer::respawn`], but replaces the arguments that the test added.
    pub fn respawn_with<S: Into<OsString>>(
        &mut self,
        args: impl IntoIterator<Item = S>,
    ) -> Result<()> {
        self.settings.args = args.into_iter().map(Into::into).collect();
        self.respawn()
    }

    /// Like [`Syncer::respawn`], but switches to the binary under test.
    pub fn upgrade(&mut self) -> Result<()> {
        binary().clone_into(&mut self.settings.program);
        self.respawn()
    }

    /// Adds an argument, which takes effect at the next start.
    pub fn add_arg(&mut self, arg: impl Into<OsString>) {
        self.settings.args.push(arg.into());
    }

    /// The advertised peer URL.
    pub fn peer_url(&self) -> String {
        self.settings.peer_url()
    }

    /// The `host:port` of the status and metrics endpoints.
    pub fn status_address(&self) -> String {
        self.settings.status_address()
    }

    /// The id of the most recently started process.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    pub fn data_dir(&self) -> &Path {
        &self.settings.data_dir
    }

    /// Fetches `path` from the status address, whatever the status code. An error includes an
    /// excerpt of the log.
    pub async fn get(&self, path: &str) -> Result<http::Response> {
        let response = http::get(&self.settings.status_address(), path).await;
        response.with_context(|| format!("etcd-syncer's log:\n{}\n", self.process.log_excerpt()))
    }

    /// Fetches and parses `/status`. Fails unless the status code is 200.
    pub async fn status(&self) -> Result<Value> {
        let response = self.ok("/status").await?;
        serde_json::from_str(&response)
            .with_context(|| format!("/status is not JSON: {response:?}"))
    }

    /// Fetches `/metrics`. Fails unless the status code is 200.
    pub async fn metrics(&self) -> Result<String> {
        self.ok("/metrics").await
    }

    /// The value of one sample in `/metrics`. `name` must include the labels, if there are any.
    pub async fn metric(&self, name: &str) -> Result<f64> {
        let metrics = self.metrics().await?;
        metrics
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
            .and_then(|value| value.trim().parse().ok())
            .with_context(|| format!("/metrics has no {name}"))
    }

    async fn ok(&self, path: &str) -> Result<String> {
        let response = self.get(path).await?;
        if response.status != 200 {
            bail!("{path} returned {}: {}", response.status, response.body);
        }
        Ok(response.body)
    }

    /// Polls `/status` until `accepts` returns true, and returns that status.
    ///
    /// # Errors
    /// At the deadline, with the last status, or as soon as the process exits. The error includes
    /// an excerpt of the log.
    pub async fn wait_status(
        &mut self,
        what: &str,
        within: Duration,
        accepts: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let status = eventually(what, within, async || {
            if let Some(status) = self.process.exit_status()? {
                let error = anyhow::anyhow!("etcd-syncer exited with {status}");
                return Err(Fatal::because(&error));
            }
            let status = self.status().await?;
            ensure!(accepts(&status), "the last status is {status}");
            Ok(status)
        });
        status.await.map_err(|error| {
            let log = self.process.log_excerpt();
            error.context(format!("etcd-syncer's log:\n{log}\n"))
        })
    }

    /// Returns `None` while the process is running.
    pub fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        self.process.exit_status()
    }

    /// Waits for the process to exit. Returns its exit code, or `None` if a signal killed it.
    pub async fn wait_exit(&mut self, within: Duration) -> Result<Option<i32>> {
        let status = self.process.wait_exit(within).await;
        let status = status.with_context(|| {
            let log = self.process.log_excerpt();
            format!("etcd-syncer's log:\n{log}\n")
        })?;
        Ok(status.code())
    }

    /// Waits for the process to exit, and requires this exit code and error identifier.
    pub async fn wait_failure(&mut self, code: i32, id: &str) -> Result<()> {
        let exit_code = self.wait_exit(PATIENCE).await?;
        let log = self.log()?;
        ensure!(
            (exit_code, error_id(&log)) == (Some(code), Some(id)),
            "expected exit code {code} and error {id}, got {exit_code:?}:\n{log}"
        );
        Ok(())
    }

    /// Sends SIGTERM without waiting. Fails if the process has exited.
    pub fn terminate(&mut self) -> Result<()> {
        self.process.signal(Signal::TERM)
    }

    /// Kills the process with SIGKILL, if it is running.
    pub fn kill(&mut self) -> Result<()> {
        self.process.kill().map(drop)
    }

    /// Pauses the process with SIGSTOP.
    pub fn pause(&mut self) -> Result<()> {
        self.process.signal(Signal::STOP)
    }

    /// Resumes the process after [`Syncer::pause`].
    pub fn resume(&mut self) -> Result<()> {
        self.process.signal(Signal::CONT)
    }

    /// The complete log, across restarts.
    pub fn log(&self) -> Result<String> {
        self.process.log()
    }

    /// The log lines of the event with this identifier, across restarts.
    pub fn events(&self, id: &str) -> Result<Vec<String>> {
        let log = self.log()?;
        let field = format!(" event=\"{id}\"");
        let lines = log.lines().filter(|line| line.contains(&field));
        Ok(lines.map(str::to_owned).collect())
    }

    /// Whether the log contains the event with this identifier.
    pub fn has_logged(&self, id: &str) -> Result<bool> {
        Ok(!self.events(id)?.is_empty())
    }

    /// Waits until the log contains the event with this identifier, and returns its last line.
    pub async fn wait_logged(&self, id: &str) -> Result<String> {
        let what = format!("{id} is logged");
        let logged =
            eventually(&what, PATIENCE, async || self.events(id)?.pop().context("no such event"));
        let excerpt = || format!("etcd-syncer's log:\n{}\n", self.process.log_excerpt());
        logged.await.with_context(excerpt)
    }

    /// The log line of each completed snapshot installation, across restarts.
    pub fn installations(&self) -> Result<Vec<String>> {
        self.events("snapshot-installed")
    }

    /// The peak resident set size so far. Fails if the process has exited.
    pub fn peak_rss_bytes(&self) -> Result<u64> {
        self.process.peak_rss_bytes()
    }

    pub fn heap_bytes(&self) -> Result<u64> {
        self.process.heap_bytes()
    }

    /// The user and system CPU time so far. Fails if the process has exited.
    pub fn cpu_seconds(&self) -> Result<f64> {
        self.process.cpu_seconds()
    }
}
