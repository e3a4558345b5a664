//! Raises the standby's revision (padding) or raft index by sending many copies of one transaction.
//!
//! Their order does not matter, so they can go through the client API concurrently. Ordered writes
//! are still several times faster.

use std::time::Duration;

use etcd_client::proto::PbTxnResponse;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _};

use super::EtcdStandby;
use crate::client::RetryTimer;
use crate::etcd::ids::RaftIndex;
use crate::etcd::pb::etcdpb::TxnRequest;
use crate::exit::Fatal;
use crate::standby::ordered::Sent;
use crate::standby::{Failure, request};

/// Concurrent requests on the client API. etcd rejects writes while 5,000 committed entries are
/// unapplied.
const IN_FLIGHT: usize = 768;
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
            let cluster = &self.cluster;
            let connection = &self.cluster.connection().await?;
            let copies = (0..count).map(|_| {
                cluster.attempt(Box::pin(async {
                    let response = connection.call(request::TXN, txn.clone()).await;
                    response.map_err(etcd_client::Error::GRpcStatus)
                }))
            });
            let mut responses = stream::iter(copies).buffer_unordered(IN_FLIGHT);
            let revision =
                |response: &PbTxnResponse| response.header.as_ref().map(|header| header.revision);
            let mut latest = PbTxnResponse::default();
            while let Some(response) = responses.next().await {
                let response: PbTxnResponse = response?;
                cluster.session().note_padded();
                latest.succeeded = response.succeeded;
                if revision(&response) > revision(&latest) {
                    latest.header = response.header;
                }
                if !latest.succeeded {
                    break;
                }
            }
            Ok(Sent {
                proposed: 0,
                response: latest,
            })
        })
    }
}
