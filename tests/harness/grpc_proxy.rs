//! Runs etcd's gRPC proxy between etcd-syncer and a cluster.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use super::test_dir::TestDir;
use super::{Cluster, Process, connect, eventually, free_port};

/// `etcd grpc-proxy`, which distributes requests round-robin over its endpoints.
pub struct GrpcProxy {
    pub url: String,
    // Dropped before the directory.
    _process: Process,
    _folder: TestDir,
}

impl GrpcProxy {
    /// Starts a proxy in front of all members of a cluster without TLS.
    pub async fn start(cluster: &Cluster, args: &[&str]) -> Result<Self> {
        let directory = TestDir::new("proxy")?;
        let address = format!("127.0.0.1:{}", free_port()?);
        let mut command = Self::command(cluster, &address, directory.path())?;
        command.args(args);
        let process = Process::spawn("grpc-proxy", command, &directory.path().join("log"))?;
        let url = format!("http://{address}");
        eventually("the proxy responds", Duration::from_secs(30), async || {
            Ok(connect(&[&url]).await?.get("-", None).await?)
        })
        .await?;
        Ok(Self { url, _process: process, _folder: directory })
    }

    /// The command that runs a proxy at `address`.
    pub(super) fn command(cluster: &Cluster, address: &str, data_dir: &Path) -> Result<Command> {
        let mut command = Command::new(&cluster.binaries()?.etcd);
        command
            .args(["grpc-proxy", "start", "--listen-addr", address])
            .args(["--advertise-client-url", address])
            .args(["--endpoints", &cluster.endpoints()])
            .arg("--data-dir")
            .arg(data_dir);
        Ok(command)
    }
}
