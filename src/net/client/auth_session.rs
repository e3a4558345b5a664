//! Authentication to an etcd cluster: logs in, tracks the token's age, and adds the token to each
//! request. The cluster client builds its connections on this.
//!
//! ```text
//! Session (user, token) --connect--> Connection (etcd-client's client, raw gRPC calls)
//!                       --log in--> a new token, shared by all connections of the session
//! ```
//!
//! `etcd-client` does not expose its token, and cannot send every request that etcd accepts. The
//! token is therefore added in a layer below the library, and the missing requests are sent as raw
//! gRPC calls. A token is valid on every member, so it outlives a connection.
//!
//! # Source
//! etcd `server/auth/simple_token.go`: a simple token expires `--auth-token-ttl` after its last
//! use, separately on each member. `server/auth/jwt.go`: a JWT expires a fixed time after it was
//! issued.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, ConnectOptions};
use etcd_syncer_base::etcd::pb::etcdpb;
use etcd_syncer_base::etcd::secret::{Credentials, Secret};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::client::KnownError;
use crate::client::auth_token::{AUTHENTICATE, Token, TokenState, WithToken};
pub use crate::client::connection::{Connection, RESPONSE_BYTES_MAX};
use crate::client::grpc_channel::{self, GrpcService, Network};
use crate::client::login_queue::LoginQueue;
use crate::client::password_file::PasswordFile;
use crate::tls::Tls;

/// Half of etcd's default token TTL.
const TOKEN_AGE_MAX: Duration = Duration::from_secs(150);

/// How long after a change of users etcd 3.5 may read an outdated record of the requesting user: a
/// few backend batches of 100 ms, with a margin. See `StaleUserTracker`.
const STALE_RECORD_FOR: Duration = Duration::from_secs(2);

/// The credentials and the token for one cluster. Clones share the token.
#[derive(Clone, Debug, Default)]
pub struct AuthSession {
    credentials: Option<Credentials>,
    password_file: Option<PasswordFile>,
    second_user: Option<String>,
    tls: Option<Tls>,
    network: Option<Arc<dyn Network>>,
    token: Token,
    logins: LoginQueue,
    users_changed_at: watch::Sender<Option<Instant>>,
    padded_at: watch::Sender<Option<Instant>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginOutcome {
    /// The login succeeded.
    Done,
    /// Auth is disabled in the cluster, so there is no token.
    AuthIsOff,
}

impl AuthSession {
    pub fn new(credentials: Option<Credentials>) -> Self {
        Self { credentials, ..Self::default() }
    }

    /// Sets the TLS configuration for `https://` endpoints. etcd never requires a token from a
    /// client with a certificate, so if there is a password too, a login is attempted before the
    /// first request.
    #[must_use]
    pub fn with_tls(self, tls: Option<Tls>) -> Self {
        let session = Self { tls, ..self };
        let has_both = session.has_unused_password();
        session.token.lock_state().is_login_advised = has_both;
        session
    }

    /// Sends all requests through `network` instead of TCP.
    #[must_use]
    pub fn with_network(self, network: Arc<dyn Network>) -> Self {
        let network = Some(network);
        Self { network, ..self }
    }

    /// The replacement for TCP, if `with_network` has set one.
    pub fn network(&self) -> Option<&dyn Network> {
        self.network.as_deref()
    }

    /// Sets the file that is read again whenever the cluster rejects the password.
    #[must_use]
    pub fn with_password_file(self, password_file: Option<PasswordFile>) -> Self {
        Self { password_file, ..self }
    }

    /// Sets a user with the same password, which is tried if the cluster rejects the first.
    #[must_use]
    pub fn with_fallback_user(self, name: String) -> Self {
        Self { second_user: Some(name), ..self }
    }

    /// Returns a session for another user, with the same password and TLS configuration. It logs in
    /// before its first request, because etcd would otherwise attribute the request to the client
    /// certificate's user.
    #[must_use]
    pub fn as_user(&self, name: &str) -> Self {
        let credentials =
            self.credentials.clone().map(|ours| Credentials { name: name.to_owned(), ..ours });
        let session = Self::new(credentials)
            .with_password_file(self.password_file.clone())
            .with_tls(self.tls.clone());
        let is_other = self.credentials.as_ref().is_some_and(|user| user.name != name);
        session.token.lock_state().is_refused = is_other && self.certificate_user().is_some();
        Self {
            second_user: self.second_user.clone().filter(|_| !is_other),
            users_changed_at: self.users_changed_at.clone(),
            padded_at: self.padded_at.clone(),
            network: self.network.clone(),
            ..session
        }
    }

    /// Returns a session that never logs in, with the same TLS configuration.
    #[must_use]
    pub fn without_login(&self) -> Self {
        Self { network: self.network.clone(), ..Self::new(None).with_tls(self.tls.clone()) }
    }

    /// Returns a session with this one's TLS configuration, and the user and password of `other`.
    #[must_use]
    pub fn with_login_of(&self, other: &Self) -> Self {
        Self::new(other.credentials.clone())
            .with_password_file(other.password_file.clone())
            .with_tls(self.tls.clone())
    }

    /// The password in use, which follows a rotation.
    pub fn password(&self) -> Option<Secret> {
        let rotated = self.password_file.as_ref().and_then(PasswordFile::accepted);
        rotated.or_else(|| Some(self.credentials.as_ref()?.password.clone()))
    }

    /// True if the password file has become unusable since start-up.
    pub fn is_password_file_unusable(&self) -> bool {
        self.password_file.as_ref().is_some_and(|file| file.read().is_none())
    }

    /// The session that a new process would have, if the password file no longer contains the
    /// password in use. Its logins do not affect this session.
    pub fn with_changed_password(&self) -> Option<Self> {
        let stored = self.password_file.as_ref()?.read();
        let credentials = Credentials {
            name: self.credentials.as_ref()?.name.clone(),
            password: stored.filter(|stored| Some(stored) != self.password().as_ref())?,
        };
        Some(Self {
            second_user: self.second_user.clone(),
            network: self.network.clone(),
            ..Self::new(Some(credentials)).with_tls(self.tls.clone())
        })
    }

    /// The login as it was configured at start-up.
    pub fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    pub fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    /// The client certificate's common name, which etcd uses as the user name.
    pub fn certificate_user(&self) -> Option<String> {
        self.tls.as_ref().and_then(Tls::common_name)
    }

    /// True after a login with a password.
    pub fn has_token(&self) -> bool {
        self.token.lock_state().text.is_some()
    }

    /// The user to whom the cluster attributes requests. A token takes precedence over a
    /// certificate.
    pub fn user(&self) -> Option<String> {
        let logged_in = self.token.lock_state().user.clone();
        logged_in.or_else(|| self.certificate_user())
    }

    /// Returns a connection to `endpoint`, which is established lazily with the first request.
    pub async fn connect(
        &self,
        endpoint: &str,
        leader_required: bool,
        connect_timeout: Duration,
    ) -> Result<Connection, etcd_client::Error> {
        let channel = match &self.network {
            Some(network) => network.connect(endpoint),
            None => grpc_channel::open(endpoint, self.tls.clone(), connect_timeout)?,
        };
        let channel = WithToken { channel, token: self.token.clone() };
        let boxed = GrpcService::new(channel.clone());
        let options = ConnectOptions::new().with_require_leader(leader_required);
        let client = Client::from_channel(etcd_client::Channel::Custom(boxed), Some(options));
        Ok(Connection {
            client: Arc::new(client.await?),
            channel,
            endpoint: endpoint.into(),
            leader_required,
        })
    }

    /// Records that the cluster applied a change of users or roles from this session.
    pub fn note_users_changed(&self) {
        self.users_changed_at.send_replace(Some(Instant::now()));
    }

    /// Records that the cluster applied a write of padding, for any user of this session.
    pub fn note_padded(&self) {
        self.padded_at.send_replace(Some(Instant::now()));
    }

    pub fn padded_at(&self) -> Option<Instant> {
        *self.padded_at.borrow()
    }

    /// True if a denied request may succeed when it is repeated.
    pub fn may_be_denied_wrongly(&self) -> bool {
        let changed_at = *self.users_changed_at.borrow();
        changed_at.is_some_and(|at| at.elapsed() < STALE_RECORD_FOR)
    }

    /// Records that the cluster rejected the token, or required one.
    pub fn note_refused(&self) {
        self.token.lock_state().is_refused = true;
    }

    /// True if the cluster has required a new token since the last login, and there is a user to
    /// log in as.
    pub fn is_refused(&self) -> bool {
        self.token.lock_state().is_refused && self.has_user()
    }

    /// True if a user is configured, by password or by client certificate.
    pub fn has_user(&self) -> bool {
        self.credentials.is_some() || self.certificate_user().is_some()
    }

    /// True if the token was rejected or is about to expire.
    pub fn is_login_due(&self) -> bool {
        let held = self.token.lock_state();
        let is_old = held.text.is_some()
            && held.fresh_at.is_none_or(|fresh_at| fresh_at.elapsed() > TOKEN_AGE_MAX);
        (held.is_refused || is_old) && self.has_user()
    }

    /// True, once, if a login may help although the cluster has not required one. The caller should
    /// send its request even if that login fails, as it does without a quorum.
    pub fn take_login_advice(&self) -> bool {
        std::mem::take(&mut self.token.lock_state().is_login_advised)
    }

    /// True if requests may run as a client certificate's user although a password is configured.
    pub fn has_unused_password(&self) -> bool {
        self.credentials.is_some()
            && self.token.lock_state().text.is_none()
            && self.tls.as_ref().is_some_and(Tls::has_certificate)
    }

    /// Held during an advised login, so that no request is sent as the certificate's user.
    pub async fn lock_login(&self) -> tokio::sync::OwnedMutexGuard<()> {
        let lock = Arc::clone(&self.token.lock_state().login_lock);
        lock.lock_owned().await
    }

    /// True if the cluster has rejected the password since the last login.
    pub fn is_password_rejected(&self) -> bool {
        self.token.lock_state().is_password_rejected
    }

    /// Like `has_unused_password`, because the cluster rejected the password.
    pub fn has_rejected_password(&self) -> bool {
        self.has_unused_password() && self.is_password_rejected()
    }

    /// Returns to the state before the first request.
    pub fn forget_login(&self) {
        self.clear_token();
        let has_both = self.has_unused_password();
        self.token.lock_state().is_login_advised = has_both;
    }

    pub fn clear_token(&self) {
        *self.token.lock_state() = TokenState::default();
    }

    /// Obtains a new token, and keeps the old one on failure. With only a client certificate there
    /// is nothing to send: the certificate authenticates the next request.
    ///
    /// etcd computes a bcrypt hash for each login, even if the client has stopped waiting. Retried
    /// logins could therefore overload a slow member indefinitely. So concurrent callers share a
    /// successful login, which continues for up to `timeout` even if its caller is cancelled.
    pub async fn log_in(
        &self,
        connection: &Connection,
        timeout: Duration,
    ) -> Result<LoginOutcome, Status> {
        let (Some(credentials), Some(password)) = (self.credentials.clone(), self.password())
        else {
            if self.has_user() {
                self.clear_token();
                return Ok(LoginOutcome::Done);
            }
            return Err(Status::unauthenticated("no user is configured"));
        };
        let old_token = self.token.lock_state().text.clone();
        let only_login = self.logins.enter(&connection.endpoint).await;
        if self.token.has_replaced(old_token.as_ref()) {
            return Ok(LoginOutcome::Done);
        }
        let session = self.clone();
        let connection = connection.clone();
        let login = tokio::spawn(async move {
            let _only_login = only_login;
            let request = session.request_token(&connection, &credentials.name, &password);
            tokio::time::timeout(timeout, request).await
        });
        match login.await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(Status::deadline_exceeded(format!("nothing within {timeout:?}"))),
            Err(error) => Err(Status::cancelled(error.to_string())),
        }
    }

    /// Tries the configured user, and then the fallback user.
    async fn request_token(
        &self,
        connection: &Connection,
        configured_user: &str,
        password: &Secret,
    ) -> Result<LoginOutcome, Status> {
        let mut user = configured_user;
        let mut answer = self.authenticate(connection, user, password).await;
        if let Some(second) = &self.second_user
            && answer.as_ref().is_err_and(is_rejected)
        {
            let second_answer = self.authenticate(connection, second, password).await;
            // If both are rejected, the error is about the configured user.
            if !second_answer.as_ref().is_err_and(is_rejected) {
                user = second;
                answer = second_answer;
            }
        }
        let answer = match answer {
            Ok(answer) => answer,
            Err(status) if is_auth_off(&status) => {
                self.clear_token();
                return Ok(LoginOutcome::AuthIsOff);
            }
            Err(status) => {
                self.token.lock_state().is_password_rejected |= is_rejected(&status);
                return Err(status);
            }
        };
        *self.token.lock_state() = TokenState::of(user, &answer.token)?;
        Ok(LoginOutcome::Done)
    }

    /// Tries `password`, and then a changed password in the file.
    async fn authenticate(
        &self,
        connection: &Connection,
        user: &str,
        password: &Secret,
    ) -> Result<etcdpb::AuthenticateResponse, Status> {
        let request = |password: &Secret| etcdpb::AuthenticateRequest {
            name: user.to_owned(),
            password: String::from_utf8_lossy(password.expose()).into_owned(),
            simple_token: String::new(),
        };
        let mut answer = connection.call(AUTHENTICATE, request(password)).await;
        if answer.as_ref().is_err_and(is_rejected)
            && let Some(file) = &self.password_file
            && let Some(changed) = file.read().filter(|stored| stored != password)
        {
            answer = connection.call(AUTHENTICATE, request(&changed)).await;
            if answer.is_ok() {
                file.note_accepted(changed);
            }
        }
        answer
    }
}

/// True for etcd's response to a wrong password or an unknown user.
fn is_rejected(status: &Status) -> bool {
    KnownError::AUTHENTICATION_FAILED.is_in(status.message())
}

fn is_auth_off(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition
        && KnownError::AUTH_NOT_ENABLED.is_in(status.message())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(token: &str) -> AuthSession {
        let credentials = Credentials { name: "n".to_owned(), password: Secret::new("p") };
        let session = AuthSession::new(Some(credentials));
        *session.token.lock_state() = TokenState::of("n", token).unwrap();
        session
    }

    #[tokio::test(start_paused = true)]
    async fn login_is_due_before_the_token_expires() {
        let simple = session("abcdefgh.12");
        let jwt = session("head.body.sign");
        for _ in 0..3 {
            tokio::time::advance(TOKEN_AGE_MAX).await;
            assert!(!simple.is_login_due());
            assert!(simple.token.header().is_some(), "used");
        }
        assert!(jwt.token.header().is_some(), "a JWT does not live longer by that");
        assert!(jwt.is_login_due());
        tokio::time::advance(TOKEN_AGE_MAX * 2).await;
        assert!(simple.is_login_due(), "not used for too long");
        assert!(!simple.is_refused());
    }

    #[test]
    fn rejected_token_triggers_a_login_and_is_never_printed() {
        let session = session("abcdefgh.12");
        assert!(!session.is_login_due());
        session.note_refused();
        assert!(session.is_login_due() && session.is_refused());
        let shown = format!("{session:?} {:?}", session.token.header());
        assert!(!shown.contains("abcdefgh"), "{shown}");
        session.clear_token();
        assert!(!session.is_login_due() && session.token.header().is_none());
        let nobody = AuthSession::new(None);
        nobody.note_refused();
        assert!(!nobody.is_login_due() && !nobody.is_refused());
    }
}
