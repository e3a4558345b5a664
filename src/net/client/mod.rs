//! The etcd v3 client that replication and all commands use, for the primary and the standby. This
//! file handles endpoints, login, timeouts and retries. The other files add requests to `Cluster`
//! by topic (keys, leases, users, maintenance, snapshots, watches, versions), classify errors and
//! query single members.
//!
//! ```text
//! call              one attempt at the current endpoint, with a timeout and a login if required
//! call_with_retry   repeats `call` at one endpoint after another, until the retry deadline
//! ```
//!
//! The client uses one endpoint at a time, because a writer that must keep its order gains nothing
//! from load balancing. Only idempotent requests may go through `call_with_retry`. A request that
//! is rejected for a missing or stale token was not applied, so with credentials it is sent again
//! after a login.
//!
//! Requests return a `BoxFuture`. Otherwise the future of every caller would contain tonic's, and
//! the compiler would check and generate that code again for each of them.
//!
//! No request of this client can crash a member of any version. `AuthStatus` could: members of 3.5
//! and later propose it to the raft log, and members of 3.4.0 to 3.4.30 crash when they apply it.
//! [`Cluster::auth_status`] therefore sends it only if all members run 3.5 or later.

mod admission;
mod auth_errors;
mod auth_reads;
pub mod auth_session;
mod auth_token;
mod cluster_version;
mod connection;
mod failure;
pub mod grpc_channel;
mod grpc_codec;
mod known_error;
mod kv;
mod lease_renewal;
mod leases;
mod login_queue;
mod maintenance;
mod member_status;
mod member_survey;
pub mod password_file;
mod peer_urls;
mod per_member;
mod responder;
mod retry;
mod snapshot_download;
mod watch;

use std::future::Future;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _};
use parking_lot::Mutex;
use tokio::time::Instant;

pub use crate::client::auth_session::RESPONSE_BYTES_MAX;
pub use auth_errors::is_access_error;
pub use failure::Failure;
pub use known_error::{KnownError, exceeded_message_limit};
pub use kv::{ClusterHeader, StoredValue, over};
pub use lease_renewal::NO_LEASE;
pub use leases::{GrantedLease, RemainingTtl};
pub use member_status::{MemberStatus, parse_alarm};
pub use member_survey::{AtEndpoint, FromMember, MemberSurvey, Question, member_names};
pub use peer_urls::PeerUrls;
pub use per_member::{MemberClients, StatusReading, StatusSample};
pub use responder::{ForeignToken, Responder};
pub use retry::{RetryTimer, log_if_slow};
pub use snapshot_download::{SnapshotError, Stalled};
pub use watch::{Watch, WatchMessage, to_stored_key_value};

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, Side, ToMessage};

use crate::client::auth_session::{AuthSession, Connection, LoginOutcome};

/// A login continues this long even for a client with a shorter timeout, whose retry then has a
/// token.
const LOGIN_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// Starts one attempt at a request.
type Request<'a, T> =
    dyn Fn(Connection) -> BoxFuture<'a, Result<T, etcd_client::Error>> + Sync + 'a;

/// Whether a cluster is the primary or the standby, for error messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Role {
    /// The cluster's name in messages.
    pub name: &'static str,
    /// The prefix of the cluster's command-line options.
    pub options: &'static str,
    side: Side,
}

impl Role {
    pub const PRIMARY: Self = Self { name: "primary", options: "--primary-", side: Side::Primary };
    pub const STANDBY: Self = Self { name: "standby", options: "--standby-", side: Side::Standby };

    /// Changes the name used in messages, and keeps the option prefix.
    #[must_use]
    pub const fn with_name(self, name: &'static str) -> Self {
        Self { name, ..self }
    }
}

/// Endpoints and timeouts of a cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    pub role: Role,
    /// Client URLs, used one at a time.
    pub endpoints: Vec<String>,
    /// Timeout of a single attempt.
    pub timeout: Duration,
    /// How long an idempotent request is retried while the cluster does not respond.
    pub retry_timeout: Duration,
    /// Sets gRPC's `hasleader` metadata, so that a member without a leader rejects requests at
    /// once.
    pub needs_leader: bool,
}

/// A client for one etcd cluster. Connects lazily, with the first request.
pub struct Cluster {
    options: ClusterOptions,
    session: AuthSession,
    endpoint_state: Mutex<EndpointState>,
}

/// The current endpoint and its connection.
#[derive(Default)]
struct EndpointState {
    endpoint: usize,
    connection: Option<Connection>,
    /// When the cluster was first seen without an agreed cluster version.
    no_version_since: Option<Instant>,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Cluster {
    /// A login by this client is shared with all clones of `session`.
    pub fn new(options: ClusterOptions, session: AuthSession) -> Self {
        Self { options, session, endpoint_state: Mutex::default() }
    }

    /// Returns a client for a single endpoint, which does not require the member to have a leader.
    #[must_use]
    pub fn member(&self, endpoint: &str) -> Self {
        let options = ClusterOptions {
            endpoints: vec![endpoint.to_owned()],
            needs_leader: false,
            ..self.options.clone()
        };
        Self::new(options, self.session.clone())
    }

    /// Returns a client with the same login and a separate connection, for a task whose requests
    /// must not delay this client's.
    #[must_use]
    pub fn another_connection(&self) -> Self {
        self.with_session(self.session.clone())
    }

    /// Returns a client that logs in as another user, with the same password.
    #[must_use]
    pub fn as_user(&self, name: &str) -> Self {
        self.with_session(self.session.as_user(name))
    }

    /// Returns a client with another login, which starts at the current endpoint.
    #[must_use]
    pub fn with_session(&self, session: AuthSession) -> Self {
        let endpoint = self.endpoint_state.lock().endpoint;
        let state = EndpointState { endpoint, ..EndpointState::default() };
        Self { options: self.options.clone(), session, endpoint_state: Mutex::new(state) }
    }

    pub fn role(&self) -> Role {
        self.options.role
    }

    pub fn session(&self) -> &AuthSession {
        &self.session
    }

    pub fn endpoints(&self) -> &[String] {
        &self.options.endpoints
    }

    /// The current endpoint.
    pub fn endpoint(&self) -> &str {
        let endpoints = &self.options.endpoints;
        endpoints.get(self.endpoint_state.lock().endpoint).map_or("no endpoint", String::as_str)
    }

    /// Drops the connection and switches to the next endpoint.
    pub fn switch_endpoint(&self) {
        let at = self.endpoint_state.lock().endpoint;
        self.switch_from(at);
    }

    /// Switches away from `endpoint`, unless a concurrent request has already done so.
    fn switch_from(&self, endpoint: usize) {
        let mut state = self.endpoint_state.lock();
        if state.endpoint == endpoint {
            state.connection = None;
            state.endpoint = (endpoint + 1) % self.options.endpoints.len().max(1);
        }
    }

    /// Switches to `endpoint`, if it is among the configured ones.
    fn switch_to(&self, endpoint: &str) {
        let endpoints = &self.options.endpoints;
        if let Some(at) = endpoints.iter().position(|configured| configured == endpoint) {
            let mut state = self.endpoint_state.lock();
            if state.endpoint != at {
                state.endpoint = at;
                state.connection = None;
            }
        }
    }

    /// Sends a request to the current endpoint. Repeats it once, after a login, if the cluster
    /// rejects it for a missing or stale token.
    ///
    /// # Errors
    /// [`Failure`] indicates whether the request may have been applied.
    pub fn call<'a, T: Send + 'a, F>(
        &'a self,
        request: impl Fn(Connection) -> F + Send + Sync + 'a,
    ) -> BoxFuture<'a, Result<T, Failure>>
    where
        F: Future<Output = Result<T, etcd_client::Error>> + Send + 'a,
    {
        let request = move |to| request(to).boxed();
        Box::pin(async move { self.call_dyn(&request).await })
    }

    /// Sends an idempotent request, and retries it at one endpoint after another until the retry
    /// deadline.
    pub fn call_with_retry<'a, T: Send + 'a, F>(
        &'a self,
        request: impl Fn(Connection) -> F + Send + Sync + 'a,
    ) -> BoxFuture<'a, Result<T, Failure>>
    where
        F: Future<Output = Result<T, etcd_client::Error>> + Send + 'a,
    {
        let request = move |to| request(to).boxed();
        Box::pin(async move { self.retry_dyn(&request).await })
    }

    async fn call_dyn<T>(&self, request: &Request<'_, T>) -> Result<T, Failure> {
        let connection = self.connection().await?;
        let first = self.attempt(request(connection.clone())).await;
        let Err(failure) = &first else {
            return first;
        };
        if self.session.is_refused() {
            self.log_in(&connection).await?;
        } else if !(failure.is_access_denied()
            && self.session.has_unused_password()
            && self.log_in(&connection).await == Ok(LoginOutcome::Done))
        {
            return first;
        }
        self.attempt(request(connection)).await
    }

    async fn retry_dyn<T>(&self, request: &Request<'_, T>) -> Result<T, Failure> {
        let mut wait = RetryTimer::new(self.options.retry_timeout);
        loop {
            let endpoint = self.endpoint_state.lock().endpoint;
            let failure = match self.call_dyn(request).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            let what = format!("the {} to respond", self.options.role.name);
            if !failure.is_retryable() || !wait.wait_for_retry(&what, &failure).await {
                return Err(failure);
            }
            self.switch_from(endpoint);
        }
    }

    /// Sends a raw protobuf message to a gRPC path such as `/etcdserverpb.Auth/UserAdd`, without
    /// retries.
    pub async fn send<Q, A>(&self, path: &'static str, request: &Q) -> Result<A, Failure>
    where
        Q: prost::Message + Clone + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        self.call(|to| async move { Ok(to.call(path, request.clone()).await?) }).await
    }

    /// Like `send`, with retries. The request must be idempotent.
    pub(crate) async fn send_with_retry<Q, A>(
        &self,
        path: &'static str,
        request: &Q,
    ) -> Result<A, Failure>
    where
        Q: prost::Message + Clone + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        self.call_with_retry(|to| async move { Ok(to.call(path, request.clone()).await?) }).await
    }

    /// Awaits one request under the timeout and classifies its error, without login or retry. For
    /// callers that send many requests over one connection.
    pub async fn attempt<T>(
        &self,
        request: impl Future<Output = Result<T, etcd_client::Error>>,
    ) -> Result<T, Failure> {
        let response = self.with_timeout(request).await?;
        response.map_err(|error| self.classify(&error))
    }

    /// Converts a request's error, and records it if the cluster requires a login.
    fn classify(&self, error: &etcd_client::Error) -> Failure {
        let etcd_client::Error::GRpcStatus(status) = error else {
            return Failure::of(error).with_endpoint(self.endpoint());
        };
        if known_error::requires_login(status.message()) {
            self.session.note_refused();
            // If users or roles changed while the request was queued, a retry will succeed.
            if self.session.credentials().is_none()
                && !KnownError::OLD_AUTH_REVISION.is_in(status.message())
            {
                return Failure::Refused(self.missing_login_message(status.message()));
            }
        }
        if let Some(why) = self.explain_by_rejected_password(status.message()) {
            return Failure::Refused(why);
        }
        if KnownError::PERMISSION_DENIED.is_in(status.message()) {
            if self.session.may_be_denied_wrongly() {
                let what = "a request was denied immediately after a change of users";
                return Failure::NotApplied(what.into());
            }
            return Failure::Refused(self.denied_message(status.message()));
        }
        Failure::of(error).with_endpoint(self.endpoint())
    }

    /// Returns a connection to the current endpoint. Logs in first if the token was rejected or is
    /// about to expire.
    pub async fn connection(&self) -> Result<Connection, Failure> {
        let connection = self.connection_without_login().await?;
        if self.session.is_login_due() {
            self.log_in(&connection).await?;
            return Ok(connection);
        }
        let _first_login = if self.session.has_unused_password() {
            Some(self.session.lock_login().await)
        } else {
            None
        };
        if self.session.take_login_advice()
            && let Err(failure) = self.log_in(&connection).await
        {
            // Send the request anyway, with the old token or as the client certificate's user.
            match self.rejected_password_warning() {
                Some(warning) => tracing::warn!(event = "primary-password-rejected", "{warning}"),
                None => tracing::debug!(%failure, "cannot log in"),
            }
        }
        Ok(connection)
    }

    /// Like `connection`, but never logs in. A member without a quorum cannot serve a login.
    pub async fn connection_without_login(&self) -> Result<Connection, Failure> {
        let cached = self.endpoint_state.lock().connection.clone();
        if let Some(connection) = cached {
            return Ok(connection);
        }
        let connection = self.connect().await?;
        self.endpoint_state.lock().connection = Some(connection.clone());
        Ok(connection)
    }

    fn connect(&self) -> BoxFuture<'_, Result<Connection, Failure>> {
        Box::pin(async move {
            let endpoint = self.endpoint();
            let ClusterOptions { needs_leader, timeout, .. } = self.options;
            let connected = self.session.connect(endpoint, needs_leader, timeout).await;
            connected.map_err(|error| {
                Failure::NotApplied(self.annotate_with_endpoint(&error.to_string()))
            })
        })
    }

    /// Obtains a new token.
    pub fn log_in<'a>(
        &'a self,
        connection: &'a Connection,
    ) -> BoxFuture<'a, Result<LoginOutcome, Failure>> {
        Box::pin(async move {
            let log_in = async {
                let timeout = self.options.timeout.max(LOGIN_TIMEOUT_MIN);
                let login = self.session.log_in(connection, timeout).await;
                login.map_err(etcd_client::Error::GRpcStatus)
            };
            match self.with_timeout(log_in).await? {
                Ok(login) => Ok(login),
                Err(error) => Err(match Failure::of(&error) {
                    // Only the login's outcome is unknown: the caller's request was not sent.
                    Failure::Unknown(what) | Failure::NotApplied(what) => {
                        Failure::NotApplied(self.annotate_with_endpoint(&what))
                    }
                    Failure::Refused(what) => Failure::Refused(self.login_rejected_message(&what)),
                    same @ (Failure::ConnectionRejected(_)
                    | Failure::NoSpace(_)
                    | Failure::TooLarge(_)
                    | Failure::TooManyOps(_)
                    | Failure::Diverged(_)
                    | Failure::LeaseNotFound(_)
                    | Failure::AlreadyDone(_)) => same,
                }),
            }
        })
    }

    /// Applies the request timeout.
    async fn with_timeout<T>(&self, request: impl Future<Output = T>) -> Result<T, Failure> {
        let response = tokio::time::timeout(self.options.timeout, request).await;
        response.map_err(|_| self.timeout_failure())
    }

    fn timeout_failure(&self) -> Failure {
        let timeout = self.options.timeout;
        Failure::Unknown(self.annotate_with_endpoint(&format!("nothing within {timeout:?}")))
    }

    fn annotate_with_endpoint(&self, what: &impl ToMessage) -> Message {
        what.to_message().with_detail(&format!(" from {}", self.endpoint()))
    }

    /// Builds the error "cannot `what` the primary" (or standby), with the reason for the failure.
    pub fn fatal(&self, what: &str, failure: &Failure) -> Fatal {
        let name = self.options.role.name;
        let why = failure.detail();
        fatal![Cause::Failed, "cannot {what} the {name}: ", why]
    }
}
