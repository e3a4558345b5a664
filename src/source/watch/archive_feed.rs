//! Gives the archiver a watch of all keys of the cluster that has the clients. IO.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_syncer_archive::Head;
use etcd_syncer_archive::write::{
    CurrentPrimary, Delivery, EventStream, Identity, LivePrimary, OpenWatch, PolledUsers,
    Snapshots, UserPolls, WatchEnd, WatchPosition,
};
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, Revision};
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_config::ClusterConfig;
use itertools::Itertools as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::archive_connection::{CurrentConfig, connect, discover};
use super::archive_leases::LeaseQueries;
use super::archive_users::Polls;
use super::shared_state::ReportedHead;
use super::{Interruption, Reader, WatchedPrimary};

/// A member serves a watch that is further behind under the lock that all writes need. The archive
/// then takes a base instead.
const CATCH_UP_MAX: i64 = 10_000;
const READ_HEAD_EVERY: Duration = Duration::from_millis(500);

pub struct ArchivedCluster {
    config: CurrentConfig,
}

impl ArchivedCluster {
    /// `config` has the cluster's current endpoints.
    pub fn new(config: impl Fn() -> ClusterConfig + Send + Sync + 'static) -> Self {
        Self { config: Arc::new(config) }
    }
}

#[async_trait]
impl CurrentPrimary for ArchivedCluster {
    async fn head(&self) -> Result<Head, Fatal> {
        Head::read(&connect(&self.config)).await
    }

    async fn watch(
        &self,
        resume: Option<WatchPosition>,
        distrusted: &BTreeSet<MemberId>,
        attempt: usize,
    ) -> Result<OpenWatch, Fatal> {
        let primary = discover(&self.config, distrusted, attempt).await?;
        let resumed = resumable(&primary, resume).await?;
        let reader = Reader::open(&primary, resumed).await?;
        let index_lead = primary.progress.borrow().index_lead;
        Ok(OpenWatch {
            cluster: primary.id,
            start: reader.start,
            is_resumed: resumed.is_some(),
            index_lead,
            events: Box::new(Events::new(primary, reader)),
        })
    }

    fn snapshots(&self, cluster: ClusterId) -> Arc<dyn Snapshots> {
        let config = Arc::clone(&self.config);
        Arc::new(LivePrimary {
            connect: Box::new(move || connect(&config)),
            identity: Identity::Cluster(cluster),
        })
    }

    fn users(
        &self,
        cluster: ClusterId,
        known: Option<PolledUsers>,
        directory: &Path,
    ) -> Box<dyn UserPolls> {
        Box::new(Polls::new(Arc::clone(&self.config), cluster, known, directory))
    }
}

/// The revision at which the watch can resume. Also records the primary's lead.
async fn resumable(
    primary: &WatchedPrimary,
    position: Option<WatchPosition>,
) -> Result<Option<Revision>, Interruption> {
    let head = primary.head().await?;
    let position = position.filter(|position| {
        position.timeline.cluster == primary.id
            && (0..=CATCH_UP_MAX).contains(&(head.0 - position.revision.0))
    });
    let expect_lead = |lead| primary.progress.send_modify(|progress| progress.index_lead = lead);
    expect_lead(position.and_then(|position| position.index_lead));
    match primary.check_history().await {
        Ok(()) => Ok(position.map(|position| position.revision)),
        Err(Interruption::NewHistory(_)) => {
            expect_lead(None);
            primary.check_history().await.map(|()| None)
        }
        Err(other) => Err(other),
    }
}

struct Events {
    primary: WatchedPrimary,
    reader: Reader,
    delivered: Revision,
    readings: watch::Receiver<Option<ReportedHead>>,
    /// The reading that the watch has not reached yet.
    awaited: Option<ReportedHead>,
    leases: LeaseQueries,
    /// True directly after a confirmation, which shows that the member's leases are current.
    is_confirmed: bool,
    _read_task: AbortOnDropHandle<()>,
}

impl Events {
    fn new(primary: WatchedPrimary, reader: Reader) -> Self {
        let (sender, readings) = watch::channel(None);
        let reading = tokio::spawn(keep_reading(primary.clone(), sender));
        Self {
            delivered: reader.start,
            leases: LeaseQueries::new(primary.clone()),
            primary,
            reader,
            readings,
            awaited: None,
            is_confirmed: false,
            _read_task: AbortOnDropHandle::new(reading),
        }
    }
}

/// The reader ends the watch if its own reads fail.
async fn keep_reading(primary: WatchedPrimary, readings: watch::Sender<Option<ReportedHead>>) {
    loop {
        sleep(READ_HEAD_EVERY).await;
        let queried_at = Instant::now();
        if let Ok(revision) = primary.head().await {
            readings.send_replace(Some(ReportedHead { revision, queried_at }));
        }
    }
}

#[async_trait]
impl EventStream for Events {
    async fn next(&mut self) -> Result<Delivery, WatchEnd> {
        if std::mem::take(&mut self.is_confirmed)
            && let Some(polled) = self.leases.poll_if_due().await
        {
            return Ok(polled);
        }
        let revisions = loop {
            if let Some(reading) =
                self.awaited.take_if(|reading| reading.revision <= self.delivered)
            {
                self.is_confirmed = true;
                return Ok(Delivery::Complete(reading.queried_at));
            }
            tokio::select! {
                biased;
                Ok(()) = self.readings.changed(), if self.awaited.is_none() => {
                    self.awaited = *self.readings.borrow();
                }
                taken = self.reader.take() => break taken.map_err(end_of)?,
            }
        };
        let last = revisions.last().map_or(self.delivered, |group| group.revision);
        self.delivered = last;
        self.primary.progress.send_modify(|progress| {
            progress.note_durable(last);
        });
        let events = revisions.into_iter().flat_map(|group| group.events).collect_vec();
        let leases = self.leases.of_events(&events).await;
        Ok(Delivery::Revisions { events, leases })
    }
}

fn end_of(interruption: Interruption) -> WatchEnd {
    WatchEnd {
        can_resume: !matches!(interruption, Interruption::NeedsCopy(_) | Interruption::Gap { .. }),
        error: interruption.into(),
    }
}
