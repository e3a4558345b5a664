//! A background check that "in sync" is true: every second it compares the two clusters and reads
//! what etcd-syncer reports.

use std::fmt::Write as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::cluster::Cluster;
use super::http;
use super::prefix_check::{PrefixCheck, compare_at_checkpoint};
use super::syncer::Syncer;

const PERIOD: Duration = Duration::from_secs(1);
/// How long an instance may keep reporting "in sync" after the clusters have diverged.
const STALE_MAX: Duration = Duration::from_secs(6);

/// Fails the test if etcd-syncer reports "in sync" while the standby differs from the primary.
#[derive(Debug)]
pub struct Observer {
    primary: Arc<Mutex<Vec<String>>>,
    stop: CancellationToken,
    watching: JoinHandle<Result<Observations>>,
}

/// The number of samples, about one per second, with each result.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    pub in_sync: usize,
    pub not_in_sync: usize,
    pub equal: usize,
    pub different: usize,
    pub unknown: usize,
    /// A timeline of the samples whose result differed from the previous one.
    pub timeline: String,
}

impl Observer {
    /// Starts sampling. Sampling continues across restarts of the processes.
    pub fn start(primary: &Cluster, standby: &Cluster, syncer: &Syncer) -> Self {
        let urls = Arc::new(Mutex::new(primary.client_endpoints()));
        let stop = CancellationToken::new();
        let watching = watch(
            Arc::clone(&urls),
            standby.client_endpoints(),
            syncer.status_address(),
            stop.clone(),
        );
        Self { primary: urls, stop, watching: tokio::spawn(watching) }
    }

    /// Updates the primary's endpoints after a membership change.
    pub fn follow(&self, primary: &Cluster) {
        let mut urls = self.primary.lock().unwrap_or_else(PoisonError::into_inner);
        *urls = primary.client_endpoints();
    }

    /// Stops sampling and returns the counts.
    ///
    /// # Errors
    /// If etcd-syncer reported "in sync" while the standby differed. The error includes the
    /// timeline.
    pub async fn finish(self) -> Result<Observations> {
        self.stop.cancel();
        self.watching.await.context("the observer panicked")?
    }
}

async fn watch(
    primary: Arc<Mutex<Vec<String>>>,
    standby: Vec<String>,
    status: String,
    stop: CancellationToken,
) -> Result<Observations> {
    let mut verifier = Verifier::new();
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        let primary = primary.lock().map_err(|_| anyhow!("poisoned"))?.clone();
        let started = Instant::now();
        let comparison = compare_at_checkpoint(&primary, &standby).await;
        let (claim, insync) = read_claim(&status).await;
        verifier.record((started, Instant::now()), &comparison, claim, &insync)?;
    }
    Ok(verifier.seen)
}

/// Returns the time of the instance's last verification if it reports "in sync", and the body of
/// `/insync`.
async fn read_claim(address: &str) -> (Option<Instant>, String) {
    let responses = async {
        let insync = http::get(address, "/insync").await?;
        let status = http::get(address, "/status").await?;
        let status: Value = serde_json::from_str(&status.body)?;
        anyhow::Ok((insync, status))
    };
    let Ok((insync, status)) = responses.await else {
        return (None, "no process".to_owned());
    };
    if insync.status != 200 && !status["not_in_sync"].is_null() {
        return (None, insync.body.trim().to_owned());
    }
    let last_contact = &status["raft"]["last_heard_seconds"];
    let age = status["proof"]["seconds_ago"].as_f64().or(last_contact.as_f64());
    let age = Duration::from_secs_f64(age.unwrap_or_default());
    let verified = Instant::now().checked_sub(age);
    (verified, insync.body.trim().to_owned())
}

struct Verifier {
    started: Instant,
    different_since: Option<Instant>,
    /// The verification time that the instance reported after the previous comparison.
    claim: Option<Instant>,
    summary: String,
    seen: Observations,
}

impl Verifier {
    fn new() -> Self {
        Self {
            started: Instant::now(),
            different_since: None,
            claim: None,
            summary: String::new(),
            seen: Observations::default(),
        }
    }

    fn record(
        &mut self,
        (started, now): (Instant, Instant),
        comparison: &PrefixCheck,
        claim: Option<Instant>,
        insync: &str,
    ) -> Result<()> {
        self.add_to_timeline(comparison, claim.is_some(), insync);
        let before = std::mem::replace(&mut self.claim, claim);
        match comparison {
            PrefixCheck::Equal(_) => self.seen.equal += 1,
            PrefixCheck::Unknown(_) => self.seen.unknown += 1,
            PrefixCheck::Different(_) => {
                self.seen.different += 1;
                let since = *self.different_since.get_or_insert(now);
                // The clusters differed both before and after the reported verification.
                let is_false = before.is_some_and(|verified| verified > since);
                let is_stale =
                    before.is_some() && started.saturating_duration_since(since) > STALE_MAX;
                if is_false || is_stale {
                    bail!("in sync and different:\n{}", self.seen.timeline);
                }
                return Ok(());
            }
        }
        self.different_since = None;
        Ok(())
    }

    fn add_to_timeline(&mut self, comparison: &PrefixCheck, in_sync: bool, insync: &str) {
        self.seen.in_sync += usize::from(in_sync);
        self.seen.not_in_sync += usize::from(!in_sync);
        // Leave out the numbers, which change with every sample.
        let kind = match comparison {
            PrefixCheck::Equal(_) => "equal",
            PrefixCheck::Different(_) => "different",
            PrefixCheck::Unknown(_) => "unknown",
        };
        let without_figures = insync.split(|c: char| c.is_ascii_digit()).next();
        let summary = format!("{kind} {}", without_figures.unwrap_or_default());
        if self.summary != summary {
            let seconds = self.started.elapsed().as_secs_f64();
            let _in_memory =
                writeln!(self.seen.timeline, "{seconds:6.1} s  {comparison:?}\n          {insync}");
            self.summary = summary;
        }
    }
}
