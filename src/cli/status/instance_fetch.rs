//! Fetches the status page of a running instance over HTTP, for `etcd-syncer status`.

use std::time::Duration;

use bytes::Bytes;

use super::Args;
use crate::exit::{Cause, Fatal};
use crate::status::Page;
use crate::tls::http_client::{HttpCall, HttpError};
use crate::tls::{KeyPairPaths, Link, Tls, TlsSettings};

const RESPONSE_BYTES_MAX: usize = 4 << 20;

pub(super) struct StatusClient {
    tls: Option<Tls>,
}

impl StatusClient {
    pub(super) fn new(args: &Args) -> Result<Self, Fatal> {
        let pair = args.cert.clone().zip(args.key.clone());
        let tls = args.cacert.clone().map(|cacert| {
            Tls::load(TlsSettings {
                pair: pair.map(|(cert, key)| KeyPairPaths { cert, key }),
                trusted_ca: Some(cacert),
                ..TlsSettings::new(Link::Status)
            })
        });
        let failed = |error| format!("{:#}", anyhow::Error::from(error));
        let tls = tls.transpose();
        let tls = tls.map_err(|error| Fatal::new(Cause::CannotTell, failed(error)))?;
        Ok(Self { tls })
    }

    /// Returns the page both raw and parsed.
    pub(super) async fn fetch(
        &self,
        address: &str,
        within: Duration,
    ) -> Result<(Bytes, Page), Fatal> {
        let failed = |why: String| {
            let message = format!(
                "no status from {address}: {why}; hint: check that etcd-syncer is running with \
                 --listen-status {address}; if it has exited, read its last log line"
            );
            Fatal::new(Cause::CannotTell, message)
        };
        let body = self.get(address, within).await;
        let body = body.map_err(|error| failed(format!("{error:#}")))?;
        let page = serde_json::from_slice(&body).map_err(|error| {
            failed(format!(
                "the response is from another program or an older version ({error})"
            ))
        })?;
        Ok((body, page))
    }

    async fn get(&self, address: &str, within: Duration) -> anyhow::Result<Bytes> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let (url, call) = (format!("{scheme}://{address}"), HttpCall::get("/status"));
        let sending = call.send(self.tls.as_ref(), &url, within, RESPONSE_BYTES_MAX);
        match Box::pin(sending).await {
            Ok(reply) if reply.status.is_success() => Ok(reply.body),
            Ok(reply) => anyhow::bail!("HTTP status {}", reply.status),
            Err(HttpError::Timeout { waited }) => anyhow::bail!("no response within {waited:?}"),
            Err(HttpError::Exchange(error)) => Err(error.into()),
            Err(error) => Err(error.into()),
        }
    }
}
