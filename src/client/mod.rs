//! An etcd cluster at its client URLs, the primary or the standby, for everything that speaks to
//! one. IO.
//!
//! ```text
//! call   one attempt at the current endpoint, with a deadline, after a login if one is asked for
//! ask    the same at the next endpoint, and the next, until the patience of the command ends
//! ```
//!
//! One endpoint at a time: an ordered writer gains nothing from spreading its requests. Only
//! idempotent requests go through `ask`. With credentials, a request that the cluster refuses for
//! want of a token, or of a newer one, was not applied: it is sent once more after a login.
//!
//! No request here can stop a member, on any release. `AuthStatus` would: members of 3.5 and later
//! put it into the log, and those of 3.4.0 to 3.4.30 end when they apply it. So
//! [`Cluster::auth_status`] sends it only to a cluster whose members all run 3.5 or later.

mod failure;
mod keys;
mod leases;
mod maintenance;
mod members;
mod release;
mod snapshot;
mod wait;
mod watch;

use std::future::Future;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use prost::Message;

pub use crate::etcd::session::ANSWER_BYTES_MAX;
pub use failure::Failure;
pub use keys::{About, Stored};
pub use leases::{Granted, Remaining};
pub use maintenance::alarm_of;
pub use members::{Figures, Members, Reading};
pub use snapshot::{SnapshotError, Stalled};
pub use wait::{Wait, aloud};
pub use watch::{Watch, Watched, record};

use crate::etcd::channel::ChannelTimeouts;
use crate::etcd::session::{self, AuthSession, Connection, LoginOutcome};
use crate::exit::{Exit, Fatal};
use crate::text::{Command, Escape as _, Side, message};

/// Above the 5 s of etcd's `--grpc-keepalive-min-time`, below which it closes the connection.
const PING_EVERY: Duration = Duration::from_secs(6);

/// Which cluster it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Role {
    /// As messages call it.
    pub name: &'static str,
    /// The prefix of its option names.
    pub options: &'static str,
    side: Side,
}

impl Role {
    pub const PRIMARY: Self = Self {
        name: "primary",
        options: "--primary-",
        side: Side::Primary,
    };
    pub const STANDBY: Self = Self {
        name: "standby",
        options: "--standby-",
        side: Side::Standby,
    };

    /// The same options, and another name in messages.
    #[must_use]
    pub const fn called(self, name: &'static str) -> Self {
        Self { name, ..self }
    }
}

/// How to reach a cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    pub role: Role,
    /// Client URLs, used one at a time.
    pub endpoints: Vec<String>,
    /// How long one request may take.
    pub timeout: Duration,
    /// How long a question is repeated while the cluster does not answer.
    pub patience: Duration,
    /// Whether a member without a leader is to refuse requests at once.
    pub needs_leader: bool,
}

/// A cluster at its client URLs. Nothing is connected before the first request.
pub struct Cluster {
    options: ClusterOptions,
    session: AuthSession,
    place: Mutex<Place>,
}

/// The endpoint in use.
#[derive(Default)]
struct Place {
    endpoint: usize,
    connection: Option<Connection>,
    /// Since when the cluster has agreed on no version.
    unsettled_since: Option<Instant>,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster")
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

impl Cluster {
    /// Logs in for all that share `session`.
    #[must_use]
    pub fn new(options: ClusterOptions, session: AuthSession) -> Self {
        Self {
            options,
            session,
            place: Mutex::default(),
        }
    }

    /// One member of it alone, which may have no quorum.
    #[must_use]
    pub fn member(&self, endpoint: &str) -> Self {
        let options = ClusterOptions {
            endpoints: vec![endpoint.to_owned()],
            needs_leader: false,
            ..self.options.clone()
        };
        Self::new(options, self.session.clone())
    }

    /// The same cluster and login, for a task whose requests must not delay ours.
    #[must_use]
    pub fn another_connection(&self) -> Self {
        let another = Self::new(self.options.clone(), self.session.clone());
        another.place().endpoint = self.place().endpoint;
        another
    }

    /// The same cluster as another user with the same password.
    #[must_use]
    pub fn as_user(&self, name: &str) -> Self {
        let place = Place {
            endpoint: self.place().endpoint,
            ..Place::default()
        };
        Self {
            options: self.options.clone(),
            session: self.session.as_user(name),
            place: Mutex::new(place),
        }
    }

    #[must_use]
    pub fn role(&self) -> Role {
        self.options.role
    }

    #[must_use]
    pub fn session(&self) -> &AuthSession {
        &self.session
    }

    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        &self.options.endpoints
    }

    /// The endpoint in use.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        let endpoints = &self.options.endpoints;
        endpoints
            .get(self.place().endpoint)
            .map_or("no endpoint", String::as_str)
    }

    /// Goes on at the next endpoint.
    pub fn leave_endpoint(&self) {
        let at = self.place().endpoint;
        self.leave(at);
    }

    /// The same, unless another request has left this one already.
    fn leave(&self, endpoint: usize) {
        let mut place = self.place();
        if place.endpoint == endpoint {
            place.connection = None;
            place.endpoint = (endpoint + 1) % self.options.endpoints.len().max(1);
        }
    }

    /// Goes on at this endpoint, if it is one of ours.
    fn go_to(&self, endpoint: &str) {
        let endpoints = &self.options.endpoints;
        if let Some(at) = endpoints.iter().position(|one| one == endpoint) {
            let mut place = self.place();
            if place.endpoint != at {
                place.endpoint = at;
                place.connection = None;
            }
        }
    }

    fn place(&self) -> MutexGuard<'_, Place> {
        // Its holders only assign fields.
        self.place.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// One attempt at a request, and one more after a login if the cluster asks for that.
    ///
    /// # Errors
    /// [`Failure`] says whether it can have been applied.
    pub async fn call<T, F>(&self, request: impl Fn(Connection) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, etcd_client::Error>>,
    {
        let connection = self.connection().await?;
        let first = self.attempt(Box::pin(request(connection.clone()))).await;
        let Err(failure) = &first else {
            return first;
        };
        if self.session.is_refused() {
            self.log_in(&connection).await?;
        } else if !(failure.is_denied()
            && self.session.has_unused_password()
            && self.log_in(&connection).await == Ok(LoginOutcome::Done))
        {
            return first;
        }
        self.attempt(Box::pin(request(connection))).await
    }

    /// Repeats a read or another idempotent request at one endpoint after the other until the
    /// patience ends.
    pub async fn ask<T, F>(&self, request: impl Fn(Connection) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, etcd_client::Error>>,
    {
        let mut wait = Wait::new(self.options.patience);
        loop {
            let endpoint = self.place().endpoint;
            let failure = match self.call(&request).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            let what = format!("the {} to answer", self.options.role.name);
            if !failure.suggests_another_endpoint() || !wait.again(&what, &failure).await {
                return Err(failure);
            }
            self.leave(endpoint);
        }
    }

    /// Sends a message as it is to a path such as `/etcdserverpb.Auth/UserAdd`, once.
    pub async fn send<Q, A>(&self, path: &'static str, request: &Q) -> Result<A, Failure>
    where
        Q: Message + Clone + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        self.call(|to| sent(to, path, request.clone())).await
    }

    /// The same with a message that may be sent twice.
    pub(crate) async fn ask_for<Q, A>(&self, path: &'static str, request: &Q) -> Result<A, Failure>
    where
        Q: Message + Clone + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        self.ask(|to| sent(to, path, request.clone())).await
    }

    /// One attempt on a connection that is shared with others of the same kind.
    pub async fn attempt<T>(
        &self,
        request: impl Future<Output = Result<T, etcd_client::Error>>,
    ) -> Result<T, Failure> {
        self.within(request).await?.map_err(|error| {
            let etcd_client::Error::GRpcStatus(status) = &error else {
                return Failure::of(&error).from_endpoint(self.endpoint());
            };
            if session::wants_login(status) {
                self.session.note_refused();
                if self.session.credentials().is_none() && !session::is_overtaken(status) {
                    return Failure::Refused(self.no_login(status.message()).into());
                }
            }
            if status.message().contains("permission denied") {
                return Failure::Refused(self.not_root(status.message()));
            }
            Failure::of(&error).from_endpoint(self.endpoint())
        })
    }

    /// A connection to the endpoint in use, with a login that is not about to run out.
    pub async fn connection(&self) -> Result<Connection, Failure> {
        let connection = self.link().await?;
        if self.session.is_login_due() {
            self.log_in(&connection).await?;
        } else if self.session.take_login_advice()
            && let Err(failure) = self.log_in(&connection).await
        {
            // The request goes on with the old token, or as the user of our certificate.
            tracing::debug!(%failure, "cannot log in");
        }
        Ok(connection)
    }

    /// The same without a login, which a member without a quorum does not give.
    pub async fn link(&self) -> Result<Connection, Failure> {
        let known = self.place().connection.clone();
        if let Some(connection) = known {
            return Ok(connection);
        }
        let connection = self.connect().await?;
        self.place().connection = Some(connection.clone());
        Ok(connection)
    }

    async fn connect(&self) -> Result<Connection, Failure> {
        let patience = ChannelTimeouts {
            connect: self.options.timeout,
            ping: Some(PING_EVERY),
        };
        let (endpoint, needs_leader) = (self.endpoint(), self.options.needs_leader);
        let connecting = self.session.connect(endpoint, needs_leader, patience);
        let connected = Box::pin(connecting).await;
        connected.map_err(|error| Failure::NotApplied(self.told_by(&error.to_string())))
    }

    /// Gets a new token.
    pub async fn log_in(&self, connection: &Connection) -> Result<LoginOutcome, Failure> {
        let log_in = async {
            let login = self.session.log_in(connection).await;
            login.map_err(etcd_client::Error::GRpcStatus)
        };
        match self.within(Box::pin(log_in)).await? {
            Ok(login) => Ok(login),
            Err(error) => Err(match Failure::of(&error) {
                // The request itself was not sent.
                Failure::Unknown(what) | Failure::NotApplied(what) => {
                    Failure::NotApplied(self.told_by(&what))
                }
                Failure::Refused(what) => Failure::Refused(self.refused_login(&what).into()),
                same @ (Failure::NoSpace(_)
                | Failure::TooLarge(_)
                | Failure::TooManyOps(_)
                | Failure::Diverged(_)
                | Failure::LeaseNotFound(_)
                | Failure::Already(_)) => same,
            }),
        }
    }

    /// Waits for one request.
    async fn within<T>(&self, request: impl Future<Output = T>) -> Result<T, Failure> {
        let timeout = self.options.timeout;
        let answer = tokio::time::timeout(timeout, request).await;
        answer.map_err(|_| Failure::Unknown(self.told_by(&format!("nothing within {timeout:?}"))))
    }

    fn told_by(&self, what: &str) -> String {
        format!("{what} from {}", self.endpoint())
    }

    fn refused_login(&self, what: &str) -> String {
        let Role { name, options, .. } = self.options.role;
        let user = self.session.credentials().map(|user| user.name.as_str());
        let user = user.unwrap_or_default().in_quotes();
        let mut text = format!(
            "{what}: it does not let user {user} in; {options}user and {options}password-file must \
             name a user of the {name} that has role root, and its password"
        );
        if let Some(credentials) = self.session.credentials() {
            let password = String::from_utf8_lossy(credentials.password.expose());
            if password.trim() != password {
                text += ". The password begins or ends with a blank: remove it if it is not meant";
            }
        }
        if self.options.role == Role::STANDBY {
            text += ". If the standby was promoted, that user was removed";
        }
        text
    }

    fn not_root(&self, what: &str) -> crate::text::Message {
        let named = self.session.credentials().map(|user| user.name.clone());
        // On a standby, the user of our certificate may not exist yet.
        let certified = self
            .session
            .certified()
            .filter(|_| self.options.role == Role::PRIMARY);
        match named.or(certified) {
            Some(user) => {
                let grant = Command::etcdctl(self.options.role.side, "user grant-role");
                let (grant, user) = (grant.as_root().names([&user, "root"]), user.in_quotes());
                message!["{what}: user {user} needs role root there: ", grant]
            }
            None => self.no_login(what).into(),
        }
    }

    fn no_login(&self, what: &str) -> String {
        let Role { name, options, .. } = self.options.role;
        match self.session.certified().map(|user| user.in_quotes()) {
            Some(user) => format!(
                "{what}: the {name} has auth enabled and does not let us in by our certificate, as \
                 {user}: start its members with --client-cert-auth and give that user role root, \
                 or set {options}password-file"
            ),
            None => format!(
                "{what}: the {name} has auth enabled, and no user to log in as is configured: set \
                 {options}user and {options}password-file, or {options}cert, to a user with role root"
            ),
        }
    }

    /// The error that names the failed action and the cluster.
    #[must_use]
    pub fn fatal(&self, what: &str, failure: &Failure) -> Fatal {
        let (name, why) = (self.options.role.name, failure.detail());
        Fatal::new(Exit::Failed, message!["cannot {what} the {name}: ", why])
    }
}

async fn sent<Q, A>(to: Connection, path: &'static str, request: Q) -> Result<A, etcd_client::Error>
where
    Q: Message + Send + Sync + 'static,
    A: Message + Default + Send + Sync + 'static,
{
    let answer = to.call(path, request).await;
    answer.map_err(etcd_client::Error::GRpcStatus)
}
