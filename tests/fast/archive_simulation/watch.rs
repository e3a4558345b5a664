//! A model of the primary's watch.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_archive::Head;
use etcd_syncer_archive::write::{
    CurrentPrimary, Delivery, EventStream, OpenWatch, PolledUsers, Snapshots, UserPolls, WatchEnd,
    WatchPosition,
};
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, Revision};
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::pipeline::resolve::AuthState;
use tokio::time::{Instant, sleep};

use super::primary::Primary;

struct Watch {
    primary: Primary,
    delivered: i64,
    /// When the last events were read, until that is confirmed.
    read_at: Option<Instant>,
    _open: Arc<()>,
}

#[async_trait::async_trait]
impl CurrentPrimary for Primary {
    async fn head(&self) -> Result<Head, Fatal> {
        let model = self.lock();
        Ok(Head {
            cluster: model.id,
            index: model.index(),
            revision: Revision(model.state.revision),
        })
    }

    async fn watch(
        &self,
        resume: Option<WatchPosition>,
        distrusted: &BTreeSet<MemberId>,
        _: usize,
    ) -> Result<OpenWatch, Fatal> {
        let mut model = self.lock();
        model.watched = model.voters.iter().copied().min_by_key(|id| distrusted.contains(id));
        let kept = model.oldest_state().revision..=model.state.revision;
        let resumed =
            resume.map(|position| position.revision.0).filter(|revision| kept.contains(revision));
        Ok(OpenWatch {
            cluster: model.id,
            start: Revision(resumed.unwrap_or(model.state.revision)),
            is_resumed: resumed.is_some(),
            index_lead: None,
            events: Box::new(Watch {
                primary: self.clone(),
                delivered: resumed.map_or(model.state.revision, |revision| revision - 1),
                read_at: None,
                _open: Arc::clone(&model.watches),
            }),
        })
    }

    fn snapshots(&self, _: ClusterId) -> Arc<dyn Snapshots> {
        Arc::new(self.clone())
    }

    fn users(&self, _: ClusterId, _: Option<PolledUsers>, _: &Path) -> Box<dyn UserPolls> {
        Box::new(self.clone())
    }
}

/// The model has no users.
#[async_trait::async_trait]
impl UserPolls for Primary {
    async fn next(&mut self, _: &BTreeSet<MemberId>) -> Result<PolledUsers, Fatal> {
        sleep(Duration::from_secs(4)).await;
        Ok(PolledUsers {
            auth: AuthState::default(),
            polled_at: Instant::now(),
            complete_at: Instant::now(),
        })
    }
}

#[async_trait::async_trait]
impl EventStream for Watch {
    async fn next(&mut self) -> Result<Delivery, WatchEnd> {
        if let Some(time) = self.read_at.take() {
            return Ok(Delivery::Complete(time));
        }
        sleep(Duration::from_secs(1)).await;
        self.read_at = Some(Instant::now());
        let model = self.primary.lock();
        let events = model.events_after(self.delivered).to_vec();
        self.delivered = model.state.revision;
        let leases = Vec::new();
        Ok(Delivery::Revisions { events, leases })
    }
}
