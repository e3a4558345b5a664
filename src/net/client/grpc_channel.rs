//! A gRPC channel to one endpoint, with or without TLS. It uses etcd-syncer's own TLS streams in
//! place of tonic's, and reports their diagnosis when a connection fails.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use etcd_syncer_base::text::message;
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tonic::ConnectError;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{Service, StdError};
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;
use tower::util::BoxCloneSyncService;

use crate::tls::{ConnectionError, Refusal, Stream, Target, Tls};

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

#[derive(Clone, Copy, Debug)]
pub struct ChannelTimeouts {
    pub connect: Duration,
    /// Both the interval and the timeout of keep-alive pings; None disables them.
    pub ping: Option<Duration>,
}

/// A channel that connects with the first request, and reconnects as needed.
#[derive(Clone)]
pub(super) struct EndpointChannel {
    channel: Channel,
    latest: LastRejection,
}

/// Why the server rejected the most recent connection. tonic reports only that it was closed.
#[derive(Clone, Default)]
struct LastRejection(Arc<Mutex<Refusal>>);

impl EndpointChannel {
    pub(super) fn new(
        endpoint: &str,
        tls: Option<Tls>,
        timeouts: ChannelTimeouts,
    ) -> Result<Self, etcd_client::Error> {
        let target = Target::parse(endpoint);
        let target = target.map_err(|why| etcd_client::Error::InvalidArgs(why.to_string()))?;
        let mut endpoint = Endpoint::from_shared(endpoint.to_owned())?;
        if let Some(ping) = timeouts.ping {
            endpoint = endpoint
                .http2_keep_alive_interval(ping)
                .keep_alive_timeout(ping)
                // etcd closes a connection that sends pings while it has no active request.
                .keep_alive_while_idle(false);
        }
        let latest = LastRejection::default();
        let connections = latest.clone();
        let connect = service_fn(move |_| {
            let target = target.clone();
            let tls = tls.clone();
            let latest = connections.clone();
            async move {
                let connecting = Stream::connect(&target, tls.as_ref(), Some(b"h2"));
                let connected = timeout(timeouts.connect, connecting).await;
                let stream = connected.unwrap_or_else(|_| {
                    let (who, limit) = (target.authority(), timeouts.connect);
                    Err(ConnectionError::NoConnection(message![
                        "cannot connect to {who}: timed out after {limit:?}"
                    ]))
                });
                // An earlier rejection must not explain the failure of this attempt.
                let refusal = stream.as_ref().map(Stream::refusal).unwrap_or_default();
                *latest.0.lock().unwrap_or_else(PoisonError::into_inner) = refusal;
                let stream = stream.map_err(|error| ConnectError(error.into()))?;
                Ok::<_, ConnectError>(TokioIo::new(stream))
            }
        });
        let channel = Channel::new(connect, endpoint);
        Ok(Self { channel, latest })
    }
}

impl LastRejection {
    fn explain(&self, error: tonic::transport::Error) -> StdError {
        let refusal = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match refusal.get() {
            Some(why) => ConnectError(why.clone().into()).into(),
            None => error.into(),
        }
    }
}

impl Service<Request<Body>> for EndpointChannel {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, StdError>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        let ready = Service::poll_ready(&mut self.channel, cx);
        ready.map_err(|error| self.latest.explain(error))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let answer = self.channel.call(request);
        let latest = self.latest.clone();
        Box::pin(async move { answer.await.map_err(|error| latest.explain(error)) })
    }
}
