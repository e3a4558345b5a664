//! Makes a promotion wait while this instance still writes data of a lost primary. IO.
//!
//! A promotion regards a checkpoint that stops advancing as the end of replication. But the
//! checkpoint also pauses while a snapshot is read, revisions are padded, passwords are hashed, or
//! a write waits for its deadline. So this signal is raised beside the replica, on a separate
//! connection.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::standby::{EtcdStandby, Failure, Standby as _};
use etcd_syncer_status::Unwritten;

use crate::instance::ActiveInstance;

const CHECK_EVERY: Duration = Duration::from_millis(200);

impl ActiveInstance {
    pub(crate) async fn signal_busy(&self) -> Infallible {
        let mut standby = self.standby.open_without_retries();
        let mut is_raised = false;
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            match self.update_busy_signal(&mut standby, is_raised).await {
                Ok(now) => is_raised = now,
                // The replica reports a failing standby.
                Err(failure) => {
                    tracing::debug!(%failure, "cannot check for a promotion, retrying");
                    standby.try_another_endpoint();
                }
            }
        }
    }

    /// Returns whether the signal is raised afterwards.
    async fn update_busy_signal(
        &self,
        standby: &mut EtcdStandby,
        is_raised: bool,
    ) -> Result<bool, Failure> {
        let stream = &self.context.config.replica.stream;
        let is_busy = match self.context.facts().unwritten() {
            None => false,
            // Preflight checks ask too, and must not end an exact copy by hurrying it.
            Some(Unwritten::Snapshot) => true,
            // A leader that still responds would never stop sending entries.
            Some(Unwritten::Entries) => {
                let heard = self.context.facts().last_heard();
                heard.is_none_or(|heard| heard.elapsed() > CHECK_EVERY)
                    && LeaseSignal::Hurry.is_raised(standby, stream).await?
            }
        };
        if is_busy {
            LeaseSignal::Busy.raise(standby, stream).await?;
            return Ok(true);
        }
        if is_raised {
            LeaseSignal::Busy.lower(standby, stream).await?;
        }
        Ok(false)
    }
}
