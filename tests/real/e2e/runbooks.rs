//! Runs each command of the failover, switchover and failback runbooks verbatim in a terminal, against
//! clusters with TLS and auth and two instances of etcd-syncer.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::promote::{check_clients, write_client_data};
use crate::harness::{
    Cluster, Login, PASSWORD, PATIENCE, STREAM, SYNCER, Syncer, Terminal, Version, attach_pair,
    clusters, eventually, free_port, wait_same_keys_and_values,
};

/// An operator who follows a runbook.
struct Operator {
    terminal: Terminal,
    /// The runbook's commands that have not been run yet.
    commands: Vec<String>,
}

/// Returns the `sh` code blocks of a runbook, without their indentation.
fn commands(page: &str) -> Result<Vec<String>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/runbooks");
    let text = std::fs::read_to_string(path.join(page))?;
    let mut commands = Vec::new();
    let mut lines = text.lines().map(str::trim);
    while let Some(line) = lines.next() {
        if line == "```sh" {
            let block = lines.by_ref().take_while(|line| *line != "```");
            commands.push(block.collect::<Vec<_>>().join("\n"));
        }
    }
    ensure!(!commands.is_empty(), "{page} shows no command");
    Ok(commands)
}

impl Operator {
    /// Sets up a terminal and a configuration file as on etcd-syncer's host, and loads the runbook
    /// `page`.
    fn new(page: &str, primary: &Cluster, standby: &Cluster) -> Result<Self> {
        let mut terminal = Terminal::new(standby.binaries()?)?;
        let password = terminal.directory().join("password");
        std::fs::write(&password, PASSWORD)?;
        let ca = |cluster: &Cluster| {
            let security = cluster.security().context("the cluster is not secured")?;
            anyhow::Ok(security.ca_file())
        };
        let password = password.display();
        let text = format!(
            "stream: {STREAM}\ndata-dir: {}\n\
             standby-endpoints: {}\nstandby-cacert: {}\nstandby-password-file: {password}\n\
             primary-endpoints: {}\nprimary-cacert: {}\n\
             primary-user: root\nprimary-password-file: {password}\n",
            terminal.directory().display(),
            standby.endpoints(),
            ca(standby)?,
            primary.endpoints(),
            ca(primary)?,
        );
        std::fs::write(terminal.directory().join("etcd-syncer.yaml"), text)?;
        terminal.export("ETCD_SYNCER_CONFIG", "etcd-syncer.yaml");
        Ok(Self {
            terminal,
            commands: commands(page)?,
        })
    }

    /// Runs one of the runbook's commands verbatim, confirms its prompt, and returns its output.
    async fn run(&mut self, command: &str) -> Result<String> {
        let command = self.take(command)?;
        self.terminal
            .run(&command, &"yes\n".repeat(command.lines().count()))
            .await
    }

    fn take(&mut self, command: &str) -> Result<String> {
        let position = self.commands.iter().position(|listed| listed == command);
        let position =
            position.with_context(|| format!("{command:?} is not in {:?}", self.commands))?;
        Ok(self.commands.remove(position))
    }

    fn assert_all_run(&self) -> Result<()> {
        ensure!(self.commands.is_empty(), "never run: {:?}", self.commands);
        Ok(())
    }
}

const EXPORT: &str = "export ETCD_SYNCER_CONFIG=\"${ETCD_SYNCER_CONFIG:-/etc/etcd-syncer.yaml}\"";

/// Also returns the last revision that clients saw.
async fn start(members: usize) -> Result<(Cluster, Cluster, [Syncer; 2], i64)> {
    let secured = |version| Cluster::builder(version).secured(Login::Passwords);
    let primary = secured(Version::V3_5).members(members);
    let (primary, standby) = clusters(primary, secured(Version::V3_6)).await?;
    let syncers = attach_pair(&primary, &standby, &[]).await?;
    // Use one member: up to 3.5, another member may not know the login's token yet.
    let seen = write_client_data(&primary.client_of(0).await?).await?;
    wait_same_keys_and_values(&primary, &standby, PATIENCE).await?;
    Ok((primary, standby, syncers, seen))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_failover_runbook_works() -> Result<()> {
    let (mut primary, standby, _syncers, seen) = Box::pin(start(1)).await?;
    let mut operator = Operator::new("promote.md", &primary, &standby)?;
    operator.run(EXPORT).await?;
    operator.run("etcd-syncer promote --abort").await?;
    let rehearsed = operator.run("etcd-syncer drill").await?;
    ensure!(rehearsed.contains("This was a rehearsal"), "{rehearsed}");
    primary.kill_all()?;
    let printed = operator.run("etcd-syncer promote --fence-primary").await?;
    ensure!(printed.contains("now accepts writes."), "{printed}");
    ensure!(
        printed.contains("point clients at this cluster"),
        "{printed}"
    );
    check_clients(&standby, seen).await?;
    operator.assert_all_run()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_switchover_runbook_works() -> Result<()> {
    let (primary, standby, _syncers, _) = Box::pin(start(3)).await?;
    let mut operator = Operator::new("switch.md", &primary, &standby)?;
    operator.run(EXPORT).await?;
    operator.run("etcd-syncer switch --dry-run").await?;
    operator.run("etcd-syncer switch --abort").await?;
    let mut client = primary.client_of(0).await?;
    client.put("a", "last write", None).await?;
    let printed = operator.run("etcd-syncer switch").await?;
    ensure!(printed.contains("Clients could not write for"), "{printed}");
    let mut client = standby.client().await?;
    let last = client.get("a", None).await?;
    ensure!(last.kvs()[0].value() == b"last write", "{last:?}");
    client.put("a", "", None).await?;
    let refused = primary.client().await?.put("a", "", None).await;
    ensure!(refused.is_err(), "the old primary accepts writes");
    operator.assert_all_run()
}

/// The old primary has never had the standby's user, and the file is that of the first direction.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_failback_runbook_works() -> Result<()> {
    let (old, new, _syncers, _) = Box::pin(start(1)).await?;
    let mut operator = Operator::new("switch-back.md", &old, &new)?;
    let file = operator.terminal.directory().join("etcd-syncer.yaml");
    // `--reverse` adds 100 to both ports.
    let (peer, status) = (free_port()? - 100, free_port()? - 100);
    let mut text = std::fs::read_to_string(&file)?;
    write!(
        text,
        "advertise-peer-url: https://127.0.0.1:{peer}\nlisten-status: 127.0.0.1:{status}\n"
    )?;
    let (old_tls, new_tls) = old.security().zip(new.security()).context("no TLS")?;
    for option in [old_tls.peer_args()?, new_tls.standby_peer_args()?].concat() {
        writeln!(
            text,
            "{}",
            option.trim_start_matches('-').replacen('=', ": ", 1)
        )?;
    }
    std::fs::write(&file, text + "standby-peer-urls: auto\n")?;
    old.client().await?.user_delete(SYNCER).await?;
    let printed = operator
        .terminal
        .run("etcd-syncer switch --yes", "")
        .await?;
    ensure!(printed.contains("switch --back --config="), "{printed}");
    new.client()
        .await?
        .put("a", "on the new primary", None)
        .await?;

    let printed = operator.run("etcd-syncer switch --back --reverse").await?;
    let question = format!("old primary at {}", old.client_address(0)?);
    ensure!(
        printed.contains(&question) && printed.contains("created user"),
        "{printed}"
    );
    let run = operator.take("etcd-syncer run --reverse")?;
    let _reversed = operator.terminal.start(&run)?;
    let status = async || {
        operator
            .terminal
            .run("etcd-syncer status --reverse", "")
            .await
    };
    eventually("the old primary is in sync", PATIENCE, status).await?;
    operator.run("etcd-syncer switch --reverse").await?;
    let mut client = old.client().await?;
    let found = client.get("a", None).await?;
    ensure!(found.kvs()[0].value() == b"on the new primary", "{found:?}");
    client.put("a", "back", None).await?;

    operator
        .run("etcd-syncer switch --back\netcd-syncer detach --reverse")
        .await?;
    ensure!(new.member_list().await?.len() == 1);
    operator.assert_all_run()
}
