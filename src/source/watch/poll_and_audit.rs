//! Polls the primary for changes that produce no events (leases, users, compactions), and audits
//! the mirror's keys. Runs alongside the watch. IO.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use etcd_client::GetOptions;
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::etcd::pager::BoundedRange;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::text::{Message, ToMessage as _, message};
use etcd_syncer_model::pipeline::resolve::Change;
use etcd_syncer_net::client::Failure;
use tokio::time::{Instant, sleep};

use super::{
    Follower, Interruption, Mirror, Poll, UserPoller, WatchProgress, WatchedPrimary, leases,
    not_root_warning, users_change,
};

const RETRY_EVERY: Duration = Duration::from_secs(1);
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// An audit makes a member read all values, so it runs rarely and is throttled.
const AUDIT_EVERY: Duration = Duration::from_secs(24 * 3600);
const AUDIT_PAGE_KEYS: usize = 1_000;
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
        let mut rest = Some(primary.range.clone());
        let mut began = Instant::now();
        loop {
            let polled = self.poll_keys(&primary).await;
            let next = Instant::now() + publish(polled)?;
            if rest.is_none() && began.elapsed() > AUDIT_EVERY {
                rest = Some(primary.range.clone());
                began = Instant::now();
            }
            while let Some(range) = rest.clone().filter(|_| Instant::now() < next) {
                match self.audit(&primary, &range).await {
                    Ok(after) => rest = after,
                    Err(error) => sleep(publish(Err(error))?).await,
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
        Ok(users.warning.clone())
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

    /// Audits all keys without pausing. The mirror must not advance meanwhile.
    pub(super) async fn audit_all(&self, primary: &WatchedPrimary) -> Result<(), Interruption> {
        let mut rest = Some(primary.range.clone());
        while let Some(range) = rest {
            rest = self.audit(primary, &range).await?;
            if rest.as_ref() == Some(&range) {
                let revision = self.mirror().revision();
                return Err(Interruption::NeedsCopy(message![
                    "the primary has compacted revision {revision}"
                ]));
            }
        }
        Ok(())
    }

    /// Compares the revisions and versions of the first page of keys in a range. Returns the
    /// remaining range, which is the whole range if the mirror's revision is compacted.
    async fn audit(
        &self,
        primary: &WatchedPrimary,
        range: &KeyRange,
    ) -> Result<Option<KeyRange>, Interruption> {
        let (revision, mut mirrored) = {
            let mirror = self.mirror();
            let keys = mirror.keys.range(range).take(AUDIT_PAGE_KEYS + 1).map(|(key, meta)| {
                (Bytes::from(key), [meta.created.0, meta.modified.0, meta.version])
            });
            (mirror.revision(), keys.collect::<Vec<_>>())
        };
        let next = mirrored.drain(mirrored.len().min(AUDIT_PAGE_KEYS)..).next();
        let (page, rest) = BoundedRange::before(range, next.map(|(key, _)| key));
        let options = GetOptions::new().with_keys_only().with_limit(AUDIT_PAGE_KEYS as i64 + 1);
        let Some(on_primary) = primary.read_at(&page, revision, options).await? else {
            return Ok(Some(range.clone()));
        };
        let on_primary = on_primary
            .kvs()
            .iter()
            .map(|kv| (kv.key(), [kv.create_revision(), kv.mod_revision(), kv.version()]));
        if on_primary.eq(mirrored.iter().map(|(key, fields)| (key.as_ref(), *fields))) {
            Ok(rest)
        } else {
            Err(Interruption::NeedsCopy(message![
                "the primary's keys at revision {revision} differ from the replication metadata"
            ]))
        }
    }
}
