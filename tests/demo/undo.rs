//! The demo's accident: deletes a prefix, and gets it back from the archive.

use anyhow::{Context, Result, ensure};
use etcd_client::{DeleteOptions, GetOptions};
use etcd_syncer_harness::{Cluster, PATIENCE, eventually};

use crate::commands::Commands;
use crate::screen::Screen;

const SETTINGS: [(&str, &str); 2] = [("settings/currency", "EUR"), ("settings/tax", "19")];

pub(crate) async fn run(screen: &mut Screen, commands: &Commands, primary: &Cluster) -> Result<()> {
    screen.say(
        "\n7. Delete settings/ by mistake. The standby copies the deletion, but the archive has \
         the keys.",
    );
    let has_base = async || commands.run("history --prefix=greeting").await;
    eventually("the archive has a base", PATIENCE, has_base).await?;
    let mut client = primary.client().await?;
    for (key, value) in SETTINGS {
        client.put(key, value, None).await?;
    }
    client.delete("settings/", Some(DeleteOptions::new().with_prefix())).await?;
    let history = commands.show(screen, "history --prefix=settings/").await?;
    let undo = history.lines().find_map(|line| line.trim().strip_prefix("etcd-syncer "));
    commands.show(screen, &format!("{} --yes", undo.context("no undo command")?)).await?;
    let found = client.get("settings/", Some(GetOptions::new().with_prefix())).await?;
    let values = found.kvs().iter().map(|stored| stored.value());
    ensure!(values.eq(SETTINGS.map(|(_, value)| value.as_bytes())), "the keys are not back");
    Ok(())
}
