//! Fetches the status page of a running instance over HTTP, for `etcd-syncer status`.

use std::time::Duration;

use bytes::Bytes;

use super::Args;
use crate::exit::{Exit, Fatal};
use crate::status::Page;
use crate::tls::http_client::{HttpCall, HttpError};
use crate::tls::{KeyPairPaths, Link, Tls, TlsSettings};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// Returns the page both raw and parsed.
pub(super) async fn fetch(args: &Args, address: &str) -> Result<(Bytes, Page), Fatal> {
    let failed = |why: String| {
        let message = format!(
            "no status from {address}: {why}; is etcd-syncer running with --listen-status {address}?"
        );
        Fatal::new(Exit::CannotTell, message)
    };
    let body = get_status(args, address).await;
    let body = body.map_err(|error| failed(format!("{error:#}")))?;
    let page = serde_json::from_slice(&body);
    let page = page.map_err(|error| {
        failed(format!(
            "another program or an older release answers ({error})"
        ))
    })?;
    Ok((body, page))
}

async fn get_status(args: &Args, address: &str) -> anyhow::Result<Bytes> {
    let tls = match &args.cacert {
        Some(cacert) => Some(Tls::load(TlsSettings {
            pair: args
                .cert
                .clone()
                .zip(args.key.clone())
                .map(|(cert, key)| KeyPairPaths { cert, key }),
            trusted_ca: Some(cacert.clone()),
            ..TlsSettings::new(Link::Status)
        })?),
        None => None,
    };
    let scheme = if tls.is_some() { "https" } else { "http" };
    let url = format!("{scheme}://{address}");
    let sending =
        HttpCall::get("/status").send(tls.as_ref(), &url, RESPONSE_TIMEOUT, RESPONSE_BYTES_MAX);
    match sending.await {
        Ok(reply) if reply.status.is_success() => Ok(reply.body),
        Ok(reply) => anyhow::bail!("it answers {}", reply.status),
        Err(HttpError::Timeout { waited }) => anyhow::bail!("nothing within {waited:?}"),
        Err(HttpError::Exchange(error)) => Err(error.into()),
        Err(error) => Err(error.into()),
    }
}
