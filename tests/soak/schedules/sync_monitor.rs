//! Checks "in sync" during a fault schedule: polls an instance's `/insync` every 200 ms, and
//! compares both clusters after each positive response.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, GetOptions};
use etcd_syncer_harness::{Keys, STREAM, http_get, key_differences};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::pipeline::reserved;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::Tally;
use super::history::stored;

const PERIOD: Duration = Duration::from_millis(200);
const READ_WITHIN: Duration = Duration::from_secs(2);
/// A standby that is verified to be in sync must have every write of this age. A verification is
/// valid for 5 s.
const STALE_MAX: Duration = Duration::from_secs(15);

pub(super) struct Monitor {
    pub(super) status_address: String,
    pub(super) primary: Client,
    pub(super) standby: Client,
    pub(super) has_primary_endpoints: bool,
    /// The highest revision at which both clusters were equal.
    pub(super) equal_at: Arc<AtomicI64>,
    pub(super) tally: Tally,
}

struct Sample {
    checkpoint: Checkpoint,
    differences: Vec<String>,
    primary_revision: i64,
}

/// The checkpoint, and the standby's revision at which it was read.
pub(super) async fn checkpoint(standby: &Client) -> Result<(Checkpoint, i64)> {
    let key = reserved::checkpoint_key(STREAM);
    let response = standby.kv_client().get(key, None).await?;
    let record = response.kvs().first().context("no checkpoint")?;
    let revision = response.header().context("no header")?.revision();
    Ok((Checkpoint::decode(record.value())?, revision))
}

/// The clients' keys at a revision, and the cluster's latest revision.
pub(super) async fn keys_at(client: &Client, revision: i64) -> Result<(Keys, i64)> {
    let options = GetOptions::new().with_from_key().with_revision(revision);
    // etcd-syncer's metadata keys sort before letters, so this range excludes them.
    let response = client.kv_client().get("a", Some(options)).await?;
    let keys = response.kvs().iter().map(|kv| (kv.key().to_vec(), stored(kv)));
    Ok((keys.collect(), response.header().context("no header")?.revision()))
}

impl Monitor {
    /// Returns only if it finds a violation.
    pub(super) async fn run(self) -> Result<()> {
        let mut ticks = interval(PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut seen = Vec::<(Instant, i64)>::new();
        loop {
            ticks.tick().await;
            let polled = Instant::now();
            let response = http_get(&self.status_address, "/insync").await;
            if !response.is_ok_and(|response| response.status == 200) {
                self.tally.add("/insync: no, or no response", 1);
                continue;
            }
            let Some(sample) = self.try_sample().await? else {
                self.tally.add("/insync: yes, and a side could not be read", 1);
                continue;
            };
            let revision = sample.checkpoint.revision.0;
            let differences = sample.differences;
            ensure!(differences.is_empty(), "in sync at revision {revision}: {differences:?}");
            let old = seen.iter().rfind(|(time, _)| *time + STALE_MAX < polled);
            if let Some((_, due)) = old.filter(|_| self.has_primary_endpoints) {
                ensure!(revision >= *due, "in sync at {revision}, {STALE_MAX:?} after {due}");
            }
            seen.push((Instant::now(), sample.primary_revision));
            self.equal_at.fetch_max(revision, Ordering::Relaxed);
            self.tally.add("/insync: yes, and both sides equal", 1);
        }
    }

    /// Returns `None` if a cluster is down or compacted, or an installation has started since the
    /// response.
    async fn try_sample(&self) -> Result<Option<Sample>> {
        match timeout(READ_WITHIN, self.sample()).await {
            Ok(Ok(sample)) if sample.checkpoint.phase == Phase::Streaming => Ok(Some(sample)),
            Ok(Err(error)) if error.to_string().contains("future revision") => {
                Err(error.context("the standby has a revision that the primary has not reached"))
            }
            _ => Ok(None),
        }
    }

    async fn sample(&self) -> Result<Sample> {
        let (checkpoint, read_at) = checkpoint(&self.standby).await?;
        let ((expected, primary_revision), (found, _)) = tokio::try_join!(
            keys_at(&self.primary, checkpoint.revision.0),
            keys_at(&self.standby, read_at)
        )?;
        Ok(Sample { checkpoint, differences: key_differences(&expected, &found), primary_revision })
    }
}
