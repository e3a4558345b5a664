//! An etcd with a real API server, and a terminal in which an operator reaches both.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use etcd_syncer_harness::go_client::install;
use etcd_syncer_harness::{ApiServer, Cluster, Process, Terminal, Version, repository};

pub(super) struct ControlPlane {
    pub(super) api: ApiServer,
    pub(super) etcd: Cluster,
    pub(super) terminal: Terminal,
    binaries: PathBuf,
    kubeconfig: PathBuf,
}

impl ControlPlane {
    pub(super) async fn start() -> Result<Self> {
        let binaries = install("tests/kubernetes/control-plane.sh").await?;
        let etcd = Cluster::builder(Version::V3_6).start().await?;
        let encryption = repository().join("tests/soak/undo/encryption.yaml");
        let flags = vec![
            format!("--etcd-servers={}", etcd.endpoints()),
            "--storage-media-type=application/vnd.kubernetes.protobuf".to_owned(),
            format!("--encryption-provider-config={}", encryption.display()),
            // A slow run would otherwise lose the history that a later snapshot is to contain.
            "--etcd-compaction-interval=0".to_owned(),
        ];
        let api = ApiServer::start_from(binaries.clone(), flags).await?;
        let kubeconfig = api.kubeconfig()?;
        let mut terminal = Terminal::new(etcd.binaries()?)?;
        terminal.prepend_to_path(&binaries)?;
        terminal.prepend_to_path(&install("tests/kubernetes/tools.sh").await?)?;
        terminal.export("KUBECONFIG", kubeconfig.display().to_string());
        terminal.export("HOME", terminal.directory().display().to_string());
        terminal.export("ETCD_SYNCER_CONFIG", "");
        Ok(Self { api, etcd, terminal, binaries, kubeconfig })
    }

    pub(super) fn start_controllers(&self) -> Result<Process> {
        let mut manager = Command::new(self.binaries.join("kube-controller-manager"));
        // The node sends no heartbeats.
        manager.args(["--secure-port=0", "--leader-elect=false", "--controllers=*,-nodelifecycle"]);
        manager.args(["--kube-api-qps=500", "--kube-api-burst=500", "--kubeconfig"]);
        manager.arg(&self.kubeconfig);
        Process::spawn("kube-controller-manager", manager, &self.path("controllers.log"))
    }

    /// A path in the terminal's working directory.
    pub(super) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.terminal.directory().join(name)
    }

    pub(super) async fn save_snapshot(&self, name: &str) -> Result<()> {
        self.etcd.save(0, &self.path(name)).await
    }
}

/// The commands of this program that stand on lines of their own.
pub(super) fn printed_commands<'a>(output: &'a str, program: &str) -> Vec<&'a str> {
    let commands = output.lines().filter_map(|line| line.strip_prefix("    "));
    commands.map(str::trim_end).filter(|command| command.starts_with(program)).collect()
}
