//! One etcd process of a test `Cluster`: its command line, ports, data directory and readiness
//! check.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use rustix::process::Signal;
use tokio::net::TcpStream;

use super::binaries::{Binaries, Version};
use super::client::connect;
use super::front::Way;
use super::http;
use super::poll::{Fatal, eventually};
use super::ports::free_port;
use super::process::{Process, read_log};
use super::secured_cluster::Security;

/// How long a started member may take to become ready.
pub(crate) const READY_WITHIN: Duration = Duration::from_secs(30);
const STOP_WITHIN: Duration = Duration::from_secs(15);

/// The settings shared by all members of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Flags {
    pub token: String,
    pub log_level: String,
    pub fsync: bool,
    pub reconfig_check: bool,
    pub has_real_margins: bool,
    pub snapshot_count: Option<u64>,
    pub catch_up_entries: Option<u64>,
    /// The address to listen on. The default is the loopback address.
    pub host: Option<String>,
    pub way: Way,
    pub peer_auto_tls: bool,
    pub extra: Vec<String>,
}

/// A member with fixed ports and a fixed data directory, whether or not its process is running.
#[derive(Debug)]
pub(crate) struct Member {
    pub name: String,
    pub version: Version,
    pub binaries: Binaries,
    /// The raft member id, known once the member has been ready.
    pub id: Option<u64>,
    /// Whether the member was removed from the cluster.
    pub removed: bool,
    /// Whether the process is paused by SIGSTOP.
    pub paused: bool,
    host: String,
    /// `http` or `https`.
    peer_scheme: &'static str,
    scheme: &'static str,
    /// The TLS flags.
    security: Vec<String>,
    peer_port: u16,
    client_port: u16,
    /// Set if HTTP has its own port.
    http_address: Option<String>,
    data_dir: PathBuf,
    log: PathBuf,
    process: Option<Process>,
}

impl Member {
    /// Allocates ports for a member, without starting it.
    pub(crate) fn new(
        name: &str,
        version: Version,
        binaries: &Binaries,
        directory: &Path,
    ) -> Result<Self> {
        Ok(Self {
            name: name.to_owned(),
            version,
            binaries: binaries.clone(),
            id: None,
            removed: false,
            paused: false,
            host: "127.0.0.1".to_owned(),
            peer_scheme: "http",
            scheme: "http",
            security: Vec::new(),
            peer_port: free_port()?,
            client_port: free_port()?,
            http_address: None,
            data_dir: directory.join(name),
            log: directory.join(format!("{name}.log")),
            process: None,
        })
    }

    /// Applies the cluster-wide settings, and issues a certificate if the cluster is secured.
    pub(crate) fn set_up(mut self, flags: &Flags, security: Option<&Security>) -> Result<Self> {
        if let Some(host) = &flags.host {
            host.clone_into(&mut self.host);
        }
        if flags.way == Way::SeparateHttpPort {
            self.http_address = Some(format!("{}:{}", self.host, free_port()?));
        }
        if flags.peer_auto_tls {
            self.peer_scheme = "https";
            self.security.push("--peer-auto-tls".to_owned());
        }
        self.secured(security)
    }

    /// Enables TLS on every URL, if `security` is set.
    fn secured(mut self, security: Option<&Security>) -> Result<Self> {
        if let Some(security) = security {
            (self.scheme, self.peer_scheme) = ("https", "https");
            self.security = security.member_args(&self.name)?;
        }
        Ok(self)
    }

    pub(crate) fn peer_url(&self) -> String {
        format!("{}://{}:{}", self.peer_scheme, self.host, self.peer_port)
    }

    pub(crate) fn client_url(&self) -> String {
        format!("{}://{}", self.scheme, self.client_address())
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The `host:port` at which the member serves clients.
    pub(crate) fn client_address(&self) -> String {
        format!("{}:{}", self.host, self.client_port)
    }

    /// The member's entry in `--initial-cluster`.
    pub(crate) fn initial(&self) -> String {
        format!("{}={}", self.name, self.peer_url())
    }

    /// Starts the process. etcd ignores `initial_cluster` and `state` (`new` or `existing`) once
    /// the member has data.
    ///
    /// # Errors
    /// If the member is already running, its version does not support a requested flag, or etcd
    /// cannot be executed.
    pub(crate) fn spawn(
        &mut self,
        flags: &Flags,
        initial_cluster: &str,
        state: &str,
    ) -> Result<()> {
        if self.is_running()? {
            bail!("member {} is already running", self.name);
        }
        let mut command = Command::new(&self.binaries.etcd);
        let client_url = self.client_url();
        let peer_url = self.peer_url();
        command
            .args(["--name", &self.name])
            .arg("--data-dir")
            .arg(&self.data_dir)
            .args(["--listen-client-urls", &client_url])
            .args(["--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url])
            .args(["--initial-advertise-peer-urls", &peer_url])
            .args(["--initial-cluster", initial_cluster])
            .args(["--initial-cluster-state", state])
            .args(["--initial-cluster-token", &flags.token]);
        if !self.binaries.version.starts_with("3.3") {
            command
                .args(["--logger", "zap", "--log-outputs", "stderr"])
                .args(["--log-level", &flags.log_level])
                .arg("--bcrypt-cost=4");
        }
        if let Some(address) = &self.http_address {
            command.arg(format!("--listen-client-http-urls={}://{address}", self.scheme));
        }
        if !flags.fsync {
            command.arg("--unsafe-no-fsync");
        }
        command.arg(format!("--strict-reconfig-check={}", flags.reconfig_check));
        if let Some(count) = flags.snapshot_count {
            command.arg(format!("--snapshot-count={count}"));
        }
        if let Some(count) = flags.catch_up_entries {
            command.arg(format!("{}={count}", catch_up_flag(self.version)?));
        }
        command.args(&self.security).args(&flags.extra);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ETCD_") {
                command.env_remove(name);
            }
        }
        if cfg!(not(target_arch = "x86_64")) {
            command.env("ETCD_UNSUPPORTED_ARCH", go_arch());
        }
        self.paused = false;
        self.process = Some(Process::spawn(&self.name, command, &self.log)?);
        Ok(())
    }

    /// A paused process counts as running.
    pub(crate) fn is_running(&mut self) -> Result<bool> {
        match &mut self.process {
            Some(process) => Ok(process.exit_status()?.is_none()),
            None => Ok(false),
        }
    }

    /// Whether the member was started and the harness has not stopped it since. It may have exited
    /// by itself.
    pub(crate) fn is_started(&self) -> bool {
        self.process.is_some()
    }

    /// Waits until the member serves a linearizable read, and records its id. Fails at once, with
    /// an excerpt of the log, if the process exits.
    pub(crate) async fn wait_ready(&mut self, within: Duration) -> Result<()> {
        let what = format!("member {} responds", self.name);
        // Polling the health endpoint is cheaper than retrying a gRPC client on a closed port.
        let address = self.http_address.clone().unwrap_or_else(|| self.client_address());
        let healthy = eventually(&what, within, async || {
            if let Some(reason) = self.why_not_running()? {
                return Err(Fatal::because(&anyhow!(reason)));
            }
            if self.scheme == "https" {
                TcpStream::connect(&address).await?;
                return Ok(());
            }
            let response = http::get(&address, "/health").await?;
            if response.status == 200 {
                return Ok(());
            }
            bail!("its health check returns {}: {}", response.status, response.body)
        });
        healthy.await.map_err(|error| self.with_log(error))?;
        let id = eventually(&what, within, async || {
            if let Some(reason) = self.why_not_running()? {
                return Err(Fatal::because(&anyhow!(reason)));
            }
            let client = connect(&[self.client_url()]).await?;
            let response = match client.kv_client().get("ready", None).await {
                // A restored database has auth enabled, and the member keeps its id.
                Err(error) if error.to_string().contains("user name is empty") => {
                    return Ok(self.id);
                }
                response => response?,
            };
            let header = response.header().context("the response has no header")?;
            Ok(Some(header.member_id()))
        });
        self.id = id.await.map_err(|error| self.with_log(error))?;
        Ok(())
    }

    /// Describes why the member is not running, or returns `None` if it is.
    fn why_not_running(&mut self) -> Result<Option<String>> {
        let Some(process) = &mut self.process else {
            return Ok(Some(format!("member {} is not started", self.name)));
        };
        let status = process.exit_status()?;
        Ok(status.map(|status| format!("member {} exited with {status}", self.name)))
    }

    fn with_log(&self, error: anyhow::Error) -> anyhow::Error {
        let Some(process) = &self.process else {
            return error;
        };
        error.context(format!(
            "member {} ({}) is not ready; its log:\n{}\n",
            self.name,
            self.binaries.version,
            process.log_excerpt()
        ))
    }

    /// Whether the process exited because one of its ports was in use.
    pub(crate) fn lost_its_port(&mut self) -> bool {
        let has_exited = !self.is_running().unwrap_or(true);
        let log = self.process.as_ref().map(Process::log_excerpt);
        has_exited && log.is_some_and(|log| log.contains("address already in use"))
    }

    /// Kills the process with SIGKILL, if it is running.
    pub(crate) fn kill(&mut self) -> Result<()> {
        if let Some(mut process) = self.process.take() {
            process.kill()?;
        }
        self.paused = false;
        Ok(())
    }

    /// Stops the process with SIGTERM and waits up to 15 seconds for it to exit. Fails if it is not
    /// running.
    pub(crate) async fn stop(&mut self) -> Result<()> {
        self.running()?.terminate(STOP_WITHIN).await?;
        self.process = None;
        self.paused = false;
        Ok(())
    }

    /// Pauses the process with SIGSTOP, or resumes it with SIGCONT.
    pub(crate) fn set_paused(&mut self, paused: bool) -> Result<()> {
        let signal = if paused { Signal::STOP } else { Signal::CONT };
        self.running()?.signal(signal)?;
        self.paused = paused;
        Ok(())
    }

    /// The process, or an error if the member was never started or has been stopped.
    pub(crate) fn running(&mut self) -> Result<&mut Process> {
        self.process.as_mut().with_context(|| format!("member {} is not running", self.name))
    }

    /// The path of the bbolt file.
    pub(crate) fn database(&self) -> PathBuf {
        self.data_dir.join("member/snap/db")
    }

    /// The member's complete log, across restarts.
    pub(crate) fn log(&self) -> Result<String> {
        read_log(&self.log)
    }
}

fn catch_up_flag(version: Version) -> Result<&'static str> {
    match version {
        Version::V3_4 => bail!("etcd 3.4 always keeps 5000 entries for slow members"),
        Version::V3_5 => Ok("--experimental-snapshot-catchup-entries"),
        Version::V3_6 | Version::V3_7 => Ok("--snapshot-catchup-entries"),
    }
}

/// The CPU architecture under Go's name, which etcd expects in `ETCD_UNSUPPORTED_ARCH`.
fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "aarch64" => "arm64",
        other => other,
    }
}
