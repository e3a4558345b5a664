//! Mutual exclusion between a command that thaws (unfreezes) the primary and a command that opens
//! the standby, so that clients can never write to both clusters.
//!
//! ```text
//! thaw:  grant a lease in the standby --> not fenced? --> clear the alarms --> revoke the lease
//! open:  fence the standby --> no such lease? --> primary accepts no writes? --> open
//! ```
//!
//! Each command writes its own marker before it checks for the other's, so at least one of two
//! concurrent commands sees the other.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::clusters::Clusters;
use crate::command::primary_status::Survey;
use crate::etcd::ids::LeaseId;
use crate::exit::{Exit, Fatal};
use crate::replica::lock::thaw_of;
use crate::standby::{Etcd, Failure, Leases as _, Standby as _};
use crate::text::{Command, message};

/// The lease's TTL in seconds, which is how long it outlives a command that crashed.
const TTL: u32 = 10;
/// How much of the TTL must be left when the last request is sent.
const MARGIN: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long requests to a newly fenced standby are retried: its leader may have changed.
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);

/// The lock for unfreezing the primary. While it is held, no command opens the standby.
pub(super) struct Thawing {
    standby: Etcd,
    /// `None` if the standby is out of space, in which case it cannot be fenced either.
    lease: Option<LeaseId>,
    until: Instant,
}

/// Acquires the lock that keeps other commands from opening the standby. The caller must then check
/// whether the standby is already fenced.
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

/// Waits until no command holds the lock. A holder may have missed that the standby is fenced, and
/// may be unfreezing the primary.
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

/// Fails if the primary accepts writes, which may have changed since the preflight checks. The
/// query starts immediately in the background, because members may hang for several seconds.
/// Without `is_asked`, the check always passes.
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
    /// Runs `thawing` with a deadline shortly before the lease expires, then releases the lock.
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
