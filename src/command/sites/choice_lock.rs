//! Keeps `rejoin` from overwriting a site while `promote --as-is` makes that site the primary. IO.
//!
//! The two commands write their records to different clusters, so no transaction can order them.
//! The lock is a lease in the other site, because a frozen site grants none.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::client::Cluster;
use crate::exit::{Cause, Fatal};
use crate::replica::Signal;
use crate::standby::{EtcdStandby, Standby as _};

/// The lock of a killed command expires within this time.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(200);
const RENEW_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct ChoiceLock {
    site: Box<EtcdStandby>,
    stream: String,
    renewing: AbortOnDropHandle<()>,
}

impl ChoiceLock {
    /// Fails with [`Cause::ConcurrentMove`] if another command keeps the lock.
    pub(crate) async fn acquire(cluster: &Cluster, stream: &str) -> Result<Self, Fatal> {
        let mut site = Box::new(EtcdStandby::new(cluster.another_connection()));
        let deadline = Instant::now() + WAIT_MAX;
        let failed = |failure| cluster.fatal("lock the roles in", &failure);
        while !Signal::Choosing
            .claim(&mut *site, stream)
            .await
            .map_err(failed)?
        {
            if Instant::now() > deadline {
                let text = "another command is changing the roles; hint: wait for it, or stop it";
                return Err(Fatal::new(Cause::ConcurrentMove, text));
            }
            sleep(POLL_EVERY).await;
        }
        let renewing = renew(
            EtcdStandby::new(cluster.another_connection()),
            stream.to_owned(),
        );
        Ok(Self {
            site,
            stream: stream.to_owned(),
            renewing: AbortOnDropHandle::new(tokio::spawn(renewing)),
        })
    }

    pub(crate) async fn release(mut self) {
        drop(self.renewing);
        if let Err(failure) = Signal::Choosing.lower(&mut *self.site, &self.stream).await {
            tracing::debug!(%failure, "left the lock of the roles to expire");
        }
    }
}

async fn renew(mut site: EtcdStandby, stream: String) {
    loop {
        sleep(RENEW_EVERY).await;
        if let Err(failure) = Signal::Choosing.keep(&mut site, &stream).await {
            tracing::debug!(%failure, "cannot renew the lock of the roles, retrying");
            site.try_another_endpoint();
        }
    }
}
