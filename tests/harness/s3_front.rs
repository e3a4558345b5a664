//! An HTTP relay in front of the real S3 server, which imitates other stores and their failures.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::serve::ListenerExt as _;
use futures_util::{StreamExt as _, stream};
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::s3::S3;

#[derive(Clone, Debug, Default)]
pub struct Quirks {
    pub latency: Duration,
    /// As a bucket with Object Lock does.
    pub needs_checksum: bool,
    pub needs_virtual_host: bool,
    /// No object can be deleted, and no segment can be replaced.
    pub is_locked: bool,
    /// The next segment is stored, but its upload gets status 503.
    pub loses_response: bool,
    /// This many requests whose URL contains `busy_at` get status 503.
    pub busy_responses: usize,
    pub busy_at: &'static str,
    /// Requests whose URL contains this text get no response.
    pub hangs_at: Option<&'static str>,
    /// The next download of a base stalls halfway for this long, and then breaks.
    pub cuts_base_after: Option<Duration>,
}

pub struct S3Front {
    pub port: u16,
    relay: Arc<TcpProxy>,
    _task: AbortOnDropHandle<std::io::Result<()>>,
}

struct TcpProxy {
    upstream: String,
    client: reqwest::Client,
    quirks: Mutex<Quirks>,
    /// The paths of the uploaded segments.
    segments: Mutex<BTreeSet<String>>,
}

impl S3Front {
    pub async fn start(s3: &S3, quirks: Quirks) -> Result<Self> {
        etcd_syncer_net::tls::install_default_provider();
        let relay = Arc::new(TcpProxy {
            upstream: s3.endpoint(),
            client: reqwest::Client::builder().no_proxy().tls_certs_only([]).build()?,
            quirks: Mutex::new(quirks),
            segments: Mutex::default(),
        });
        let shared = Arc::clone(&relay);
        let router = axum::Router::new().fallback(move |request: Request| async move {
            let response = shared.respond(request).await;
            response.unwrap_or_else(|error| refusal(StatusCode::BAD_GATEWAY, &error.to_string()))
        });
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let port = listener.local_addr()?.port();
        let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
        let _task =
            AbortOnDropHandle::new(tokio::spawn(axum::serve(listener, router).into_future()));
        Ok(Self { port, relay, _task })
    }

    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    pub fn quirks(&self) -> MutexGuard<'_, Quirks> {
        self.relay.quirks()
    }
}

impl TcpProxy {
    fn quirks(&self) -> MutexGuard<'_, Quirks> {
        self.quirks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn respond(&self, request: Request) -> Result<Response> {
        let (head, body) = request.into_parts();
        let body = axum::body::to_bytes(body, usize::MAX).await?;
        let path = head.uri.path_and_query().context("no path")?.as_str();
        let quirks = self.quirks().clone();
        let has_checksum =
            head.headers.keys().any(|name| name.as_str().starts_with("x-amz-checksum"));
        if quirks.needs_checksum && head.method == Method::PUT && !has_checksum {
            return Ok(refusal(StatusCode::BAD_REQUEST, "Object Lock needs a checksum"));
        }
        if quirks.needs_virtual_host && !head.headers["host"].to_str()?.starts_with("bucket.") {
            return Ok(refusal(StatusCode::FORBIDDEN, "Use the bucket's host name"));
        }
        if quirks.busy_responses > 0 && path.contains(quirks.busy_at) {
            self.quirks().busy_responses = quirks.busy_responses - 1;
            return Ok(refusal(StatusCode::SERVICE_UNAVAILABLE, "Slow down"));
        }
        if quirks.hangs_at.is_some_and(|text| path.contains(text)) {
            return std::future::pending().await;
        }
        let is_segment = head.method == Method::PUT && path.contains(".log.lz4");
        let is_repeated = is_segment && {
            let mut segments = self.segments.lock().unwrap_or_else(PoisonError::into_inner);
            !segments.insert(path.to_owned())
        };
        let is_deletion = head.method == Method::DELETE || path.contains("?delete");
        if quirks.is_locked && (is_repeated || is_deletion) {
            return Ok(refusal(StatusCode::FORBIDDEN, "The object is locked"));
        }
        sleep(quirks.latency).await;
        let is_base = head.method == Method::GET && path.contains(".db.lz4");
        let relayed = self.client.request(head.method, format!("{}{path}", self.upstream));
        let reply = relayed.headers(head.headers).body(body).send().await?;
        if is_segment && std::mem::take(&mut self.quirks().loses_response) {
            return Ok(refusal(StatusCode::SERVICE_UNAVAILABLE, "Try again"));
        }
        let status = reply.status();
        let mut headers = reply.headers().clone();
        headers.remove("transfer-encoding");
        let content = reply.bytes().await?;
        let Some(stall) = self.quirks().cuts_base_after.take_if(|_| is_base) else {
            return Ok((status, headers, content).into_response());
        };
        let half = stream::iter([Ok(content.slice(..content.len() / 2))]);
        let cut = stream::once(sleep(stall)).map(|()| Err(std::io::Error::other("cut")));
        Ok((status, headers, Body::from_stream(half.chain(cut))).into_response())
    }
}

fn refusal(status: StatusCode, text: &str) -> Response {
    let body = format!("<Error><Code>Refused</Code><Message>{text}</Message></Error>");
    (status, body).into_response()
}
