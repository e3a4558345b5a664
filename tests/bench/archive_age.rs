//! The benchmark's "archive-age" part: what two instances spend on an archive of a day, and on
//! archives of 70 days with few and with many bases, while the primary has a trickle of writes.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{
    Archive, Cluster, MemoryS3, PATIENCE, SEGMENTS_PER_DAY, Syncer, add_past, eventually,
    flush_archive,
};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::setup::Setup;

const PASTS: [Past; 3] =
    [Past { days: 1, bases: 1 }, Past { days: 70, bases: 70 }, Past { days: 70, bases: 1200 }];
const LATENCY: Duration = Duration::from_millis(40);
/// Covers the listing of an archive without a summary.
const SUMMARISED_WITHIN: Duration = Duration::from_secs(600);
/// Ends after the first round of listings, which comes early.
const SETTLE_FOR: Duration = Duration::from_secs(15);
const MEASURE_FOR: Duration = Duration::from_secs(90);

#[derive(Clone, Copy)]
struct Past {
    days: u64,
    bases: u64,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct AgedCost {
    pub(crate) days: u64,
    pub(crate) bases: u64,
    /// The first start has no summary, as after an upgrade from version 0.5.0.
    pub(crate) first_start_peak_bytes: u64,
    /// The remaining figures are those of a later start.
    pub(crate) listings_before_upload: u64,
    pub(crate) cpu_millis_per_upload: f64,
    pub(crate) active_peak_bytes: u64,
    pub(crate) passive_peak_bytes: u64,
    pub(crate) requests_of_one: u64,
    pub(crate) requests_of_two: u64,
}

/// The archives are measured side by side, because the instances mostly wait.
pub(crate) async fn run(setup: &Setup) -> Result<Vec<AgedCost>> {
    let mut sites = Vec::new();
    for past in PASTS {
        sites.push(Box::pin(Site::prepare(setup, past)).await?);
    }
    let measurements = sites.into_iter().map(|site| Box::pin(site.measure()));
    futures_util::future::try_join_all(measurements).await
}

struct Site {
    past: Past,
    primary: Cluster,
    standby: Cluster,
    store: MemoryS3,
    archive: Archive,
    active: Syncer,
    first_start_peak_bytes: u64,
}

/// No part of the generated past expires.
const RETENTION: &str = "--archive-retention=80d";
/// With long-term bases, each upload also checks which bases need a copy.
const KEEP: &str = "--archive-keep=monthly=2";

impl Site {
    async fn prepare(setup: &Setup, past: Past) -> Result<Self> {
        let mut primary = setup.standby().start().await?;
        let standby = setup.standby().start().await?;
        primary.raise_index_to(past.days * SEGMENTS_PER_DAY).await?;
        let store = MemoryS3::start(LATENCY).await?;
        let archive = Archive::at(store.url())?;
        let mut active = archive.attach(&primary, Some(&standby), &[RETENTION, KEEP]).await?;
        stop(&mut active).await?;
        add_past(&store, past.days, past.bases)?;
        active.respawn()?;
        eventually("the summary is stored", SUMMARISED_WITHIN, async || {
            ensure!(store.has_summary());
            Ok(())
        })
        .await?;
        let first_start_peak_bytes = active.peak_rss_bytes()?;
        stop(&mut active).await?;
        Ok(Self { past, primary, standby, store, archive, active, first_start_peak_bytes })
    }

    async fn measure(mut self) -> Result<AgedCost> {
        self.store.take_requests();
        self.active.respawn()?;
        flush_archive(&mut self.active, &self.primary).await?;
        let start = self.store.take_requests();
        self.write_for(SETTLE_FOR).await?;
        self.store.take_requests();
        let cpu_before = self.active.cpu_seconds()?;
        self.write_for(MEASURE_FOR).await?;
        let cpu_seconds = self.active.cpu_seconds()? - cpu_before;
        let of_one = self.store.take_requests();

        let builder = self.archive.instance(&self.primary, Some(&self.standby))?;
        let builder = builder.advertise(self.active.peer_url()).args([RETENTION, KEEP]);
        let passive = builder.spawn()?;
        self.write_for(SETTLE_FOR).await?;
        self.store.take_requests();
        self.write_for(MEASURE_FOR).await?;
        let of_two = self.store.take_requests();
        let status = passive.status().await?;
        ensure!(status["phase"] == "waiting", "{status}");
        eventually("the archive is intact", PATIENCE, async || {
            let status = self.active.status().await?;
            ensure!(status["archive"]["problem"].is_null(), "{status}");
            Ok(())
        })
        .await?;
        Ok(AgedCost {
            days: self.past.days,
            bases: self.past.bases,
            first_start_peak_bytes: self.first_start_peak_bytes,
            listings_before_upload: start.listings_before_upload.context("no upload")?,
            cpu_millis_per_upload: cpu_seconds * 1e3 / of_one.segment_uploads as f64,
            active_peak_bytes: self.active.peak_rss_bytes()?,
            passive_peak_bytes: passive.peak_rss_bytes()?,
            requests_of_one: of_one.all,
            requests_of_two: of_two.all,
        })
    }

    async fn write_for(&self, duration: Duration) -> Result<()> {
        let mut client = self.primary.client().await?;
        let end = Instant::now() + duration;
        while Instant::now() < end {
            client.put("heartbeat", "", None).await?;
            sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }
}

/// Releases the lock, so that the next process need not wait for it.
async fn stop(syncer: &mut Syncer) -> Result<()> {
    syncer.terminate()?;
    syncer.wait_exit(PATIENCE).await.map(drop)
}
