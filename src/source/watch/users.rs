//! Polls the primary's users, roles and password hashes beside a watch. IO.
//!
//! Each auth request is an entry in the primary's raft log, and password hashes are available only
//! from a snapshot. The lists are therefore read only if the auth revision has changed or is
//! unavailable, and the interval between snapshots grows with their size.

use std::path::PathBuf;
use std::time::Duration;

use etcd_syncer_archive::check_space;
use etcd_syncer_base::text::{Message, ToMessage as _, message};
use etcd_syncer_model::pipeline::plan::auth::Store;
use etcd_syncer_model::pipeline::resolve::{
    AuthChange, AuthState, Change, Login, Password, PrimaryState, Role, User,
};
use etcd_syncer_net::client::{Cluster, Failure};
use etcd_syncer_replica::standby::read_users_of;
use tokio::time::Instant;

use super::WatchedPrimary;
use super::read_snapshot::users_of;

pub fn not_root_warning() -> Message {
    message![
        "users, roles and passwords are not replicated",
        hint = "grant role root to --primary-user"
    ]
}

pub const NOT_SHARED: &str = "not replicated by a stream with --shared";
/// Matches no hash, so the standby's status lists the user as unable to log in.
const UNKNOWN_PASSWORD: Password = Password::Digest([0xff; 16]);
const MINUTE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct UserPoller {
    temp_dir: PathBuf,
    has_listed: bool,
    last_attempt: Option<SnapshotAttempt>,
    /// Why the last snapshot failed.
    pub(super) snapshot_error: Option<Message>,
    /// The last poll has missed no change, not even of a password.
    pub(super) is_complete: bool,
    /// Why passwords may be outdated.
    pub warning: Option<Message>,
    /// The minimum pause until the next poll: one second for each raft entry that the last poll
    /// cost.
    pub(super) pause: Duration,
}

#[derive(Clone, Copy)]
struct SnapshotAttempt {
    at: Instant,
    /// The pause that must follow the attempt.
    pause: Duration,
}

impl UserPoller {
    /// Snapshots are stored in `temp_dir` while they are read.
    pub fn new(temp_dir: PathBuf) -> Self {
        Self { temp_dir, ..Self::default() }
    }

    /// Notes that the known users are from a snapshot that was taken for another purpose.
    pub(super) fn note_snapshot(&mut self, taken_at: Instant) {
        self.last_attempt = Some(SnapshotAttempt { at: taken_at, pause: Duration::ZERO });
    }

    /// Lets the next change trigger a snapshot immediately, unless the last snapshot failed.
    pub fn skip_snapshot_pause(&mut self) {
        if let Some(attempt) = &mut self.last_attempt
            && self.snapshot_error.is_none()
        {
            attempt.pause = Duration::ZERO;
        }
    }

    /// Returns the current users and roles. Until a snapshot is read, the passwords and the auth
    /// revision remain those of `known`.
    pub async fn read(
        &mut self,
        primary: &WatchedPrimary,
        known: &AuthState,
    ) -> Result<AuthState, Failure> {
        let status = primary.cluster.auth_status().await?;
        self.warning = None;
        self.pause = Duration::ZERO;
        self.is_complete = true;
        let is_current = status == Some((known.is_enabled(), known.revision()));
        // A different history can have the same auth revision, so the lists are read at least once.
        if is_current && self.has_listed {
            return Ok(known.clone());
        }
        // Use one connection, so that the snapshot is no older than the lists (unless a load
        // balancer spreads the requests).
        let member = primary.connect();
        let mut store = read_users_of(&member).await?;
        store.enabled = match status {
            Some((enabled, _)) => enabled,
            None => member.is_auth_enabled().await?,
        };
        self.has_listed = true;
        if status.is_none() {
            self.pause = Duration::from_secs((store.users.len() + store.roles.len()) as u64)
                .min(10 * MINUTE);
        }
        if store.users.is_empty() {
            return Ok(listed(
                store,
                known,
                status.map_or(known.revision(), |(_, revision)| revision),
            ));
        }
        let listed = listed(store, known, known.revision());
        if is_current && listed == *known {
            return Ok(listed);
        }
        let has_unread = listed.users().values().any(|user| user.password == UNKNOWN_PASSWORD);
        let has_changed = status.is_some() || has_unread || listed != *known;
        if self.is_due(has_changed || self.snapshot_error.is_some()) {
            match self.snapshot(&member, primary.snapshot_bytes_max).await {
                // The snapshot is from a lagging member; the next poll retries.
                Ok(auth) if status.is_some_and(|(_, revision)| auth.revision() < revision) => {}
                Ok(auth) => return Ok(auth),
                Err(why) => {
                    self.last_attempt = Some(SnapshotAttempt { at: Instant::now(), pause: MINUTE });
                    self.snapshot_error = Some(why.without_id());
                }
            }
        }
        self.is_complete = false;
        let delay =
            has_changed.then(|| message!["password hashes are replicated with the next snapshot"]);
        self.warning = self
            .snapshot_error
            .clone()
            .or(delay)
            .map(|why| message!["passwords may be outdated: ", why]);
        Ok(listed)
    }

    /// Without an auth revision a password change is invisible, so snapshots are also taken
    /// periodically.
    fn is_due(&self, has_changed: bool) -> bool {
        self.last_attempt.is_none_or(|SnapshotAttempt { at, pause }| {
            at.elapsed() >= if has_changed { pause } else { (24 * pause).max(10 * MINUTE) }
        })
    }

    /// Reads the users with their password hashes from a snapshot of `member`.
    pub async fn snapshot(
        &mut self,
        member: &Cluster,
        bytes_max: u64,
    ) -> Result<AuthState, Message> {
        let status = member.status().await.map_err(|error| error.to_message())?;
        let unwritable = |error: std::io::Error| {
            message![format!("cannot write to {}: ", self.temp_dir.display()), error]
        };
        let file = tempfile::tempfile_in(&self.temp_dir).map_err(unwritable)?;
        check_space(&file, status.database_bytes).map_err(unwritable)?;
        let bytes = member
            .download(file.try_clone().map_err(unwritable)?, bytes_max)
            .await
            .map_err(|why| message!["cannot save a snapshot: ", why])?;
        // One second per megabyte.
        let pause = Duration::from_micros(bytes).min(60 * MINUTE);
        self.last_attempt = Some(SnapshotAttempt { at: Instant::now(), pause });
        self.snapshot_error = None;
        users_of(&file).await.map_err(|error| error.to_message())
    }
}

fn listed(store: Store, known: &AuthState, revision: u64) -> AuthState {
    let mut auth = AuthState::new(store.enabled, revision);
    for (name, roles) in store.users {
        let user = known.users().get(&name);
        let (password, login) = user.map_or((UNKNOWN_PASSWORD, Login::Password), |user| {
            (user.password.clone(), user.login)
        });
        auth.insert_user(name, User { password, login, roles: Vec::from_iter(roles) });
    }
    for (name, permissions) in store.roles {
        // For the role root, etcd returns a permission that it does not store.
        let role = match name.as_str() {
            "root" => known.roles().get(&name).cloned().unwrap_or_default(),
            _ => Role::new(permissions),
        };
        auth.insert_role(name, role);
    }
    auth
}

/// Returns the change from the users and roles in `state` to `new`. Passwords are compared by
/// digest, because a ledger stores only the digest of a hash.
pub fn users_change(state: &PrimaryState, new: &AuthState) -> Change {
    let known = state.auth();
    let mut auth = AuthChange::between(known, new);
    let comparable = |user: &User| {
        (user.password.to_digest("", state.digest_key()), user.login, user.roles.clone())
    };
    auth.users.retain(|name, user| {
        known.users().get(name).map(comparable) != user.as_ref().map(comparable)
    });
    let has_changed = auth.count() > 0 || known.revision() != new.revision();
    Change { auth: has_changed.then_some(auth), ..Change::default() }
}
