//! Polls the primary for changes that produce no events (leases, users, compactions), and audits
//! the mirror's keys. Runs alongside the watch. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::text::{Message, ToMessage as _, message};
use etcd_syncer_model::pipeline::resolve::Change;
use etcd_syncer_net::client::Failure;
use tokio::time::{Instant, sleep};

use super::audit::Audit;
use super::shared_state::KnownAuth;
use super::{
    Follower, Interruption, Mirror, Poll, UserPoller, WatchProgress, WatchedPrimary, leases,
    not_root_warning, users_change,
};

const RETRY_EVERY: Duration = Duration::from_secs(1);
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// An audit reads all values, so beside an open watch it runs rarely and is throttled.
const AUDIT_EVERY: Duration = Duration::from_secs(24 * 3600);
const AUDIT_PAUSE: Duration = Duration::from_millis(250);
const NOT_LISTED: &str =
    "leases without keys are not replicated: --primary-user has no permission to list leases";

/// The result of a poll, with a warning if some data was unavailable.
type PollResult = Result<Option<Message>, Interruption>;

impl Follower<'_> {
    /// Polls until the mirror is found to differ from the primary, or the primary has a new
    /// history.
    pub(super) async fn poll(&self, users: &mut UserPoller) -> Interruption {
        let Err(end) = tokio::select! {
            end = self.lease_loop() => end,
            end = self.user_loop(users) => end,
            end = self.key_loop() => end,
        };
        end
    }

    async fn lease_loop(&self) -> Result<Infallible, Interruption> {
        let primary = self.primary.with_own_connection();
        loop {
            let polled = self.poll_leases(&primary).await;
            sleep(self.publish_poll(&primary, polled, |progress| &mut progress.leases)?).await;
        }
    }

    async fn user_loop(&self, users: &mut UserPoller) -> Result<Infallible, Interruption> {
        let primary = self.primary.with_own_connection();
        let is_requested = || primary.progress.borrow().is_poll_requested;
        let has_token = || primary.cluster.session().has_token();
        loop {
            let was_requested = is_requested();
            let had_token = has_token();
            let polled = self.poll_users(&primary, users).await;
            if matches!(polled, Ok(Some(_)) | Err(Interruption::Refused(_)))
                && !self.knows_of_auth()
                && matches!(primary.auth().await, Ok(Some(_)))
            {
                return Err(Interruption::AuthEnabled);
            }
            if was_requested && polled.is_ok() {
                primary.progress.send_modify(|progress| progress.is_poll_requested = false);
            }
            let has_failed = polled.is_err();
            let since = Instant::now();
            let pause = self
                .publish_poll(&primary, polled, |progress| &mut progress.users)?
                .max(users.pause);
            // A first login shows that the primary has just enabled auth.
            let has_logged_in = || !had_token && has_token() && !self.knows_of_auth();
            while since.elapsed() < pause && (has_failed || !is_requested()) && !has_logged_in() {
                sleep(RECHECK_INTERVAL).await;
            }
        }
    }

    async fn key_loop(&self) -> Result<Infallible, Interruption> {
        let primary = self.primary.with_own_connection();
        let publish = |polled| self.publish_poll(&primary, polled, |progress| &mut progress.keys);
        let mut audit = Audit::default();
        let mut began = Instant::now();
        loop {
            let polled = self.poll_keys(&primary).await;
            let next = Instant::now() + publish(polled)?;
            if audit.is_finished() && began.elapsed() > AUDIT_EVERY {
                audit = Audit::new(&primary);
                began = Instant::now();
            }
            while !audit.is_finished() && Instant::now() < next {
                if let Err(error) = audit.step(&primary, &self.mirror).await {
                    sleep(publish(Err(error))?).await;
                }
                sleep(AUDIT_PAUSE).await;
            }
            tokio::time::sleep_until(next).await;
        }
    }

    /// Publishes the outcome of a poll, and returns the pause until the next poll.
    fn publish_poll(
        &self,
        primary: &WatchedPrimary,
        polled: PollResult,
        field: fn(&mut WatchProgress) -> &mut Poll,
    ) -> Result<Duration, Interruption> {
        let (poll, pause) = match polled {
            Ok(warning) => (Poll::Done(warning), self.options.poll_every),
            Err(end @ (Interruption::NeedsCopy(_) | Interruption::NewHistory(_))) => {
                return Err(end);
            }
            Err(error) => {
                primary.cluster.switch_endpoint();
                (Poll::Failed(error.to_message()), RETRY_EVERY)
            }
        };
        primary.progress.send_modify(|progress| {
            if let Poll::Done(Some(warning)) = &poll
                && !matches!(field(progress), Poll::Done(Some(_)))
            {
                tracing::warn!("{warning}");
            }
            *field(progress) = poll;
        });
        Ok(pause)
    }

    /// Waits until a watch has verified the primary's history: the users of a restored primary must
    /// not reach the standby.
    async fn wait_until_verified(&self) {
        while self.primary.progress.borrow().verified.is_none() {
            sleep(RECHECK_INTERVAL).await;
        }
    }

    async fn send_polled(&self, change: impl FnOnce(&Mirror) -> Change) {
        self.wait_until_verified().await;
        self.send(|mirror| mirror.updates(change(mirror)));
    }

    async fn poll_leases(&self, primary: &WatchedPrimary) -> PollResult {
        self.wait_until_verified().await;
        primary.check_history().await?;
        let (listed, warning) = match primary.cluster.leases().await {
            Err(Failure::Refused(_)) => (Vec::new(), Some(NOT_LISTED.into())),
            listed => (listed?, None),
        };
        let to_query = leases::to_poll(&self.mirror().leases, &listed);
        let ttls = primary.cluster.granted_ttls(to_query).await?;
        self.send_polled(|mirror| leases::change_from_poll(&mirror.leases, ttls)).await;
        Ok(warning)
    }

    async fn poll_users(&self, primary: &WatchedPrimary, users: &mut UserPoller) -> PollResult {
        self.wait_until_verified().await;
        primary.check_history().await?;
        let known = self.mirror().keyless.auth().clone();
        let new = match users.read(primary, &known).await {
            Err(failure) if failure.is_permission_denied() => return Ok(Some(not_root_warning())),
            new => new?,
        };
        self.send_polled(|mirror| users_change(&mirror.keyless, &new)).await;
        if *self.auth_from.borrow() == RaftIndex(u64::MAX) {
            self.auth_from.send_replace(self.mirror().position().index);
        }
        self.publish_auth();
        Ok(users.warning.clone())
    }

    /// Decides whether the following revisions must wait for a confirmation that auth is disabled.
    pub(super) fn publish_auth(&self) {
        let knows_of_auth = self.knows_of_auth();
        self.primary.progress.send_modify(|progress| {
            if knows_of_auth {
                progress.auth = KnownAuth::Enabled;
            } else if progress.auth == KnownAuth::Enabled {
                progress.auth = KnownAuth::DisabledUntil(Revision(0));
            }
        });
    }

    /// True if the replica knows, or has been sent, that the primary has auth enabled.
    fn knows_of_auth(&self) -> bool {
        *self.auth_from.borrow() == RaftIndex(u64::MAX) || self.mirror().keyless.auth().is_enabled()
    }

    /// Compares the key count and detects compactions.
    async fn poll_keys(&self, primary: &WatchedPrimary) -> PollResult {
        self.wait_until_verified().await;
        primary.check_history().await?;
        self.check_key_count(primary).await?;
        let at = self.mirror().position();
        let compacted = primary.compact_revision(at.compact_revision, at.revision).await?;
        self.mirror().compact(compacted);
        Ok(None)
    }

    /// Fails if the key counts differ. Returns false if the mirror's revision is compacted.
    pub(super) async fn check_key_count(
        &self,
        primary: &WatchedPrimary,
    ) -> Result<bool, Interruption> {
        let (revision, mirrored) = {
            let mirror = self.mirror();
            primary.landmarks.send_replace(mirror.keys.landmarks());
            (mirror.revision(), mirror.keys.len())
        };
        match primary.count_at(revision).await? {
            Some(on_primary) if on_primary != mirrored => Err(Interruption::NeedsCopy(message![
                "the primary's key count at revision {revision} is {on_primary}, but the \
                 replication metadata has {mirrored}"
            ])),
            on_primary => Ok(on_primary.is_some()),
        }
    }
}
