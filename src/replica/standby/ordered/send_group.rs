//! Decides how many transactions form a group, proposes them to the standby's leader, and confirms
//! them through the client API. IO.

use std::time::Duration;

use etcd_client::proto::PbTxnResponse;
use etcd_syncer_base::etcd::pb::etcdpb::TxnRequest;
use etcd_syncer_net::client::Cluster;
use futures_util::future::BoxFuture;

use super::fallback::PeerPort;
use super::leader::{Leader, LeaderError, TIMEOUT};
use super::proposal::{Proposal, REQUEST_IDS};
use crate::standby::Failure;
use crate::standby::request::TXN;

/// The maximum number of transactions in a group. etcd's client API rejects writes while 5,000
/// committed entries are unapplied, and several instances may write to one standby.
pub const GROUP_LEN_MAX: usize = 1_024;
/// A distant leader gets this many groups in one proposal, and applies them while the transaction
/// that confirms them is on its way.
const DISTANT_GROUPS: usize = 4;
/// A long group is split into proposals of this length, so that the standby applies one while the
/// next is encoded and synced to disk. Groups for a distant leader are not split, because the round
/// trips would cost more.
const PROPOSAL_LEN_MAX: usize = 128;
/// The size limit of a group, equal to raft's maximum message size in etcd.
pub const GROUP_BYTES_MAX: usize = 1 << 20;

/// Sends transactions in order: in groups if the peer port is available, otherwise one at a time.
#[derive(Debug, Default)]
pub(in crate::standby) struct OrderedWriter {
    port: Option<PeerPort>,
    leader: Option<Box<Leader>>,
    /// The previous group failed. One failure is normal when the leader changes.
    has_failed: bool,
    /// The last known leader was distant.
    is_distant: bool,
}

/// The outcome of [`OrderedWriter::send`].
pub(in crate::standby) struct Sent {
    /// How many transactions were proposed before the one that was sent through the client API.
    pub(in crate::standby) proposed: usize,
    pub(in crate::standby) response: PbTxnResponse,
}

/// A group after its proposal.
struct ProposedGroup {
    /// How many transactions are known to have been proposed.
    proposed: usize,
    /// The transaction to send through the client API.
    last: TxnRequest,
}

/// Each group's worth of bytes gets the whole timeout, so a slow link can take several groups too.
fn time_to_send(bytes: usize) -> Duration {
    TIMEOUT.saturating_mul(u32::try_from(bytes.div_ceil(GROUP_BYTES_MAX)).unwrap_or(u32::MAX))
}

impl Sent {
    pub(in crate::standby) fn revision(&self) -> Result<i64, Failure> {
        let header = self.response.header.as_ref();
        let missing = || Failure::Unknown("a response without a header".into());
        header.map(|header| header.revision).ok_or_else(missing)
    }
}

impl OrderedWriter {
    pub(in crate::standby) fn new(port: Option<PeerPort>) -> Self {
        Self { port, ..Self::default() }
    }

    pub(in crate::standby) fn port(&self) -> Option<&PeerPort> {
        self.port.as_ref()
    }

    pub(in crate::standby) fn is_available(&self) -> bool {
        self.port.as_ref().is_some_and(PeerPort::is_available)
    }

    /// How many transactions one call of [`Self::send`] takes.
    pub(in crate::standby) fn len_max(&self) -> usize {
        self.groups() * GROUP_LEN_MAX
    }

    fn groups(&self) -> usize {
        if self.is_distant { DISTANT_GROUPS } else { 1 }
    }

    /// Drops the connection to the leader. The next write goes through the client API, which
    /// validates the login again. Needed after a change of users, which outdates that login.
    pub(in crate::standby) fn disconnect(&mut self) {
        self.leader = None;
    }

    /// Sends `first` and as many of `later` as fit into a group. The caller must report to
    /// [`Self::confirm`] whether the proposed transactions were applied.
    ///
    /// # Errors
    /// A refusal always applies to `first`, and means that nothing was proposed.
    pub(in crate::standby) async fn send(
        &mut self,
        cluster: &Cluster,
        first: TxnRequest,
        later: impl ExactSizeIterator<Item = TxnRequest> + Send,
    ) -> Result<Sent, Failure> {
        let has_more = later.len() > 0;
        self.leader.take_if(|leader| leader.is_idle());
        let ProposedGroup { proposed, last } = self.propose(first, later).await;
        let response: PbTxnResponse = match cluster.send(TXN, &last).await {
            Ok(response) => response,
            Err(failure) => {
                self.disconnect();
                // The proposed transactions may still be applied, so the caller must retry to find
                // out.
                let is_refusal = !matches!(
                    failure,
                    Failure::Unknown(_) | Failure::ConnectionRejected(_) | Failure::NoSpace(_)
                );
                return Err(if is_refusal && proposed > 0 {
                    Failure::NotApplied(failure.detail())
                } else {
                    failure
                });
            }
        };
        let term = response.header.as_ref().map(|header| header.raft_term);
        self.leader.take_if(|leader| Some(leader.term) < term);
        // The write has shown that there is a leader, and that the login is accepted.
        if has_more && proposed == 0 && self.leader.is_none() {
            self.connect(cluster).await;
        }
        if let Some(leader) = &mut self.leader {
            leader.limits.note_accepted(&last);
        }
        Ok(Sent { proposed, response })
    }

    /// Records whether the proposed transactions were applied.
    pub(in crate::standby) fn confirm(&mut self, sent: &Sent, were_applied: bool) {
        let Some(port) = self.port.as_ref().filter(|_| sent.proposed > 0) else {
            return;
        };
        if were_applied {
            port.note_applied(sent.proposed);
            self.has_failed = false;
        } else {
            let why = "the standby's leader accepted proposals but did not apply them";
            self.note_failure(&LeaderError::Other(why.into()));
        }
    }

    /// Proposes all but the last transaction of a group. If nothing is known to have been proposed,
    /// the group consists of `first` alone.
    async fn propose(
        &mut self,
        first: TxnRequest,
        later: impl ExactSizeIterator<Item = TxnRequest> + Send,
    ) -> ProposedGroup {
        let (len_max, bytes_max) = (self.len_max(), self.groups() * GROUP_BYTES_MAX);
        let Some(leader) = self.leader.as_mut().filter(|_| later.len() > 0) else {
            return ProposedGroup { proposed: 0, last: first };
        };
        let mut proposal = Proposal::new(leader.id, &leader.login, fastrand::u64(..REQUEST_IDS));
        let mut last = first.clone();
        let mut count = 0;
        let mut bytes = 0;
        let mut later = later.take(len_max - 1);
        loop {
            // A transaction that fails validation becomes the last of the group.
            while (proposal.len() < PROPOSAL_LEN_MAX || leader.is_distant())
                && bytes < bytes_max
                && leader.limits.admit(&last)
                && let Some(next) = later.next()
            {
                bytes += proposal.push(std::mem::replace(&mut last, next));
                count += 1;
            }
            let Some(message) = proposal.take() else {
                return ProposedGroup { proposed: count, last };
            };
            let timeout = time_to_send(message.len());
            if let Err(error) = leader.propose(message, timeout).await {
                self.note_failure(&error);
                return ProposedGroup { proposed: 0, last: first };
            }
        }
    }

    fn connect<'a>(&'a mut self, cluster: &'a Cluster) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(port) = self.port.as_ref().filter(|port| port.is_available()) else {
                return;
            };
            match port.connect(cluster).await {
                Ok(leader) => {
                    self.is_distant = leader.is_distant();
                    self.leader = Some(Box::new(leader));
                }
                Err(error) => port.fall_back(&error),
            }
        })
    }

    fn note_failure(&mut self, error: &LeaderError) {
        self.disconnect();
        let is_lasting = std::mem::replace(&mut self.has_failed, true)
            || matches!(error, LeaderError::Timeout(_));
        match &self.port {
            Some(port) if is_lasting => port.fall_back(error),
            _ => tracing::debug!(%error, "a group of ordered writes failed, reconnecting"),
        }
    }
}
