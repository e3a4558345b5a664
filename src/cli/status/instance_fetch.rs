//! Fetches the status page of a running instance over HTTP, for `etcd-syncer status`.

use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_net::error_chain::with_causes;
use etcd_syncer_net::tls::http_client::{HttpCall, HttpError};
use etcd_syncer_net::tls::{KeyPairPaths, Link, Tls, TlsSettings};
use etcd_syncer_status::{Page, State};
use tokio::time::{Instant, sleep};

use super::Args;
use super::problem::wrong_route;

const RESPONSE_BYTES_MAX: usize = 4 << 20;
const MOVE_NOTICED_WITHIN: Duration = Duration::from_secs(2);
/// An instance probes `--application-endpoint` every three seconds.
const ROUTE_PROBED_WITHIN: Duration = Duration::from_secs(4);
const POLL_EVERY: Duration = Duration::from_millis(200);

pub(super) struct StatusClient {
    tls: Option<Tls>,
    /// False with `--wait` and `--watch`, which fetch a later page anyway.
    awaits_probe: bool,
}

/// A status page, both as it was received and parsed.
pub(super) struct Response {
    pub(super) body: Bytes,
    pub(super) page: Page,
}

impl StatusClient {
    pub(super) fn new(args: &Args) -> Result<Self, Fatal> {
        let pair = args.cert.clone().zip(args.key.clone());
        let tls = args
            .cacert
            .clone()
            .map(|cacert| {
                Tls::load(TlsSettings {
                    pair: pair.map(|(cert, key)| KeyPairPaths { cert, key }),
                    trusted_ca: Some(cacert),
                    ..TlsSettings::new(Link::Status)
                })
            })
            .transpose()
            .map_err(|error| Fatal::new(Cause::CannotTell, error))?;
        Ok(Self { tls, awaits_probe: args.wait.is_none() && !args.watch })
    }

    /// Like `fetch`, but gives an instance that reports a move the time to notice its end. A status
    /// directly after `switch` would otherwise advise aborting it, or show the earlier route.
    pub(super) async fn fetch_after_move(
        &self,
        address: &str,
        within: Duration,
    ) -> Result<Response, Fatal> {
        let began = Instant::now();
        loop {
            let response = self.fetch(address, within).await?;
            let patience = if self.awaits_probe && wrong_route(&response.page).is_some() {
                ROUTE_PROBED_WITHIN
            } else if shows_unfinished_move(&response.page) {
                MOVE_NOTICED_WITHIN
            } else {
                Duration::ZERO
            };
            if began.elapsed() >= patience {
                return Ok(response);
            }
            sleep(POLL_EVERY).await;
        }
    }

    pub(super) async fn fetch(&self, address: &str, within: Duration) -> Result<Response, Fatal> {
        let failed = |why: Message| {
            fatal![
                Cause::CannotTell,
                "no status from {address}: ",
                why,
                hint = "check that etcd-syncer is running with --listen-status {address}; if it \
                        has exited, read its last log line"
            ]
        };
        let body = self.get(address, within).await.map_err(failed)?;
        let page = serde_json::from_slice(&body).map_err(|error| {
            failed(message!["the response is from another program or an older version ({error})"])
        })?;
        Ok(Response { body, page })
    }

    async fn get(&self, address: &str, within: Duration) -> Result<Bytes, Message> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{address}");
        let response = HttpCall::get("/status")
            .send(self.tls.as_ref(), &url, within, RESPONSE_BYTES_MAX)
            .await;
        match response {
            Ok(reply) if reply.status.is_success() => Ok(reply.body),
            Ok(reply) => Err(format!("HTTP status {}", reply.status).into()),
            Err(HttpError::Timeout { waited }) => Err(message!["no response within {waited:?}"]),
            Err(HttpError::Exchange(error)) if self.tls.is_none() => Err(message![
                with_causes(&error),
                hint = "if the instance has --status-cert-file, pass its CA as --cacert"
            ]),
            Err(HttpError::Exchange(error)) => Err(with_causes(&error)),
            Err(error) => Err(with_causes(&error)),
        }
    }
}

/// True during a move, and until the instance has read all records of a finished one.
fn shows_unfinished_move(page: &Page) -> bool {
    let is_being_promoted = page.sites.iter().any(|site| site.state == "being_promoted");
    let has_standby = page.sites.iter().any(|site| site.role == "standby");
    matches!(page.verdict.state, State::Frozen | State::Promoting)
        || is_being_promoted
        || page.promotion.is_some() && has_standby
}
