//! Runs HAProxy or `etcd grpc-proxy` in front of a cluster's client URLs, for the deployed fault
//! schedules.

use std::process::Command;

use anyhow::{Context, Result, bail};
use etcd_syncer_harness::{Cluster, GrpcProxy, Process, free_port};
use tempfile::TempDir;

use super::deployment::Proxy;

/// There are no health checks: each connection goes to the next member that accepts it.
const HAPROXY_CONFIG: &str = "
global
    maxconn 1000
    nbthread 1
listen etcd
    mode tcp
    balance roundrobin
    retries 3
    option redispatch 1
    timeout connect 1s
    timeout client 1h
    timeout server 1h
";

pub(super) struct Front {
    proxy: Proxy,
    address: String,
    pub(super) url: String,
    // Dropped before the directory.
    process: Option<Process>,
    directory: TempDir,
}

impl Front {
    pub(super) fn start(proxy: Proxy, cluster: &Cluster) -> Result<Self> {
        let address = format!("127.0.0.1:{}", free_port()?);
        let scheme = cluster.security().map_or("http", |_| "https");
        let mut front = Self {
            proxy,
            url: format!("{scheme}://{address}"),
            address,
            process: None,
            directory: TempDir::with_prefix("etcd-syncer-front-")?,
        };
        front.restart(cluster)?;
        Ok(front)
    }

    pub(super) fn kill(&mut self) {
        self.process = None;
    }

    /// Restarts the proxy at the same URL with the cluster's current members. Does not wait until
    /// it is ready.
    pub(super) fn restart(&mut self, cluster: &Cluster) -> Result<()> {
        self.kill();
        let command = match self.proxy {
            Proxy::Balancer => self.haproxy(cluster)?,
            Proxy::GrpcProxy => GrpcProxy::command(cluster, &self.address, self.directory.path())?,
        };
        let log = self.directory.path().join("log");
        let process = Process::spawn(&format!("{:?}", self.proxy), command, &log);
        self.process = Some(process.context("tests/tools/setup.sh installs HAProxy")?);
        Ok(())
    }

    /// Fails if the proxy has exited, for example because another process took its port while it
    /// was down.
    pub(super) fn check(&mut self) -> Result<()> {
        if let Some(process) = &mut self.process
            && let Some(status) = process.exit_status()?
        {
            bail!("{:?} exited with {status}: {}", self.proxy, process.log_excerpt());
        }
        Ok(())
    }

    fn haproxy(&self, cluster: &Cluster) -> Result<Command> {
        let mut config = format!("{HAPROXY_CONFIG}    bind {}\n", self.address);
        for member in cluster.current_members() {
            let address = cluster.client_address(member)?;
            config += &format!("    server m{member} {address}\n");
        }
        let file = self.directory.path().join("haproxy.cfg");
        std::fs::write(&file, config)?;
        let path = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin";
        let mut command = Command::new("haproxy");
        command.env("PATH", path).arg("-f").arg(file);
        Ok(command)
    }

    /// The proxy's output, across restarts.
    pub(super) fn log(&self) -> Result<Vec<u8>> {
        Ok(std::fs::read(self.directory.path().join("log"))?)
    }
}
