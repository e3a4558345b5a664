//! A gRPC channel to one endpoint, with or without TLS. It uses etcd-syncer's own TLS streams in
//! place of tonic's, and reports their diagnosis when a connection fails.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::text::message;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::ConnectError;
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic::codegen::http::{Request, Response};
use tonic::transport::{Channel, Endpoint};
use tower::util::BoxCloneSyncService;
use tower::{ServiceExt as _, service_fn};

use crate::tls::{ConnectionError, Refusal, Stream, Target, Tls};

/// Both the interval and the timeout of keep-alive pings. Must exceed etcd's
/// `--grpc-keepalive-min-time` (5 s): etcd closes connections that ping more often.
const PING_EVERY: Duration = Duration::from_secs(6);

/// Carries gRPC requests to one endpoint.
pub type GrpcService = BoxCloneSyncService<Request<Body>, Response<Body>, StdError>;

/// A replacement for TCP connections. Through it, the simulation runs the real commands and
/// instances against clusters in memory.
pub trait Network: std::fmt::Debug + Send + Sync {
    fn connect(&self, endpoint: &str) -> GrpcService;

    /// The text at `/metrics` of an endpoint, if the network carries it.
    fn metrics(&self, _endpoint: &str) -> Option<String> {
        None
    }
}

/// Returns a channel that connects with the first request, and reconnects as needed.
pub(super) fn open(
    endpoint: &str,
    tls: Option<Tls>,
    connect_timeout: Duration,
) -> Result<GrpcService, etcd_client::Error> {
    let target = Target::parse(endpoint);
    let target = target.map_err(|why| etcd_client::Error::InvalidArgs(why.to_string()))?;
    let endpoint = Endpoint::from_shared(endpoint.to_owned())?
        .http2_keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_EVERY)
        // etcd closes a connection that sends pings while it has no active request.
        .keep_alive_while_idle(false);
    // Why the server rejected the most recent connection. tonic reports only that it was closed.
    let latest: Arc<Mutex<Refusal>> = Arc::default();
    let connections = Arc::clone(&latest);
    let connect = service_fn(move |_| {
        let target = target.clone();
        let tls = tls.clone();
        let latest = Arc::clone(&connections);
        async move {
            let connecting = Stream::connect(&target, tls.as_ref(), Some(b"h2"));
            let connected = timeout(connect_timeout, connecting).await;
            let stream = connected.unwrap_or_else(|_| {
                let who = target.authority();
                Err(ConnectionError::NoConnection(message![
                    "cannot connect to {who}: timed out after {connect_timeout:?}"
                ]))
            });
            // An earlier rejection must not explain the failure of this attempt.
            *latest.lock() = stream.as_ref().map(Stream::refusal).unwrap_or_default();
            let stream = stream.map_err(|error| ConnectError(error.into()))?;
            Ok::<_, ConnectError>(TokioIo::new(stream))
        }
    });
    let explain = move |error: tonic::transport::Error| match latest.lock().get() {
        Some(why) => StdError::from(ConnectError(why.clone().into())),
        None => StdError::from(error),
    };
    Ok(GrpcService::new(Channel::new(connect, endpoint).map_err(explain)))
}
