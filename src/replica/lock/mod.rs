//! The lock between the replicas of a stream: one writes, the others wait. IO.
//!
//! It is a lease in the standby with a fixed id and no keys: it cannot be granted twice, and ends
//! by itself after its holder's death. It only keeps replicas out of each other's way: late writes
//! are harmless by the guard of each transaction ([`StreamWriter`](super::StreamWriter)). So the
//! first thing that a new holder writes is a checkpoint in its own name.
//!
//! A replica that sees that the holder has ended does not wait for the end of the lease:
//!
//! ```text
//! lease ends, or is released ------------------------+--> ours
//! holder's peer port was open, and is closed now ---+
//! ```

mod others;
mod state;

use std::time::{Duration, Instant};

use tokio::time::{sleep, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use super::claim::{ContactError, Patience, failed, unless_promoted};
use super::commit::unix_now;
use super::standby::{Etcd, Failure, Leases, Standby};
use crate::etcd::ids::LeaseId;
use crate::exit::Fatal;
use crate::ledger::checkpoint::Holder;
use others::Others;
use state::{HeldLock, Line, Next, is_unattended};

pub use state::{Lost, lease_of, thaw_of};

/// Time between two looks at another's lock.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Time between two attempts to renew ours.
const RETRY_EVERY: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub struct Wanted {
    pub stream: String,
    /// The same for every process of this replica.
    pub replica: u64,
    /// Its advertised peer URL.
    pub url: String,
    /// Whether its process has not had the lock yet.
    pub is_first: bool,
    /// How long it outlives its holder.
    pub ttl: Duration,
    pub shortcut: Shortcut,
}

/// How a replica learns that the holder has ended before its lease expires.
#[derive(Clone, Copy, Debug)]
pub enum Shortcut {
    /// Only the holder listens on its peer port.
    PeerPorts,
    /// An earlier process of this replica died with the lock, which cannot expire before then.
    OursUntil(Instant),
    None,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitsFor {
    /// An answer of the standby.
    Standby(String),
    /// The end of the holder.
    Holder(String),
}

/// The lock while it is ours.
#[derive(Debug)]
pub struct Lock<S> {
    standby: S,
    lease: LeaseId,
    held: HeldLock,
    holder: Holder,
}

impl<S: Standby + Leases> Lock<S> {
    /// Waits until the lock is ours; none if told to stop. `show` receives the reason for waiting.
    ///
    /// # Errors
    /// If the stream has ended, something else has taken it, or the standby refuses us.
    pub async fn take(
        mut standby: S,
        wanted: &Wanted,
        stop: &CancellationToken,
        mut show: impl FnMut(WaitsFor),
    ) -> Result<Option<Self>, Fatal> {
        let lease = lease_of(&wanted.stream);
        let mut line = Line::new(wanted.replica);
        let mut others = Others::default();
        let mut patience = Patience::default();
        let mut is_news = wanted.is_first;
        loop {
            let trying = try_take(&mut standby, wanted, &mut line, &mut others);
            let Some(tried) = stop.run_until_cancelled(trying).await else {
                return Ok(None);
            };
            let wait = match tried {
                Ok(Ok(held)) => {
                    // No other replica wants it: a process that waits for the primary takes it
                    // again and again.
                    if is_news {
                        tracing::info!("the lock is ours");
                    }
                    return Ok(Some(Self {
                        standby,
                        lease,
                        held,
                        holder: Holder {
                            replica: wanted.replica,
                            url: wanted.url.clone(),
                            since: unix_now(),
                            others: Vec::new(),
                        },
                    }));
                }
                Ok(Err(what)) => {
                    if patience.is_news(&what) {
                        tracing::info!("waiting: {what}");
                    }
                    is_news = true;
                    show(WaitsFor::Holder(what));
                    LOOK_EVERY
                }
                Err(error) => {
                    let show = |what: &str| show(WaitsFor::Standby(what.to_owned()));
                    patience.after(error, &mut standby, show)?
                }
            };
            if stop.run_until_cancelled(others.wait(wait)).await.is_none() {
                return Ok(None);
            }
        }
    }

    #[must_use]
    pub fn standby(&self) -> &S {
        &self.standby
    }

    /// We, as checkpoints are to name us.
    #[must_use]
    pub fn holder(&self) -> &Holder {
        &self.holder
    }

    /// Renews the lock until it is lost.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn keep(&mut self) -> Lost {
        loop {
            sleep_until(self.held.renew_at().into()).await;
            if let Err(lost) = self.renew().await {
                return lost;
            }
        }
    }

    async fn renew(&mut self) -> Result<(), Lost> {
        loop {
            let sent = Instant::now();
            // A process that was stopped for long does not even ask.
            self.held.check(sent)?;
            let lease = [self.lease];
            let renewing = self.standby.renew(&lease);
            match timeout_at(self.held.answer_by(sent).into(), renewing).await {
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

    /// Takes the lock again that was lost, for a replica that is the only one.
    ///
    /// # Cancel safety
    /// Cancel safe: a lease granted meanwhile expires by itself.
    pub async fn regain(&mut self) {
        let ttl = self.held.ttl();
        let seconds = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
        loop {
            let sent = Instant::now();
            let taking = async {
                let granted = self.standby.grant(&[(self.lease, seconds)]).await.pop();
                // It may have outlived the standby's silence.
                match granted {
                    Some(Err(Failure::Already(_))) => {
                        let ttls = self.standby.renew(&[self.lease]).await;
                        ttls.is_ok_and(|ttls| ttls.iter().any(Option::is_some))
                    }
                    Some(Ok(())) => true,
                    Some(Err(_)) | None => false,
                }
            };
            if timeout_at((sent + ttl).into(), taking).await == Ok(true) {
                self.held = HeldLock::new(sent, ttl);
                return;
            }
            self.standby.try_another_endpoint();
            sleep(RETRY_EVERY).await;
        }
    }

    /// Gives the lock away, unless it may be another's already.
    pub async fn release(&mut self) {
        if self.held.check(Instant::now()).is_err() {
            return;
        }
        match self.standby.revoke(&[self.lease]).await {
            Ok(()) => {}
            // As after every promotion, which removes the stream's user.
            Err(Failure::Refused(why)) => tracing::debug!(why = &*why, "left the lock to expire"),
            Err(failure) => {
                tracing::warn!(error = %failure, "cannot release the lock: it ends by itself");
            }
        }
    }
}

impl Lock<Etcd> {
    /// One attempt to take a lost lock again where other replicas may exist. All use one lease id,
    /// so a lease that still exists is renewed only if no other replica is renewing it.
    pub async fn try_regain(&mut self) -> bool {
        let (ttl, sent, lease) = (self.held.ttl(), Instant::now(), self.lease);
        let seconds = i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX);
        let standby = self.standby.cluster();
        let taking = async {
            match standby.remaining_ttls(&[lease]).await?.pop().flatten() {
                Some(left) if is_unattended(left.seconds, left.granted) => {
                    Ok(standby.renew(&[lease]).await?.iter().any(Option::is_some))
                }
                Some(_) => Ok(false),
                None => match standby.grant(&[(lease, seconds)]).await.pop() {
                    Some(Ok(())) => Ok(true),
                    Some(Err(Failure::Already(_))) | None => Ok(false),
                    Some(Err(failure)) => Err(failure),
                },
            }
        };
        let taken = timeout_at((sent + ttl).into(), Box::pin(taking)).await;
        match taken.unwrap_or_else(|late| Err(Failure::Unknown(late.to_string()))) {
            Ok(true) => {
                self.held = HeldLock::new(sent, ttl);
                return true;
            }
            Ok(false) => {}
            Err(failure) => {
                tracing::debug!(error = %failure, "cannot take the lock again, retrying");
                self.standby.try_another_endpoint();
            }
        }
        false
    }
}

/// The lock, or why it is not ours yet.
async fn try_take<S: Standby + Leases>(
    standby: &mut S,
    wanted: &Wanted,
    line: &mut Line,
    others: &mut Others,
) -> Result<Result<HeldLock, String>, ContactError> {
    let (stream, lease) = (&wanted.stream, lease_of(&wanted.stream));
    let is_free = !standby.is_granted(lease).await.map_err(failed)?;
    let (checkpoint, _) = unless_promoted(standby, stream).await?.unzip();
    let next = line.next(is_free, checkpoint.as_ref());
    let last = checkpoint.and_then(|found| found.holder);
    let held_by = || match last.as_ref().filter(|last| last.replica != wanted.replica) {
        Some(holder) => format!("the lock is held {holder}"),
        None => "the lock is held by a replica that has not written yet".to_owned(),
    };
    match next {
        Next::GiveUp => return Err(ContactError::TakenAway(stream.clone())),
        Next::Take => {}
        Next::Wait => {
            let has_ended = match wanted.shortcut {
                Shortcut::PeerPorts => {
                    let seen = others.look(&urls(last.as_ref(), &wanted.url)).await;
                    line.has_ended(last.as_ref(), seen)
                }
                Shortcut::OursUntil(end) => Instant::now() < end,
                Shortcut::None => false,
            };
            if !has_ended {
                return Ok(Err(held_by()));
            }
            tracing::info!("the replica that had the lock has ended");
            standby.revoke(&[lease]).await.map_err(failed)?;
        }
    }
    let sent = Instant::now();
    let ttl = i64::try_from(wanted.ttl.as_secs()).unwrap_or(i64::MAX);
    match standby.grant(&[(lease, ttl)]).await.pop() {
        Some(Err(Failure::Already(_))) => Ok(Err(held_by())),
        Some(Err(failure)) => Err(failed(failure)),
        Some(Ok(())) | None => Ok(Ok(HeldLock::new(sent, wanted.ttl))),
    }
}

/// Where the replicas are reached that are not this one, as the last holder named them.
fn urls(last: Option<&Holder>, ours: &str) -> Vec<String> {
    let urls = last
        .into_iter()
        .flat_map(|last| [&last.url].into_iter().chain(&last.others));
    urls.filter(|url| *url != ours).cloned().collect()
}
