//! Simulates machines for the test of the Kubernetes guide: each has its own network namespace,
//! `/etc` and `/var/lib`. Requires root.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use etcd_syncer_harness::{CaptureBlocking as _, Process};

pub(super) struct Machine {
    // Field order is drop order: the processes must exit before their namespace is deleted.
    pods: Vec<Process>,
    network: Network,
    directory: PathBuf,
    /// The working directory of commands. Its `bin` subdirectory is on their `PATH`.
    work: PathBuf,
}

/// The name of a network namespace.
struct Network(String);

impl Network {
    fn new(name: String) -> Result<Self> {
        ip(&["netns", "add", &name])?;
        let network = Self(name);
        ip(&["-n", &network.0, "link", "set", "lo", "up"])?;
        Ok(network)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        ip(&["netns", "delete", &self.0]).ok();
    }
}

fn ip(args: &[&str]) -> Result<()> {
    Command::new("ip").args(args).capture_blocking()?.assert_success()
}

/// Creates two connected machines with these addresses.
pub(super) fn pair(work: &Path, addresses: [&[&str]; 2]) -> Result<[Machine; 2]> {
    let [one, other] = ["a", "b"].map(|name| format!("syncer-{}-{name}", std::process::id()));
    let networks = [Network::new(one)?, Network::new(other)?];
    let [Network(one), Network(other)] = &networks;
    let link = ["link", "add", "eth0", "netns", one, "type", "veth"];
    ip(&[&link[..], &["peer", "name", "eth0", "netns", other]].concat())?;
    for (Network(name), addresses) in networks.iter().zip(addresses) {
        for address in addresses {
            let address = format!("{address}/8");
            ip(&["-n", name, "address", "add", &address, "dev", "eth0"])?;
        }
        ip(&["-n", name, "link", "set", "eth0", "up"])?;
    }
    let [one, other] = networks;
    Ok([Machine::new(one, work)?, Machine::new(other, work)?])
}

impl Machine {
    fn new(network: Network, work: &Path) -> Result<Self> {
        let directory = work.join(&network.0);
        for part in ["etc/kubernetes", "lib"] {
            std::fs::create_dir_all(directory.join(part))?;
        }
        Ok(Self { pods: Vec::new(), network, directory, work: work.to_owned() })
    }

    /// Replaces the machine's `/etc/hosts`, so that `name` resolves to `address`.
    pub(super) fn resolve(&self, name: &str, address: &str) -> Result<()> {
        let hosts = format!("127.0.0.1 localhost\n{address} {name}\n");
        self.write("hosts", &hosts)
    }

    /// Writes a file below `/etc`.
    pub(super) fn write(&self, name: &str, text: &str) -> Result<()> {
        let file = self.directory.join("etc").join(name);
        std::fs::create_dir_all(file.parent().context("no parent directory")?)?;
        Ok(std::fs::write(file, text)?)
    }

    /// Builds a command that runs on this machine.
    pub(super) fn command(&self, program: &str) -> Command {
        let mounts = "mount --bind \"$0/etc\" /etc && mount --bind \"$0/lib\" /var/lib";
        let enter = format!("{mounts} && exec \"$@\"");
        let path = format!("{}/bin:/usr/sbin:/usr/bin:/sbin:/bin", self.work.display());
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &self.network.0])
            .args(["unshare", "--mount", "sh", "-c", &enter])
            .arg(&self.directory)
            .arg(program)
            .current_dir(&self.work)
            .env("PATH", path)
            .env("HOME", &self.directory)
            .env("KUBECONFIG", "/etc/kubernetes/admin.conf")
            .stdin(Stdio::null());
        command
    }

    /// Runs shell lines, each of which must succeed, and returns their stdout.
    pub(super) fn shell(&self, lines: &str) -> Result<String> {
        self.command("sh").args(["-e", "-c", lines]).capture_blocking()?.into_stdout()
    }

    /// Runs a command in the background until the machine is killed or dropped.
    pub(super) fn run(&mut self, name: &str, command: Command) -> Result<()> {
        let log = self.directory.join(format!("{name}.log"));
        self.pods.push(Process::spawn(name, command, &log)?);
        Ok(())
    }

    /// Runs the command in a static pod's manifest, as a kubelet would.
    pub(super) fn run_static_pod(&mut self, name: &str) -> Result<()> {
        let manifests = self.directory.join("etc/kubernetes/manifests");
        let file = manifests.join(format!("{name}.yaml"));
        let manifest =
            std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
        let mut lines = manifest.lines().map(str::trim_start);
        lines.find(|line| line.ends_with("command:"));
        let mut words = lines.map_while(|line| line.strip_prefix("- "));
        let mut command = self.command(words.next().context("a command")?);
        command.args(words);
        self.run(name, command)
    }

    /// Kills all processes, to simulate the loss of the machine.
    pub(super) fn kill_all(&mut self) -> Result<()> {
        let pods = self.pods.iter_mut();
        pods.map(Process::kill).try_for_each(|end| end.map(drop))
    }

    /// An excerpt of every process's log.
    pub(super) fn logs(&self) -> String {
        let logs = self.pods.iter().map(Process::log_excerpt);
        logs.collect::<Vec<_>>().join("\n\n")
    }
}
