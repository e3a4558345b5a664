//! A minimal HTTP client for the health, status and metrics endpoints of test processes.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Response {
    pub status: u16,
    pub body: String,
}

/// Fetches `http://<address><path>` with a timeout of 5 seconds. No status code counts as an error.
pub async fn get(address: &str, path: &str) -> Result<Response> {
    timeout(WITHIN, exchange(address, path))
        .await
        .unwrap_or_else(|_| bail!("no response within {WITHIN:?}"))
        .with_context(|| format!("GET http://{address}{path}"))
}

async fn exchange(address: &str, path: &str) -> Result<Response> {
    let mut stream = TcpStream::connect(address).await.context("cannot connect")?;
    // An HTTP/1.0 response is never chunked, and ends when the connection closes.
    let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.context("cannot send the request")?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.context("cannot read the response")?;
    let response = String::from_utf8(response).context("the response is not UTF-8")?;
    let (head, body) = response
        .split_once("\r\n\r\n")
        .with_context(|| format!("not an HTTP response: {response:?}"))?;
    let status = head
        .split(' ')
        .nth(1)
        .and_then(|code| code.parse().ok())
        .with_context(|| format!("no status code in {head:?}"))?;
    Ok(Response { status, body: body.to_owned() })
}
