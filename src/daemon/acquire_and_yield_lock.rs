//! Decides when the lock changes hands: waits for it, keeps it, yields it and releases it. IO.
//!
//! The lock only keeps instances out of each other's way. Every write is guarded by the checkpoint,
//! so an instance may continue without the lock where that saves data.

use std::convert::Infallible;
use std::pin::Pin;
use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::checkpoint::Holder;
use etcd_syncer_replica::find_checkpoint;
use etcd_syncer_replica::lock::{EarlyTakeover, Lock, LockRequest, Lost, WaitsFor};
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_source::{Event, Identity, Outcome, Source};
use etcd_syncer_status::{InstanceFacts, Phase};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::await_ownership::until_claim_is_needed;
use super::instance::Instance;
use super::lease_signals::instance_signals::InstanceSignals;

const CHECK_EVERY: Duration = Duration::from_millis(250);
/// A silence of this length is only an election, or the interval of an idle watch.
const NORMAL_SILENCE: Duration = Duration::from_secs(2);
/// If the primary is down for all instances, a passive one needs up to this long to notice, and to
/// stop signalling that it could take over. Yielding the lock sooner would be pointless.
const PASSIVE_NOTICES_WITHIN: Duration = Duration::from_secs(8);

impl Instance {
    /// Waits for the lock. Returns an outcome instead on shutdown, or if the source must be opened
    /// again. `is_first` is true for this instance's first wait.
    pub(super) async fn acquire_lock(
        &self,
        standby: &ClusterConfig,
        source: &dyn Source,
        is_first: bool,
    ) -> Result<Result<Box<Lock<EtcdStandby>>, Outcome>, Fatal> {
        let config = &self.context.config;
        let facts = self.context.facts();
        let request = LockRequest {
            stream: config.replica.stream.clone(),
            replica: self.data_dir.instance_id,
            shortcut: self.early_takeover(source.identity()),
            url: config.url(),
            is_first,
            ttl: config.process.lock_ttl,
        };
        let client = standby.open_without_retries();
        // The login has worked if this instance has held the lock, or has seen another holder.
        let mut has_login_worked = !is_first;
        let report_wait = |reason| {
            has_login_worked |= matches!(reason, WaitsFor::Holder(_));
            self.context.control.report(match reason {
                WaitsFor::Standby(reason) => Event::WaitsForStandby(reason),
                WaitsFor::Holder(reason) => Event::WaitsForLock(reason.into()),
            });
        };
        let mut signals = InstanceSignals::new(standby, &config.replica.stream);
        let identity = source.identity();
        // A passive instance starts over when the standby responds after a failure. If it returned
        // to the member that has failed, it would start over again and again.
        let was_passive = matches!(*facts.phase.borrow(), Phase::Waiting(_));
        let stop = &self.context.stop;
        let acquiring = async {
            if was_passive {
                let search = client.cluster().find_reachable_endpoint();
                if let Some(Err(failure)) = stop.run_until_cancelled(search).await {
                    tracing::debug!(%failure, "found no usable member of the standby, retrying");
                }
            }
            Lock::acquire(client, &request, stop, report_wait).await
        };
        let acquired = tokio::select! {
            lock = Box::pin(acquiring) => {
                lock.map(|lock| lock.map(Box::new).ok_or(Outcome::ShutDown))
            }
            never = signals.as_passive(facts, identity, &request.url) => match never {},
            // The source must be opened again, which the caller also does after a lost lock.
            () = source.stand_by() => Ok(Err(Outcome::LockLost)),
        };
        signals.withdraw(facts).await;
        facts.takeover_blocker.send_replace(None);
        // A login that has never worked is an error in the configuration.
        acquired.map_err(|fatal| {
            if has_login_worked && fatal.cause.is_refusal() {
                Fatal::new(Cause::AccessLost, fatal)
            } else {
                fatal
            }
        })
    }

    fn early_takeover(&self, identity: Identity) -> EarlyTakeover {
        if identity != Identity::Client {
            return EarlyTakeover::PeerPorts;
        }
        // A lock is renewed after a third of its TTL, so it outlives its holder by more than half.
        let ago = self.data_dir.lock_held_ago();
        let left = ago.and_then(|ago| (self.context.config.process.lock_ttl / 2).checked_sub(ago));
        left.map_or(EarlyTakeover::None, |left| EarlyTakeover::OwnLockUntil(Instant::now() + left))
    }

    /// Holds the lock while `replication` runs, and cancels `stop` if the lock is lost or should be
    /// yielded. Releases the lock afterwards, unless another instance may hold it.
    pub(super) async fn supervise_lock(
        &self,
        standby: &ClusterConfig,
        lock: &mut Lock<EtcdStandby>,
        source: &dyn Source,
        stop: &CancellationToken,
        mut replication: Pin<Box<impl Future<Output = Result<Outcome, Fatal>>>>,
    ) -> Result<Outcome, Fatal> {
        let mut signals = InstanceSignals::new(standby, &self.context.config.replica.stream);
        let mut finished = None;
        let outcome_if_stopped = tokio::select! {
            never = signals.as_active(self.context.board()) => match never {},
            result = &mut replication => {
                finished = Some(result);
                Outcome::ShutDown
            }
            lost = self.keep_lock(standby, lock, source) => {
                tracing::warn!("lost the lock: {lost}");
                source.on_lock_lost();
                Outcome::LockLost
            }
            () = Box::pin(until_claim_is_needed(standby, &self.context)) => Outcome::Yielded,
            () = self.until_cut_off() => Outcome::Yielded,
        };
        self.data_dir.record_lock_held(false);
        stop.cancel();
        let result = match finished {
            Some(result) => result,
            None => replication.await,
        };
        let result = match result {
            Ok(Outcome::ShutDown) => Ok(outcome_if_stopped),
            Ok(Outcome::Ended(Cause::TakenOver)) => Ok(Outcome::LockLost),
            Err(fatal) if fatal.cause == Cause::TakenOver => {
                tracing::warn!("{fatal}");
                Ok(Outcome::LockLost)
            }
            other => other,
        };
        // Release before the source closes its peer port: an instance that sees the port close
        // takes the lock, and a later release would revoke that instance's lease.
        if !matches!(result, Ok(Outcome::LockLost)) {
            lock.release().await;
        }
        signals.withdraw(self.context.facts()).await;
        result
    }

    /// Renews the lock until replication must stop. An outage of the standby alone does not stop
    /// replication, because a lost primary could not send the buffered changes again.
    async fn keep_lock(
        &self,
        standby: &ClusterConfig,
        lock: &mut Lock<EtcdStandby>,
        source: &dyn Source,
    ) -> Lost {
        loop {
            let lost = tokio::select! {
                lost = lock.keep_alive() => lost,
                never = self.record_lock_held() => match never {},
            };
            // Another instance may already be connected to the primary as the same member.
            if let Identity::Member { is_only_instance: false } = source.identity() {
                return lost;
            }
            tracing::warn!(
                event = "lock-expired",
                reason = %lost,
                "the lock has expired, reacquiring it"
            );
            loop {
                let is_regained = lock.try_reacquire().await;
                if self.has_successor(standby, lock).await {
                    return lost;
                }
                if is_regained {
                    break;
                }
                sleep(CHECK_EVERY).await;
            }
            tracing::info!(event = "lock-reacquired", "reacquired the lock");
        }
    }

    async fn record_lock_held(&self) -> Infallible {
        loop {
            self.data_dir.record_lock_held(true);
            sleep(CHECK_EVERY).await;
        }
    }

    /// True if a later holder has written the checkpoint. False if the checkpoint cannot be read:
    /// the guard of the next write decides then.
    async fn has_successor(&self, standby: &ClusterConfig, lock: &Lock<EtcdStandby>) -> bool {
        let standby = standby.starting_at(lock.standby().endpoint());
        let client = standby.open_without_retries();
        let stream = &self.context.config.replica.stream;
        let Ok(Some(checkpoint)) = find_checkpoint(client.cluster(), stream).await else {
            return false;
        };
        let own = lock.holder();
        let is_later = |holder: Holder| holder.replica != own.replica && holder.since > own.since;
        checkpoint.holder.is_some_and(is_later)
    }

    /// Returns once the primary has been unreachable for two TTLs of the lock, while a passive
    /// instance has signalled throughout that it could take over. The signal must last, because a
    /// primary that stops or starts can briefly seem reachable to only the passive instance, which
    /// checks the client port and the peer port at different moments.
    async fn until_cut_off(&self) {
        let config = &self.context.config;
        let facts = self.context.facts();
        let mut cut_off_since = Instant::now();
        loop {
            sleep(CHECK_EVERY).await;
            if !waits_for_primary(facts) || !facts.checks.borrow().others.can_take_over {
                cut_off_since = Instant::now();
            }
            if let Some(heard) = facts.last_heard() {
                cut_off_since = cut_off_since.max(heard + NORMAL_SILENCE);
            }
            let grace_period =
                facts.last_heard().map_or(Duration::ZERO, |_| PASSIVE_NOTICES_WITHIN);
            if cut_off_since.elapsed() > grace_period.max(config.process.lock_ttl * 2) {
                break;
            }
        }
        // An instance that has never reached the primary has logged the reason.
        if facts.last_heard().is_some() {
            tracing::warn!("releasing the lock, in case another instance can reach the primary");
        }
    }
}

/// True if the instance can do nothing without the primary, and would lose nothing by stopping.
fn waits_for_primary(facts: &InstanceFacts) -> bool {
    let needs_primary = match *facts.phase.borrow() {
        Phase::Joining(_) | Phase::Streaming | Phase::Installing(Some(_)) => true,
        Phase::Installing(None)
        | Phase::Waiting(_)
        | Phase::Contacting(_)
        | Phase::Halted(_)
        | Phase::Promoting
        | Phase::Promoted => false,
    };
    needs_primary && facts.unwritten().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_is_not_yielded_while_received_data_is_unwritten() {
        let mut facts = InstanceFacts::new("test");
        for (phase, when_idle, when_busy) in [
            (Phase::Joining("x".into()), true, true),
            (Phase::Streaming, true, false),
            (Phase::Installing(Some("x".into())), true, true),
            (Phase::Installing(None), false, false),
            (Phase::Contacting("x".into()), false, false),
        ] {
            facts.set_phase(phase.clone());
            for (is_busy, waits) in [(false, when_idle), (true, when_busy)] {
                facts.replica.is_busy.send_replace(is_busy);
                assert_eq!(waits_for_primary(&facts), waits, "{phase:?}, {is_busy}");
            }
        }
    }
}
