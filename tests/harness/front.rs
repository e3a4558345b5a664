//! The ways in which etcd-syncer and applications reach a test `Cluster`.

use std::fmt::Write as _;
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::process::read_log;
use super::test_dir::TestDir;
use super::{
    CertificateSpec, Cluster, GrpcProxy, PATIENCE, Process, connect, eventually, free_port,
};

const BALANCER_CONFIG: &str = "
global
    maxconn 400
    nbthread 1
listen etcd
    mode tcp
    balance roundrobin
    option redispatch 1
    timeout connect 1s
    timeout client 1h
    timeout server 1h
";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// Each member's own client URL.
    Direct,
    /// The same, but `--listen-client-http-urls` moves `/metrics` to another port. Needs etcd
    /// 3.4.25 or later.
    SeparateHttpPort,
    /// One TCP load balancer, which chooses a member for each connection.
    Balancer,
    /// `etcd grpc-proxy`, which chooses a member for each request.
    GrpcProxy,
}

/// The program in front of a cluster's client URLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proxy {
    /// HAProxy in TCP mode, round robin. There are no health checks: each connection goes to the
    /// next member that accepts it.
    Balancer,
    GrpcProxy,
}

/// A process that forwards one URL to all members.
#[derive(Debug)]
pub struct Front {
    pub url: String,
    proxy: Proxy,
    address: String,
    // Dropped before the directory.
    process: Option<Process>,
    directory: TestDir,
}

impl Front {
    /// Does not wait until the proxy is ready.
    pub fn start(proxy: Proxy, cluster: &Cluster) -> Result<Self> {
        let address = format!("127.0.0.1:{}", free_port()?);
        let scheme = cluster.security().map_or("http", |_| "https");
        let url = format!("{scheme}://{address}");
        let directory = TestDir::new("front")?;
        let mut front = Self { url, proxy, address, process: None, directory };
        front.restart(cluster)?;
        Ok(front)
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Restarts the proxy at the same URL with the cluster's current members. Does not wait until
    /// it is ready.
    pub fn restart(&mut self, cluster: &Cluster) -> Result<()> {
        self.kill();
        let command = match self.proxy {
            Proxy::Balancer => self.balancer(cluster)?,
            Proxy::GrpcProxy => self.grpc_proxy(cluster)?,
        };
        let log = self.directory.path().join("log");
        self.process = Some(Process::spawn(&format!("{:?}", self.proxy), command, &log)?);
        Ok(())
    }

    /// Fails if the proxy has exited, for example because another process took its port while it
    /// was down.
    pub fn check(&mut self) -> Result<()> {
        if let Some(process) = &mut self.process
            && let Some(status) = process.exit_status()?
        {
            bail!("{:?} exited with {status}: {}", self.proxy, process.log_excerpt());
        }
        Ok(())
    }

    /// The proxy's output, across restarts.
    pub fn log(&self) -> Result<String> {
        read_log(&self.directory.path().join("log"))
    }

    fn balancer(&self, cluster: &Cluster) -> Result<Command> {
        crate::tools::require(&["haproxy"])?;
        let mut config = format!("{BALANCER_CONFIG}    bind {}\n", self.address);
        for i in cluster.current_members() {
            writeln!(config, "    server m{i} {}", cluster.client_address(i)?)?;
        }
        let file = self.directory.path().join("haproxy.cfg");
        std::fs::write(&file, config)?;
        let mut command = Command::new("haproxy");
        command.arg("-f").arg(file);
        command.env("PATH", format!("{}:/usr/sbin", std::env::var("PATH")?));
        Ok(command)
    }

    /// The proxy ends TLS, so clients cannot log in with certificates.
    fn grpc_proxy(&self, cluster: &Cluster) -> Result<Command> {
        let mut command = GrpcProxy::command(cluster, &self.address, self.directory.path())?;
        if let Some(security) = cluster.security() {
            let files = security.issue("proxy")?;
            // The proxy would connect to its own URL without trusting the CA, and then exit.
            command.args(["--advertise-client-url=", "--cacert", &security.ca_file()]);
            // The proxy requires a client certificate without a common name.
            let nameless = security.issue_like(&CertificateSpec::new("", &[]), "nameless")?;
            command.arg("--cert").arg(nameless.cert);
            command.arg("--key").arg(nameless.key);
            command.arg("--cert-file").arg(files.cert);
            command.arg("--key-file").arg(files.key);
        }
        Ok(command)
    }
}

impl Cluster {
    /// The URLs of the cluster's [`Way`], separated by commas. The harness itself always connects
    /// directly.
    pub fn public_endpoints(&self) -> String {
        let front = self.front.as_ref();
        front.map_or_else(|| self.endpoints(), |front| front.url.clone())
    }

    pub(super) async fn start_front(&mut self) -> Result<()> {
        let proxy = match self.flags.way {
            Way::Direct | Way::SeparateHttpPort => return Ok(()),
            Way::Balancer => Proxy::Balancer,
            Way::GrpcProxy => Proxy::GrpcProxy,
        };
        let front = Front::start(proxy, self)?;
        self.register_credentials_at(&front.url)?;
        self.front = Some(front);
        self.wait_for_front().await
    }

    /// grpc-proxy reconnects to restarted members only after a delay.
    pub(super) async fn wait_for_front(&self) -> Result<()> {
        let Some(Front { url, process: Some(process), .. }) = &self.front else {
            return Ok(());
        };
        let read = async || Ok(connect(&[url]).await?.get("-", None).await.map(drop)?);
        Box::pin(eventually("the front responds", PATIENCE, read))
            .await
            .with_context(|| process.log_excerpt())
    }
}
