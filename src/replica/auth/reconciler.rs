//! Reconciles the standby's users, roles and auth setting with the primary's. Runs before a batch
//! or snapshot with auth changes is committed, and periodically.
//!
//! ```text
//!          +--> read the store --> plan --> apply the calls --> in sync
//!          |     (if not cached)              |
//!          +------------- wait <--- failure or lost response
//! ```
//!
//! The auth store is read once, and then tracked from the calls made. It is read again when a
//! response is lost or a call fails on a wrong assumption, some seconds after each change, and
//! every few minutes. It is also read before auth is enabled, because the standby then admits only
//! known users, so etcd-syncer's own user must exist.
//!
//! etcd rejects every login while auth is disabled, so etcd-syncer's password cannot be tested in
//! advance. It is set immediately before auth is enabled, and tested immediately after.

mod refusals;

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::text::Message;
use etcd_syncer_model::pipeline::plan::auth::{
    AuthCall, AuthNotReplicated, KnownPasswords, Name, Owners, Plan, ROOT, ReconcileOptions,
    StandbyLogin, Store, WriteAccess, reconcile,
};
use etcd_syncer_model::pipeline::resolve::{AuthState, DigestKey};
use etcd_syncer_net::backoff::Backoff;
use etcd_syncer_net::client::Cluster;
use tokio::sync::watch;
use tokio::time::Instant;

use super::change_log;
use super::promoted_login::is_promoted_user;
use super::reread::Reread;
use crate::errors::write_error::{WriteError, WriteFailure};
use crate::standby::{Auth, EtcdStandby, Failure, read_store};
use crate::{ReplicaOptions, StoredOwners, Tenancy, TenantShare};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthSyncStatus {
    pub enabled: bool,
    pub users: usize,
    pub roles: usize,
    /// The parts of the primary's auth store that cannot be replicated.
    pub shortfall: AuthNotReplicated,
}

/// Makes the standby's auth store follow the primary's successive auth states.
#[derive(Debug)]
pub struct AuthReconciler {
    own_user: String,
    expects_own_user: bool,
    /// The standby has users of its own, and none has been replicated yet.
    spares_own_names: bool,
    access: StandbyLogin,
    passwords: KnownPasswords,
    store: Option<Store>,
    /// Dropped before any change, which it might miss.
    reread: Option<Reread>,
    /// `None` if the stream owns the whole standby.
    tenancy: Option<Box<Tenancy>>,
    recheck_at: Option<Instant>,
    unreplicated_passwords: BTreeSet<String>,
    /// The response to a change was lost, and its endpoint has not responded since.
    has_lost_response: bool,
    /// Until this time, a lost change that was sent to a previous endpoint may still be applied.
    late_until: Option<Instant>,
    /// See [`ReconcileOptions::is_outdated`].
    is_outdated: bool,
    /// Applies if the stream owns the whole standby.
    write_access: WriteAccess,
    standby_lead: StandbyLead,
    /// The last deferred entry with an auth change.
    deferred: Option<RaftIndex>,
    backoff: Backoff,
    status: watch::Sender<Option<AuthSyncStatus>>,
    write_error: watch::Sender<Option<WriteFailure>>,
}

const FIRST_WAIT: Duration = Duration::from_millis(20);
const LONGEST_WAIT: Duration = Duration::from_secs(3);

/// How long after its loss a request may still be applied. etcd's own request timeout is 7 s.
const LATE_AFTER: Duration = Duration::from_secs(15);

/// How often to reread users and roles when nothing has changed. They have no guard, so a delayed
/// request from another process may have modified them.
const REREAD_PERIOD: Duration = Duration::from_secs(300);

/// How often to check whether a standby that does not accept password hashes has been upgraded.
const VERSION_CHECK_PERIOD: Duration = Duration::from_secs(60);

/// How often to check whether replication has caught up, so that auth may be disabled.
const CATCH_UP_PERIOD: Duration = Duration::from_millis(500);

/// How often to check for the catch-up while all changes are postponed, and for the end of a
/// reread. Such a check sends no auth request.
const POSTPONED_PERIOD: Duration = Duration::from_millis(100);

/// Whether an earlier instance has applied changes that follow the checkpoint. They must not be
/// undone while their entries are on their way again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StandbyLead {
    Possible,
    /// The standby differs from the checkpoint's state.
    Suspected,
    None,
}

/// The calls of one attempt, and the facts that they are based on.
struct Planned {
    store: Store,
    /// `None` if the stream owns the whole standby.
    tenant: Option<TenantShare>,
    plan: Plan,
}

enum Outcome {
    Done,
    /// Another stream has changed the record of owners, so the attempt must be repeated.
    Overtaken,
    Refused(Message),
}

struct Failed {
    failure: Failure,
    /// True if the failed request was a read, rather than a change.
    is_read: bool,
}

impl AuthReconciler {
    /// `own_user` is etcd-syncer's own user in the standby, and `passwords` describes the passwords
    /// that are already set there.
    pub fn new(
        own_user: &str,
        access: StandbyLogin,
        passwords: KnownPasswords,
        status: watch::Sender<Option<AuthSyncStatus>>,
        write_error: watch::Sender<Option<WriteFailure>>,
    ) -> Self {
        Self {
            own_user: own_user.to_owned(),
            expects_own_user: false,
            spares_own_names: false,
            access,
            passwords,
            store: None,
            reread: None,
            tenancy: None,
            recheck_at: None,
            unreplicated_passwords: BTreeSet::new(),
            has_lost_response: false,
            late_until: None,
            is_outdated: false,
            write_access: WriteAccess::Withheld,
            standby_lead: StandbyLead::Possible,
            deferred: None,
            backoff: Backoff::new(FIRST_WAIT, LONGEST_WAIT),
            status,
            write_error,
        }
    }

    /// A primary that can also be the standby has etcd-syncer's user, which needs no warning
    /// unless it is root: operators log in as that user too.
    #[must_use]
    pub(crate) fn for_stream(
        self,
        options: &ReplicaOptions,
        tenancy: Option<Box<Tenancy>>,
        spares_own_names: bool,
    ) -> Self {
        let expects_own_user =
            (options.site.is_some() || options.is_primary_login) && options.user != ROOT;
        Self { tenancy, expects_own_user, spares_own_names, ..self }
    }

    /// Sets the mod revision of the stream's checkpoint.
    pub(crate) fn set_guard(&mut self, written_at: i64) {
        if let Some(tenancy) = &mut self.tenancy {
            tenancy.set_guard(written_at);
        }
    }

    /// Makes the standby's auth store match `wanted`. Retries transient failures indefinitely.
    ///
    /// # Cancel safety
    /// If the future is dropped, some changes may have been applied. The next call finds out which.
    pub async fn reconcile_to<S: Auth>(
        &mut self,
        standby: &mut S,
        wanted: &AuthState,
        digest_key: &DigestKey,
    ) -> Result<(), WriteError> {
        let now = Instant::now();
        if !self.is_outdated {
            self.standby_lead = StandbyLead::None;
        }
        if self.is_postponed() {
            self.recheck_at = Some(now + POSTPONED_PERIOD);
            return Ok(());
        }
        if self.recheck_at.is_some_and(|at| at <= now) || self.late_until.is_some() {
            self.store = None;
        }
        self.late_until = self.late_until.filter(|until| *until > now);
        loop {
            let failed = match self.attempt(standby, wanted, digest_key).await {
                Ok(Outcome::Done) => break,
                Ok(Outcome::Overtaken) => {
                    tokio::time::sleep(self.backoff.next_wait()).await;
                    continue;
                }
                Ok(Outcome::Refused(why)) => return Err(WriteError::Unsafe(why)),
                Err(failed) => failed,
            };
            self.recover(standby, failed).await?;
        }
        self.backoff.reset();
        if self.write_error.send_replace(None).is_some() {
            tracing::info!("the standby accepts changes to users and roles again");
        }
        Ok(())
    }

    /// Waits before the next attempt, or returns the failure if it is permanent.
    async fn recover<S: Auth>(
        &mut self,
        standby: &mut S,
        failed: Failed,
    ) -> Result<(), WriteError> {
        self.store = None;
        if !failed.failure.is_retryable() && !matches!(failed.failure, Failure::NoSpace(_)) {
            return Err(WriteError::Refused(failed.failure));
        }
        self.wait(standby, &failed).await;
        Ok(())
    }

    /// Sets whether the next wanted states may be outdated. An outdated state must not disable
    /// auth.
    pub(crate) fn set_outdated(&mut self, is_outdated: bool) {
        self.is_outdated = is_outdated;
    }

    /// Sets whether the roles may write. A change makes a comparison due at once.
    pub fn set_write_access(&mut self, access: WriteAccess) {
        if std::mem::replace(&mut self.write_access, access) != access {
            self.schedule_reread();
        }
    }

    /// Records that replication has passed any entries that an earlier instance had deferred.
    pub(crate) fn note_advanced(&mut self) {
        self.standby_lead = StandbyLead::None;
    }

    /// Records the last deferred entry with an auth change. True if that entry is new.
    pub(crate) fn note_deferred(&mut self, index: RaftIndex) -> bool {
        self.deferred.replace(index) != Some(index)
    }

    /// True if the last reconciliation changed nothing, because the standby may be ahead of its
    /// wanted state.
    pub(crate) fn is_postponed(&self) -> bool {
        self.standby_lead == StandbyLead::Suspected
    }

    /// When to call [`AuthReconciler::reconcile_to`] again even if nothing has changed.
    pub fn recheck_at(&self) -> Option<Instant> {
        self.recheck_at
    }

    /// Starts the read for a recheck that is due. True if the recheck must wait for that read.
    pub(crate) fn awaits_reread(&mut self, cluster: &Cluster) -> bool {
        // A lost change may still be pending at the writer's endpoint.
        if self.is_postponed() || self.late_until.is_some() {
            return false;
        }
        let start = || Reread::start(EtcdStandby::new(cluster.another_connection()));
        let is_reading = !self.reread.get_or_insert_with(start).is_finished();
        if is_reading {
            self.recheck_at = Some(Instant::now() + POSTPONED_PERIOD);
        }
        is_reading
    }

    /// Schedules an immediate reread, because another client may have changed users or roles.
    pub(crate) fn schedule_reread(&mut self) {
        self.reread = None;
        self.recheck_at = self.recheck_at.map(|_| Instant::now());
    }

    /// Users whose passwords the last reconciliation could not replicate.
    pub fn unreplicated_passwords(&self) -> &BTreeSet<String> {
        &self.unreplicated_passwords
    }

    async fn attempt<S: Auth>(
        &mut self,
        standby: &mut S,
        auth: &AuthState,
        digest_key: &DigestKey,
    ) -> Result<Outcome, Failed> {
        let Planned { mut store, mut tenant, mut plan } = loop {
            let is_fresh = self.store.is_none();
            let planned = self.plan(standby, auth, digest_key).await?;
            let needs_fresh_store = is_store_shared(planned.tenant.as_ref())
                || planned.plan.calls.contains(&AuthCall::Enable);
            if is_fresh || !needs_fresh_store {
                self.has_lost_response &= !is_fresh;
                break planned;
            }
        };
        let wanted = tenant.as_ref().map_or(auth, |tenant| &tenant.share.wanted);
        if let Err(why) = self.check_protection(auth, &store, &plan) {
            return Ok(Outcome::Refused(why));
        }
        // The checkpoint does not wait after auth is enabled or disabled.
        let may_be_ahead =
            self.standby_lead == StandbyLead::Possible && store.enabled == wanted.is_enabled();
        if may_be_ahead && !plan.calls.is_empty() {
            self.standby_lead = StandbyLead::Suspected;
            self.recheck_at = Some(Instant::now() + POSTPONED_PERIOD);
            return Ok(Outcome::Done);
        }
        if let Err(why) = self.check_own_names(wanted, &plan) {
            return Ok(Outcome::Refused(why));
        }
        if let Some(TenantShare { share, stored }) = &mut tenant
            && !plan.calls.is_empty()
            && !self.record(stored, share.claimed.clone()).await?
        {
            return Ok(Outcome::Overtaken);
        }
        for calls in plan.calls.chunk_by(AuthCall::can_run_with) {
            self.change(standby, &mut store, calls).await?;
        }
        if let Some(TenantShare { share, stored }) = &mut tenant {
            if let Some(settled) =
                share.settled(&stored.owners, plan.shortfall.passwords.is_empty())
                && !self.record(stored, settled).await?
            {
                return Ok(Outcome::Overtaken);
            }
            plan.shortfall.ownership = share.warnings();
            if let Some(tenancy) = &mut self.tenancy {
                tenancy.note_applied(auth);
            }
        }
        let period = recheck_period(&plan, &store);
        let period = if self.reread.is_some() { POSTPONED_PERIOD } else { period };
        self.recheck_at = self.late_until.or(Some(Instant::now() + period));
        self.unreplicated_passwords =
            plan.shortfall.passwords.iter().map(|(user, _)| user.clone()).collect();
        let reported = &mut plan.shortfall.passwords;
        reported.retain(|(user, _)| !is_promoted_user(auth, user));
        self.publish(&store, plan.shortfall);
        // A shared store is not cached, because others change it too.
        self.store = (!is_store_shared(tenant.as_ref())).then_some(store);
        Ok(Outcome::Done)
    }

    /// Plans the calls. Uses up the cached store, or else reads the store.
    async fn plan<S: Auth>(
        &mut self,
        standby: &mut S,
        auth: &AuthState,
        digest_key: &DigestKey,
    ) -> Result<Planned, Failed> {
        let store = match self.store.take() {
            Some(mut store) if !store.accepts_hashes => {
                store.accepts_hashes =
                    standby.supports_password_hashes().await.map_err(read_failed)?;
                store
            }
            Some(store) => store,
            None => match self.reread.take().and_then(Reread::into_store) {
                Some(store) => store,
                None => read_store(standby).await.map_err(read_failed)?,
            },
        };
        let tenant = match &mut self.tenancy {
            Some(tenancy) => {
                Some(tenancy.share(auth, &store, &self.own_user).await.map_err(read_failed)?)
            }
            None => None,
        };
        let share = tenant.as_ref().map(|tenant| &tenant.share);
        if let Some(share) = share {
            share.inform(&mut self.passwords);
        }
        let wanted = share.map_or(auth, |share| &share.wanted);
        // Other users with an unknown password option are deleted and added again. For root that
        // would require disabling auth, so it is probed instead.
        let stays_enabled = store.enabled && (wanted.is_enabled() || self.is_outdated);
        let is_own = share.is_none_or(|share| share.manages(&Name::User(ROOT.to_owned())));
        if stays_enabled && is_own && !self.passwords.knows(ROOT) {
            let may_log_in = standby.root_has_password().await.map_err(read_failed)?;
            self.passwords.adopt(ROOT, may_log_in);
        }
        let options = ReconcileOptions {
            own_user: &self.own_user,
            access: self.access,
            digest_key,
            is_outdated: self.is_outdated,
            managed: share.and_then(|share| share.managed.as_ref()),
            write_access: if share.is_some() { WriteAccess::Granted } else { self.write_access },
        };
        let mut plan = reconcile(wanted, &self.passwords, &store, &options);
        plan.shortfall.is_own_user_taken &= !self.expects_own_user;
        Ok(Planned { store, tenant, plan })
    }

    /// Stores the record of owners. False if another stream was first.
    async fn record(&self, stored: &mut StoredOwners, new: Owners) -> Result<bool, Failed> {
        match &self.tenancy {
            Some(tenancy) => tenancy.write(stored, new).await.map_err(read_failed),
            None => Ok(true),
        }
    }

    /// Applies a set of independent calls.
    async fn change<S: Auth>(
        &mut self,
        standby: &mut S,
        store: &mut Store,
        calls: &[AuthCall],
    ) -> Result<(), Failed> {
        self.reread = None;
        for call in calls {
            change_log::sending(call, &self.passwords);
            // From here on the call may have been applied, even if it fails or is cancelled.
            self.passwords.note_uncertain(call);
        }
        let mut worst = None;
        for (call, response) in calls.iter().zip(standby.change_auth(calls).await) {
            match response {
                Ok(()) => {
                    change_log::applied(call, &self.own_user);
                    self.passwords.note(call);
                    store.apply(call);
                }
                Err(failure) => {
                    self.has_lost_response |= matches!(
                        failure,
                        Failure::Unknown(_) | Failure::ConnectionRejected(_) | Failure::NoSpace(_)
                    );
                    if worst.is_none() || matches!(failure, Failure::Refused(_)) {
                        worst = Some(failure);
                    }
                }
            }
        }
        match worst {
            Some(failure) => Err(Failed { failure, is_read: false }),
            None => Ok(()),
        }
    }

    fn publish(&self, store: &Store, shortfall: AuthNotReplicated) {
        let old = self.status.borrow().clone().unwrap_or_default();
        change_log::shortfall(&old.shortfall, &shortfall, &self.own_user);
        self.status.send_replace(Some(AuthSyncStatus {
            enabled: store.enabled,
            users: store.users.len(),
            roles: store.roles.len(),
            shortfall,
        }));
    }

    async fn wait<S: Auth>(&mut self, standby: &mut S, failed: &Failed) {
        let wait = self.backoff.next_wait();
        let failure = &failed.failure;
        if self.write_error.borrow().is_none() {
            tracing::warn!(
                error = %failure,
                "cannot write users and roles to the standby, retrying"
            );
        }
        self.write_error.send_replace(Some(failure.into()));
        // A change whose response was lost may still be pending at this endpoint, where the next
        // request is ordered after it. So switch endpoints only if a read fails too.
        if failed.is_read && failure.is_retryable() {
            if std::mem::take(&mut self.has_lost_response) {
                self.late_until = Some(Instant::now() + LATE_AFTER);
            }
            standby.leave_endpoint();
            if let Some(tenancy) = &self.tenancy {
                tenancy.switch_endpoint();
            }
        }
        tokio::time::sleep(wait).await;
    }
}

/// The time until the next comparison, once `plan` has been applied.
fn recheck_period(plan: &Plan, store: &Store) -> Duration {
    if plan.keeps_auth {
        CATCH_UP_PERIOD
    } else if !plan.calls.is_empty() {
        LATE_AFTER
    } else if !store.accepts_hashes && !plan.shortfall.passwords.is_empty() {
        VERSION_CHECK_PERIOD
    } else {
        REREAD_PERIOD
    }
}

fn read_failed(failure: Failure) -> Failed {
    Failed { failure, is_read: true }
}

fn is_store_shared(tenant: Option<&TenantShare>) -> bool {
    tenant.is_some_and(|tenant| tenant.share.managed.is_some())
}
