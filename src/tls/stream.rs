//! A connection with or without TLS that diagnoses a failure before the first response. IO.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::TlsStream;

use super::ends::Ends;
use super::error::Error;
use super::probe::{ALERT, HANDSHAKE};
use super::store::Tls;
use super::target::Target;

/// A connection of either direction.
#[derive(Debug)]
pub struct Stream {
    inner: Inner,
    beginning: Beginning,
    refusal: Refusal,
    /// The server, if it is to speak gRPC.
    grpc_server: Option<String>,
}

/// Why the server refused a connection, for callers whose library only reports it as closed.
pub type Refusal = Arc<OnceLock<String>>;

#[derive(Debug)]
enum Inner {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// The start of an outgoing connection. A refusal arrives in place of the first response.
enum Beginning {
    Over,
    Waiting(Box<Ends>),
    Asking(Pin<Box<dyn Future<Output = Error> + Send>>),
}

impl Stream {
    /// `protocol` is for ALPN.
    pub async fn connect(
        target: &Target,
        tls: Option<&Tls>,
        protocol: Option<&[u8]>,
    ) -> Result<Self, Error> {
        let who = target.authority();
        let unreachable = |why| {
            let who = who.to_owned();
            Error::Unreachable { who, why }
        };
        let addresses = lookup_host((target.host.as_str(), target.port)).await;
        let addresses: Vec<_> = addresses
            .map_err(|why| Error::Unresolved {
                host: target.host.clone(),
                why,
            })?
            .collect();
        let tcp = TcpStream::connect(addresses.as_slice()).await;
        let tcp = tcp.map_err(unreachable)?;
        set_up(&tcp).map_err(unreachable)?;
        let (inner, ends) = match (target.is_tls, tls) {
            (false, _) => {
                let ends = Ends::new(who, None, None, &tcp);
                (Inner::Plain(tcp), ends)
            }
            (true, Some(tls)) => {
                let (stream, ends) = tls.connect(tcp, &target.host, who, protocol).await?;
                (Inner::Tls(Box::new(stream)), ends)
            }
            (true, None) => return Err(Error::NotSetUp(who.to_owned())),
        };
        Ok(Self {
            inner,
            beginning: Beginning::Waiting(Box::new(ends)),
            refusal: Refusal::default(),
            grpc_server: (protocol == Some(b"h2")).then(|| who.to_owned()),
        })
    }

    #[must_use]
    pub fn refusal(&self) -> Refusal {
        Arc::clone(&self.refusal)
    }

    /// None if the client closed the connection without sending anything.
    pub async fn accept(
        tcp: TcpStream,
        who: &str,
        tls: Option<&Tls>,
    ) -> Result<Option<Self>, Error> {
        let broken = |why| {
            let who = who.to_owned();
            Error::Other { who, why }
        };
        set_up(&tcp).map_err(broken)?;
        let mut first = [0];
        if tcp.peek(&mut first).await.map_err(broken)? == 0 {
            return Ok(None);
        }
        let inner = match tls {
            Some(tls) => Inner::Tls(Box::new(tls.accept(tcp, who).await?)),
            None if first == [HANDSHAKE] => {
                let who = who.to_owned();
                return Err(Error::TlsClient { who });
            }
            None => Inner::Plain(tcp),
        };
        Ok(Some(Self {
            inner,
            beginning: Beginning::Over,
            refusal: Refusal::default(),
            grpc_server: None,
        }))
    }
}

/// `TCP_USER_TIMEOUT`. The system default is about 15 minutes, and a firewall that has forgotten a
/// connection drops its packets silently.
const UNACKNOWLEDGED_MAX_MS: u32 = 20_000;

fn set_up(tcp: &TcpStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::net::sockopt::set_tcp_user_timeout(tcp, UNACKNOWLEDGED_MAX_MS)?;
    tcp.set_nodelay(true)
}

impl Inner {
    fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(tcp) => Pin::new(tcp).poll_read(cx, buf),
            Self::Tls(tls) => Pin::new(tls).poll_read(cx, buf),
        }
    }
}

impl Stream {
    /// Passes on what came of a read or a write; if that was the first sign that the server does
    /// not take the connection, only when it is known why.
    fn judge<T>(
        &mut self,
        cx: &mut Context<'_>,
        outcome: Poll<Result<T, Option<io::Error>>>,
    ) -> Poll<io::Result<T>> {
        let error = match ready!(outcome) {
            Ok(done) => return Poll::Ready(Ok(done)),
            Err(error) => error,
        };
        match std::mem::replace(&mut self.beginning, Beginning::Over) {
            Beginning::Waiting(ends) => {
                let is_grpc = self.grpc_server.is_some();
                self.beginning = Beginning::Asking(Box::pin(ends.closed(error, is_grpc)));
                self.poll_asking(cx)
            }
            Beginning::Over | Beginning::Asking(_) => {
                let error = error.unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into());
                Poll::Ready(Err(error))
            }
        }
    }

    fn poll_asking<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        let Beginning::Asking(asking) = &mut self.beginning else {
            return Poll::Ready(Err(io::ErrorKind::ConnectionRefused.into()));
        };
        let error = ready!(asking.as_mut().poll(cx));
        self.beginning = Beginning::Over;
        // The first reason wins.
        let _ = self.refusal.set(error.to_string());
        Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionRefused, error)))
    }

    fn is_asking(&self) -> bool {
        matches!(self.beginning, Beginning::Asking(_))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.is_asking() {
            return this.poll_asking(cx);
        }
        let before = buf.filled().len();
        if matches!(this.beginning, Beginning::Over) || buf.remaining() == 0 {
            return this.inner.poll_read(cx, buf);
        }
        let read = ready!(this.inner.poll_read(cx, buf));
        if buf.filled().get(before) == Some(&b'H')
            && let Some(who) = this.grpc_server.take()
        {
            // An HTTP/1 response, as peer ports send.
            let _known = this.refusal.set(Error::PeerPort { who }.to_string());
        }
        let is_alert = |byte| byte == ALERT && matches!(this.inner, Inner::Plain(_));
        if buf
            .filled()
            .get(before)
            .is_some_and(|byte| !is_alert(*byte))
        {
            this.beginning = Beginning::Over;
            return Poll::Ready(read);
        }
        buf.set_filled(before);
        this.judge(cx, Poll::Ready(Err(read.err())))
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
        let this = self.get_mut();
        if this.is_asking() {
            return this.poll_asking(cx);
        }
        let written = match &mut this.inner {
            Inner::Plain(tcp) => Pin::new(tcp).poll_write_vectored(cx, slices),
            Inner::Tls(tls) => Pin::new(tls).poll_write_vectored(cx, slices),
        };
        this.judge(cx, written.map_err(Some))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.is_asking() {
            return this.poll_asking(cx);
        }
        let flushed = match &mut this.inner {
            Inner::Plain(tcp) => Pin::new(tcp).poll_flush(cx),
            Inner::Tls(tls) => Pin::new(tls).poll_flush(cx),
        };
        this.judge(cx, flushed.map_err(Some))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().inner {
            Inner::Plain(tcp) => Pin::new(tcp).poll_shutdown(cx),
            Inner::Tls(tls) => Pin::new(tls).poll_shutdown(cx),
        }
    }
}

impl fmt::Debug for Beginning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Over => "Over",
            Self::Waiting(_) => "Waiting",
            Self::Asking(_) => "Asking",
        })
    }
}
