//! The order of the steps from acquiring the lock to the exit, the same for every source. IO.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Exit, Fatal};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_replica::Replica;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_source::{Event, Outcome, Session, Source, Stop};
use tokio::time::sleep;

use super::halts::detect_promotion;
use super::halts::halt::halt;
use super::instance::{ActiveInstance, Instance};
use super::lease_signals::writable_signal;
use super::old_primary_guard::Next;

/// How long an instance that has yielded leaves the lock to the others.
const YIELD_FOR: Duration = Duration::from_secs(1);

/// A session of the source, and the standby that was claimed for it.
struct ClaimedSession<'a> {
    session: Box<dyn Session + 'a>,
    replica: Replica<EtcdStandby>,
}

impl Instance {
    pub async fn run(&self) -> Result<Exit, Fatal> {
        match &self.context.config.standby {
            Some(standby) => self.replicate_and_guard(standby).await,
            None => {
                let ended = self.reopen_source(true).await?;
                Ok(ended.map_or(Exit::Ok, Exit::Stopped))
            }
        }
    }

    /// Alternates between replicating and, after a promotion, guarding the old primary.
    async fn replicate_and_guard(&self, standby: &ClusterConfig) -> Result<Exit, Fatal> {
        let mut is_first = true;
        loop {
            let result = self.reopen_source(is_first).await;
            match self.after_replication(standby, result).await {
                Next::Replicate => {
                    // After a rejoin, the primary may be a rebuilt cluster.
                    self.context.control.primary_members.send_replace(None);
                }
                Next::End(Err(fatal)) if fatal.cause == Cause::AccessLost => {
                    let access = self.wait_for_access(standby, &fatal);
                    let shutdown = &self.context.stop;
                    if shutdown.run_until_cancelled(access).await.is_none() {
                        return Ok(Exit::Stopped(fatal.cause));
                    }
                }
                Next::End(result) => return result,
            }
            is_first = false;
        }
    }

    /// Opens the source, and again whenever the instance has yielded or lost the lock. Returns the
    /// logged cause of the end, or `None` on shutdown.
    async fn reopen_source(&self, mut is_first: bool) -> Result<Option<Cause>, Fatal> {
        loop {
            self.context.control.report(Event::Restarted);
            self.context.control.clear();
            let source = self.source.open(&self.context, is_first).await?;
            let outcome = match &self.context.config.standby {
                Some(standby) => self.replicate_with_lock(standby, &source, is_first).await,
                None => self.archive(&*source).await,
            };
            match source.close(outcome).await? {
                Outcome::ShutDown => return Ok(None),
                Outcome::Ended(cause) => return Ok(Some(cause)),
                Outcome::LockLost => {}
                Outcome::Yielded => {
                    let shutdown = &self.context.stop;
                    shutdown.run_until_cancelled(sleep(YIELD_FOR)).await;
                }
            }
            is_first = false;
        }
    }

    /// Runs a session without a standby, and therefore without a lock or a claim.
    async fn archive(&self, source: &dyn Source) -> Result<Outcome, Fatal> {
        let context = self.context.with_stop(self.context.stop.child_token());
        let stop = match source.connect(&context).await {
            Ok(mut session) => session.archive().await,
            Err(stop) => stop,
        };
        let halted = match stop {
            Stop::Cancelled => return Ok(Outcome::ShutDown),
            Stop::Reconnect | Stop::Yield => return Ok(Outcome::Yielded),
            Stop::Reported(cause) => return Ok(Outcome::Ended(cause)),
            Stop::Fatal(fatal) => return Err(fatal),
            Stop::Halt(halted) => halted,
            Stop::NewHistory(new) => new.halt,
        };
        Ok(Outcome::Ended(halt(&context, &self.context.stop, halted).await))
    }

    async fn replicate_with_lock(
        &self,
        standby: &ClusterConfig,
        source: &Arc<dyn Source>,
        is_first: bool,
    ) -> Result<Outcome, Fatal> {
        let mut lock = match self.acquire_lock(standby, &**source, is_first).await? {
            Ok(lock) => lock,
            Err(outcome) => return Ok(outcome),
        };
        let active = self.activate(standby, &lock);
        let stop = active.context.stop.clone();
        let replication =
            Box::pin(self.replicate_until_promoted(standby, active, Arc::clone(source)));
        self.supervise_lock(standby, &mut lock, &**source, &stop, replication).await
    }

    /// Replicates in a separate task, so that a long computation cannot delay the lock's renewal.
    async fn replicate_until_promoted(
        &self,
        standby: &ClusterConfig,
        active: ActiveInstance,
        source: Arc<dyn Source>,
    ) -> Result<Outcome, Fatal> {
        let quit = active.quit.clone();
        let stream = &self.context.config.replica.stream;
        let mut task = tokio::spawn(async move { active.replicate(&*source).await });
        tokio::select! {
            result = &mut task => result.map_err(|_| Fatal::panicked())?,
            promoted = detect_promotion::wait(standby, stream, self.context.facts()) => {
                quit.cancel();
                task.await.map_err(|_| Fatal::panicked())?.and(Err(promoted))
            }
        }
    }
}

impl ActiveInstance {
    /// Runs one session of the source after another.
    async fn replicate(&self, source: &dyn Source) -> Result<Outcome, Fatal> {
        loop {
            let outcome = match self.start_session(source).await {
                Ok(ClaimedSession { mut session, mut replica }) => {
                    let following = writable_signal::follow(&self.standby, &self.context);
                    let stop = tokio::select! {
                        biased;
                        never = following => match never {},
                        stop = self.run_session(&mut *session, &mut replica) => stop,
                    };
                    self.handle_stop(stop, Some(&mut replica)).await?
                }
                Err(stop) => self.handle_stop(stop, None).await?,
            };
            match outcome {
                Some(outcome) => return Ok(outcome),
                None => self.context.control.clear(),
            }
        }
    }

    async fn start_session<'a>(
        &'a self,
        source: &'a dyn Source,
    ) -> Result<ClaimedSession<'a>, Stop> {
        let session = source.connect(&self.context).await?;
        let replica = self.claim(&*session).await?;
        Ok(ClaimedSession { session, replica })
    }

    /// Replicates, and meanwhile keeps the signals that `promote` reads up to date.
    async fn run_session(
        &self,
        session: &mut dyn Session,
        replica: &mut Replica<EtcdStandby>,
    ) -> Stop {
        let Some(silence_max) = session.primary().silence_max else {
            return session.replicate(replica).await;
        };
        tokio::select! {
            stop = session.replicate(replica) => stop,
            never = self.signal_busy() => match never {},
            never = self.signal_leader_contact(silence_max) => match never {},
        }
    }
}
