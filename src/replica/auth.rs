//! Keeps the standby's users, roles and auth setting the same as the primary's.
//!
//! ```text
//!          +--> read the store --> plan --> call, call, call --> as wanted
//!          |      (if not known)             |
//!          +------------- wait <--- failed, or unanswered
//! ```
//!
//! After the first read the store is known from our own calls. It is read again when a call is lost
//! or fails on a wrong assumption about the store, some seconds after each change and every few
//! minutes, and before auth is enabled: from then on the standby lets in only users that it knows,
//! so our own must be there.
//!
//! Our password cannot be tried while auth is disabled: etcd refuses every login then. So we set
//! it right before auth is enabled, and try it right after.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::standby::{Auth, Failure, read_store};
use super::writer::WriteError;
use crate::etcd::backoff::Backoff;
use crate::pipeline::plan::auth::{
    Access, AuthCall, Given, ROOT, Shortfall, Store, Terms, reconcile,
};
use crate::pipeline::resolve::{AuthState, DigestKey};
use crate::text::{Escape as _, Message, ToMessage as _};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthView {
    pub enabled: bool,
    pub users: usize,
    pub roles: usize,
    /// The parts of the primary's auth store that cannot be replicated.
    pub shortfall: Shortfall,
}

/// Brings a standby's auth store from one state of the primary to the next.
#[derive(Debug)]
pub struct Reconciler {
    ours: String,
    access: Access,
    given: Given,
    store: Option<Store>,
    recheck_at: Option<Instant>,
    not_carried: BTreeSet<String>,
    /// A change was lost, and the endpoint that it went to has answered nothing since.
    is_lost: bool,
    /// A change that was lost through another endpoint may arrive until then.
    late_until: Option<Instant>,
    /// See [`Terms::is_outdated`].
    is_outdated: bool,
    backoff: Backoff,
    view: watch::Sender<Option<AuthView>>,
    trouble: watch::Sender<Option<Message>>,
}

const FIRST_WAIT: Duration = Duration::from_millis(20);
const LONGEST_WAIT: Duration = Duration::from_secs(3);

/// A request that was lost may still arrive so long afterwards: etcd itself gives up after 7 s.
const LATE_AFTER: Duration = Duration::from_secs(15);

/// How often to read users and roles again though nothing changed: no transaction guards them, so
/// a late request of another process may have changed them.
const REREAD_PERIOD: Duration = Duration::from_secs(300);

/// How often to see whether a standby that took no hashes was upgraded.
const RELEASE_PERIOD: Duration = Duration::from_secs(60);

/// How often to check whether auth may be disabled now that replication has caught up.
const CATCH_UP_PERIOD: Duration = Duration::from_millis(500);

struct Failed {
    failure: Failure,
    /// True if the standby answered nothing before either.
    is_read: bool,
}

impl Reconciler {
    /// For a standby whose passwords were set as `given` says, in which our own user is `ours`.
    #[must_use]
    pub fn new(
        ours: &str,
        access: Access,
        given: Given,
        view: watch::Sender<Option<AuthView>>,
        trouble: watch::Sender<Option<Message>>,
    ) -> Self {
        Self {
            ours: ours.to_owned(),
            access,
            given,
            store: None,
            recheck_at: None,
            not_carried: BTreeSet::new(),
            is_lost: false,
            late_until: None,
            is_outdated: false,
            backoff: Backoff::new(FIRST_WAIT, LONGEST_WAIT),
            view,
            trouble,
        }
    }

    /// Brings the standby to `wanted`; waits as long as waiting can help.
    ///
    /// # Cancel safety
    /// If dropped half-way, some changes may have been applied; the next call finds out which.
    pub async fn bring<S: Auth>(
        &mut self,
        standby: &mut S,
        wanted: &AuthState,
        digest_key: &DigestKey,
    ) -> Result<(), WriteError> {
        let now = Instant::now();
        if self.recheck_at.is_some_and(|at| at <= now) || self.late_until.is_some() {
            self.store = None;
        }
        self.late_until = self.late_until.filter(|until| *until > now);
        loop {
            let Err(failed) = self.attempt(standby, wanted, digest_key).await else {
                self.backoff.reset();
                if self.trouble.send_replace(None).is_some() {
                    tracing::info!("the standby takes users and roles again");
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
                | Failure::Already(_)
                | Failure::Refused(_)) => return Err(WriteError::Refused(failure)),
            }
        }
    }

    /// Says whether the next wanted states may be old ones, which must not disable auth.
    pub(super) fn set_outdated(&mut self, is_outdated: bool) {
        self.is_outdated = is_outdated;
    }

    /// When to call [`Reconciler::bring`] again though nothing changed, if ever.
    #[must_use]
    pub fn recheck_at(&self) -> Option<Instant> {
        self.recheck_at
    }

    /// Another client may have changed users or roles: reads them again the next time.
    pub(super) fn read_again(&mut self) {
        self.recheck_at = self.recheck_at.map(|_| Instant::now());
    }

    /// Users whose password the standby still lacked after the last reconciliation.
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
        let terms = Terms {
            ours: &self.ours,
            access: self.access,
            digest_key,
            is_outdated: self.is_outdated,
        };
        let mut is_fresh = self.store.is_none();
        let mut store = match self.store.take() {
            Some(mut store) => {
                if !store.takes_hashes {
                    store.takes_hashes = standby.takes_hashes().await.map_err(unread)?;
                }
                store
            }
            None => read(standby).await?,
        };
        // Other unknown users are deleted and added again. For root that would take disabling auth.
        let stays_enabled = store.enabled && (wanted.is_enabled() || self.is_outdated);
        if stays_enabled && !self.given.knows(ROOT) {
            let may_log_in = standby.root_takes_password().await.map_err(unread)?;
            self.given.adopt(ROOT, may_log_in);
        }
        let mut plan = reconcile(wanted, &self.given, &store, &terms);
        if plan.calls.contains(&AuthCall::Enable) && !is_fresh {
            is_fresh = true;
            store = read(standby).await?;
            plan = reconcile(wanted, &self.given, &store, &terms);
        }
        if is_fresh {
            self.is_lost = false;
        }
        for calls in plan.calls.chunk_by(AuthCall::goes_with) {
            self.change(standby, &mut store, calls).await?;
        }
        let is_release_short = !store.takes_hashes && !plan.shortfall.passwords.is_empty();
        let period = if plan.keeps_auth {
            CATCH_UP_PERIOD
        } else if !plan.calls.is_empty() {
            LATE_AFTER
        } else if is_release_short {
            RELEASE_PERIOD
        } else {
            REREAD_PERIOD
        };
        self.recheck_at = self.late_until.or(Some(Instant::now() + period));
        let short = plan.shortfall.passwords.iter();
        self.not_carried = short.map(|(user, _)| user.clone()).collect();
        self.show(&store, plan.shortfall);
        self.store = Some(store);
        Ok(())
    }

    /// Does calls that do not depend on each other.
    async fn change<S: Auth>(
        &mut self,
        standby: &mut S,
        store: &mut Store,
        calls: &[AuthCall],
    ) -> Result<(), Failed> {
        for call in calls {
            tracing::debug!(call = call.kind(), "change the standby's users");
            // From here on the call may have been applied, even if it fails or we are cancelled.
            self.given.doubt(call);
        }
        let mut worst = None;
        for (call, answer) in calls.iter().zip(standby.change_auth(calls).await) {
            match answer {
                Ok(()) => {
                    self.tell(call);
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

    /// Logs the calls that change who may use the standby at all.
    fn tell(&self, call: &AuthCall) {
        if *call == AuthCall::Enable {
            tracing::info!("enabled auth on the standby");
        } else if *call == AuthCall::Disable {
            tracing::info!("disabled auth on the standby");
        } else if let AuthCall::AddUser { name, .. } = call
            && *name == self.ours
        {
            tracing::info!(user = name, "created our own user on the standby");
        }
    }

    fn show(&self, store: &Store, shortfall: Shortfall) {
        let old = self.view.borrow().clone();
        let old = old.map(|view| view.shortfall).unwrap_or_default();
        for (user, why) in &shortfall.passwords {
            if !old.passwords.contains(&(user.clone(), *why)) {
                tracing::warn!(user = %user.escaped(), reason = %why, "the standby does not take this user's password");
            }
        }
        for refused @ (role, permission) in &shortfall.permissions {
            if !old.permissions.contains(refused) {
                let key = permission.key.escaped();
                let range_end = permission.range_end.escaped();
                tracing::warn!(role = %role.escaped(), %key, %range_end, "the standby would refuse this permission");
            }
        }
        if shortfall.is_ours_taken && !old.is_ours_taken {
            tracing::warn!(
                user = self.ours,
                "the primary has a user with the name of our own in the standby, and that one is not \
                 replicated; choose another --standby-user if it matters"
            );
        }
        if let Some(why) = shortfall.enable.filter(|why| Some(*why) != old.enable) {
            tracing::warn!(reason = %why, "auth is enabled on the primary and not yet on the standby");
        }
        self.view.send_replace(Some(AuthView {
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
            tracing::warn!(error = %failure, "the standby does not take a user, retrying");
        }
        self.trouble.send_replace(Some(failure.to_message()));
        // A change whose answer was lost may still be under way through this endpoint. The next
        // request to it is ordered after that change; another endpoint is tried only if there is no
        // answer.
        if failed.is_read && failure.suggests_another_endpoint() {
            if std::mem::take(&mut self.is_lost) {
                self.late_until = Some(Instant::now() + LATE_AFTER);
            }
            standby.leave_endpoint();
        }
        tokio::time::sleep(wait).await;
    }
}

async fn read<S: Auth>(standby: &mut S) -> Result<Store, Failed> {
    read_store(standby).await.map_err(unread)
}

fn unread(failure: Failure) -> Failed {
    let is_read = true;
    Failed { failure, is_read }
}
