//! Reads one page of the audit in the background, so that replication continues meanwhile.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::pager::PageRequest;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::standby::{Failure, KeyValue, Standby};

#[derive(Debug)]
pub(super) struct TimedPage {
    pub(super) keys: Vec<KeyValue>,
    pub(super) took: Duration,
}

#[derive(Debug)]
pub(super) struct PageRead {
    pub(super) request: PageRequest,
    /// The checkpoint's revision when the read began. The page may lack later changes.
    pub(super) revision: Revision,
    task: AbortOnDropHandle<Result<TimedPage, Failure>>,
}

impl PageRead {
    pub(super) fn start(standby: &impl Standby, request: PageRequest, revision: Revision) -> Self {
        let read = standby.read_in_background(request.clone());
        let began = Instant::now();
        let task =
            tokio::spawn(async move { Ok(TimedPage { keys: read.await?, took: began.elapsed() }) });
        Self { request, revision, task: AbortOnDropHandle::new(task) }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.task.is_finished()
    }

    /// Waits for the page. Must be called only once.
    pub(super) async fn page(&mut self) -> Result<TimedPage, Failure> {
        let finished = (&mut self.task).await;
        finished.map_err(|error| Failure::Unknown(error.to_string().into()))?
    }
}
