//! Runs the instance in the direction that the sites' records show, and reverses it when the
//! roles change. IO.
//!
//! No safety rests on this choice: the claim of a standby and each freeze read the roles again.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Exit, Fatal, Halt};
use etcd_syncer_command::sites::{ClaimKeeper, Surveyor, record_divergence};
use etcd_syncer_config::{Config, OnNewHistory};
use etcd_syncer_roles::{Contents, End, Roles, Survey};
use etcd_syncer_source::{Control, Event};
use etcd_syncer_status::{InstanceFacts, Phase};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::instance::Instance;

const READ_EVERY: Duration = Duration::from_secs(1);
/// The interval while replication runs, which notices a promotion by itself.
const STEADY_READ_EVERY: Duration = Duration::from_secs(5);
/// A rejected login costs each member two bcrypt hashes, and lines in its log.
pub(crate) const RETRY_AFTER_ERROR: Duration = Duration::from_secs(10);

/// The control of the direction that runs now.
pub type Current = watch::Sender<Arc<Control>>;

/// The reason for which an instance was started.
#[derive(Clone, Copy)]
struct Turn {
    followed: End,
    /// When that site was chosen, if it could be read.
    chosen_at: Option<u64>,
}

impl Turn {
    fn of(survey: &Survey) -> Option<Self> {
        let followed = survey.followed()?;
        let chosen_at = survey.state(followed).map(|state| state.chosen_at.unwrap_or_default());
        Some(Self { followed, chosen_at })
    }

    fn is_ended_by(&mut self, survey: &Survey) -> bool {
        let Some(next) = Self::of(survey) else {
            // An emptied or restored site has none of the records that the instance works from.
            let contents = survey.contents(self.followed.other());
            return matches!(contents, Some(Contents::Empty | Contents::Data));
        };
        // A later choice of the same site means that the roles have changed in between.
        self.chosen_at = self.chosen_at.or(next.chosen_at);
        next.followed != self.followed || next.chosen_at > self.chosen_at
    }
}

impl Instance {
    /// Calls `serve` for this instance's direction or, if the roles ask for that, for `reverse`.
    pub async fn follow_roles(
        &self,
        reverse: Option<&Config>,
        current: &Current,
        serve: impl AsyncFn(&Self) -> Result<Exit, Fatal>,
    ) -> Result<Exit, Fatal> {
        let service = async {
            match reverse {
                Some(reverse) => self.take_turns(reverse, current, &serve).await,
                None => self.keep_direction(&serve).await,
            }
        };
        tokio::select! {
            biased;
            never = self.publish_roles(reverse, current) => match never {},
            result = service => result,
        }
    }

    /// With a fixed direction, the roles matter only after a promotion.
    async fn publish_roles(&self, reverse: Option<&Config>, current: &Current) -> Infallible {
        let config = &self.context.config;
        let Some(standby) = &config.standby else {
            return std::future::pending().await;
        };
        let surveyor = Surveyor::new(config.primary.as_ref(), standby, &config.replica.stream);
        let phase = || current.borrow().facts().phase.borrow().clone();
        let published = &self.context.facts().sites;
        let mut keepers = End::BOTH.map(ClaimKeeper::new);
        loop {
            let mut pause = READ_EVERY;
            let before = std::mem::discriminant(&phase());
            if standby.topology().is_pair() || phase() == Phase::Promoted {
                let survey = Box::pin(read_restoring_claims(&surveyor, &mut keepers)).await;
                if let Some(reverse) = reverse {
                    note_divergence(&survey, End::Target, config).await;
                    note_divergence(&survey, End::Source, reverse).await;
                }
                pause = pause_after(&survey, &phase());
                let roles = survey.roles();
                let summary = survey.summary();
                let earlier = published.send_replace(Some(survey));
                if standby.topology().is_pair()
                    && earlier.is_none_or(|earlier| {
                        earlier.roles() != roles && earlier.summary() != summary
                    })
                {
                    tracing::info!(event = "roles-changed", "{summary}");
                }
            } else {
                published.send_replace(None);
            }
            let next = Instant::now() + pause;
            while Instant::now() < next {
                sleep(READ_EVERY / 4).await;
                if std::mem::discriminant(&phase()) != before {
                    break;
                }
            }
        }
    }

    /// With a fixed direction, an error of replication ends the process, unless that would end an
    /// archive too.
    async fn keep_direction(
        &self,
        serve: &impl AsyncFn(&Self) -> Result<Exit, Fatal>,
    ) -> Result<Exit, Fatal> {
        loop {
            let ended = serve(self).await;
            // A resync asks for a new process, which continues the archive.
            let has_failed = ended.as_ref().is_err_and(|error| error.cause != Cause::Halted);
            if !has_failed || !self.must_keep_archiving().await {
                return ended;
            }
            let exit = self.wait_to_restart(ended).await?;
            if self.context.stop.is_cancelled() {
                return Ok(exit);
            }
        }
    }

    /// False at the first start, where an error is a mistake in the configuration.
    async fn must_keep_archiving(&self) -> bool {
        let is_promoted = *self.context.facts().phase.borrow() == Phase::Promoted;
        match self.context.control.archiver.get() {
            Some(archiver) if self.context.config.standby.is_some() && !is_promoted => {
                !archiver.is_known_to_be_empty().await
            }
            Some(_) | None => false,
        }
    }

    async fn take_turns(
        &self,
        reverse: &Config,
        current: &Current,
        serve: &impl AsyncFn(&Self) -> Result<Exit, Fatal>,
    ) -> Result<Exit, Fatal> {
        let shutdown = &self.context.stop;
        self.context
            .control
            .report(Event::WaitsForStandby("reading the roles of the sites".into()));
        while let Some(mut turn) = shutdown.run_until_cancelled(self.wait_for(Turn::of)).await {
            let instance = self.in_direction(match turn.followed {
                End::Source => &self.context.config,
                End::Target => reverse,
            });
            let end_of_turn = async {
                tokio::select! {
                    biased;
                    () = self.wait_for(|survey| turn.is_ended_by(survey).then_some(())) => {}
                    () = until_halted_learner_is_removed(instance.context.facts()) => {}
                }
            };
            let exit = self.serve_until(&instance, current, end_of_turn, serve).await?;
            if shutdown.is_cancelled() {
                return Ok(exit);
            }
        }
        Ok(Exit::Ok)
    }

    /// Serves `instance`, which is one direction of this one, and stops it once `end` completes.
    pub(crate) async fn serve_until(
        &self,
        instance: &Self,
        current: &Current,
        end: impl Future<Output = ()>,
        serve: &impl AsyncFn(&Self) -> Result<Exit, Fatal>,
    ) -> Result<Exit, Fatal> {
        current.send_replace(Arc::clone(&instance.context.control));
        let stop = &instance.context.stop;
        let _stop_on_drop = stop.drop_guard_ref();
        let stop_at_end = async {
            end.await;
            stop.cancel();
            std::future::pending::<Infallible>().await
        };
        let service = async { instance.wait_to_restart(serve(instance).await).await };
        let exit = tokio::select! {
            biased;
            never = stop_at_end => match never {},
            exit = service => exit?,
        };
        if !self.context.stop.is_cancelled() {
            current.send_replace(Arc::clone(&self.context.control));
        }
        Ok(exit)
    }

    async fn wait_for<T>(&self, mut find: impl FnMut(&Survey) -> Option<T>) -> T {
        let mut surveys = self.context.facts().sites.subscribe();
        loop {
            if let Some(found) = surveys.borrow_and_update().as_ref().and_then(&mut find) {
                return found;
            }
            // The instance keeps the sender alive.
            drop(surveys.changed().await);
        }
    }

    /// The process outlives what happens to a cluster, because the archive or the other site may
    /// still need it.
    async fn wait_to_restart(&self, ended: Result<Exit, Fatal>) -> Result<Exit, Fatal> {
        let stop = &self.context.stop;
        let error = match ended {
            Err(error) if matches!(error.cause, Cause::Listen | Cause::DataDir | Cause::Usage) => {
                return Err(error);
            }
            Err(error) => error.completed(&self.context.facts().connections),
            Ok(exit) => {
                stop.run_until_cancelled(sleep(READ_EVERY)).await;
                return Ok(exit);
            }
        };
        let event = error.message.id();
        tracing::error!(event, reason = %error, "replication has halted, retrying");
        self.context.control.report(Event::Halted(Halt::new(error.cause, &error)));
        stop.run_until_cancelled(sleep(RETRY_AFTER_ERROR)).await;
        Ok(Exit::Stopped(error.cause))
    }
}

/// Reads the roles, after restoring any role records that a client has deleted.
async fn read_restoring_claims(surveyor: &Surveyor, keepers: &mut [ClaimKeeper]) -> Survey {
    loop {
        let mut survey = surveyor.read().await;
        let mut is_complete = true;
        for keeper in &mut *keepers {
            if let Err(error) = keeper.restore(surveyor, &mut survey).await {
                tracing::warn!(%error, "cannot find or restore deleted role records, retrying");
                is_complete = false;
            }
        }
        // While a later claim may be missing, an outdated one could get the chosen site frozen.
        if is_complete || !matches!(survey.roles(), Roles::Replaced(_)) {
            return survey;
        }
        sleep(READ_EVERY).await;
    }
}

/// Replacing the learner is the remedy for some halts, and a halted learner receives nothing more.
async fn until_halted_learner_is_removed(facts: &InstanceFacts) {
    loop {
        sleep(READ_EVERY).await;
        let is_halted = matches!(*facts.phase.borrow(), Phase::Halted(_));
        let joined = facts.joined.borrow();
        let is_removed =
            joined.as_ref().is_some_and(|joined| joined.transport.removed_by().borrow().is_some());
        if is_halted && is_removed {
            return;
        }
    }
}

/// Fences the standby at `end`, which `config` writes, if its primary has lost data.
async fn note_divergence(survey: &Survey, end: End, config: &Config) {
    let Some(standby) =
        config.standby.as_ref().filter(|_| config.process.on_new_history != OnNewHistory::Copy)
    else {
        return;
    };
    // Of two standbys, either may be the chosen site after a restore. A promotion marks the other.
    if matches!(survey.contents(end.other()), Some(Contents::Checkpoint | Contents::Promoting)) {
        return;
    }
    match record_divergence(survey, end, standby).await {
        Ok(true) => tracing::warn!("the primary has lost data, so the standby's writer is fenced"),
        Ok(false) => {}
        Err(error) => tracing::warn!(%error, "cannot record the primary's loss of data, retrying"),
    }
}

/// True if a site runs, and rejects the login or the connection.
pub(crate) fn has_refusal(survey: &Survey) -> bool {
    End::BOTH.into_iter().any(|end| {
        let reading = survey[end].reading.as_ref();
        reading.is_err_and(|error| error.is_refused)
    })
}

fn pause_after(survey: &Survey, phase: &Phase) -> Duration {
    let is_replicating = matches!(phase, Phase::Streaming | Phase::Waiting(_));
    if has_refusal(survey) {
        RETRY_AFTER_ERROR
    } else if !survey.topology.is_pair()
        || is_replicating && matches!(survey.roles(), Roles::Protected(_))
    {
        STEADY_READ_EVERY
    } else {
        READ_EVERY
    }
}
