//! Follows the records of a promotion: starts the guard once the standby is open, and ends it when
//! the instance resumes replication. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Exit, Fatal};
use etcd_syncer_base::text::{Command, Message, ToMessage, message};
use etcd_syncer_command::sites::Surveyor;
use etcd_syncer_command::stream::standby_login::{StandbyConnection, StandbyLogins};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::checkpoint::{Promotion, StreamRecord};
use etcd_syncer_model::pipeline::freeze::GuardPolicy;
use etcd_syncer_model::pipeline::plan::auth::WriteAccess;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_net::client::{Failure, RetryTimer, Role};
use etcd_syncer_replica::standby::{EtcdStandby, Guard, Leases as _, Standby as _, lock_lease_id};
use etcd_syncer_replica::{
    LeaseSignal, StoredRecord, read_guard_policy, read_valid_record, set_write_access,
};
use etcd_syncer_source::Event;
use etcd_syncer_status::{OldPrimaryState, PromotionPage};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::duties::GuardDuties;
use super::{GuardContext, check_login, examine, refreeze, rejected_writes, renew_leases};
use crate::instance::Instance;
use crate::known_members;

/// Leases with a short TTL must be renewed within a second after the standby opens to clients.
const POLL_WHILE_PROMOTING: Duration = Duration::from_millis(100);
const POLL_WHILE_PROMOTED: Duration = Duration::from_millis(500);
/// How long to wait for the standby to show whether a promotion has ended replication.
const FIRST_RESPONSE_WITHIN: Duration = Duration::from_secs(10);
/// Each login attempt costs the cluster a bcrypt hash.
const RETRY_REFUSED_AFTER: Duration = Duration::from_secs(20);
/// A command whose signal lease has expired on a busy standby grants it again within this time.
const COMMAND_ENDED_AFTER: Duration = Duration::from_secs(2);
/// `rejoin` has finished when the checkpoint has not changed for this long.
const REJOINED_AFTER: Duration = Duration::from_secs(10);

/// Long enough for a leader election.
const GRANT_WITHIN: Duration = Duration::from_secs(20);

pub(crate) enum Next {
    Replicate,
    End(Result<Exit, Fatal>),
}

/// The stream's records, as read from the standby in one poll.
struct Records {
    stored: Option<StoredRecord>,
    /// `promote` or `switch` is running.
    has_command: bool,
    is_locked: bool,
    policy: Option<GuardPolicy>,
    /// The records are gone, and `remove` has just run.
    is_removed: bool,
}

/// A version of the checkpoint, and when it was first read.
struct UnchangedCheckpoint {
    guard: Guard,
    since: Instant,
}

/// A connection to the former standby, as whichever of the stream's two users can log in.
struct NewPrimary {
    config: ClusterConfig,
    stream: String,
    logins: StandbyLogins,
    default_policy: GuardPolicy,
    session: Option<StandbyConnection>,
}

impl NewPrimary {
    /// A promotion or its abort replaces the user, so only a second rejection is an error.
    async fn read(&mut self) -> Result<Records, Failure> {
        match self.read_once().await {
            Err(Failure::Refused(_)) => self.read_once().await,
            read => read,
        }
    }

    async fn read_once(&mut self) -> Result<Records, Failure> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => self.logins.connect(&self.config).await?,
        };
        let etcd = &mut session.standby;
        let stream = &self.stream;
        // Read the signal first: a command clears it only after its last write.
        let has_command = LeaseSignal::Promoting.is_raised(etcd, stream).await?;
        let stored = read_valid_record(etcd, stream).await?;
        let mut policy = read_guard_policy(etcd, stream).await?;
        if policy == Some(GuardPolicy::Alert) && policy != Some(self.default_policy) {
            let is_named = etcd.read(&reserved::site_key(stream)).await?.is_some();
            policy = policy.map(|stored| stored.in_effect(is_named, self.default_policy));
        }
        let is_locked = etcd.is_granted(lock_lease_id(stream)).await?;
        let is_removed = stored.is_none() && LeaseSignal::Removing.is_raised(etcd, stream).await?;
        self.session = Some(session);
        Ok(Records { stored, has_command, is_locked, policy, is_removed })
    }
}

impl Records {
    fn promotion(&self) -> Option<&Promotion> {
        match &self.stored.as_ref()?.record {
            StreamRecord::Promoted(promotion) => Some(promotion),
            StreamRecord::Following(_) => None,
        }
    }
}

impl Instance {
    /// Decides what follows the end of replication. The instance exits with `ended` unless a
    /// promotion was the cause.
    pub(crate) async fn after_replication(
        &self,
        standby: &ClusterConfig,
        ended: Result<Option<Cause>, Fatal>,
    ) -> Next {
        let (cause, ended) = match ended {
            Ok(None) => return Next::End(Ok(Exit::Ok)),
            Ok(Some(cause)) => (cause, Ok(Exit::Stopped(cause))),
            Err(fatal) => (fatal.cause, Err(fatal)),
        };
        // A promotion removes the stream's user.
        if !cause.is_fenced() && !cause.is_refusal() && cause != Cause::AlreadyPromoted {
            return Next::End(ended);
        }
        let guard = Box::pin(self.follow_promotion(standby.clone(), cause, ended));
        let next = self.context.stop.run_until_cancelled(guard).await;
        self.context.facts().promotion.send_replace(PromotionPage::default());
        next.unwrap_or(Next::End(Ok(Exit::Ok)))
    }

    async fn follow_promotion(
        &self,
        standby: ClusterConfig,
        cause: Cause,
        ended: Result<Exit, Fatal>,
    ) -> Next {
        let mut new = NewPrimary {
            // With a flat file, only the promotion decides.
            default_policy: if self.context.config.fences_primary() && standby.topology().is_pair()
            {
                GuardPolicy::Freeze
            } else {
                GuardPolicy::Alert
            },
            config: standby,
            stream: self.context.config.replica.stream.clone(),
            logins: StandbyLogins::default(),
            session: None,
        };
        let records = read_first_records(&mut new, cause).await;
        // An abort or a rejoin may have undone the promotion since this instance saw it.
        let was_promoted = matches!(cause, Cause::Promoted | Cause::AlreadyPromoted);
        let is_promoting = |records: &Records| {
            records.promotion().is_some()
                || (was_promoted && records.stored.is_some())
                || (records.has_command && cause.is_fenced())
        };
        let Some(mut records) = records.filter(is_promoting) else {
            if cause.is_fenced() && ended.is_ok() {
                tracing::error!("stopping: another instance or command has taken over the stream");
            }
            return Next::End(ended);
        };
        self.context.control.clear();
        self.context.control.report(Event::PromotionBegan);
        tracing::info!("the standby is being promoted");
        let promotion = loop {
            match records.promotion() {
                Some(promotion) if promotion.is_open() => break promotion.clone(),
                None if !records.has_command => {
                    tracing::info!("the promotion was aborted: resuming replication");
                    return Next::Replicate;
                }
                Some(_) | None => sleep(POLL_WHILE_PROMOTING).await,
            }
            records = self.read_records_with_retry(&mut new).await;
        };
        self.context.control.report(Event::StandbyOpened);
        tracing::info!("the standby was promoted and accepts writes");
        self.guard(&mut new, &promotion, records).await;
        Next::Replicate
    }

    /// Retries until the records are read. The status shows the error meanwhile.
    async fn read_records_with_retry(&self, new: &mut NewPrimary) -> Records {
        let mut refused_since = None;
        loop {
            let read = new.read().await;
            let error = read.as_ref().err().map(ToMessage::to_message);
            self.context.facts().promotion.send_modify(|page| {
                if let Some(error) = error.as_deref().filter(|_| page.error.is_none()) {
                    tracing::info!(error, "cannot read the state of the promotion, retrying");
                }
                // The old primary is never frozen without first reading the guard policy.
                page.keeps_frozen &= error.is_none();
                page.error = error;
            });
            match read {
                Ok(records) => return records,
                Err(Failure::Refused(_)) => {
                    let since = *refused_since.get_or_insert_with(Instant::now);
                    if since.elapsed() > FIRST_RESPONSE_WITHIN {
                        sleep(RETRY_REFUSED_AFTER).await;
                    }
                }
                Err(_) => refused_since = None,
            }
            sleep(POLL_WHILE_PROMOTED).await;
        }
    }

    /// Guards the old primary until the promoted cluster is a standby again, or has another record.
    async fn guard(&self, new: &mut NewPrimary, promotion: &Promotion, records: Records) {
        let Some(session) = &new.session else {
            return;
        };
        let context = GuardContext {
            new_primary: session.config.clone(),
            new_id: session.cluster,
            last: &promotion.checkpoint,
            stream: &self.context.config.replica.stream,
            default_policy: new.default_policy,
            unchecked_auth: self.context.config.unchecked_auth,
            page: &self.context.facts().promotion,
            duties: watch::Sender::new(GuardDuties::new(records.policy)),
        };
        self.context.facts().standby.send_replace(Some(context.new_id));
        let standby = new.config.clone();
        tokio::select! {
            never = grant_late_writes(&context) => match never {},
            () = self.supervise(new, &context, records) => {}
            never = self.run_duties(&standby, &context) => match never {},
        }
    }

    /// Runs the freeze guard and the lease guard while the new primary has a guard policy.
    async fn run_duties(&self, standby: &ClusterConfig, context: &GuardContext<'_>) -> Infallible {
        let mut duties = context.duties.subscribe();
        loop {
            let show = |state| context.page.send_modify(|page| page.stop_guarding(state));
            let Some(primary) = known_members::primary(&self.context) else {
                tracing::warn!("the old primary is not guarded: --primary-endpoints is not set");
                show(OldPrimaryState::Unknown);
                return std::future::pending().await;
            };
            if duties.borrow().policy.is_none() {
                show(OldPrimaryState::Released);
            }
            // `context` keeps the sender alive, so neither `wait_for` can fail.
            drop(duties.wait_for(|duties| duties.policy.is_some()).await);
            let surveyor = Surveyor::new(Some(&primary), standby, context.stream);
            let members = examine::OldPrimaryMembers::new(&primary, surveyor);
            let released = async { drop(duties.wait_for(|duties| duties.policy.is_none()).await) };
            tokio::select! {
                never = refreeze::guard(context, &members) => match never {},
                never = renew_leases::guard(context, &members) => match never {},
                never = check_login::run(context, &members, &primary) => match never {},
                never = rejected_writes::publish(context, &primary) => match never {},
                () = released => tracing::info!("the old primary is no longer guarded"),
            }
        }
    }

    async fn supervise(&self, new: &mut NewPrimary, context: &GuardContext<'_>, first: Records) {
        let mut records = first;
        let mut unchanged: Option<UnchangedCheckpoint> = None;
        let mut command_seen: Option<Instant> = None;
        loop {
            command_seen = records.has_command.then(Instant::now).or(command_seen);
            let has_command = command_seen.is_some_and(|at| at.elapsed() < COMMAND_ENDED_AFTER);
            // Named sites get deleted records back.
            let are_records_lost = context.duties.borrow().policy.is_some()
                && records.stored.is_none()
                && !records.is_removed
                && !new.config.topology().is_pair();
            // Only the records permit a freeze.
            let policy = records.policy.or(are_records_lost.then_some(GuardPolicy::Alert));
            context.duties.send_modify(|duties| {
                duties.policy = policy;
                duties.are_records_lost = are_records_lost;
                duties.has_command = has_command;
            });
            let freezes =
                policy == Some(GuardPolicy::Freeze) && self.context.config.primary.is_some();
            context.page.send_modify(|page| {
                page.keeps_frozen = freezes;
                let error =
                    are_records_lost.then(|| lost_records(self.context.config.fences_primary()));
                if let Some(error) = error.as_ref().filter(|_| page.records_error.is_none()) {
                    tracing::error!("{error}");
                }
                page.records_error = error;
            });
            // The cluster was promoted or chosen again, with another ledger.
            if records.promotion().is_some_and(|now| now.checkpoint.ledger != context.last.ledger) {
                return;
            }
            if let Some(StoredRecord { record: StreamRecord::Following(_), guard }) =
                &records.stored
            {
                unchanged = unchanged.filter(|seen| seen.guard == *guard);
                let seen = unchanged.get_or_insert_with(|| UnchangedCheckpoint {
                    guard: *guard,
                    since: Instant::now(),
                });
                if records.is_locked || seen.since.elapsed() > REJOINED_AFTER {
                    tracing::info!("the cluster is a standby again: resuming replication");
                    return;
                }
            }
            sleep(POLL_WHILE_PROMOTED).await;
            records = self.read_records_with_retry(new).await;
        }
    }
}

/// Changes of roles have no guard, so this instance may have withheld a permission after the
/// promotion has granted it.
async fn grant_late_writes(context: &GuardContext<'_>) -> Infallible {
    let is_whole = context.last.checked_scope().is_ok_and(|scope| scope.is_whole());
    let mut new = EtcdStandby::new(context.new_primary.cluster(Role::STANDBY, GRANT_WITHIN));
    if is_whole && context.new_primary.session.has_user() {
        match set_write_access(&mut new, WriteAccess::Granted).await {
            Ok(true) => tracing::warn!("granted write permissions that the new primary lacked"),
            Ok(false) => {}
            Err(failure) if failure.is_permission_denied() => {}
            Err(failure) => tracing::warn!(%failure, "cannot check the new primary's roles"),
        }
    }
    std::future::pending().await
}

fn lost_records(fences_primary: bool) -> Message {
    let choose = if fences_primary {
        Command::syncer("promote --as-is --fence-primary")
    } else {
        Command::syncer("promote --as-is --fence-primary=false")
    };
    message![
        "the promotion's records were deleted in the new primary, so the old primary is only \
         monitored, and can no longer be frozen",
        hint = "check the new primary's data, then restore the guard with ",
        choose,
        hint = "or give up the old primary with ",
        Command::syncer("remove")
    ]
}

/// Returns `None` if the standby rejects the reads, or has rejected this instance and then does not
/// respond in time.
async fn read_first_records(new: &mut NewPrimary, cause: Cause) -> Option<Records> {
    let mut wait = RetryTimer::new(FIRST_RESPONSE_WITHIN);
    loop {
        let failure = match new.read().await {
            Ok(records) => return Some(records),
            Err(failure) => failure,
        };
        let is_refused = matches!(failure, Failure::Refused(_));
        if !is_refused && wait.wait_for_retry("the standby", &failure).await {
            continue;
        }
        if !failure.is_retryable() || cause.is_refusal() {
            tracing::debug!(%failure, "cannot determine whether the standby was promoted");
            return None;
        }
        // Exiting now could leave the old primary without a guard.
        tracing::warn!(%failure, "cannot determine whether the standby was promoted, retrying");
        wait = RetryTimer::new(FIRST_RESPONSE_WITHIN);
    }
}
