//! Acquires, renews and releases the lock's lease in the standby. IO.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_model::ledger::checkpoint::Holder;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use super::expiry_and_takeover::{HeldLock, LockWaiter, Lost, has_missed_renewal};
use super::port_probe::PortProbe;
use crate::inspect::{ContactError, StandbyRetry, contact_error, read_active_checkpoint};
use crate::standby::{EtcdStandby, Failure, Leases, Standby, lock_lease_id};
use crate::unix_now;

/// Polling interval while another instance holds the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between attempts to renew the lock.
const RETRY_EVERY: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub struct LockRequest {
    pub stream: String,
    /// Identifies the instance across restarts.
    pub replica: u64,
    /// The instance's advertised peer URL.
    pub url: String,
    /// True if this process has not held the lock before.
    pub is_first: bool,
    /// How long the lock outlives its holder.
    pub ttl: Duration,
    pub shortcut: EarlyTakeover,
}

/// How an instance detects that the holder has exited before the lease expires.
#[derive(Clone, Copy, Debug)]
pub enum EarlyTakeover {
    /// Only the holder listens on its peer port.
    PeerPorts,
    /// This instance died holding the lock, and has restarted. The lock cannot expire before this
    /// time, so until then no other instance can hold it.
    OwnLockUntil(Instant),
    None,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitsFor {
    /// A response from the standby.
    Standby(Message),
    /// The current holder to release the lock, or to exit.
    Holder(String),
}

/// An acquired lock.
#[derive(Debug)]
pub struct Lock<S> {
    standby: S,
    lease: LeaseId,
    held: HeldLock,
    holder: Holder,
}

impl<S: Standby + Leases> Lock<S> {
    /// Waits until the lock is acquired. `None` if cancelled. `show` receives the reason for
    /// waiting.
    ///
    /// # Errors
    /// If the stream was promoted, a command has taken it over, or the standby rejects the
    /// requests.
    pub async fn acquire(
        mut standby: S,
        request: &LockRequest,
        stop: &CancellationToken,
        mut show: impl FnMut(WaitsFor),
    ) -> Result<Option<Self>, Fatal> {
        let lease = lock_lease_id(&request.stream);
        let mut waiter = LockWaiter::new(request.replica);
        let mut others = PortProbe::default();
        let mut retry = StandbyRetry::default();
        let mut should_log = request.is_first;
        loop {
            let attempt = try_acquire(&mut standby, request, &mut waiter, &mut others);
            let Some(outcome) = stop.run_until_cancelled(attempt).await else {
                return Ok(None);
            };
            let wait = match outcome {
                Ok(Ok(held)) => {
                    // Do not log an uncontended reacquisition: an instance that waits for the
                    // primary acquires the lock repeatedly.
                    if should_log {
                        tracing::info!(event = "lock-acquired", "acquired the lock");
                    }
                    return Ok(Some(Self {
                        standby,
                        lease,
                        held,
                        holder: Holder {
                            replica: request.replica,
                            url: request.url.clone(),
                            since: unix_now(),
                            others: Vec::new(),
                        },
                    }));
                }
                Ok(Err(what)) => {
                    if retry.is_new_message(&what) {
                        tracing::info!("waiting: {what}");
                    }
                    should_log = true;
                    show(WaitsFor::Holder(what));
                    POLL_INTERVAL
                }
                Err(error) => {
                    let show = |what| show(WaitsFor::Standby(what));
                    retry.after(error, &mut standby, show)?
                }
            };
            if stop.run_until_cancelled(others.wait(wait)).await.is_none() {
                return Ok(None);
            }
        }
    }

    pub fn standby(&self) -> &S {
        &self.standby
    }

    /// This instance, as recorded in checkpoints.
    pub fn holder(&self) -> &Holder {
        &self.holder
    }

    /// Renews the lock until it is lost.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn keep_alive(&mut self) -> Lost {
        loop {
            sleep_until(self.held.renew_at()).await;
            if let Err(lost) = self.renew().await {
                return lost;
            }
        }
    }

    async fn renew(&mut self) -> Result<(), Lost> {
        loop {
            let sent = Instant::now();
            // After a long pause of the process the lease may be another instance's, so do not
            // renew it.
            self.held.check(sent)?;
            let lease = [self.lease];
            let renewal = self.standby.renew(&lease);
            match timeout_at(self.held.response_deadline(sent), renewal).await {
                Ok(Ok(ttls)) => {
                    let ttl = ttls.first().copied().flatten();
                    let ttl = ttl.map(|ttl| Duration::from_secs(ttl.unsigned_abs()));
                    self.held = self.held.renewed(sent, Instant::now(), ttl)?;
                    return Ok(());
                }
                Ok(Err(failure)) => {
                    tracing::debug!(error = %failure, "cannot renew the lock, retrying");
                    self.standby.try_another_endpoint();
                    sleep(RETRY_EVERY).await;
                }
                Err(_) => self.standby.try_another_endpoint(),
            }
        }
    }

    /// Releases the lock, unless it may have expired and passed to another instance.
    pub async fn release(&mut self) {
        if self.held.check(Instant::now()).is_err() {
            return;
        }
        match self.standby.revoke(&[self.lease]).await {
            Ok(()) => {}
            // Expected after a promotion, which deletes the stream's user.
            Err(Failure::Refused(why)) => {
                tracing::debug!(why = &*why, "cannot release the lock, leaving it to expire");
            }
            Err(failure) => {
                tracing::warn!(error = %failure, "cannot release the lock, leaving it to expire");
            }
        }
    }
}

impl Lock<EtcdStandby> {
    /// Makes one attempt to reacquire a lost lock when other instances may exist. All instances use
    /// the same lease id, so an existing lease is renewed only if no other instance is renewing it.
    pub async fn try_reacquire(&mut self) -> bool {
        let ttl = self.held.ttl();
        let sent = Instant::now();
        let lease = self.lease;
        let seconds = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
        let standby = self.standby.cluster();
        let attempt = async {
            match standby.remaining_ttls(&[lease]).await?.pop().flatten() {
                Some(left) if has_missed_renewal(left.seconds, left.granted) => {
                    Ok(standby.renew(&[lease]).await?.iter().any(Option::is_some))
                }
                Some(_) => Ok(false),
                None => match standby.grant(&[(lease, seconds)]).await.pop() {
                    Some(Ok(())) => Ok(true),
                    Some(Err(Failure::AlreadyDone(_))) | None => Ok(false),
                    Some(Err(failure)) => Err(failure),
                },
            }
        };
        let taken = timeout_at(sent + ttl, attempt).await;
        match taken.unwrap_or_else(|late| Err(Failure::Unknown(late.to_string().into()))) {
            Ok(true) => {
                self.held = HeldLock::new(sent, ttl);
                return true;
            }
            Ok(false) => {}
            Err(failure) => {
                tracing::debug!(error = %failure, "cannot reacquire the lock, retrying");
                self.standby.try_another_endpoint();
            }
        }
        false
    }
}

/// Makes one attempt to acquire the lock. The inner error describes the current holder.
async fn try_acquire<S: Standby + Leases>(
    standby: &mut S,
    request: &LockRequest,
    waiter: &mut LockWaiter,
    others: &mut PortProbe,
) -> Result<Result<HeldLock, String>, ContactError> {
    let stream = &request.stream;
    let lease = lock_lease_id(&request.stream);
    let is_free = !standby.is_granted(lease).await.map_err(contact_error)?;
    let stored = read_active_checkpoint(standby, stream).await?;
    let checkpoint = stored.map(|stored| stored.record);
    if waiter.has_command_taken_over(checkpoint.as_ref()) {
        let why = message![
            "a replay, resync or promotion has taken over stream {stream:?} from the active \
             instance, so this passive instance exits too",
            hint = "after a replay or resync, start this instance again"
        ];
        return Err(ContactError::Unusable(
            Cause::Overwritten,
            why.with_id("taken-over-by-command"),
        ));
    }
    let last = checkpoint.and_then(|found| found.holder);
    let held_by = || match last.as_ref().filter(|last| last.replica != request.replica) {
        Some(holder) if holder.url == request.url && request.url.starts_with("http") => format!(
            "the lock is held {holder}. Both instances have the same URL, so a takeover works only \
             if that address moves; otherwise correct --advertise-peer-url"
        ),
        Some(holder) => format!("the lock is held {holder}"),
        None => "the lock is held by an instance that has not written yet".to_owned(),
    };
    if !is_free {
        let has_ended = match request.shortcut {
            EarlyTakeover::PeerPorts => {
                let seen = others.probe(&urls(last.as_ref(), &request.url)).await;
                waiter.has_holder_exited(last.as_ref(), seen)
            }
            EarlyTakeover::OwnLockUntil(end) => Instant::now() < end,
            EarlyTakeover::None => false,
        };
        if !has_ended {
            return Ok(Err(held_by()));
        }
        tracing::info!("the instance that held the lock has exited");
        standby.revoke(&[lease]).await.map_err(contact_error)?;
    }
    let sent = Instant::now();
    let ttl = i64::try_from(request.ttl.as_secs()).unwrap_or(i64::MAX);
    match standby.grant(&[(lease, ttl)]).await.pop() {
        Some(Err(Failure::AlreadyDone(_))) => Ok(Err(held_by())),
        Some(Err(failure)) => Err(contact_error(failure)),
        Some(Ok(())) | None => Ok(Ok(HeldLock::new(sent, request.ttl))),
    }
}

/// The peer URLs of the other instances, as recorded by the last holder.
fn urls(last: Option<&Holder>, own_url: &str) -> Vec<String> {
    let urls = last.into_iter().flat_map(|last| [&last.url].into_iter().chain(&last.others));
    urls.filter(|url| *url != own_url).cloned().collect()
}
