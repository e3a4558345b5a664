//! Follows the manual's failback with a flat file, between clusters with TLS and passwords.

use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::manual::page;
use etcd_syncer_harness::{
    Cluster, Login, PASSWORD, PATIENCE, STREAM, SYNCER, Terminal, Version, attach_pair, clusters,
    eventually, free_port, wait_same_keys_and_values,
};

use super::promote::write_client_data;

const PAGE: &str = "docs/guides/flat-files.md";
const CONFIG: &str = "etcd-syncer.yaml";

fn flat_file(primary: &Cluster, standby: &Cluster) -> Result<String> {
    let (primary_tls, standby_tls) =
        primary.security().zip(standby.security()).context("no TLS")?;
    // `--reverse` adds 100 to both ports.
    let peer = free_port()? - 100;
    let status = free_port()? - 100;
    let mut text = format!(
        "stream: {STREAM}\ndata-dir: .\n\
         advertise-peer-url: https://127.0.0.1:{peer}\nlisten-status: 127.0.0.1:{status}\n\
         standby-endpoints: {}\nstandby-cacert: {}\nstandby-password-file: password\n\
         standby-peer-urls: auto\nprimary-endpoints: {}\nprimary-cacert: {}\n\
         primary-user: root\nprimary-password-file: password\n",
        standby.endpoints(),
        standby_tls.ca_file(),
        primary.endpoints(),
        primary_tls.ca_file(),
    );
    for flag in [primary_tls.peer_args()?, standby_tls.standby_peer_args()?].concat() {
        writeln!(text, "{}", flag.trim_start_matches('-').replacen('=', ": ", 1))?;
    }
    Ok(text)
}

/// The old primary has never had the standby's user, and the file is that of the first direction.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flat_file_fails_back_as_the_reference_says() -> Result<()> {
    let secured = |version| Cluster::builder(version).secured(Login::Passwords);
    let (old, new) = clusters(secured(Version::V3_5), secured(Version::V3_6)).await?;
    let _syncers = attach_pair(&old, &new, &[]).await?;
    write_client_data(&old.client().await?).await?;
    wait_same_keys_and_values(&old, &new, PATIENCE).await?;
    let mut terminal = Terminal::new(new.binaries()?)?;
    std::fs::write(terminal.directory().join("password"), PASSWORD)?;
    std::fs::write(terminal.directory().join(CONFIG), flat_file(&old, &new)?)?;
    terminal.export("ETCD_SYNCER_CONFIG", CONFIG);
    // The tests of the documented commands run the page's other blocks.
    let steps = page::steps(PAGE, &page::read(PAGE)?);
    let blocks = steps.iter().map(|step| step.commands.trim_end());
    let blocks = Vec::from_iter(blocks.filter(|block| block.contains("--reverse")));
    let rejoin = "etcd-syncer switch --back --reverse";
    let run = "etcd-syncer run --reverse";
    let switch = "etcd-syncer switch --reverse";
    let finish = "etcd-syncer switch --back\netcd-syncer detach --reverse";
    assert_eq!(blocks, [rejoin, run, switch, finish]);
    old.client().await?.user_delete(SYNCER).await?;
    let printed = terminal.run("etcd-syncer switch --yes", "").await?;
    ensure!(printed.contains("switch --back --config="), "{printed}");
    ensure!(printed.contains("point clients at this cluster"), "{printed}");
    new.client().await?.put("a", "on the new primary", None).await?;

    let printed = terminal.run(rejoin, "yes\n").await?;
    let question = format!("Overwrite the cluster at {}", old.client_address(0)?);
    ensure!(printed.contains(&question) && printed.contains("created user"), "{printed}");
    let _reversed = terminal.start(run)?;
    eventually("the old primary is in sync", PATIENCE, async || {
        terminal.run("etcd-syncer status --reverse", "").await
    })
    .await?;
    terminal.run(switch, "yes\n").await?;
    let mut client = old.client().await?;
    let found = client.get("a", None).await?;
    ensure!(found.kvs()[0].value() == b"on the new primary", "{found:?}");
    client.put("a", "back", None).await?;

    terminal.run(finish, "yes\nyes\n").await?;
    ensure!(new.member_list().await?.len() == 1);
    Ok(())
}
