//! The HTTP/1 server for the peer port and the status port, with limits so that no client can
//! exhaust it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use etcd_syncer_base::text::{Message, ToMessage as _};
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::Service;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::certificate::Certificate;
use super::certificate_error::list;
use super::reload::Tls;
use super::stream::Stream;

/// Timeout for the handshake, and again for the request headers. Each connection serves one
/// request, so none is ever idle.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum size of a request's headers, and of one read.
const RECEIVE_BUFFER_BYTES: usize = 64 << 10;

const HEADERS_MAX: usize = 64;

/// Time to flush responses at shutdown. A lost acknowledgement can cost a snapshot, since the
/// leader resumes from the last one that it received.
const FLUSH_TIME_MAX: Duration = Duration::from_millis(500);

/// Delay after a failed accept, which happens when file descriptors are exhausted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The maximum number of addresses whose last error is remembered.
const REFUSALS_MAX: usize = 256;

#[derive(Debug)]
pub struct HttpServer {
    listener: TcpListener,
    /// The option that sets the listen address, for log messages.
    name: &'static str,
    tls: Option<Tls>,
    /// A single address may use at most half of this limit.
    connections_max: usize,
    open: Mutex<HashMap<IpAddr, usize>>,
    refused: AtomicU64,
    /// The last error of each address, so that a repeated error is logged once.
    refusals: Mutex<HashMap<IpAddr, Message>>,
    logs_refusals: bool,
}

impl HttpServer {
    pub fn new(
        name: &'static str,
        listener: TcpListener,
        tls: Option<Tls>,
        connections_max: usize,
    ) -> Self {
        Self {
            listener,
            name,
            tls,
            connections_max,
            open: Mutex::default(),
            refused: AtomicU64::new(0),
            refusals: Mutex::default(),
            logs_refusals: true,
        }
    }

    /// For a caller that reports [`Self::refusals`] itself.
    #[must_use]
    pub fn without_warnings(self) -> Self {
        Self { logs_refusals: false, ..self }
    }

    /// The number of open connections.
    pub fn open(&self) -> usize {
        self.open.lock().values().sum()
    }

    /// The number of connections that were rejected because of the connection limit.
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// The last connection error of each address.
    pub fn refusals(&self) -> Vec<Message> {
        self.refusals.lock().values().cloned().collect()
    }

    /// Accepts connections until `ended` is cancelled.
    ///
    /// # Cancel safety
    /// Accepted connections continue in their own tasks in `tasks`.
    pub async fn serve<S, B>(
        self: Arc<Self>,
        service: S,
        tasks: TaskTracker,
        ended: CancellationToken,
    ) where
        S: Service<Request<Incoming>, Response = Response<B>> + Clone + Send + 'static,
        S::Future: Send,
        S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
        B: Body + Send + 'static,
        B::Data: Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        while let Some(accepted) = ended.run_until_cancelled(self.listener.accept()).await {
            match accepted {
                Ok((tcp, address)) => {
                    if let Some(place) = ConnectionSlot::take(&self, address.ip()) {
                        tasks.spawn(place.serve(tcp, service.clone(), ended.clone()));
                    } else {
                        self.refused.fetch_add(1, Ordering::Relaxed);
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    ended.run_until_cancelled(sleep(ACCEPT_PAUSE)).await;
                }
            }
        }
    }

    /// Compares a peer's address with its certificate, as etcd does.
    async fn check_address(
        &self,
        certificate: Option<Certificate>,
        address: IpAddr,
    ) -> Result<(), String> {
        let settings = self.tls.as_ref().map(|tls| &tls.settings);
        let verifies = settings.is_some_and(|settings| settings.verifies_client_address);
        let Some(certificate) = certificate.filter(|_| verifies) else {
            return Ok(());
        };
        match timeout(HEAD_TIMEOUT, certificate.matches_address(address)).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(format!(
                "a peer connected from {address}, but its certificate is for {}; if the members \
                 connect through NAT, set --peer-verify-client-san=false",
                list(&certificate.hosts)
            )),
            Err(_) => Err(format!("no DNS response for {address}, from which a peer connected")),
        }
    }

    /// Logs a connection error, unless it repeats the last error of this address.
    fn refuse(&self, address: IpAddr, why: Message) {
        let mut refusals = self.refusals.lock();
        if refusals.len() >= REFUSALS_MAX {
            refusals.clear();
        }
        if refusals.get(&address) != Some(&why) {
            if self.logs_refusals {
                tracing::warn!(port = self.name, "{why}");
            }
            refusals.insert(address, why);
        }
    }
}

/// Counts against the connection limit until dropped.
struct ConnectionSlot {
    port: Arc<HttpServer>,
    address: IpAddr,
}

impl ConnectionSlot {
    /// None if there are too many connections in total or from this address. A client that floods
    /// the port must not lock out the others.
    fn take(port: &Arc<HttpServer>, address: IpAddr) -> Option<Self> {
        let mut open = port.open.lock();
        let in_all: usize = open.values().sum();
        let from_address = open.get(&address).copied().unwrap_or(0);
        if in_all >= port.connections_max || from_address >= port.connections_max.div_ceil(2) {
            return None;
        }
        open.insert(address, from_address + 1);
        let port = Arc::clone(port);
        Some(Self { port, address })
    }

    async fn serve<S, B>(self, tcp: TcpStream, service: S, ended: CancellationToken)
    where
        S: Service<Request<Incoming>, Response = Response<B>>,
        S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
        B: Body + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let who = self.address.to_string();
        let accepting = Box::pin(Stream::accept(tcp, &who, self.port.tls.as_ref()));
        let stream = match timeout(HEAD_TIMEOUT, accepting).await {
            Ok(Ok(Some(stream))) => stream.with_write_timeout(),
            Ok(Ok(None)) | Err(_) => return,
            Ok(Err(error)) => return self.port.refuse(self.address, error.to_message()),
        };
        let certificate = stream.peer_certificate();
        if let Err(why) = Box::pin(self.port.check_address(certificate, self.address)).await {
            return self.port.refuse(self.address, why.into());
        }
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .keep_alive(false)
            .max_buf_size(RECEIVE_BUFFER_BYTES)
            .max_headers(HEADERS_MAX)
            .serve_connection(TokioIo::new(stream), service);
        tokio::pin!(connection);
        // The result can be ignored: lost messages show in the counters.
        tokio::select! {
            () = ended.cancelled() => {
                let _ = timeout(FLUSH_TIME_MAX, connection).await;
            }
            _ = &mut connection => {}
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut open = self.port.open.lock();
        let left = open.get(&self.address).copied().unwrap_or(0);
        if left > 1 {
            open.insert(self.address, left - 1);
        } else {
            open.remove(&self.address);
        }
    }
}
