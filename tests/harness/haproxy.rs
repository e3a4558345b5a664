//! Runs HAProxy with the configuration from `deploy/haproxy` in front of two secured clusters, for
//! tests that move clients from one cluster to the other.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, GetOptions, Permission, UserAddOptions};
use rustix::process::Signal;

use super::client::{connect, remember_access};
use super::cluster::Cluster;
use super::poll::{PATIENCE, eventually};
use super::ports::free_port;
use super::process::{Process, read_log};
use super::subcommand::STREAM;
use super::test_dir::TestDir;

const SHIPPED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/haproxy");
const USER: &str = "haproxy";

#[derive(Debug)]
pub struct Haproxy {
    process: Option<Process>,
    script: Option<Process>,
    /// The script's credentials, as `etcd-route.service` sets them.
    environment: Vec<(&'static str, String)>,
    directory: TestDir,
    etcdctl: PathBuf,
    address: String,
    metrics_address: String,
}

impl Haproxy {
    /// Configures HAProxy for `a` and `b`, which must have three members each and share a CA.
    /// Creates HAProxy's user in `a` with the permissions of `create-user.sh`.
    pub async fn configure(a: &Cluster, b: &Cluster) -> Result<Self> {
        let mut haproxy = Self {
            process: None,
            script: None,
            environment: Vec::new(),
            directory: TestDir::new("haproxy")?,
            etcdctl: a.binaries()?.etcdctl.clone(),
            address: format!("127.0.0.1:{}", free_port()?),
            metrics_address: format!("127.0.0.1:{}", free_port()?),
        };
        let security = a.security().context("the cluster is not secured")?;
        remember_access(haproxy.url(), security.access(true)?);
        // A member that lacks the previous change of auth would have the next one rejected.
        // Another member may have made that change, so a linearizable read first waits for it.
        let mut client = a.client_of(0).await?;
        client.get("any", None).await?;
        create_user(client).await?;
        let files = security.issue(USER)?;

        let path = |path: &Path| path.display().to_string();
        haproxy.environment = vec![
            ("ETCDCTL_CACERT", security.ca_file()),
            ("ETCDCTL_CERT", path(&files.cert)),
            ("ETCDCTL_KEY", path(&files.key)),
        ];
        let mut changes = vec![
            ("/run/haproxy", path(haproxy.directory.path())),
            ("bind :2379", format!("bind {}", haproxy.address)),
            ("bind :2389", format!("bind {}", haproxy.metrics_address)),
            // Run as the test's user.
            (" user haproxy", String::new()),
            (" group haproxy", String::new()),
        ];
        for (cluster, members) in [
            (a, ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"]),
            (b, ["10.1.0.1:2379", "10.1.0.2:2379", "10.1.0.3:2379"]),
        ] {
            for (i, member) in members.into_iter().enumerate() {
                changes.push((member, cluster.client_address(i)?));
            }
        }
        let mut config = std::fs::read_to_string(Path::new(SHIPPED).join("haproxy.cfg"))?;
        for (old, new) in changes {
            ensure!(config.contains(old), "haproxy.cfg has no {old:?}");
            config = config.replace(old, &new);
        }
        std::fs::write(haproxy.config_file(), config)?;
        Ok(haproxy)
    }

    /// Starts or restarts HAProxy and its routing script, without waiting until they are ready.
    pub fn restart(&mut self) -> Result<()> {
        self.restart_without_script()?;
        let mut command = Command::new(Path::new(SHIPPED).join("etcd-route.sh"));
        command
            .arg(self.directory.path().join("etcd.sock"))
            .arg(self.state_file())
            .arg(STREAM)
            .envs(self.environment.iter().cloned());
        self.script = Some(self.spawn("etcd-route", command)?);
        Ok(())
    }

    pub fn restart_without_script(&mut self) -> Result<()> {
        crate::tools::require(&["haproxy", "openssl", "socat"])?;
        self.stop();
        let mut command = Command::new("haproxy");
        // The distributions' units start HAProxy in master-worker mode.
        command.args(["-W", "-f"]).arg(self.config_file());
        self.process = Some(self.spawn("haproxy", command)?);
        Ok(())
    }

    fn spawn(&self, name: &str, mut command: Command) -> Result<Process> {
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let path = self.etcdctl.parent().map(Path::to_owned).into_iter();
        let path = path.chain(std::env::split_paths(&inherited));
        command.env("PATH", std::env::join_paths(path.chain(["/usr/sbin".into()]))?);
        Process::spawn(name, command, &self.directory.path().join("log"))
    }

    /// Stops the script, and HAProxy with SIGTERM. SIGKILL would leave its worker running.
    pub fn stop(&mut self) {
        self.script = None;
        let Some(mut process) = self.process.take() else {
            return;
        };
        let started = Instant::now();
        // The signal is lost if it arrives before the master has installed its handlers.
        while process.signal(Signal::TERM).is_ok() && started.elapsed() < PATIENCE {
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// What `systemctl reload haproxy` does.
    pub fn reload(&mut self) -> Result<()> {
        let process = self.process.as_mut().context("HAProxy is stopped")?;
        process.signal(Signal::USR2)
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    pub fn url(&self) -> String {
        format!("https://{}", self.address)
    }

    pub fn config_file(&self) -> PathBuf {
        self.directory.path().join("haproxy.cfg")
    }

    pub fn state_file(&self) -> PathBuf {
        self.directory.path().join("active")
    }

    /// The output of HAProxy and its routing script, across restarts.
    pub fn log(&self) -> String {
        read_log(&self.directory.path().join("log")).unwrap_or_default()
    }

    /// A client that logs in as root.
    pub async fn client(&self) -> Result<Client> {
        connect(&[self.url()]).await
    }

    /// The id of the cluster that a new connection reaches.
    pub async fn reached(&self) -> Result<u64> {
        let local = GetOptions::new().with_serializable();
        let response = self.client().await?.get("any", Some(local)).await?;
        Ok(response.header().context("no header")?.cluster_id())
    }

    /// Waits until the metrics have these values for the checks `a`, `b` and `stream`.
    pub async fn wait_for_checks(&self, [a, b, stream]: [u8; 3]) -> Result<()> {
        let line = |check, value| format!("etcd_route_check{{check=\"{check}\"}} {value}\n");
        let expected = [line("a", a), line("b", b), line("stream", stream)].concat();
        let waiting = eventually(&expected, PATIENCE, async || {
            let found = super::http::get(&self.metrics_address, "/metrics").await?.body;
            ensure!(found.contains(&expected), "{found}");
            Ok(())
        });
        waiting.await.with_context(|| self.log())
    }

    /// Waits until new connections reach this cluster.
    pub async fn wait_for(&self, cluster: &Cluster) -> Result<()> {
        let id = cluster.cluster_id().await?;
        let waiting = eventually("HAProxy routes to the cluster", PATIENCE, async || {
            ensure!(self.reached().await? == id, "HAProxy routes to the other cluster");
            Ok(())
        });
        waiting.await.with_context(|| self.log())
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn create_user(mut client: Client) -> Result<()> {
    client.role_add(USER).await?;
    for key in ["checkpoint", "open"] {
        let read = Permission::read(format!("-etcd-syncer-meta-/{STREAM}/{key}"));
        client.role_grant_permission(USER, read).await?;
    }
    let options = UserAddOptions::new().with_no_pwd();
    client.user_add(USER, "", Some(options)).await?;
    client.user_grant_role(USER, USER).await?;
    Ok(())
}
