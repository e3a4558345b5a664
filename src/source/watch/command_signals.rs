//! Responds to commands through signals in the standby, because a watch cannot see the probes that
//! commands put into the primary's raft log. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_model::ledger::checkpoint::{RecordedSource, SourceTraits};
use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::standby::{EtcdStandby, Failure, Standby as _};
use tokio::time::Instant;

use super::session::WatchSession;

const CHECK_EVERY: Duration = Duration::from_millis(300);
/// How long after a command's signal no update is deferred.
const AWAITED_FOR: Duration = Duration::from_secs(30);

/// The traits of a running source that has signalled that it is not yet in the checkpoint.
pub async fn announced_traits(
    standby: &mut EtcdStandby,
    stream: &str,
) -> Result<Option<SourceTraits>, Failure> {
    let is_announced = LeaseSignal::Watching.is_raised(standby, stream).await?;
    Ok(is_announced.then(|| RecordedSource::Watch(None).traits()))
}

impl WatchSession<'_> {
    /// `was_raft`: the stored checkpoint is a learner's. That changes only with the next batch,
    /// because a separate write would cost an aligned standby a revision.
    pub(super) async fn respond_to_commands(
        &self,
        mut standby: EtcdStandby,
        mut was_raft: bool,
    ) -> Infallible {
        let mut is_polling = false;
        loop {
            let attempt = async {
                was_raft = was_raft && self.announce(&mut standby).await?;
                is_polling = self.respond_to_poll(&mut standby, is_polling).await?;
                Ok::<_, Failure>(())
            };
            if let Err(failure) = attempt.await {
                // The replica reports a failing standby.
                tracing::debug!(%failure, "cannot poll for operator commands, retrying");
                standby.try_another_endpoint();
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    /// Signals the change of source. Returns false once the checkpoint records it.
    async fn announce(&self, standby: &mut EtcdStandby) -> Result<bool, Failure> {
        let stream = &self.context.config.replica.stream;
        if self.context.facts().replica.follow.borrow().batches > 0 {
            return LeaseSignal::Watching.lower(standby, stream).await.map(|()| false);
        }
        LeaseSignal::Watching.raise(standby, stream).await.map(|()| true)
    }

    /// True while a poll is under way for a command.
    async fn respond_to_poll(
        &self,
        standby: &mut EtcdStandby,
        is_polling: bool,
    ) -> Result<bool, Failure> {
        let stream = &self.context.config.replica.stream;
        let progress = &self.primary.progress;
        if !is_polling {
            let is_requested = LeaseSignal::Poll.is_raised(standby, stream).await?;
            let awaited_until = is_requested.then(|| Instant::now() + AWAITED_FOR);
            progress.send_modify(|progress| {
                progress.is_poll_requested = is_requested;
                progress.awaited_until = progress.awaited_until.max(awaited_until);
            });
            return Ok(is_requested);
        }
        if progress.borrow().is_poll_requested || self.lacks_users(&progress.borrow()) {
            return Ok(true);
        }
        LeaseSignal::Poll.lower(standby, stream).await.map(|()| false)
    }
}
