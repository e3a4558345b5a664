//! The ways in which etcd-syncer and applications reach a test `Cluster`.

use std::fmt::Write as _;
use std::process::Command;

use anyhow::{Context, Result};

use super::{
    CertificateSpec, Cluster, GrpcProxy, PATIENCE, Process, connect, eventually, free_port,
};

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

/// A process that forwards one URL to all members.
#[derive(Debug)]
pub(super) struct Front {
    url: String,
    process: Process,
}

impl Cluster {
    /// The URLs of the cluster's [`Way`], separated by commas. The harness itself always connects
    /// directly.
    pub fn public_endpoints(&self) -> String {
        let front = self.front.as_ref();
        front.map_or_else(|| self.endpoints(), |front| front.url.clone())
    }

    pub(super) async fn start_front(&mut self) -> Result<()> {
        let command = match self.flags.way {
            Way::Direct | Way::SeparateHttpPort => return Ok(()),
            Way::Balancer => Self::balancer,
            Way::GrpcProxy => Self::proxy,
        };
        let address = format!("127.0.0.1:{}", free_port()?);
        let log = self.directory.path().join("front.log");
        let process = Process::spawn("the front", command(self, &address)?, &log)?;
        let scheme = self.security().map_or("http", |_| "https");
        let url = format!("{scheme}://{address}");
        self.register_credentials_at(&url)?;
        self.front = Some(Front { url, process });
        self.wait_for_front().await
    }

    /// grpc-proxy reconnects to restarted members only after a delay.
    pub(super) async fn wait_for_front(&self) -> Result<()> {
        let Some(Front { url, process }) = &self.front else {
            return Ok(());
        };
        let read = async || Ok(connect(&[url]).await?.get("-", None).await.map(drop)?);
        Box::pin(eventually("the front responds", PATIENCE, read))
            .await
            .with_context(|| process.log_excerpt())
    }

    fn balancer(&self, address: &str) -> Result<Command> {
        crate::tools::require(&["haproxy"])?;
        let mut config = format!(
            "global\n nbthread 1\n maxconn 400\nlisten etcd\n bind {address}\n mode tcp\n balance \
             roundrobin\n option redispatch 1\n timeout connect 2s\n timeout client 1h\n timeout \
             server 1h\n"
        );
        for i in self.current_members() {
            writeln!(config, " server m{i} {}", self.client_address(i)?)?;
        }
        let file = self.directory.path().join("haproxy.cfg");
        std::fs::write(&file, config)?;
        let mut command = Command::new("haproxy");
        command.arg("-f").arg(file);
        command.env("PATH", format!("{}:/usr/sbin", std::env::var("PATH")?));
        Ok(command)
    }

    /// The proxy ends TLS, so clients cannot log in with certificates.
    fn proxy(&self, address: &str) -> Result<Command> {
        let mut command = GrpcProxy::command(self, address, &self.directory.path().join("proxy"))?;
        if let Some(security) = self.security() {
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
