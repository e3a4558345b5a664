//! A TCP stream with optional TLS, which all clients and servers use. If an outgoing connection
//! fails before the first response, the stream diagnoses the cause and returns it as the error.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use etcd_syncer_base::text::{ToMessage as _, message};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Sleep, sleep};
use tokio_rustls::TlsStream;
use tokio_util::either::Either;

use super::certificate::Certificate;
use super::diagnose::ConnectionInfo;
use super::error::ConnectionError;
use super::protocol_probe::{ALERT, HANDSHAKE};
use super::reload::Tls;
use super::server_url::Target;
use super::verifier::Issuers;

/// The write timeout that etcd members use on peer connections.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Stream {
    inner: Inner,
    beginning: OpeningState,
    refusal: Refusal,
    /// The server's host and port, if the connection is for gRPC.
    grpc_server: Option<String>,
    has_write_timeout: bool,
    write_deadline: Option<Pin<Box<Sleep>>>,
}

/// Why the server rejected a connection, for callers whose library reports only that it was closed.
pub type Refusal = Arc<OnceLock<ConnectionError>>;

type Inner = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// The state of an outgoing connection until the first response, in place of which a rejection may
/// arrive.
enum OpeningState {
    Done,
    Waiting(Box<ConnectionInfo>),
    Diagnosing(Pin<Box<dyn Future<Output = ConnectionError> + Send>>),
}

impl Stream {
    fn new(inner: Inner, beginning: OpeningState, grpc_server: Option<String>) -> Self {
        Self {
            inner,
            beginning,
            refusal: Refusal::default(),
            grpc_server,
            has_write_timeout: false,
            write_deadline: None,
        }
    }

    /// Makes a write fail if it is blocked for too long because the remote end has stopped reading.
    pub(super) fn with_write_timeout(mut self) -> Self {
        self.has_write_timeout = true;
        self
    }

    /// `protocol` is the ALPN protocol.
    pub fn connect<'a>(
        target: &'a Target,
        tls: Option<&'a Tls>,
        protocol: Option<&'a [u8]>,
    ) -> BoxFuture<'a, Result<Self, ConnectionError>> {
        Box::pin(async move {
            let who = target.authority();
            let unreachable = |why: io::Error| ConnectionError::Unreachable {
                who: who.to_owned(),
                why: why.to_message(),
            };
            let addresses = lookup_host((target.host.as_str(), target.port)).await;
            let addresses: Vec<_> = addresses
                .map_err(|why| {
                    ConnectionError::NoConnection(message![
                        "cannot resolve ",
                        target.host,
                        ": {why}"
                    ])
                })?
                .collect();
            let tcp = TcpStream::connect(addresses.as_slice()).await;
            let tcp = tcp.map_err(unreachable)?;
            set_up(&tcp).map_err(unreachable)?;
            let (inner, ends) = match (target.is_tls, tls) {
                (false, _) => {
                    let ends = ConnectionInfo::new(who, None, None, &tcp);
                    (Either::Left(tcp), ends)
                }
                (true, Some(tls)) => {
                    let (stream, ends) = tls.connect(tcp, &target.host, who, protocol).await?;
                    (Either::Right(Box::new(stream)), ends)
                }
                (true, None) => {
                    return Err(ConnectionError::Rejected(message![
                        "{who} uses TLS, but TLS is not configured for this connection",
                        hint = "set the TLS options (see --help)"
                    ]));
                }
            };
            let beginning = OpeningState::Waiting(Box::new(ends));
            let grpc_server = (protocol == Some(b"h2")).then(|| who.to_owned());
            Ok(Self::new(inner, beginning, grpc_server))
        })
    }

    pub fn refusal(&self) -> Refusal {
        Arc::clone(&self.refusal)
    }

    /// The verified certificate of the other end.
    pub(super) fn peer_certificate(&self) -> Option<Certificate> {
        let Either::Right(tls) = &self.inner else {
            return None;
        };
        Certificate::read(tls.get_ref().1.peer_certificates()?.first()?)
    }

    /// Known until the first response. `None` if the server has asked for no certificate.
    pub(super) fn accepted_issuers(&self) -> Option<Issuers> {
        match &self.beginning {
            OpeningState::Waiting(ends) => ends.accepted_issuers.clone(),
            OpeningState::Done | OpeningState::Diagnosing(_) => None,
        }
    }

    /// None if the client closed the connection without sending anything.
    pub async fn accept(
        tcp: TcpStream,
        who: &str,
        tls: Option<&Tls>,
    ) -> Result<Option<Self>, ConnectionError> {
        let broken = |why| ConnectionError::other(who, &why);
        set_up(&tcp).map_err(broken)?;
        let mut first = [0];
        if tcp.peek(&mut first).await.map_err(broken)? == 0 {
            return Ok(None);
        }
        let inner = match tls {
            Some(tls) => Either::Right(Box::new(tls.accept(tcp, who).await?)),
            None if first == [HANDSHAKE] => {
                return Err(ConnectionError::Rejected(message![
                    "{who} uses TLS, but this port uses plain HTTP",
                    hint = "use http:// in the URL of this port"
                ]));
            }
            None => Either::Left(tcp),
        };
        Ok(Some(Self::new(inner, OpeningState::Done, None)))
    }
}

/// The value of `TCP_USER_TIMEOUT`. The system default is about 15 minutes, which is too long when
/// a firewall has dropped a connection's state and silently discards its packets.
const UNACKNOWLEDGED_MAX_MS: u32 = 20_000;

fn set_up(tcp: &TcpStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::net::sockopt::set_tcp_user_timeout(tcp, UNACKNOWLEDGED_MAX_MS)?;
    tcp.set_nodelay(true)
}

impl Stream {
    fn poll_output<T>(
        &mut self,
        cx: &mut Context<'_>,
        output: impl FnOnce(Pin<&mut Inner>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.is_diagnosing() {
            return self.poll_diagnosis(cx);
        }
        let outcome = match output(Pin::new(&mut self.inner), cx) {
            Poll::Ready(Err(error)) => self.fail(cx, Some(error)),
            outcome @ (Poll::Ready(Ok(_)) | Poll::Pending) => outcome,
        };
        self.limit_wait(cx, outcome)
    }

    fn limit_wait<T>(
        &mut self,
        cx: &mut Context<'_>,
        outcome: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if outcome.is_ready() || !self.has_write_timeout {
            self.write_deadline = None;
            return outcome;
        }
        let start = || Box::pin(sleep(WRITE_TIMEOUT));
        let deadline = self.write_deadline.get_or_insert_with(start);
        ready!(deadline.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    /// Returns an error, or an unexpected end of the stream if `error` is None. Before the first
    /// response, diagnoses the cause first.
    fn fail<T>(&mut self, cx: &mut Context<'_>, error: Option<io::Error>) -> Poll<io::Result<T>> {
        match std::mem::replace(&mut self.beginning, OpeningState::Done) {
            OpeningState::Waiting(ends) => {
                let is_grpc = self.grpc_server.is_some();
                self.beginning =
                    OpeningState::Diagnosing(Box::pin(ends.explain_close(error, is_grpc)));
                self.poll_diagnosis(cx)
            }
            OpeningState::Done | OpeningState::Diagnosing(_) => {
                let error = error.unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into());
                Poll::Ready(Err(error))
            }
        }
    }

    fn poll_diagnosis<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        let OpeningState::Diagnosing(asking) = &mut self.beginning else {
            return Poll::Ready(Err(io::ErrorKind::ConnectionRefused.into()));
        };
        let error = ready!(asking.as_mut().poll(cx));
        self.beginning = OpeningState::Done;
        // The first reason wins.
        let _ = self.refusal.set(error.clone());
        Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionRefused, error)))
    }

    fn is_diagnosing(&self) -> bool {
        matches!(self.beginning, OpeningState::Diagnosing(_))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.is_diagnosing() {
            return this.poll_diagnosis(cx);
        }
        let before = buf.filled().len();
        if matches!(this.beginning, OpeningState::Done) || buf.remaining() == 0 {
            return Pin::new(&mut this.inner).poll_read(cx, buf);
        }
        let read = ready!(Pin::new(&mut this.inner).poll_read(cx, buf));
        let first = buf.filled().get(before).copied();
        if first == Some(b'H')
            && let Some(who) = this.grpc_server.take()
        {
            // An HTTP/1 response to a gRPC client indicates a peer port.
            let _known = this.refusal.set(ConnectionError::peer_port(&who));
        }
        let is_alert = first == Some(ALERT) && matches!(this.inner, Either::Left(_));
        if first.is_some() && !is_alert {
            this.beginning = OpeningState::Done;
            return Poll::Ready(read);
        }
        buf.set_filled(before);
        this.fail(cx, read.err())
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().poll_output(cx, |inner, cx| inner.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_output(cx, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let shut = Pin::new(&mut this.inner).poll_shutdown(cx);
        this.limit_wait(cx, shut)
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Stream").field(&self.inner).finish()
    }
}
