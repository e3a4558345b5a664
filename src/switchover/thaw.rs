//! Clients write to one cluster only: a command that thaws the primary, and one that
//! opens the standby, find each other. IO.
//!
//! ```text
//! thaw:  grant a lease in the standby --> is it fenced? --> clear the alarms --> end the lease
//! open:  fence the standby --> is there such a lease? --> does the primary rest? --> open
//! ```
//!
//! Each writes first and looks for the other then, so that of two that meet one sees it at least.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::clusters::Clusters;
use super::survey::Survey;
use crate::etcd::ids::LeaseId;
use crate::exit::{Exit, Fatal};
use crate::replica::lock::thaw_of;
use crate::replica::standby::{Etcd, Failure, Leases as _, Standby as _};
use crate::text::{Command, message};

/// How long the lease outlives a process that ended in between, in seconds.
const TTL: u32 = 10;
/// How much of the TTL must be left when the last request is sent.
const MARGIN: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long a standby that was just fenced may fail to answer: its leader may have changed.
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);

/// As long as it lasts, no command opens the standby.
pub(super) struct Thawing {
    standby: Etcd,
    /// None if the standby is full: it cannot be fenced then.
    lease: Option<LeaseId>,
    until: Instant,
}

/// Keeps others from opening the standby, unless it is fenced already: that is to be looked at
/// next.
pub(super) async fn begin_thaw(clusters: &Clusters) -> Result<Thawing, Failure> {
    let (mut standby, _) = clusters.standby().await?;
    let lease = thaw_of(&clusters.stream);
    let patience = Instant::now() + Duration::from_secs(2 * u64::from(TTL));
    loop {
        let until = Instant::now() + Duration::from_secs(u64::from(TTL)) - MARGIN;
        let lease = match standby.grant(&[(lease, i64::from(TTL))]).await.pop() {
            Some(Err(Failure::Already(_))) if Instant::now() < patience => {
                sleep(LOOK_EVERY).await;
                continue;
            }
            Some(Err(Failure::NoSpace(_))) => None,
            Some(Err(failure)) => return Err(failure),
            Some(Ok(())) | None => Some(lease),
        };
        return Ok(Thawing {
            standby,
            lease,
            until,
        });
    }
}

/// Waits until no command thaws the primary that may not have seen that the standby is fenced.
pub(super) async fn wait_for_thaw(clusters: &Clusters) -> Result<(), Failure> {
    let (mut standby, _) = clusters.standby().await?;
    let patience = Instant::now() + ANSWERS_WITHIN;
    loop {
        match standby.is_granted(thaw_of(&clusters.stream)).await {
            Ok(false) => return Ok(()),
            Ok(true) => {}
            Err(failure) if failure.suggests_another_endpoint() && Instant::now() < patience => {
                standby.try_another_endpoint();
            }
            Err(failure) => return Err(failure),
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Fails if the primary takes writes, as it may do again since it was asked. It is asked at
/// once, in case that members hang for some seconds.
pub(super) fn must_rest(
    clusters: &Clusters,
    is_asked: bool,
) -> impl Future<Output = Result<(), Fatal>> {
    let primary = clusters.primary.clone().filter(|_| is_asked);
    let asking = tokio::spawn(async move { Survey::ask(primary.as_ref()).await });
    async {
        match asking.await {
            Ok(survey) if !survey.takes_writes() => Ok(()),
            Ok(_) => Err(takes_writes()),
            Err(error) => Err(Fatal::new(Exit::Failed, error.to_string())),
        }
    }
}

fn takes_writes() -> Fatal {
    let message = message![
        "the primary takes writes again, so the standby is fenced and not opened: clients would \
         write to both clusters. Take that back with ",
        Command::syncer("promote --abort"),
        "; or stop the primary's members, and run this again"
    ];
    Fatal::new(Exit::Failed, message)
}

impl Thawing {
    /// Does it, unless that takes too long, and lets others go on.
    pub(super) async fn finish<T>(
        mut self,
        thawing: impl Future<Output = Result<T, Fatal>>,
    ) -> Result<T, Fatal> {
        let done = timeout_at(self.until, thawing).await;
        if let Some(lease) = self.lease
            && let Err(failure) = self.standby.revoke(&[lease]).await
        {
            tracing::debug!(error = %failure, "the lease of a thaw ends by itself");
        }
        done.unwrap_or_else(|_| {
            let message = format!("it took longer than {TTL} s: run this again");
            Err(Fatal::new(Exit::Failed, message))
        })
    }
}
