//! An auth token with its age, and the channel that adds it to each request.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::codegen::{Service, StdError};

use super::grpc_channel::GrpcService;

pub(super) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// A request that is cancelled after this long may have been blocked by its token. etcd waits until
/// it has applied the raft index in a simple token, and a restored cluster may not reach that index
/// for a long time.
const TOKEN_SUSPECT_AFTER: Duration = Duration::from_millis(1_500);
/// Limits logins for a suspect token: an unresponsive member has the same symptom, and each login
/// costs the cluster a bcrypt hash.
const SUSPECT_LOGIN_EVERY: Duration = Duration::from_secs(10);

#[derive(Clone, Default)]
pub(super) struct Token(Arc<Mutex<TokenState>>);

#[derive(Default)]
pub(super) struct TokenState {
    pub(super) text: Option<HeaderValue>,
    /// The user for whom the token was issued.
    pub(super) user: Option<String>,
    is_renewed_by_use: bool,
    pub(super) fresh_at: Option<Instant>,
    pub(super) is_refused: bool,
    pub(super) is_login_advised: bool,
    pub(super) is_password_rejected: bool,
    pub(super) login_lock: Arc<tokio::sync::Mutex<()>>,
    /// When the token was obtained, or last suspected of blocking a request.
    trusted_since: Option<Instant>,
}

impl TokenState {
    pub(super) fn of(user: &str, token: &str) -> Result<Self, Status> {
        let mut text = HeaderValue::from_str(token)
            .map_err(|_| Status::internal("the auth token is not a valid header value"))?;
        text.set_sensitive(true);
        Ok(Self {
            text: Some(text),
            user: Some(user.to_owned()),
            // A JWT has two dots. A simple token is a word, a dot and a number, and each use renews
            // it.
            is_renewed_by_use: token.matches('.').count() < 2,
            fresh_at: Some(Instant::now()),
            trusted_since: Some(Instant::now()),
            ..Self::default()
        })
    }
}

impl Token {
    /// A token that no login has issued.
    pub(super) fn fixed(text: &'static str) -> Self {
        let token = Self::default();
        token.lock_state().text = Some(HeaderValue::from_static(text));
        token
    }

    pub(super) fn lock_state(&self) -> MutexGuard<'_, TokenState> {
        self.0.lock()
    }

    /// True if there is a token other than `old`, which the cluster has not rejected.
    pub(super) fn has_replaced(&self, old: Option<&HeaderValue>) -> bool {
        let held = self.lock_state();
        held.text.is_some() && held.text.as_ref() != old && !held.is_refused
    }

    /// Returns the header for a request that is sent now, and records that this renews a simple
    /// token.
    pub(super) fn header(&self) -> Option<HeaderValue> {
        let mut held = self.lock_state();
        if held.is_renewed_by_use && held.text.is_some() {
            held.fresh_at = Some(Instant::now());
        }
        held.text.clone()
    }
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("[token]")
    }
}

/// A channel that adds the token to every request except a login.
#[derive(Clone)]
pub(super) struct WithToken {
    pub(super) channel: GrpcService,
    pub(super) token: Token,
}

impl Service<Request<Body>> for WithToken {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = <GrpcService as Service<Request<Body>>>::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Service::poll_ready(&mut self.channel, cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let is_login = request.uri().path() == AUTHENTICATE;
        let Some(token) = (!is_login).then(|| self.token.header()).flatten() else {
            return self.channel.call(request);
        };
        request.headers_mut().insert("token", token);
        let mut pending = InFlightRequest { token: self.token.clone(), sent: Some(Instant::now()) };
        let response = self.channel.call(request);
        Box::pin(async move {
            let response = response.await;
            pending.settle();
            response
        })
    }
}

/// Tracks a request that carries a token. If the request is cancelled after a long wait, the token
/// may have blocked it, so a new login is advised.
struct InFlightRequest {
    token: Token,
    sent: Option<Instant>,
}

impl InFlightRequest {
    fn settle(&mut self) {
        self.sent = None;
    }
}

impl Drop for InFlightRequest {
    fn drop(&mut self) {
        if self.sent.is_none_or(|sent| sent.elapsed() < TOKEN_SUSPECT_AFTER) {
            return;
        }
        let mut held = self.token.lock_state();
        if held.trusted_since.is_some_and(|since| since.elapsed() > SUSPECT_LOGIN_EVERY) {
            (held.is_login_advised, held.trusted_since) = (true, Some(Instant::now()));
        }
    }
}
