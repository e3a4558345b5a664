//! What a client relies on after a move, for every way in which a standby can get its data. The
//! clients use etcd's Go library, in `tests/soak/clients/promises`.
//!
//! Each row of the table runs with a switchover and with a failover, and `lost_writes` has the rows
//! in which the new primary lacks writes. In every row, each lock has one holder, a lease is kept
//! if it is renewed and ends if it is not, and a stale comparison fails. Only the watches differ.

mod lost_writes;

use anyhow::{Context, Result, ensure};
use etcd_client::{DeleteOptions, GetOptions};
use etcd_syncer_harness::go_client::GoClient;
use etcd_syncer_harness::{
    Archive, Cluster, META_PREFIX, PATIENCE, Pair, PairBuilder, Source, Syncer, Version, clusters,
    eventually, flush_archive, primary_args, read_keys, report, run_resync,
};
use serde_json::Value;

/// More revisions than a failover writes in a minute through the client API.
const OLD_REVISION: i64 = 250_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Seeded,
    Unseeded,
    /// Unseeded, through the standby's peer port.
    UnseededOrdered,
    /// Unseeded, and the primary has [`OLD_REVISION`] revisions.
    OldPrimary,
    AnyRevisions,
    /// Seeded, with a backlog that is merged.
    Merged,
    /// Aligned, with a prefix, and another client whose writes put the standby ahead.
    Filtered,
    Shared,
    Watch,
    UnalignedWatch,
    /// Seeded, and the primary has compacted its log and its history during the outage.
    Snapshot,
    /// Unseeded, and compared by content after the outage.
    Resync,
    /// Unseeded, and written from the primary's data directory.
    Replay,
    /// Seeded, and another client has deleted the locks in the standby.
    Repaired,
}

/// What happens to the watches in a switchover. A failover cancels all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Watches {
    Complete,
    CompleteOrCancelled,
    Cancelled,
}

struct Row {
    mode: Mode,
    watches: Watches,
}

macro_rules! table {
    ($($name:ident: $mode:ident, $watches:ident;)*) => {$(
        mod $name {
            use super::*;

            const ROW: Row = Row {
                mode: Mode::$mode,
                watches: Watches::$watches,
            };

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn switchover() -> Result<()> {
                Box::pin(ROW.run("switch")).await
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn failover() -> Result<()> {
                Box::pin(ROW.run("promote")).await
            }
        }
    )*};
}

table! {
    seeded:           Seeded,          Complete;
    unseeded:         Unseeded,        Complete;
    unseeded_ordered: UnseededOrdered, Complete;
    old_primary:      OldPrimary,      Complete;
    any_revisions:    AnyRevisions,    Cancelled;
    merged:           Merged,          CompleteOrCancelled;
    filtered:         Filtered,        Cancelled;
    shared:           Shared,          Cancelled;
    watch:            Watch,           Complete;
    unaligned_watch:  UnalignedWatch,  Cancelled;
    snapshot:         Snapshot,        CompleteOrCancelled;
    resync:           Resync,          CompleteOrCancelled;
    replay:           Replay,          CompleteOrCancelled;
    repaired:         Repaired,        Cancelled;
}

/// The last row. A restore replaces the move, and keeps each key's revisions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_from_the_archive() -> Result<()> {
    let (mut primary, mut restored) = clusters(Version::V3_6, Version::V3_6).await?;
    let archive = Archive::in_directory()?;
    let mut syncer = archive.attach(&primary, None, &[]).await?;
    let mut clients = start_clients(&primary).await?;
    syncer.kill()?;
    send(&mut clients, &["cut", "write 100", "contend", "requeue"]).await?;
    syncer.respawn()?;
    flush_archive(&mut syncer, &primary).await?;
    primary.kill_all()?;
    archive.restore_into(&mut restored, &[]).await?;
    let seen = move_clients(&mut clients, &restored).await?;
    assert_promises(&seen, Watches::Cancelled)
}

impl Row {
    async fn run(&self, subcommand: &str) -> Result<()> {
        let mut pair = Box::pin(self.mode.start()).await?;
        let mut clients = start_clients(&pair.primary).await?;
        pair.wait_in_sync().await?;
        Box::pin(self.mode.interrupt(&mut pair, &mut clients)).await?;
        send(&mut clients, &["write 600", "withdraw"]).await?;
        pair.wait_in_sync().await?;
        // The promotion would repair the order, and hide a fault of replication.
        if !matches!(self.mode, Mode::Resync | Mode::Repaired) {
            assert_same_queues(&pair).await?;
        }

        let (revision, keys) = read_keys(&pair.primary.client().await?).await?;
        let mut watches = self.watches;
        if subcommand == "promote" {
            pair.primary.kill_all()?;
            watches = Watches::Cancelled;
        }
        let is_inexact = subcommand == "switch" && self.mode.is_inexact();
        if is_inexact {
            pair.try_move(subcommand, &[]).await?.assert_error(1, "keys-inexact")?;
        }
        let accept = is_inexact.then_some("--accept-inexact-keys");
        let moved = pair.try_move(subcommand, accept.as_slice()).await?;
        moved.assert_opened()?;
        let summary = moved.stderr;
        let (opened_at, copies) = read_keys(&pair.standby.client().await?).await?;
        ensure!(opened_at > revision, "opened at {opened_at}, below {revision}: {summary}");
        for (key, copy) in copies.iter().filter(|(key, _)| !key.starts_with(META_PREFIX)) {
            let on_primary = keys.get(key).map_or(0, |stored| stored.mod_revision);
            ensure!(copy.mod_revision >= on_primary, "{copy:?} is below {on_primary}: {summary}");
        }
        let seen = move_clients(&mut clients, &pair.standby).await?;

        assert_promises(&seen, watches).context(summary.clone())?;
        let announced = match watches {
            Watches::Complete => "everything continues",
            Watches::CompleteOrCancelled | Watches::Cancelled => "watches are cancelled",
        };
        // A watch that has fallen behind a compaction of the primary is cancelled without a move.
        ensure!(summary.contains(announced) || self.mode == Mode::Snapshot, "{summary}");
        Ok(())
    }
}

impl Mode {
    /// True if a switchover cannot correct every key.
    fn is_inexact(self) -> bool {
        matches!(
            self,
            Self::AnyRevisions
                | Self::Merged
                | Self::Filtered
                | Self::Shared
                | Self::UnalignedWatch
        )
    }

    async fn start(self) -> Result<Pair> {
        let primary = Cluster::builder(Version::V3_6);
        let primary = match self {
            Self::Merged => primary.catch_up_entries(100_000),
            Self::Snapshot => primary.snapshot_count(100).catch_up_entries(10),
            // This version sends a new learner its log from the start, which aligns the standby.
            Self::Filtered => Cluster::builder(Version::V3_4),
            _ => primary,
        };
        let pair = Pair::builder(primary, Version::V3_6).source(Source::Raft);
        let pair = pair.with_primary_endpoints().key("/app/first", "");
        let any = "--revisions=any";
        let prefix = "--include-prefix=/app/";
        let pair = match self {
            // Its watches continue only if no revision is merged, however slow the standby is.
            Self::Seeded => pair.seeded().args(["--exact-replay-max=1h"]),
            Self::Snapshot | Self::Repaired => pair.seeded(),
            Self::Unseeded | Self::Resync | Self::Replay => with_history(pair),
            Self::UnseededOrdered => with_history(pair).ordered(),
            Self::AnyRevisions => pair.seeded().args([any, "--history=last"]),
            Self::Merged => pair.seeded().ordered().args(["--exact-replay-max=0s"]),
            Self::Filtered => pair.args([prefix]),
            Self::Shared => pair.args([prefix, "--shared"]),
            Self::Watch => pair.source(Source::Watch),
            Self::UnalignedWatch => pair.source(Source::Watch).args([any]),
            Self::OldPrimary => return Box::pin(old_primary_and_empty_standby()).await,
        };
        Box::pin(pair.start()).await
    }

    /// Stops the instance while more locks start and the earlier ones change their holder.
    async fn interrupt(self, pair: &mut Pair, clients: &mut GoClient) -> Result<()> {
        pair.syncer.kill()?;
        let backlog = match self {
            // Beyond this, leased keys no longer get their create revisions.
            Self::Merged => "write 7000",
            _ => "write 200",
        };
        send(clients, &["cut", backlog, "contend", "requeue"]).await?;
        match self {
            Self::Snapshot => {
                send(clients, &["write 200"]).await?;
                let mut primary = pair.primary.client().await?;
                let last = primary.put("/app/last", "", None).await?;
                let revision = last.header().context("no header")?.revision();
                primary.compact(revision, None).await?;
            }
            Self::Resync => {
                run_resync(&pair.standby).await?.assert_success()?;
            }
            Self::Replay => {
                let directory = tempfile::tempdir()?;
                let copy = directory.path().join("copy");
                pair.primary.pause(0)?;
                pair.primary.copy_files(0, &copy)?;
                pair.primary.resume(0)?;
                let data_dir = format!("--data-dir={}", copy.display());
                report("replay", &pair.standby, &[&data_dir]).await?;
            }
            _ => {}
        }
        pair.syncer.respawn()?;
        let status = pair.wait_in_sync().await?;
        match self {
            Self::Merged | Self::Filtered => {
                ensure!(!status["revision"]["merged"].is_null(), "{status}")
            }
            Self::Snapshot | Self::Resync => ensure!(pair.syncer.has_logged("snapshot-installed")?),
            Self::Repaired => delete_locks_in_standby(pair).await?,
            _ => {}
        }
        if self == Self::Filtered {
            // These locks get higher create revisions than their waiters remember.
            let mut other_client = pair.standby.client().await?;
            for _ in 0..200 {
                other_client.put("/other", "", None).await?;
            }
            send(clients, &["contend"]).await?;
        }
        Ok(())
    }
}

/// Returns once the standby has its first copy.
async fn old_primary_and_empty_standby() -> Result<Pair> {
    let (mut primary, standby) = clusters(Version::V3_6, Version::V3_6).await?;
    primary.bump_revision(OLD_REVISION).await?;
    let args = [primary_args(&primary)?, standby.ordered_args()?].concat();
    let builder = Syncer::builder(&primary, &standby)?.source(Source::Raft).args(args);
    primary.add_learner(&builder.peer_url()).await?;
    let syncer = builder.spawn()?;
    // Only progress has a deadline, because the time for all revisions depends on the machine's
    // load.
    for goal in (10_000..=OLD_REVISION).step_by(10_000) {
        eventually("the first copy advances", PATIENCE, async || {
            let response = standby.client().await?.get("any", None).await?;
            ensure!(response.header().context("no header")?.revision() >= goal);
            Ok(())
        })
        .await?;
    }
    Ok(Pair { syncer, primary, standby })
}

/// Gives the primary revisions that the first copy has to write.
fn with_history(pair: PairBuilder) -> PairBuilder {
    (0..300).fold(pair, |pair, _| pair.key("/app/first", ""))
}

async fn delete_locks_in_standby(pair: &Pair) -> Result<()> {
    let mut standby = pair.standby.client().await?;
    let all = DeleteOptions::new().with_prefix();
    let deleted = standby.delete("/app/locks/", Some(all)).await?.deleted();
    eventually("the locks are repaired", PATIENCE, async || {
        let all = GetOptions::new().with_prefix();
        ensure!(standby.get("/app/locks/", Some(all)).await?.count() == deleted);
        Ok(())
    })
    .await
}

async fn start_clients(primary: &Cluster) -> Result<GoClient> {
    let mut clients = GoClient::start("clients/promises", &[primary.client_address(0)?]).await?;
    send(&mut clients, &["write 100", "contend"]).await?;
    Ok(clients)
}

async fn send(clients: &mut GoClient, commands: &[&str]) -> Result<()> {
    for command in commands {
        clients.send_command(command).await?;
    }
    Ok(())
}

async fn move_clients(clients: &mut GoClient, to: &Cluster) -> Result<Value> {
    let address = to.client_address(0)?;
    clients.send_command(&format!("move {address}")).await
}

/// In the primary's order, each lock's candidates have rising create revisions in the standby.
async fn assert_same_queues(pair: &Pair) -> Result<()> {
    let all = GetOptions::new().with_prefix();
    let mut primary = pair.primary.client().await?;
    let mut standby = pair.standby.client().await?;
    let mut candidates = primary.get("/app/locks/", Some(all)).await?.take_kvs();
    let lock = |key: &[u8]| key.split(|byte| *byte == b'/').nth(3).map(<[u8]>::to_vec);
    candidates.sort_by_key(|candidate| (lock(candidate.key()), candidate.create_revision()));
    for queue in candidates.chunk_by(|one, next| lock(one.key()) == lock(next.key())) {
        let mut created = Vec::new();
        for candidate in queue {
            let copy = standby.get(candidate.key(), None).await?;
            created.push(copy.kvs().first().context("no copy")?.create_revision());
        }
        let is_ordered = created.is_sorted_by(|one, next| one < next);
        ensure!(is_ordered, "{}: {created:?}", queue[0].key_str()?);
    }
    Ok(())
}

fn assert_promises(seen: &Value, watches: Watches) -> Result<()> {
    let locks = seen["locks"].as_object().context("no locks")?;
    ensure!(locks.len() >= 12, "{seen}");
    for (name, lock) in locks {
        ensure!(lock["most_holders"] == 1, "{name} has two holders: {seen}");
        ensure!(lock["is_handed_over"] == true, "{name} is stuck: {seen}");
    }
    ensure!(seen["leases"]["is_kept"] == true, "{seen}");
    ensure!(seen["leases"]["is_ended"] == true, "{seen}");
    let allowed: &[&str] = match watches {
        Watches::Complete => &["complete"],
        Watches::CompleteOrCancelled => &["complete", "cancelled"],
        Watches::Cancelled => &["cancelled"],
    };
    for watch in ["current", "lagging"] {
        let outcome = seen["watches"][watch].as_str().context("no outcome")?;
        ensure!(allowed.contains(&outcome), "the {watch} watch: {seen}");
    }
    ensure!(seen["stale_successes"] == 0, "{seen}");
    Ok(())
}
