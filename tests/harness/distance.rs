//! A [`TcpProxy`] that delays every byte, as the distance between two data centres does.

use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::tcp_proxy::TcpProxy;

/// A port from which `target` is this far away. The bandwidth is not limited.
pub async fn at_distance(target: &str, round_trip: Duration) -> Result<TcpProxy> {
    TcpProxy::with(target, move |client: TcpStream, server: TcpStream| async move {
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        tokio::select! {
            result = delay(from_client, to_server, round_trip / 2) => result,
            result = delay(from_server, to_client, round_trip / 2) => result,
        }
    })
    .await
}

async fn delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, time: Duration) -> Result<()> {
    let (sender, mut in_flight) = mpsc::unbounded_channel();
    let receive = async move {
        let mut buffer = vec![0; 64 << 10];
        while let length @ 1.. = from.read(&mut buffer).await? {
            sender.send((Instant::now() + time, buffer[..length].to_vec()))?;
        }
        anyhow::Ok(())
    };
    let send = async {
        while let Some((due, bytes)) = in_flight.recv().await {
            sleep_until(due).await;
            to.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::try_join!(receive, send).map(drop)
}
