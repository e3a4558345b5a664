//! A [`TcpProxy`] that a test can slow down or pause, to hold a transfer at a chosen point.

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::watch;

use super::poll::PATIENCE;
use super::tcp_proxy::TcpProxy;

/// How many more bytes a link forwards to its target, over all connections. `None` is unlimited.
type Budget = watch::Sender<Option<usize>>;

/// A proxy in front of one URL. Dropping it closes the connections.
pub struct Link {
    /// Has the scheme of the target's URL.
    pub url: String,
    budget: Budget,
    _proxy: TcpProxy,
}

impl Link {
    pub async fn to(url: &str) -> Result<Self> {
        Self::start(url, None).await
    }

    /// Limits the rate of each connection, in both directions.
    pub async fn slow(url: &str, bytes_per_second: u32) -> Result<Self> {
        Self::start(url, Some(bytes_per_second)).await
    }

    async fn start(url: &str, rate: Option<u32>) -> Result<Self> {
        let budget = Budget::new(None);
        let shared = budget.clone();
        let forward = move |client, server| forward(client, server, rate, shared.clone());
        let proxy = TcpProxy::with(url, forward).await?;
        Ok(Self { url: proxy.url.clone(), budget, _proxy: proxy })
    }

    /// Stops forwarding to the target. Connections stay open, and the target's bytes still arrive.
    pub fn pause(&self) {
        self.pause_after(0);
    }

    /// Like [`Link::pause`], after forwarding this many more bytes to the target.
    pub fn pause_after(&self, bytes: usize) {
        self.budget.send_replace(Some(bytes));
    }

    /// Waits until the bytes allowed by [`Link::pause_after`] have been forwarded.
    pub async fn wait_paused(&self) -> Result<()> {
        let mut budget = self.budget.subscribe();
        let paused = tokio::time::timeout(PATIENCE, budget.wait_for(|left| *left == Some(0)));
        let paused = paused.await.map(|paused| paused.map(drop));
        paused.with_context(|| format!("the link still allows {:?} bytes", *budget.borrow()))??;
        Ok(())
    }

    pub fn resume(&self) {
        self.budget.send_replace(None);
    }
}

/// When either direction ends, closes the connection for both peers.
async fn forward(
    client: TcpStream,
    target: TcpStream,
    rate: Option<u32>,
    budget: Budget,
) -> Result<()> {
    let (from_client, to_client) = client.into_split();
    let (from_target, to_target) = target.into_split();
    tokio::select! {
        result = copy(from_client, to_target, rate, budget) => result,
        result = copy(from_target, to_client, rate, Budget::new(None)) => result,
    }
}

async fn copy(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    rate: Option<u32>,
    budget: Budget,
) -> Result<()> {
    let mut buffer = vec![0; 16 << 10];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        let mut unsent = &buffer[..length];
        while !unsent.is_empty() {
            let (now, later) = unsent.split_at(spend(&budget, unsent.len()).await?);
            to.write_all(now).await?;
            unsent = later;
        }
        if let Some(rate) = rate {
            tokio::time::sleep(Duration::from_secs(length as u64) / rate).await;
        }
    }
}

/// Waits until the link is not paused, and returns how many of `wanted` bytes may be sent.
async fn spend(budget: &Budget, wanted: usize) -> Result<usize> {
    budget.subscribe().wait_for(|left| *left != Some(0)).await?;
    let mut allowed = wanted;
    budget.send_if_modified(|left| {
        let Some(left) = left else { return false };
        allowed = wanted.min(*left);
        *left -= allowed;
        true
    });
    Ok(allowed)
}
