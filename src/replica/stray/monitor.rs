//! The background task that polls for stray writes, so that reading the standby's history never
//! delays a batch.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_net::client::Cluster;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::history::{FoundWrites, History};
use super::watermark::Watermark;
use crate::ReplicaOptions;

const POLL_EVERY: Duration = Duration::from_secs(1);
/// After this many consecutive failures to read the history, all keys are compared instead.
const FAILURES_MAX: u32 = 3;

/// The stray writes since the previous finding.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) found: FoundWrites,
    pub(super) until: Watermark,
}

/// A handle to the task. Dropping it aborts the task.
#[derive(Debug)]
pub(super) struct Monitor {
    pub(super) findings: mpsc::Receiver<Finding>,
    _task: AbortOnDropHandle<()>,
}

impl Monitor {
    pub(super) fn start(cluster: Cluster, options: &ReplicaOptions, since: Watermark) -> Self {
        let (sender, findings) = mpsc::channel(1);
        let stream = options.stream.clone();
        let scope = Arc::clone(&options.scope);
        let task = tokio::spawn(async move {
            if let Some(history) = History::of(Some(&cluster), &stream, &scope) {
                run(history, since, sender).await;
            }
        });
        Self { findings, _task: AbortOnDropHandle::new(task) }
    }
}

async fn run(history: History<'_>, mut since: Watermark, findings: mpsc::Sender<Finding>) {
    let mut reported = since;
    let mut failures = 0;
    loop {
        if let Some(finding) = poll(history, since, &mut failures).await {
            since = finding.until;
            if finding.found.is_partial || !finding.found.writes.is_empty() {
                if findings.send(finding).await.is_err() {
                    return;
                }
                reported = since;
            } else if reported != since && findings.try_send(finding).is_ok() {
                // An empty finding may be dropped, as during a snapshot installation, because a
                // later one supersedes it.
                reported = since;
            }
        }
        sleep(POLL_EVERY).await;
    }
}

async fn poll(history: History<'_>, since: Watermark, failures: &mut u32) -> Option<Finding> {
    let reading = match history.reading().await {
        Ok(reading) => reading,
        Err(failure) => {
            // The stream's writer already reports an outage of the standby.
            tracing::debug!(%failure, "cannot poll the standby for stray writes");
            history.cluster.switch_endpoint();
            return None;
        }
    };
    let found = match history.writes(since, &reading).await {
        Ok(found) => found,
        Err(failure) => {
            tracing::warn!(%failure, "cannot read the standby's history to find stray writes");
            history.cluster.switch_endpoint();
            *failures += 1;
            (*failures >= FAILURES_MAX).then(FoundWrites::unknown)?
        }
    };
    *failures = 0;
    let until = reading.now;
    Some(Finding { found, until })
}
