//! Makes every step of a move end: at its deadline, or sooner if the standby falls silent or runs
//! out of space. The code inside a step may therefore retry without a limit of its own.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_net::client::{Failure, log_if_slow};
use etcd_syncer_replica::standby::Leases as _;
use futures_util::future::LocalBoxFuture;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::context::assessment::out_of_space;
use super::context::clusters::Clusters;
use super::step_order_and_deadlines::{Rollback, Step};

/// This limit is long enough for a leader election.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// Most steps are shorter, and cause no probe.
const PROBE_EVERY: Duration = Duration::from_secs(2);

/// Runs `work` as `step`, once all streams of the command have finished the earlier steps.
pub(super) fn run_step<'a, T: 'a>(
    clusters: &'a Clusters,
    step: Step,
    work: impl Future<Output = Result<T, Fatal>> + 'a,
) -> LocalBoxFuture<'a, Result<T, Fatal>> {
    let rule = step.rule();
    let work = Box::pin(work);
    let mut deadline = rule.deadline;
    if step == Step::HandOver {
        deadline += clusters.handover.time_limit();
    }
    Box::pin(async move {
        clusters.group.begin(&clusters.stream, step).await;
        let doing = if step.keeps_clients_waiting() && clusters.group.has_frozen_primary() {
            format!("{} while the primary is frozen", rule.doing)
        } else {
            rule.doing.to_owned()
        };
        // Once the standby is open, its health is a matter for the report.
        let watched = (rule.rollback != Rollback::Impossible).then_some(clusters);
        log_if_slow(&doing, limit(work, rule.doing, deadline, watched)).await
    })
}

/// Runs `work` until `deadline`, and for as long as the standby of `watched` can be written.
pub(super) async fn limit<T>(
    work: impl Future<Output = Result<T, Fatal>>,
    doing: &str,
    deadline: Duration,
    watched: Option<&Clusters>,
) -> Result<T, Fatal> {
    tokio::select! {
        biased;
        done = work => done,
        error = until_stuck(doing, deadline, watched) => Err(error),
    }
}

fn until_stuck<'a>(
    doing: &'a str,
    deadline: Duration,
    watched: Option<&'a Clusters>,
) -> LocalBoxFuture<'a, Fatal> {
    Box::pin(async move {
        let watching = async {
            match watched {
                Some(clusters) => until_unwritable(clusters).await,
                None => std::future::pending().await,
            }
        };
        let stuck = timeout(deadline, watching).await;
        stuck.unwrap_or_else(|_| {
            fatal![
                Cause::Deadline,
                "{doing} took longer than {deadline:?}",
                hint = "check that both clusters have a quorum"
            ]
            .with_id("deadline-exceeded")
        })
    })
}

/// Lists the standby's alarms again and again. That request passes through its raft log.
async fn until_unwritable(clusters: &Clusters) -> Fatal {
    let mut last_contact = Instant::now();
    let mut connected = None;
    let session = &clusters.standby.session;
    loop {
        let probing = async {
            sleep(PROBE_EVERY).await;
            // Log in again after a failure, because a promotion replaces the user.
            let mut standby = match connected.take() {
                Some(standby) => standby,
                None => clusters.standby().await?,
            };
            let alarms = standby.alarms().await?;
            connected = Some(standby);
            // A freeze raises the alarm of a full member too, and rejects writes as silence does.
            if alarms.iter().any(|(member, _)| freeze::is_member(*member)) {
                Err(Failure::NotApplied("it is frozen".into()))
            } else {
                Ok(out_of_space(&alarms))
            }
        };
        match timeout_at(last_contact + SILENCE_MAX, probing).await {
            Ok(Ok(Some(error))) => return error,
            Ok(Err(failure)) if failure.is_retryable() => {}
            Ok(Ok(None) | Err(_)) => last_contact = Instant::now(),
            // Each request of a probe, with its login, queues behind hundreds of the step's own.
            Err(_) if let Some(padded) = session.padded_at().filter(|at| *at > last_contact) => {
                last_contact = padded
            }
            Err(_) => {
                return fatal![
                    Cause::Deadline,
                    "the standby did not respond within {SILENCE_MAX:?}",
                    hint = "check that it has a quorum, and is not frozen"
                ]
                .with_id("standby-silent");
            }
        }
    }
}
