//! Fetches the status page of a running process. IO.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::Request;
use hyper_util::rt::TokioIo;

use super::Args;
use crate::exit::{Exit, Fatal};
use crate::status::Page;
use crate::tls::{Link, Pair, Settings, Stream, Target, Tls};

const PATIENCE: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// Returns the page both raw and parsed.
pub(super) async fn fetch(args: &Args, address: &str) -> Result<(Bytes, Page), Fatal> {
    let failed = |why: String| {
        let message = format!(
            "no status from {address}: {why}; is etcd-syncer running with --listen-status {address}?"
        );
        Fatal::new(Exit::CannotTell, message)
    };
    let body = tokio::time::timeout(PATIENCE, Box::pin(ask(args, address)))
        .await
        .map_err(|_| failed(format!("nothing within {PATIENCE:?}")))?
        .map_err(|error| failed(format!("{error:#}")))?;
    let page = serde_json::from_slice(&body);
    let page = page.map_err(|error| {
        failed(format!(
            "another program or an older release answers ({error})"
        ))
    })?;
    Ok((body, page))
}

async fn ask(args: &Args, address: &str) -> anyhow::Result<Bytes> {
    let tls = match &args.cacert {
        Some(cacert) => Some(Tls::load(Settings {
            pair: args
                .cert
                .clone()
                .zip(args.key.clone())
                .map(|(cert, key)| Pair { cert, key }),
            trusted_ca: Some(cacert.clone()),
            ..Settings::new(Link::Status)
        })?),
        None => None,
    };
    let scheme = if tls.is_some() { "https" } else { "http" };
    let target = Target::parse(&format!("{scheme}://{address}"))?;
    let stream = Stream::connect(&target, tls.as_ref(), None).await?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let request = Request::get("/status")
        .header("host", address)
        .body(Empty::<Bytes>::new())?;
    // Queued before the connection is looked at, which passes on why it broke only to a request.
    let answering = sender.send_request(request);
    tokio::spawn(connection);
    let response = answering.await?;
    anyhow::ensure!(
        response.status().is_success(),
        "it answers {}",
        response.status()
    );
    let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX)
        .collect()
        .await;
    Ok(body.map_err(|error| anyhow::anyhow!("{error}"))?.to_bytes())
}
