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

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::exactly_once_writer::WriteError;
use crate::etcd::backoff::Backoff;
use crate::etcd::ids::RaftIndex;
use crate::pipeline::plan::auth::{
    AuthCall, AuthNotReplicated, KnownPasswords, Plan, ROOT, ReconcileOptions, StandbyLogin, Store,
    reconcile,
};
use crate::pipeline::resolve::{AuthState, DigestKey};
use crate::standby::{Auth, Failure, read_store};
use crate::text::{Escape as _, Message, ToMessage as _};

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
    access: StandbyLogin,
    given: KnownPasswords,
    store: Option<Store>,
    recheck_at: Option<Instant>,
    not_carried: BTreeSet<String>,
    /// The response to a change was lost, and its endpoint has not responded since.
    is_lost: bool,
    /// Until this time, a lost change that was sent to a previous endpoint may still be applied.
    late_until: Option<Instant>,
    /// See [`ReconcileOptions::is_outdated`].
    is_outdated: bool,
    lead: Lead,
    /// The last deferred entry with an auth change.
    deferred: Option<RaftIndex>,
    backoff: Backoff,
    view: watch::Sender<Option<AuthSyncStatus>>,
    trouble: watch::Sender<Option<Message>>,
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

/// The same while all changes are postponed, when the check sends no auth request.
const POSTPONED_PERIOD: Duration = Duration::from_millis(100);

/// Whether an earlier instance has applied changes that follow the checkpoint. They must not be
/// undone while their entries are on their way again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lead {
    Possible,
    /// The standby differs from the checkpoint's state.
    Suspected,
    None,
}

struct Failed {
    failure: Failure,
    /// True if the failed request was a read, rather than a change.
    is_read: bool,
}

impl AuthReconciler {
    /// `ours` is etcd-syncer's own user in the standby, and `given` describes the passwords that
    /// are already set there.
    #[must_use]
    pub fn new(
        ours: &str,
        access: StandbyLogin,
        given: KnownPasswords,
        view: watch::Sender<Option<AuthSyncStatus>>,
        trouble: watch::Sender<Option<Message>>,
    ) -> Self {
        Self {
            own_user: ours.to_owned(),
            access,
            given,
            store: None,
            recheck_at: None,
            not_carried: BTreeSet::new(),
            is_lost: false,
            late_until: None,
            is_outdated: false,
            lead: Lead::Possible,
            deferred: None,
            backoff: Backoff::new(FIRST_WAIT, LONGEST_WAIT),
            view,
            trouble,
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
            self.lead = Lead::None;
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
            let Err(failed) = self.attempt(standby, wanted, digest_key).await else {
                self.backoff.reset();
                if self.trouble.send_replace(None).is_some() {
                    tracing::info!("the standby accepts changes to users and roles again");
                }
                return Ok(());
            };
            self.store = None;
            match failed.failure {
                Failure::NotApplied(_) | Failure::Unknown(_) | Failure::NoSpace(_) => {
                    self.wait(standby, &failed).await;
                }
                failure @ (Failure::TooLarge(_)
                | Failure::TooManyOps(_)
                | Failure::Diverged(_)
                | Failure::LeaseNotFound(_)
                | Failure::AlreadyDone(_)
                | Failure::Refused(_)) => return Err(WriteError::Refused(failure)),
            }
        }
    }

    /// Sets whether the next wanted states may be outdated. An outdated state must not disable
    /// auth.
    pub(super) fn set_outdated(&mut self, is_outdated: bool) {
        self.is_outdated = is_outdated;
    }

    /// Records that replication has passed any entries that an earlier instance had deferred.
    pub(super) fn note_advanced(&mut self) {
        self.lead = Lead::None;
    }

    /// Records the last deferred entry with an auth change. True if that entry is new.
    pub(super) fn note_deferred(&mut self, index: RaftIndex) -> bool {
        self.deferred.replace(index) != Some(index)
    }

    /// True if the last reconciliation changed nothing, because the standby may be ahead of its
    /// wanted state.
    pub(super) fn is_postponed(&self) -> bool {
        self.lead == Lead::Suspected
    }

    /// When to call [`AuthReconciler::reconcile_to`] again even if nothing has changed.
    #[must_use]
    pub fn recheck_at(&self) -> Option<Instant> {
        self.recheck_at
    }

    /// Schedules an immediate reread, because another client may have changed users or roles.
    pub(super) fn schedule_reread(&mut self) {
        self.recheck_at = self.recheck_at.map(|_| Instant::now());
    }

    /// Users whose passwords the last reconciliation could not replicate.
    #[must_use]
    pub fn not_carried(&self) -> &BTreeSet<String> {
        &self.not_carried
    }

    async fn attempt<S: Auth>(
        &mut self,
        standby: &mut S,
        wanted: &AuthState,
        digest_key: &DigestKey,
    ) -> Result<(), Failed> {
        let terms = ReconcileOptions {
            own_user: &self.own_user,
            access: self.access,
            digest_key,
            is_outdated: self.is_outdated,
        };
        let mut is_fresh = self.store.is_none();
        let mut store = match self.store.take() {
            Some(mut store) => {
                if !store.accepts_hashes {
                    store.accepts_hashes = standby
                        .supports_password_hashes()
                        .await
                        .map_err(read_failed)?;
                }
                store
            }
            None => read(standby).await?,
        };
        // Other users with an unknown password option are deleted and added again. For root that
        // would require disabling auth, so it is probed instead.
        let stays_enabled = store.enabled && (wanted.is_enabled() || self.is_outdated);
        if stays_enabled && !self.given.knows(ROOT) {
            let may_log_in = standby.root_has_password().await.map_err(read_failed)?;
            self.given.adopt(ROOT, may_log_in);
        }
        let mut plan = reconcile(wanted, &self.given, &store, &terms);
        // The checkpoint does not wait after auth is enabled or disabled.
        let may_be_ahead = self.lead == Lead::Possible && store.enabled == wanted.is_enabled();
        if may_be_ahead && !plan.calls.is_empty() {
            self.lead = Lead::Suspected;
            self.recheck_at = Some(Instant::now() + POSTPONED_PERIOD);
            return Ok(());
        }
        if plan.calls.contains(&AuthCall::Enable) && !is_fresh {
            is_fresh = true;
            store = read(standby).await?;
            plan = reconcile(wanted, &self.given, &store, &terms);
        }
        if is_fresh {
            self.is_lost = false;
        }
        for calls in plan.calls.chunk_by(AuthCall::can_run_with) {
            self.change(standby, &mut store, calls).await?;
        }
        let period = recheck_period(&plan, &store);
        self.recheck_at = self.late_until.or(Some(Instant::now() + period));
        let short = plan.shortfall.passwords.iter();
        self.not_carried = short.map(|(user, _)| user.clone()).collect();
        self.publish(&store, plan.shortfall);
        self.store = Some(store);
        Ok(())
    }

    /// Applies a set of independent calls.
    async fn change<S: Auth>(
        &mut self,
        standby: &mut S,
        store: &mut Store,
        calls: &[AuthCall],
    ) -> Result<(), Failed> {
        for call in calls {
            tracing::debug!(call = call.kind(), "changing the standby's users and roles");
            // From here on the call may have been applied, even if it fails or is cancelled.
            self.given.note_uncertain(call);
        }
        let mut worst = None;
        for (call, answer) in calls.iter().zip(standby.change_auth(calls).await) {
            match answer {
                Ok(()) => {
                    self.log_access_change(call);
                    self.given.note(call);
                    store.apply(call);
                }
                Err(failure) => {
                    self.is_lost |= matches!(failure, Failure::Unknown(_) | Failure::NoSpace(_));
                    if worst.is_none() || matches!(failure, Failure::Refused(_)) {
                        worst = Some(failure);
                    }
                }
            }
        }
        match worst {
            Some(failure) => Err(Failed {
                failure,
                is_read: false,
            }),
            None => Ok(()),
        }
    }

    /// Logs the calls that change who can access the standby at all.
    fn log_access_change(&self, call: &AuthCall) {
        if *call == AuthCall::Enable {
            tracing::info!("enabled auth on the standby");
        } else if *call == AuthCall::Disable {
            tracing::info!(event = "auth-disabled", "disabled auth on the standby");
        } else if let AuthCall::AddUser { name, .. } = call
            && *name == self.own_user
        {
            tracing::info!(user = name, "created etcd-syncer's user on the standby");
        }
    }

    fn publish(&self, store: &Store, shortfall: AuthNotReplicated) {
        let old = self.view.borrow().clone();
        let old = old.map(|view| view.shortfall).unwrap_or_default();
        for (user, why) in &shortfall.passwords {
            if !old.passwords.contains(&(user.clone(), *why)) {
                tracing::warn!(
                    user = %user.escaped(),
                    reason = %why,
                    "cannot replicate this user's password"
                );
            }
        }
        for refused @ (role, permission) in &shortfall.permissions {
            if !old.permissions.contains(refused) {
                let key = permission.key.escaped();
                let range_end = permission.range_end.escaped();
                tracing::warn!(
                    role = %role.escaped(),
                    %key,
                    %range_end,
                    "cannot replicate this permission: the standby would reject it"
                );
            }
        }
        if shortfall.is_own_user_taken && !old.is_own_user_taken {
            tracing::warn!(
                user = self.own_user,
                "a user of the primary is not replicated because it has the same name as \
                 etcd-syncer's user on the standby; hint: to replicate it, set a different \
                 --standby-user"
            );
        }
        if let Some(why) = shortfall.enable.filter(|why| Some(*why) != old.enable) {
            tracing::warn!(
                reason = %why,
                "auth is enabled on the primary but not yet on the standby"
            );
        }
        self.view.send_replace(Some(AuthSyncStatus {
            enabled: store.enabled,
            users: store.users.len(),
            roles: store.roles.len(),
            shortfall,
        }));
    }

    async fn wait<S: Auth>(&mut self, standby: &mut S, failed: &Failed) {
        let wait = self.backoff.next_wait();
        let failure = &failed.failure;
        if self.trouble.borrow().is_none() {
            tracing::warn!(
                error = %failure,
                "cannot write users and roles to the standby, retrying"
            );
        }
        self.trouble.send_replace(Some(failure.to_message()));
        // A change whose response was lost may still be pending at this endpoint, where the next
        // request is ordered after it. So switch endpoints only if a read fails too.
        if failed.is_read && failure.is_retryable() {
            if std::mem::take(&mut self.is_lost) {
                self.late_until = Some(Instant::now() + LATE_AFTER);
            }
            standby.leave_endpoint();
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

async fn read<S: Auth>(standby: &mut S) -> Result<Store, Failed> {
    read_store(standby).await.map_err(read_failed)
}

fn read_failed(failure: Failure) -> Failed {
    let is_read = true;
    Failed { failure, is_read }
}
