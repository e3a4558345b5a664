//! A minimal HTTP/1 client for etcd's peer ports and etcd-syncer's status port. Each request opens
//! a connection, unless the caller keeps one open.
//!
//! There is no connection pool (members close a connection that is idle for five seconds), and no
//! support for redirects or proxies.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use etcd_syncer_base::text::{Message, ToMessage, message};
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::header::{HOST, HeaderMap, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::{ConnectionError, Stream, Target, Tls};

/// The largest read from a connection, which also limits the size of a response's headers.
const RECEIVE_BUFFER_BYTES: usize = 256 << 10;

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum HttpError {
    #[error(transparent)]
    Url(Message),
    #[error(transparent)]
    Connect(#[from] ConnectionError),
    /// The connection broke, or the server does not speak HTTP.
    Exchange(#[from] hyper::Error),
    Header(#[from] hyper::http::Error),
    Timeout {
        waited: Duration,
    },
    TooLong {
        limit_bytes: usize,
    },
}

impl ToMessage for HttpError {
    fn to_message(&self) -> Message {
        match self {
            Self::Url(error) => error.to_message(),
            Self::Connect(error) => error.to_message(),
            Self::Exchange(_) => message!["the request failed"],
            Self::Header(_) => message!["cannot write a request header"],
            Self::Timeout { waited } => {
                message![format!("no response within {} ms", waited.as_millis())]
            }
            Self::TooLong { limit_bytes } => message!["the response exceeds {limit_bytes} bytes"],
        }
    }
}

#[derive(Debug, Default)]
pub struct HttpCall {
    pub method: Method,
    pub path: String,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// A response whose body has not been read yet. Dropping it closes the connection.
#[derive(Debug)]
pub struct Exchange {
    pub response: Response<Incoming>,
    connection: HttpConnection,
}

#[derive(Debug)]
pub struct Reply {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl HttpCall {
    pub fn get(path: impl Into<String>) -> Self {
        Self { path: path.into(), ..Self::default() }
    }

    /// Sends the request and waits for the response headers, all within `limit`.
    pub async fn open(
        self,
        tls: Option<&Tls>,
        url: &str,
        limit: Duration,
    ) -> Result<Exchange, HttpError> {
        within(limit, self.start(tls, url)).await
    }

    /// Sends the request and reads the whole response, all within `limit`.
    pub async fn send(
        self,
        tls: Option<&Tls>,
        url: &str,
        limit: Duration,
        limit_bytes: usize,
    ) -> Result<Reply, HttpError> {
        Ok(self.send_first(tls, url, limit, limit_bytes).await?.0)
    }

    /// Like `send`, but also returns the connection for further requests.
    pub async fn send_first(
        self,
        tls: Option<&Tls>,
        url: &str,
        limit: Duration,
        limit_bytes: usize,
    ) -> Result<(Reply, HttpConnection), HttpError> {
        let reading = async {
            let exchange = self.start(tls, url).await?;
            let reply = read(exchange.response, limit_bytes).await?;
            Ok((reply, exchange.connection))
        };
        within(limit, Box::pin(reading)).await
    }

    fn start<'a>(
        self,
        tls: Option<&'a Tls>,
        url: &'a str,
    ) -> BoxFuture<'a, Result<Exchange, HttpError>> {
        Box::pin(async move {
            let target = Target::parse(url).map_err(HttpError::Url)?;
            let stream = Stream::connect(&target, tls, None).await?;
            let (mut sender, connection) = Builder::new()
                .max_buf_size(RECEIVE_BUFFER_BYTES)
                .handshake(TokioIo::new(stream.with_write_timeout()))
                .await?;
            // Queue the request before starting the connection's task: hyper reports why a
            // connection broke only to a pending request.
            let answering = sender.send_request(self.request(&target)?);
            let connection = HttpConnection {
                target,
                sender,
                _task: AbortOnDropHandle::new(tokio::spawn(connection)),
            };
            Ok(Exchange { response: answering.await?, connection })
        })
    }

    fn request(self, target: &Target) -> Result<Request<Full<Bytes>>, hyper::http::Error> {
        let request = Request::builder().method(self.method).uri(self.path);
        let mut request = request.body(Full::new(self.body))?;
        *request.headers_mut() = self.headers;
        let host = HeaderValue::from_str(target.authority())?;
        request.headers_mut().insert(HOST, host);
        Ok(request)
    }
}

impl Exchange {
    pub async fn read(self, limit_bytes: usize) -> Result<Reply, HttpError> {
        read(self.response, limit_bytes).await
    }
}

/// A connection for one request at a time. Dropping it closes the connection.
#[derive(Debug)]
pub struct HttpConnection {
    target: Target,
    sender: SendRequest<Full<Bytes>>,
    /// Drives the connection. Its result is not needed, because errors also surface in the response
    /// or the body.
    _task: AbortOnDropHandle<hyper::Result<()>>,
}

impl HttpConnection {
    /// Sends a request and reads the whole response, all within `limit`. After an error the
    /// connection is unusable.
    pub async fn send(
        &mut self,
        call: HttpCall,
        limit: Duration,
        limit_bytes: usize,
    ) -> Result<Reply, HttpError> {
        let reading = async {
            self.sender.ready().await?;
            let response = self.sender.send_request(call.request(&self.target)?);
            read(response.await?, limit_bytes).await
        };
        within(limit, Box::pin(reading)).await
    }
}

async fn within<T>(
    limit: Duration,
    work: BoxFuture<'_, Result<T, HttpError>>,
) -> Result<T, HttpError> {
    let done = timeout(limit, work).await;
    done.unwrap_or(Err(HttpError::Timeout { waited: limit }))
}

/// Reads the body up to `limit_bytes`. Memory grows as data arrives, regardless of the announced
/// length.
async fn read(response: Response<Incoming>, limit_bytes: usize) -> Result<Reply, HttpError> {
    let (head, mut body) = response.into_parts();
    let mut whole = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let chunk = frame?.into_data().unwrap_or_default();
        if whole.len().saturating_add(chunk.len()) > limit_bytes {
            return Err(HttpError::TooLong { limit_bytes });
        }
        whole.extend_from_slice(&chunk);
    }
    Ok(Reply { status: head.status, headers: head.headers, body: whole.freeze() })
}
