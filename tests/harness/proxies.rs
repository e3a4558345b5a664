//! Proxies that tests put between etcd-syncer and a cluster: etcd's gRPC proxy and a rate-limited
//! TCP connection.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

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
        let (folder, address) = (
            TestDir::new("proxy")?,
            format!("127.0.0.1:{}", free_port()?),
        );
        let mut command = Self::command(cluster, &address, folder.path())?;
        command.args(args);
        let process = Process::spawn("grpc-proxy", command, &folder.path().join("log"))?;
        let url = format!("http://{address}");
        eventually("the proxy responds", Duration::from_secs(30), async || {
            Ok(connect(&[&url]).await?.get("-", None).await?)
        })
        .await?;
        Ok(Self {
            url,
            _process: process,
            _folder: folder,
        })
    }

    /// The command that runs a proxy at `address`.
    pub fn command(cluster: &Cluster, address: &str, data_dir: &Path) -> Result<Command> {
        let mut command = Command::new(&cluster.binaries()?.etcd);
        command
            .args(["grpc-proxy", "start", "--listen-addr", address])
            .args(["--advertise-client-url", address])
            .args(["--endpoints", &cluster.client_endpoints().join(",")])
            .arg("--data-dir")
            .arg(data_dir);
        Ok(command)
    }
}

/// A TCP proxy that limits the rate of each connection. Dropping it closes the connections.
pub struct SlowLink {
    pub url: String,
    _task: AbortOnDropHandle<()>,
}

impl SlowLink {
    pub async fn to(url: &str, bytes_per_second: u32) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let target = url.trim_start_matches("http://").to_owned();
        let url = format!("http://{}", listener.local_addr()?);
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((near, _)) = listener.accept().await {
                connections.spawn(carry(near, target.clone(), bytes_per_second));
            }
        });
        Ok(Self {
            url,
            _task: AbortOnDropHandle::new(task),
        })
    }
}

/// When either direction ends, closes the connection for both peers.
async fn carry(near: TcpStream, target: String, rate: u32) -> Result<()> {
    let far = TcpStream::connect(target).await?;
    let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
    tokio::select! {
        ended = pump(near_in, far_out, rate) => ended,
        ended = pump(far_in, near_out, rate) => ended,
    }
}

async fn pump(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, rate: u32) -> Result<()> {
    let mut buffer = vec![0; 16 << 10];
    to.as_ref().set_nodelay(true)?;
    loop {
        let bytes = from.read(&mut buffer).await?;
        if bytes == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..bytes]).await?;
        tokio::time::sleep(Duration::from_secs(bytes as u64) / rate).await;
    }
}
