//! Runs switchovers and failovers with real applications behind the shipped HAProxy configuration:
//! Kubernetes (`control_plane`), watchers behind a gRPC proxy (`grpc_proxy`), and PostgreSQL
//! (`patroni`).

mod control_plane;
mod grpc_proxy;
mod patroni;

use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{AlarmAction, AlarmType};
use etcd_syncer_harness::{Sites, eventually};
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

/// Performs one step of [`TOUR`], and returns the time at which the move started.
async fn perform(sites: &mut Sites, step: usize) -> Result<Instant> {
    if step > 0 {
        Box::pin(sites.reverse_direction()).await?;
    }
    let started = Instant::now();
    let report = match TOUR[step] {
        Move::Switchover => sites.run("switch", &[]).await?,
        Move::Failover => {
            sites.primary.kill_all()?;
            sites.run("promote", &["--fence-primary"]).await?
        }
    };
    let kind = TOUR[step];
    let took = started.elapsed();
    let clients = &report["clients"];
    println!("move {step}, {kind:?}: the command took {took:.1?}, clients {clients}");
    sites.haproxy.wait_for(&sites.standby).await?;
    if TOUR[step] == Move::Failover {
        sleep(Duration::from_secs(10)).await;
        sites.primary.restart_all().await?;
        wait_frozen(sites).await?;
    }
    Ok(started)
}

async fn wait_frozen(sites: &Sites) -> Result<()> {
    let frozen = eventually("the lost primary is frozen", SOON, async || {
        let mut client = sites.primary.client().await?;
        let raised = client.alarm(AlarmAction::Get, AlarmType::None, None).await?;
        let mut kinds = raised.alarms().iter().map(|alarm| alarm.alarm());
        ensure!(kinds.any(|kind| kind == AlarmType::Corrupt), "no alarm");
        Ok(())
    });
    frozen.await.with_context(|| sites.syncer.log().unwrap_or_default())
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
