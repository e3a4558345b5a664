//! Raises the standby's revision (padding) or raft index by sending many copies of one transaction.
//!
//! Their order does not matter, so they can go through the client API concurrently. Ordered writes
//! are still several times faster.

use std::time::Duration;

use etcd_client::proto::PbTxnResponse;
use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::etcd::pb::etcdpb::TxnRequest;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_net::client::{Cluster, RetryTimer};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::Instant;

use super::EtcdStandby;
use super::request_window::RequestWindow;
use crate::standby::ordered::Sent;
use crate::standby::{Failure, request};

/// Requests per round. Progress and the availability of ordered writes are checked between rounds.
const ROUND_MAX: usize = 8_192;
const TEST_ENTRIES: u64 = 32;
/// Long enough for a leader election.
const RETRY_FOR: Duration = Duration::from_secs(10);

impl EtcdStandby {
    /// Repeats the padding transaction until the revision is `to`. Returns the revision reached,
    /// which is lower if the transaction's guard fails.
    pub(super) async fn pad(&mut self, padding: &TxnRequest, to: i64) -> Result<i64, Failure> {
        let mut now = self.cluster.read_header().await?.revision;
        while now < to {
            let sent = self.repeat(padding, now.abs_diff(to)).await?;
            let before = std::mem::replace(&mut now, sent.revision()?);
            let gained = usize::try_from(now - before).unwrap_or(0);
            if !sent.response.succeeded && now < to {
                break;
            }
            self.ordered.confirm(&sent, gained > sent.proposed);
        }
        Ok(now)
    }

    /// Raises the raft index to `to`, unless that takes more than `most` entries. Entries of other
    /// clients also count.
    ///
    /// etcd's simple auth tokens contain a raft index, and a request with a token from the primary
    /// hangs until the standby has reached that index.
    pub async fn raise_index(&mut self, to: RaftIndex, most: u64) -> Result<RaftIndex, Fatal> {
        let mut now = self.cluster.index().await?;
        if now.distance_to(to) > most {
            return Ok(now);
        }
        let mut wait = None;
        while now < to {
            let sent = self.repeat(&request::no_op(), now.distance_to(to)).await;
            let before = std::mem::replace(&mut now, self.cluster.index().await?);
            match sent {
                Ok(sent) => {
                    let were_applied = before.distance_to(now) > sent.proposed as u64;
                    self.ordered.confirm(&sent, were_applied);
                    wait = None;
                }
                Err(failure) => {
                    let wait = wait.get_or_insert_with(|| RetryTimer::new(RETRY_FOR));
                    if !failure.is_retryable()
                        || !wait.wait_for_retry("the standby", &failure).await
                    {
                        return Err(self.cluster.fatal("raise the raft index of", &failure));
                    }
                }
            }
        }
        Ok(now)
    }

    /// Tests ordered writes by proposing a few transactions without effect. The result is in the
    /// peer port's status.
    pub async fn test_ordered_writes(&mut self) -> Result<(), Fatal> {
        let to = RaftIndex(self.cluster.index().await?.0 + TEST_ENTRIES);
        self.raise_index(to, TEST_ENTRIES).await.map(drop)
    }

    /// Sends up to `count` copies of a transaction. The returned response has the highest revision,
    /// and `succeeded` only if all copies succeeded.
    fn repeat<'a>(
        &'a mut self,
        txn: &'a TxnRequest,
        count: u64,
    ) -> BoxFuture<'a, Result<Sent, Failure>> {
        Box::pin(async move {
            let count = usize::try_from(count).unwrap_or(usize::MAX).min(ROUND_MAX);
            if self.ordered.is_available() {
                let later = std::iter::repeat_n(txn.clone(), count.saturating_sub(1));
                return self.ordered.send(&self.cluster, txn.clone(), later).await;
            }
            Ok(Sent { proposed: 0, response: send_concurrently(&self.cluster, txn, count).await? })
        })
    }
}

/// Sends `count` copies through the client API, and stops at the first whose guard fails.
async fn send_concurrently(
    cluster: &Cluster,
    txn: &TxnRequest,
    count: usize,
) -> Result<PbTxnResponse, Failure> {
    let connection = &cluster.connection().await?;
    let mut copies = (0..count).map(|_| {
        cluster.attempt(Box::pin(async {
            let sent_at = Instant::now();
            let response = connection.call(request::TXN, txn.clone()).await;
            Ok(TimedResponse {
                response: response.map_err(etcd_client::Error::GRpcStatus)?,
                latency: sent_at.elapsed(),
            })
        }))
    });
    let revision =
        |response: &PbTxnResponse| response.header.as_ref().map(|header| header.revision);
    let mut window = RequestWindow::new();
    let mut in_flight = FuturesUnordered::from_iter(copies.by_ref().take(window.size()));
    let mut latest = PbTxnResponse::default();
    while let Some(result) = in_flight.next().await {
        let TimedResponse { response, latency } = result?;
        cluster.session().note_padded();
        latest.succeeded = response.succeeded;
        if revision(&response) > revision(&latest) {
            latest.header = response.header;
        }
        if !latest.succeeded {
            break;
        }
        window.note_response(latency);
        let free = window.size().saturating_sub(in_flight.len());
        in_flight.extend(copies.by_ref().take(free));
    }
    Ok(latest)
}

struct TimedResponse {
    response: PbTxnResponse,
    latency: Duration,
}
