//! Runs switchovers, failovers and rejoins in the production guide's set-up, with real applications
//! behind HAProxy: Kubernetes (`control_plane`), watchers behind a gRPC proxy (`grpc_proxy`), and
//! PostgreSQL (`patroni`).

mod control_plane;
mod grpc_proxy;
mod patroni;

use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{AlarmAction, AlarmType};
use etcd_syncer_harness::Site::{self, Berlin, Paris};
use etcd_syncer_harness::{Haproxy, NamedSites, eventually};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::settings::{setting, sized};

const SOON: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Move {
    Switchover,
    /// Kills the primary, promotes the standby, and then restarts the old primary.
    Failover,
}

/// A switchover and a failover, each followed by a failback.
const TOUR: [Move; 4] = [Move::Switchover, Move::Switchover, Move::Failover, Move::Switchover];

/// The number of steps of [`TOUR`] to perform, at most `ETCD_SYNCER_TEST_MOVES`.
fn tour_length() -> Result<usize> {
    Ok(setting("MOVES", sized(TOUR.len(), 3))?.min(TOUR.len()))
}

/// The site that has the clients after this step of [`TOUR`].
fn destination(step: usize) -> Site {
    [Berlin, Paris][step % 2]
}

/// Performs one step of [`TOUR`], after the rejoin of the site that the previous step has left.
/// Returns the time at which the move started.
async fn perform(sites: &mut NamedSites, haproxy: &Haproxy, step: usize) -> Result<Instant> {
    let to = destination(step);
    let from = to.other();
    if step > 0 {
        sites.report(&format!("rejoin {to}")).await?;
        sites.wait_replicating(from).await?;
    }
    let started = Instant::now();
    let kind = TOUR[step];
    let report = match kind {
        Move::Switchover => sites.report(&format!("switch --to {to}")).await?,
        Move::Failover => {
            sites[from].kill_all()?;
            sites.report(&format!("promote --to {to}")).await?
        }
    };
    let took = started.elapsed();
    let clients = &report["clients"];
    println!("move {step}, {kind:?}: the command took {took:.1?}, clients {clients}");
    haproxy.wait_for(&sites[to]).await?;
    if kind == Move::Failover {
        sleep(Duration::from_secs(10)).await;
        sites[from].restart_all().await?;
        wait_frozen(sites, from).await?;
    }
    Ok(started)
}

async fn wait_frozen(sites: &NamedSites, lost: Site) -> Result<()> {
    let frozen = eventually("the lost primary is frozen", SOON, async || {
        let mut client = sites[lost].client().await?;
        let raised = client.alarm(AlarmAction::Get, AlarmType::None, None).await?;
        let mut kinds = raised.alarms().iter().map(|alarm| alarm.alarm());
        ensure!(kinds.any(|kind| kind == AlarmType::Corrupt), "no alarm");
        Ok(())
    });
    frozen.await.with_context(|| sites.logs())
}

/// Repeats a writing command with pauses of 100 ms, and records when it succeeds.
struct Writer {
    successes: Arc<Mutex<Vec<Instant>>>,
    _task: JoinSet<()>,
}

impl Writer {
    fn start(mut command: Command) -> Self {
        let successes = Arc::<Mutex<Vec<Instant>>>::default();
        let recorded = Arc::clone(&successes);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command.kill_on_drop(true);
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                if command.status().await.unwrap().success() {
                    recorded.lock().unwrap().push(Instant::now());
                }
                sleep(Duration::from_millis(100)).await;
            }
        });
        Self { successes, _task: task }
    }

    fn count(&self) -> usize {
        self.successes.lock().unwrap().len()
    }

    async fn wait_for_a_write(&self) -> Result<()> {
        let before = self.count();
        eventually("a write succeeds", SOON, async || {
            ensure!(self.count() > before, "none so far");
            Ok(())
        })
        .await
    }

    /// Waits for one more write, and returns the longest time between two writes after `started`.
    async fn longest_gap(&self, started: Instant) -> Result<Duration> {
        self.wait_for_a_write().await?;
        let successes = self.successes.lock().unwrap();
        let pairs = successes.windows(2).filter(|pair| pair[1] > started);
        let gaps = pairs.map(|pair| pair[1] - pair[0]);
        gaps.max().context("only one write")
    }
}
