//! The demo's final steps: a round trip, and the checks that the worker kept its watch and lock.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use etcd_client::GetOptions;
use etcd_syncer_harness::{Cluster, Fatal, eventually};
use etcd_syncer_model::pipeline::reserved;
use tokio::time::{sleep, timeout};

use crate::clients::{Clients, LOCK, ORDERS, acquire_lock, read_key};
use crate::commands::Commands;
use crate::screen::Screen;

const MOVED_WITHIN: Duration = Duration::from_secs(15);
/// How long the watch is disconnected before the switchover starts.
const DISCONNECTED_FOR: Duration = Duration::from_secs(1);
const RIVAL_WAITS: Duration = Duration::from_secs(2);

pub(crate) async fn run(
    screen: &mut Screen,
    commands: &Commands,
    clients: &Clients,
    paris: &Cluster,
    berlin: &Cluster,
) -> Result<()> {
    screen.say(
        "\n8. Switch over while the producer keeps writing. The worker's watch is disconnected \
         first, so\n   that it falls behind and has to resume from the standby's history.",
    );
    Box::pin(switch(screen, commands, clients, "berlin", berlin)).await?;
    screen.say("\n9. Make paris the standby. The running instance changes its direction.");
    commands.show(screen, "rejoin paris --yes").await?;
    commands.wait_in_sync().await?;
    screen.say("\n10. Move back with the same two commands.");
    Box::pin(switch(screen, commands, clients, "paris", paris)).await?;
    check_rival_waits(screen, clients, paris).await?;
    commands.show(screen, "rejoin berlin --yes").await?;
    commands.wait_in_sync().await.map(drop)
}

/// Switches over, moves the clients, and checks the worker's watch and lock.
async fn switch(
    screen: &mut Screen,
    commands: &Commands,
    clients: &Clients,
    site: &str,
    standby: &Cluster,
) -> Result<()> {
    clients.disconnect_watch();
    sleep(DISCONNECTED_FOR).await;
    let mut opening = standby.client().await?.watch(reserved::open_key("default"), None).await?;
    let following = async {
        while opening.message().await?.context("the watch has ended")?.events().is_empty() {}
        let before = {
            let now = clients.progress();
            (now.written.len(), now.watched.len(), now.watched_up_to)
        };
        clients.move_to(standby.client_endpoints());
        Ok(before)
    };
    let switch = format!("switch --to {site} --yes");
    let (_, (written, watched, revision)) =
        tokio::try_join!(commands.show(screen, &switch), following)?;
    drop(opening);
    screen.say(format!(
        "\n   The clients have reconnected to {site}. In production, a load balancer moves them."
    ));
    let total = check_watch(clients, written).await?;
    let pending = written - watched;
    let new = total - written;
    for line in [
        format!("Watch  resumed after revision {revision}, its last event from the old primary"),
        format!("       {watched:>4} events arrived before it was disconnected"),
        format!("       {pending:>4} were written meanwhile, and came from the standby's history"),
        format!("       {new:>4} were written after the move"),
        format!("       {total:>4} in total, matching the producer: none missed, none repeated"),
    ] {
        screen.say(format!("   {line}"));
    }
    let options = GetOptions::new().with_prefix().with_count_only();
    let stored = standby.client().await?.get(ORDERS, Some(options)).await?.count();
    ensure!(usize::try_from(stored)? >= total, "the standby has only {stored} orders");
    check_lock(screen, clients, standby).await
}

/// Waits until the producer has written more than `before` orders, and checks that the watch
/// delivers exactly the producer's writes. Returns their number.
async fn check_watch(clients: &Clients, before: usize) -> Result<usize> {
    let total = before + 50;
    eventually("the watch has caught up", MOVED_WITHIN, async || {
        let now = clients.progress();
        if let Some(reason) = &now.cancelled {
            let error = anyhow::anyhow!("etcd cancelled the watch: {reason}");
            return Err(Fatal::because(&error));
        }
        let written = now.written.len();
        let watched = now.watched.len();
        let is_done = written.min(watched) >= total;
        ensure!(is_done, "{written} orders written, {watched} watched");
        Ok(())
    })
    .await?;
    let now = clients.progress();
    for (written, watched) in now.written.iter().zip(&now.watched) {
        ensure!(written == watched, "wrote {written:?}, watched {watched:?}");
    }
    Ok(now.written.len().min(now.watched.len()))
}

async fn check_lock(screen: &mut Screen, clients: &Clients, standby: &Cluster) -> Result<()> {
    let client = standby.client().await?;
    let before = &clients.lock;
    let after = read_key(&client, before.key()).await?;
    let revision = after.create_revision();
    let lease = after.lease();
    ensure!(
        (revision, lease) == (before.create_revision(), before.lease()),
        "the lock key changed from {before:?} to {after:?}"
    );
    let id = standby.cluster_id().await?;
    eventually("the standby renews the lease", MOVED_WITHIN, async || {
        ensure!(clients.progress().renewed_by == id, "no renewal yet");
        Ok(())
    })
    .await?;
    screen.say(format!(
        "   Lock   same key as in step 4: {}\n          same create revision ({revision}) and \
         lease ({lease:x}), now renewed on the new primary",
        after.key_str()?
    ));
    Ok(())
}

async fn check_rival_waits(
    screen: &mut Screen,
    clients: &Clients,
    primary: &Cluster,
) -> Result<()> {
    let mut rival = Box::pin(acquire_lock(primary.client().await?));
    if let Ok(result) = timeout(RIVAL_WAITS, &mut rival).await {
        result.context("the rival's request failed")?;
        bail!("a rival acquired {LOCK} while the worker held it");
    }
    screen.say(format!(
        "          a rival requested the lock, and was still blocked after {} s",
        RIVAL_WAITS.as_secs()
    ));
    primary.client().await?.unlock(clients.lock.key()).await?;
    rival.await.context("the rival did not get the free lock")?;
    screen.say("          the worker released the lock, and only then did the rival acquire it");
    Ok(())
}
