//! The HTTP client beneath a bucket's client: its trusted CAs, its timeouts, and how long it waits
//! for a store that is failing. IO.

use std::error::Error;
use std::io;
use std::time::Duration;

use etcd_syncer_base::text::Message;
use etcd_syncer_net::error_chain::with_causes;
use hyper::StatusCode;
use object_store::client::HttpService;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use parking_lot::Mutex;
use reqwest::Url;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::time::Instant;

use super::response::root_cause;

const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// Enough for a segment, or a part of a base, at 100 kB/s. A download may take any time, as long
/// as it progresses.
const SILENCE_MAX: Duration = Duration::from_secs(90);
const OUTAGE_MAX: Duration = Duration::from_secs(300);
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// How long a request is retried while the store is failing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Patience {
    /// For a caller that reports the failure, and has its own retries.
    Brief,
    /// For a caller whose silence limit ends the retries.
    Seconds,
    Minutes,
}

impl Patience {
    pub(super) fn retries(self) -> RetryConfig {
        match self {
            Self::Brief => RetryConfig {
                max_retries: 2,
                retry_timeout: Duration::from_secs(10),
                ..RetryConfig::default()
            },
            Self::Seconds => RetryConfig {
                max_retries: 150,
                retry_timeout: Duration::from_secs(15),
                backoff: BackoffConfig {
                    init_backoff: Duration::from_millis(100),
                    max_backoff: Duration::from_millis(250),
                    base: 2.0,
                },
            },
            // object_store counts its timeout from the start of a transfer, which would keep a
            // long download from resuming. `Waiting` ends the retries instead.
            Self::Minutes => RetryConfig {
                max_retries: 300,
                retry_timeout: Duration::MAX,
                backoff: BackoffConfig {
                    init_backoff: Duration::from_millis(500),
                    max_backoff: Duration::from_secs(5),
                    base: 3.0,
                },
            },
        }
    }
}

pub(super) fn endpoint_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text).ok().filter(|url| {
        let is_uri = url.as_str().parse::<hyper::Uri>().is_ok();
        is_uri && ["http", "https"].contains(&url.scheme()) && !text.contains('@')
    });
    url.ok_or("the endpoint is invalid: expected https://HOST:PORT or http://HOST:PORT")
}

/// With a `ca_file`, certificates are verified as etcd's are, so a self-signed one can be trusted.
pub(super) fn client(is_http: bool, ca_file: Option<&String>) -> Result<HttpClient, Message> {
    // Fails only if the provider is installed already.
    etcd_syncer_net::tls::install_default_provider();
    let builder = reqwest::Client::builder()
        .user_agent(concat!("etcd-syncer/", env!("CARGO_PKG_VERSION")))
        .http1_only()
        .redirect(reqwest::redirect::Policy::custom(|redirect| {
            let is_downgrade = redirect.url().scheme() == "http"
                && redirect.previous().iter().any(|url| url.scheme() == "https");
            if is_downgrade {
                redirect.stop()
            } else {
                reqwest::redirect::Policy::default().redirect(redirect)
            }
        }))
        .connect_timeout(CONNECT_WITHIN)
        .read_timeout(SILENCE_MAX);
    let builder = match ca_file {
        Some(path) => builder.tls_backend_preconfigured(trusting(path)?),
        None if is_http => builder.tls_certs_only([]),
        None => builder,
    };
    let built = builder.build().map_err(|error| with_causes(&error))?;
    Ok(HttpClient::new(built))
}

fn trusting(path: &str) -> Result<rustls::ClientConfig, String> {
    let pem = std::fs::read(path).map_err(|error| format!("cannot read {path}: {error}"))?;
    let roots: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let roots = roots.ok().filter(|roots| !roots.is_empty());
    let roots = roots.ok_or_else(|| format!("{path} contains no valid certificate"))?;
    etcd_syncer_net::tls::client_trusting(roots)
        .map_err(|error| format!("cannot use {path}: {error}"))
}

#[derive(Debug)]
pub(super) struct Connector {
    pub(super) client: HttpClient,
    pub(super) patience: Patience,
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(match self.patience {
            Patience::Brief | Patience::Seconds => self.client.clone(),
            Patience::Minutes => {
                HttpClient::new(Waiting { client: self.client.clone(), outage: Mutex::default() })
            }
        })
    }
}

/// Reports the failures that object_store retries, and ends the retries after `OUTAGE_MAX`.
#[derive(Debug)]
struct Waiting {
    client: HttpClient,
    outage: Mutex<Option<Outage>>,
}

#[derive(Debug)]
struct Outage {
    began: Instant,
    next_report: Instant,
}

#[async_trait::async_trait]
impl HttpService for Waiting {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let give_up = |why: String| HttpError::new(HttpErrorKind::Unknown, io::Error::other(why));
        let response = self.client.execute(request).await;
        let mut current = self.outage.lock();
        let why = match &response {
            Ok(response) if is_temporary(response.status()) => response.status().to_string(),
            Ok(_) => {
                *current = None;
                return response;
            }
            Err(error) if is_tls_failure(error) => return Err(give_up(root_cause(error))),
            Err(error) => root_cause(error),
        };
        let now = Instant::now();
        let outage = current.get_or_insert(Outage { began: now, next_report: now });
        let elapsed = (now - outage.began).as_secs();
        let limit = OUTAGE_MAX.as_secs();
        if elapsed >= limit {
            return Err(give_up(format!("{why}, for {elapsed} s")));
        }
        if outage.next_report <= now {
            outage.next_report = now + REPORT_EVERY;
            tracing::warn!(
                "waiting for the archive's store ({elapsed} s elapsed, timeout {limit} s): {why}"
            );
        }
        response
    }
}

fn is_temporary(status: StatusCode) -> bool {
    status.is_server_error()
        || [StatusCode::TOO_MANY_REQUESTS, StatusCode::REQUEST_TIMEOUT].contains(&status)
}

/// A wrong certificate or scheme does not go away by waiting.
fn is_tls_failure(error: &(dyn Error + 'static)) -> bool {
    // `source` of an `io::Error` skips the error that it wraps.
    let cause = match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        Some(wrapped) => Some(wrapped as &dyn Error),
        None => error.source(),
    };
    error.is::<rustls::Error>() || cause.is_some_and(is_tls_failure)
}
