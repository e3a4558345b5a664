//! Polls how much of its quota the standby uses, and logs a new warning about it. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_net::client::Cluster;
use etcd_syncer_replica::standby::Space;

use super::board::Board;
use crate::page::phase::Phase;
use crate::page::standby_space::SpacePage;

const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Polls while this instance replicates.
pub async fn poll_standby_space(board: &Board, standby: &Cluster) -> Infallible {
    let mut phase = board.facts.phase.clone();
    while phase.wait_for(|phase| *phase == Phase::Streaming).await.is_ok() {
        let space = match standby.try_status().await {
            Ok(status) => Space::of(standby, &status).await,
            // The replica reports a failing standby.
            Err(_) => {
                standby.switch_endpoint();
                None
            }
        };
        let page = space.map(|space| SpacePage::of(space, &board.facts.replica.follow.borrow()));
        let warning = page.as_ref().and_then(|page| page.warning.clone());
        let before = board.standby_space.send_replace(page);
        if let Some(warning) =
            warning.filter(|_| before.is_none_or(|space| space.warning.is_none()))
        {
            tracing::warn!(event = "standby-space-low", "{warning}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    std::future::pending().await
}
