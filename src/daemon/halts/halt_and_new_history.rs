//! Responds to the end of a source's session: halts, handles a new history of the primary, and
//! writes `--dump-state`. IO.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, Halt, fatal};
use etcd_syncer_base::text::{Command, message};
use etcd_syncer_config::OnNewHistory;
use etcd_syncer_model::ledger::checkpoint;
use etcd_syncer_net::client::{RetryTimer, is_access_error};
use etcd_syncer_replica::progress::dump_state;
use etcd_syncer_replica::resync::ResyncError;
use etcd_syncer_replica::standby::{EtcdStandby, Standby as _};
use etcd_syncer_replica::{ContactError, Replica, resync};
use etcd_syncer_source::{Outcome, Stop};
use etcd_syncer_status::Unwritten;
use tokio::time::timeout;

use super::detect_promotion::check_as_promoted_user;
use super::{detect_resync, halt};
use crate::instance::ActiveInstance;

/// How long a halt waits for the standby to report who writes the stream.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Longer than two requests: a lost one must not leave a diverged standby unmarked.
const MARK_WITHIN: Duration = Duration::from_secs(15);

impl ActiveInstance {
    /// Returns `None` if a new session should start. `replica` is `None` before the claim.
    pub(crate) async fn handle_stop(
        &self,
        stop: Stop,
        mut replica: Option<&mut Replica<EtcdStandby>>,
    ) -> Result<Option<Outcome>, Fatal> {
        let dump = |replica: Option<&Replica<EtcdStandby>>| {
            replica.map_or(Ok(()), |replica| self.dump(replica))
        };
        let mut new_history = None;
        let halt = match stop {
            Stop::Cancelled => {
                return dump(replica.as_deref()).map(|()| Some(Outcome::ShutDown));
            }
            Stop::Reconnect => return Ok(None),
            Stop::Yield => return Ok(Some(Outcome::Yielded)),
            Stop::Reported(cause) => return Ok(Some(Outcome::Ended(cause))),
            Stop::Fatal(fatal) => return Err(fatal),
            Stop::Halt(halt) => halt,
            Stop::NewHistory(new) => {
                let halt = new.halt.clone();
                new_history = Some(new);
                halt
            }
        };
        if halt.cause == Cause::Emptied && self.have_endpoints_moved().await {
            tracing::warn!(
                event = "endpoints-moved",
                "--standby-endpoints now lead to another cluster, continuing there"
            );
            return Ok(Some(Outcome::Yielded));
        }
        // The halt determines the exit code.
        if let Err(error) = dump(replica.as_deref()) {
            tracing::error!(event = "dump-state-failed", %error, "cannot write --dump-state");
        }
        if let Some(actual) = self.actual_cause(replica.as_deref_mut(), &halt).await {
            return Ok(Some(Outcome::Ended(halt::halt(&self.context, &self.quit, actual).await)));
        }
        // A primary that counts this member as a voter needs the session's acknowledgements.
        let is_voter = self.context.facts().learner.borrow().is_voter;
        if halt.cause.is_refusal() && is_access_error(&halt.reason) && !is_voter {
            return Err(Fatal::new(Cause::AccessLost, halt.reason));
        }
        if let Some(new) = new_history {
            if self.context.config.process.on_new_history == OnNewHistory::Copy {
                self.request_resync(&new.evidence).await?;
                if !new.needs_restart {
                    return Ok(None);
                }
                return Err(fatal![
                    Cause::Halted,
                    "a restart is required to resync the standby with the primary's new history",
                    hint = "start etcd-syncer again"
                ]);
            }
            if !replica.as_deref().is_some_and(|replica| replica.checkpoint().is_marked_diverged())
            {
                self.mark_diverged().await;
            }
        }
        Ok(Some(self.stay_halted(halt, replica).await))
    }

    /// Keeps the halt until the process is stopped, or an operator requests a resync.
    async fn stay_halted(&self, halt: Halt, replica: Option<&mut Replica<EtcdStandby>>) -> Outcome {
        let halted = halt::halt(&self.context, &self.quit, halt);
        let Some(replica) = replica else {
            return Outcome::Ended(halted.await);
        };
        let stream = &self.context.config.replica.stream;
        let was_resyncing = replica.checkpoint().is_by_content();
        tokio::select! {
            biased;
            cause = halted => Outcome::Ended(cause),
            never = replica.record_backlog_while_halted() => match never {},
            () = detect_resync::wait(&self.standby, stream, was_resyncing) => {
                tracing::info!(event = "resync-requested", "a resync was requested, resuming");
                Outcome::Yielded
            }
        }
    }

    /// Writes `--dump-state`, unless an unfinished installation has left the state incomplete.
    fn dump(&self, replica: &Replica<EtcdStandby>) -> Result<(), Fatal> {
        let is_complete = replica.checkpoint().phase == checkpoint::Phase::Streaming
            && self.context.facts().unwritten() != Some(Unwritten::Snapshot);
        match &self.context.config.process.dump_state {
            Some(path) if is_complete => dump_state::write(path, replica.state()),
            Some(_) | None => Ok(()),
        }
    }

    /// The cause behind a halt, if another process has taken over or the standby was promoted.
    async fn actual_cause(
        &self,
        replica: Option<&mut Replica<EtcdStandby>>,
        halt: &Halt,
    ) -> Option<Halt> {
        match taken_over(replica?, halt).await {
            Some(taken_over) => Some(taken_over),
            None => self.promoted(halt).await,
        }
    }

    /// True if a shared stream's endpoints are a load balancer that has followed a move. The next
    /// claim checks the new cluster as a first start does.
    async fn have_endpoints_moved(&self) -> bool {
        if !self.context.config.replica.scope.is_shared() {
            return false;
        }
        let claimed = *self.context.facts().standby.borrow();
        let standby = self.standby.open();
        let header = standby.cluster().find_reachable_endpoint().await;
        header.is_ok_and(|header| Some(header.cluster) != claimed)
    }

    /// A promotion removes the stream's user, so it first appears as a refused login.
    async fn promoted(&self, halt: &Halt) -> Option<Halt> {
        if halt.cause != Cause::StandbyRefuses {
            return None;
        }
        let check = check_as_promoted_user(&self.standby, &self.context.config.replica.stream);
        let error = timeout(FENCE_TIMEOUT, check).await.ok()?.err()?;
        matches!(error, ContactError::Promoted(_)).then(|| Halt::new(Cause::Promoted, &error))
    }

    /// Records in the standby that the primary has another history. A later process might find the
    /// primary in a state that no longer reveals this.
    pub(crate) async fn mark_diverged(&self) {
        let mut standby = self.standby.open_without_retries();
        let stream = &self.context.config.replica.stream;
        let mut retry = RetryTimer::new(MARK_WITHIN);
        let error = loop {
            let Err(error) = resync::mark_diverged(&mut standby, stream, &self.holder).await else {
                return;
            };
            let is_retryable =
                matches!(&error, ResyncError::Standby(failure) if failure.is_retryable());
            if !is_retryable || !retry.wait_for_retry("the standby", &error).await {
                break error;
            }
            standby.try_another_endpoint();
        };
        let connections = &self.context.facts().connections;
        let resync = connections.complete(&Command::syncer("resync"));
        let message = message![
            "cannot record in the standby that the primary's history has diverged",
            hint = "do not start another instance of this stream before running ",
            resync
        ];
        tracing::error!(%error, "{message}");
    }

    /// Records in the standby that its keys must be compared with a snapshot of the new history.
    pub(crate) async fn request_resync(&self, evidence: &str) -> Result<(), Fatal> {
        tracing::warn!(
            reason = %evidence,
            "resyncing: overwriting the standby with the primary's new history"
        );
        let mut standby = self.standby.open_without_retries();
        let stream = &self.context.config.replica.stream;
        let marked = resync::mark_for_resync(&mut standby, stream, Some(&self.holder)).await;
        marked.map_err(|error| Fatal::new(Cause::Failed, error))?;
        Ok(())
    }
}

/// If another process writes the stream, the halt only reflects an outdated view of the standby.
async fn taken_over(replica: &mut Replica<EtcdStandby>, halt: &Halt) -> Option<Halt> {
    if halt.ends_process() {
        return None;
    }
    let checked = timeout(FENCE_TIMEOUT, replica.check_fence()).await;
    let error = checked.ok()?.err()?;
    let halt = Halt::new(error.cause(), &error);
    halt.ends_process().then_some(halt)
}
