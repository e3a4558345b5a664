//! Injects faults into groups of [`TcpProxy`]s for the soak tests. Each direction of each route can
//! be cut, delayed or stalled.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::TcpProxy;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

const CHUNK_BYTES: usize = 16 << 10;
/// The number of chunks buffered in one direction before the sender blocks.
const CHUNKS_MAX: usize = 1_024;

/// A group of connections. A number identifies an instance of etcd-syncer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Route {
    /// From the instances to the primary's peer ports.
    ToPrimaryPeers,
    /// From the primary's voters to the same ports.
    BetweenVoters,
    /// From the instances to the primary's client ports.
    ToPrimaryClients,
    /// From the voters and the other instance to this instance's peer port.
    ToSyncer(usize),
    /// From this instance to the standby's client ports.
    ToStandby(usize),
    /// From the instances to the standby's peer ports.
    ToStandbyPeers,
    /// From the test's own clients to a cluster. Never has faults.
    FromClients,
}

/// The direction of traffic, as seen by the side that connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Direction {
    Out,
    Back,
    Both,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Condition {
    #[default]
    Open,
    /// The next bytes are dropped, and the connection is closed.
    Cut,
    Delayed(Duration),
    /// Bytes are held back until the fault ends, and are then delivered even if their sender has
    /// died.
    Silent,
}

type Conditions = HashMap<(Route, Direction), Condition>;

/// A set of proxies. Dropping it closes all ports and connections.
#[derive(Default)]
pub(super) struct Proxies {
    conditions: watch::Sender<Conditions>,
    by_url: HashMap<String, TcpProxy>,
}

impl Proxies {
    /// Starts a proxy for `url`, and returns the proxy's URL.
    pub(super) async fn open(&mut self, route: Route, url: &str) -> Result<String> {
        let conditions = self.conditions.subscribe();
        let connect = move |dialer, server| connect(dialer, server, route, conditions.clone());
        let proxy = TcpProxy::with(url, connect).await?;
        let proxy_url = proxy.url.clone();
        self.by_url.insert(proxy_url.clone(), proxy);
        Ok(proxy_url)
    }

    pub(super) async fn open_all(&mut self, route: Route, urls: &[String]) -> Result<Vec<String>> {
        let mut opened = Vec::new();
        for url in urls {
            opened.push(self.open(route, url).await?);
        }
        Ok(opened)
    }

    /// Sends this proxy's new connections to `url`.
    pub(super) fn redirect(&self, proxy_url: &str, url: &str) -> Result<()> {
        self.by_url.get(proxy_url).context("no such proxy")?.redirect_new_connections(url);
        Ok(())
    }

    pub(super) fn set(&self, route: Route, direction: Direction, condition: Condition) {
        self.conditions.send_modify(|conditions| {
            for one in [Direction::Out, Direction::Back] {
                if direction == one || direction == Direction::Both {
                    conditions.insert((route, one), condition);
                }
            }
        });
    }
}

async fn connect(
    mut dialer: TcpStream,
    mut server: TcpStream,
    mut route: Route,
    conditions: watch::Receiver<Conditions>,
) -> Result<()> {
    if route == Route::ToPrimaryPeers && is_etcd(&dialer).await? {
        route = Route::BetweenVoters;
    }
    let ((from_dialer, to_dialer), (from_server, to_server)) = (dialer.split(), server.split());
    tokio::try_join!(
        forward(from_dialer, to_server, (route, Direction::Out), conditions.clone()),
        forward(from_server, to_dialer, (route, Direction::Back), conditions),
    )?;
    Ok(())
}

/// Voters and etcd-syncer connect to the same advertised URL; the user agent distinguishes them.
async fn is_etcd(dialer: &TcpStream) -> Result<bool> {
    let mut head = [0; 512];
    let length = dialer.peek(&mut head).await?;
    Ok(String::from_utf8_lossy(&head[..length]).contains("Go-http-client"))
}

async fn forward(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    lane: (Route, Direction),
    mut conditions: watch::Receiver<Conditions>,
) -> Result<()> {
    let (queue, mut queued) = mpsc::channel(CHUNKS_MAX);
    let reading = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            // A reset is forwarded like the end of the stream: as an empty chunk, after the data.
            let length = from.read(&mut buffer).await.unwrap_or(0);
            queue.send((Instant::now(), buffer[..length].to_vec())).await?;
            if length == 0 {
                return anyhow::Ok(());
            }
        }
    };
    let writing = async {
        let of_lane = |all: &Conditions| all.get(&lane).copied().unwrap_or_default();
        while let Some((sent, chunk)) = queued.recv().await {
            let passable = conditions.wait_for(|all| of_lane(all) != Condition::Silent);
            let condition = of_lane(&*passable.await?);
            ensure!(condition != Condition::Cut, "the link is cut");
            if let Condition::Delayed(delay) = condition {
                sleep_until(sent + delay).await;
            }
            to.write_all(&chunk).await?;
        }
        Ok(to.shutdown().await?)
    };
    tokio::try_join!(reading, writing).map(drop)
}
