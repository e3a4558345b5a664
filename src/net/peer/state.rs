//! State shared by the transport's server, dial, poll and POST tasks, and the paths that every
//! incoming and outgoing message takes through the filter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, Term};
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::etcd::pb::raftpb::Message;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::time::Instant;

use super::config::TransportConfig;
use super::filter::{self, Filter, Refused};
use super::handshake::Identity;
use super::inbound::Inbound;
use super::member_link::{MemberLink, StreamKind};
use super::message_kind::MessageKind;
use super::snapshot::Cancelled;
use super::snapshot::transfer::Transfers;
use super::stats::Stats;
use super::version::{Version, Versions};
use super::{codec, voter_acks};

/// Bounds memory: a cluster has few members, but a client can send any id.
const SENDER_IDS_MAX: usize = 256;
const PRE_JOIN_SENDERS_MAX: usize = 32;

/// How the learner presents itself in the headers of its requests and responses.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender {
    pub(super) identity: Identity,
    pub(super) version: Version,
}

/// A member that has connected before the learner joined, according to unverified headers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PreJoinSender {
    pub cluster: ClusterId,
    pub url: String,
}

#[derive(Debug)]
pub(super) struct TransportState {
    pub(super) config: Arc<TransportConfig>,
    pub(super) stats: Arc<Stats>,
    /// Queue to the learner, which drains it promptly.
    inbound: mpsc::Sender<Inbound>,
    pub(super) transfers: Transfers,
    pub(super) identity: watch::Sender<Option<Identity>>,
    /// The primary's members, sorted by id, including the learner.
    pub(super) roster: watch::Sender<Vec<Member>>,
    pub(super) versions: watch::Sender<Option<Versions>>,
    /// The etcd versions that the voters run.
    pub(super) voter_versions: watch::Sender<BTreeSet<Version>>,
    /// False until `Transport::join`, while only probes and version requests are served.
    pub(super) is_active: watch::Sender<bool>,
    pub(super) muted_since: watch::Sender<Option<Instant>>,
    /// Whether the primary counts this member as a voter.
    pub(super) is_voter: watch::Sender<bool>,
    /// The member that reported the learner's removal.
    pub(super) removed_by: watch::Sender<Option<MemberId>>,
    /// The members that responded to the last poll.
    pub(super) reachable_members: watch::Sender<BTreeSet<MemberId>>,
    /// Whether any member has contacted this instance under its member id.
    pub(super) was_contacted: AtomicBool,
    /// Triggers an immediate poll of the members.
    pub(super) refresh: Notify,
    /// One permit per byte of the request bodies being read.
    pub(super) body_memory: Semaphore,
    pub(super) last_request_times: Mutex<BTreeMap<MemberId, Instant>>,
    pub(super) pre_join_senders: Mutex<BTreeSet<PreJoinSender>>,
    links: Mutex<BTreeMap<MemberId, Arc<MemberLink>>>,
    filter: Mutex<Filter>,
}

impl TransportState {
    pub(super) fn new(config: TransportConfig, inbound: mpsc::Sender<Inbound>) -> Self {
        Self {
            body_memory: Semaphore::new(config.bodies_bytes_max),
            config: Arc::new(config),
            stats: Arc::default(),
            inbound,
            transfers: Transfers::default(),
            identity: watch::Sender::new(None),
            roster: watch::Sender::default(),
            versions: watch::Sender::new(None),
            voter_versions: watch::Sender::default(),
            is_active: watch::Sender::new(false),
            muted_since: watch::Sender::new(None),
            is_voter: watch::Sender::new(false),
            removed_by: watch::Sender::default(),
            reachable_members: watch::Sender::default(),
            was_contacted: AtomicBool::new(false),
            refresh: Notify::new(),
            last_request_times: Mutex::default(),
            pre_join_senders: Mutex::default(),
            links: Mutex::default(),
            filter: Mutex::default(),
        }
    }

    pub(super) fn identity(&self) -> Option<Identity> {
        *self.identity.borrow()
    }

    /// The learner's identity and the etcd version that it advertises, once both are known.
    pub(super) fn joined(&self) -> Option<Sender> {
        let identity = self.identity()?;
        let version = (*self.versions.borrow())?.server;
        Some(Sender { identity, version })
    }

    /// `from` comes from a request header and is not verified.
    pub(super) fn record_request(&self, from: MemberId) {
        let mut last_request_times = self.last_request_times.lock();
        if last_request_times.len() >= SENDER_IDS_MAX {
            last_request_times.clear();
        }
        last_request_times.insert(from, Instant::now());
    }

    /// Both values come from request headers and are not verified.
    pub(super) fn record_pre_join_sender(&self, cluster: ClusterId, url: &str) {
        let mut pre_join_senders = self.pre_join_senders.lock();
        if pre_join_senders.len() >= PRE_JOIN_SENDERS_MAX {
            pre_join_senders.clear();
        }
        pre_join_senders.insert(PreJoinSender { cluster, url: url.to_owned() });
    }

    pub(super) fn filter(&self) -> MutexGuard<'_, Filter> {
        self.filter.lock()
    }

    pub(super) fn link(&self, member: MemberId) -> Option<Arc<MemberLink>> {
        self.links.lock().get(&member).cloned()
    }

    pub(super) fn links(&self) -> Vec<Arc<MemberLink>> {
        self.links.lock().values().cloned().collect()
    }

    pub(super) fn set_roster(&self, us: MemberId, roster: Vec<Member>) {
        self.reconcile(us, &roster);
        if voter_acks::is_voter(us, &roster) {
            self.set_voter();
        }
        self.roster.send_replace(roster);
    }

    /// Creates, updates and closes links to match the member list.
    fn reconcile(&self, us: MemberId, members: &[Member]) {
        let mut links = self.links.lock();
        links.retain(|id, link| {
            let is_listed = members.iter().any(|member| member.id == *id);
            if !is_listed {
                link.ended.cancel();
                self.filter().forget(*id);
            }
            is_listed
        });
        for member in members.iter().filter(|member| member.id != us) {
            links
                .entry(member.id)
                .or_insert_with(|| Arc::new(MemberLink::new(member.id)))
                .set_urls(&member.peer_urls);
        }
    }

    /// Queues an event for the learner. No-op once the learner has stopped.
    pub(super) async fn notify_learner(&self, inbound: Inbound) {
        let _stopped = self.inbound.send(inbound).await;
    }

    /// Records that a member reported the learner's removal, and notifies the learner.
    pub(super) async fn note_removed(&self, by: MemberId) {
        self.removed_by.send_replace(Some(by));
        self.notify_learner(Inbound::Removed { by }).await;
    }

    /// Passes a message from `peer` to the learner, unless the filter drops it or the transport
    /// acknowledges it on the learner's behalf.
    pub(super) async fn handle_message(&self, us: MemberId, peer: MemberId, message: Message) {
        let Some(kind) = filter::for_learner(&message, peer, us) else {
            self.stats.messages_dropped.increment();
            tracing::debug!(member = %peer, kind = message.r#type, "dropped a message");
            return;
        };
        self.note_received(peer, kind, &message);
        if self.acks_for_learner() {
            self.acknowledge(us, kind, &message);
            return;
        }
        self.stats.messages_delivered.increment();
        self.notify_learner(Inbound::Message(message)).await;
    }

    /// Records that the primary counts this member as a voter, which lasts until it is removed.
    ///
    /// From then on, dials of the msgapp stream are refused. That stream carries no data in this
    /// direction, but without it members consider this member down. They then allow its removal at
    /// any time, and a leader that shuts down does not transfer leadership to it.
    ///
    /// # Source
    /// etcd 3.7.1 `server/etcdserver/api/rafthttp/stream.go` streamReader.run,
    /// `server/etcdserver/server.go` mayRemoveMember, TryTransferLeadershipOnShutdown.
    pub(super) fn set_voter(&self) {
        if !self.is_voter.send_replace(true) {
            self.filter().set_voter();
            self.cancel_snapshot_if_voter();
            for link in self.links() {
                link.close_served(StreamKind::MsgApp);
            }
        }
    }

    /// Cancels the open snapshot transfer if the transport acknowledges everything, so that the
    /// leader does not wait for the installation.
    pub(super) fn cancel_snapshot_if_voter(&self) {
        if self.acks_for_learner()
            && let Some(transfer) = self.transfers.latest()
        {
            transfer.cancel(Cancelled::Voter);
        }
    }

    /// Resets the state that belongs to a member id.
    pub(super) fn reset_for_member(&self, us: MemberId) {
        *self.filter() = Filter::new(us);
        self.is_voter.send_replace(false);
        self.was_contacted.store(false, Ordering::Relaxed);
    }

    /// Whether the transport acknowledges on the learner's behalf: this member is a voter, so the
    /// primary needs its responses, but the learner is muted or not running.
    pub(super) fn acks_for_learner(&self) -> bool {
        let is_silent = self.muted_since.borrow().is_some() || !*self.is_active.borrow();
        is_silent && *self.is_voter.borrow()
    }

    /// Acknowledges a leader's message on the learner's behalf.
    pub(super) fn acknowledge(&self, us: MemberId, kind: MessageKind, message: &Message) {
        let is_past = Term(message.term) < self.filter().highest_term();
        let response = voter_acks::acknowledge(us, kind, message).filter(|_| !is_past);
        let (Some(response), Some(link)) = (response, self.link(MemberId(message.from))) else {
            return;
        };
        if let Err(refused) = self.send_by(&link, &response) {
            tracing::debug!(member = %link.id, %refused, "cannot send an acknowledgement");
        }
    }

    pub(super) fn mark_contacted(&self) {
        self.was_contacted.store(true, Ordering::Relaxed);
    }

    pub(super) fn note_received(&self, peer: MemberId, kind: MessageKind, message: &Message) {
        let highest = {
            let mut filter = self.filter();
            filter.note_received(peer, kind, message);
            filter.highest_term()
        };
        self.transfers.note_term(highest);
    }

    /// Reports an unknown field to the learner. Returns false for any other kind of error.
    pub(super) async fn report_unknown(&self, from: MemberId, error: &codec::CodecError) -> bool {
        if !matches!(error, codec::CodecError::Unknown { .. }) {
            return false;
        }
        let what = error.to_string();
        tracing::error!(member = %from, %what, "stopped reading from a member");
        self.notify_learner(Inbound::Unknown { from, what }).await;
        true
    }

    /// Sends a message on the stream that the member dialled, or by POST if there is none.
    pub(super) fn send(&self, to: MemberId, message: &Message) -> Result<(), Refused> {
        let sent = self.try_send(to, message);
        if sent.is_err() {
            self.stats.refused.increment();
        } else if message.reject {
            self.stats.rejects_sent.increment();
        }
        sent
    }

    /// Sends the acknowledgement that the filter deferred, if the member has since shown that it
    /// has the entry. Returns whether one was sent.
    pub(super) fn send_deferred_ack(&self, to: MemberId) -> bool {
        let ack = self.filter().take_deferred_ack(to);
        ack.is_some_and(|ack| self.send(to, &ack).is_ok())
    }

    fn try_send(&self, to: MemberId, message: &Message) -> Result<(), Refused> {
        if self.identity().is_none() {
            return Err(Refused::NotJoined);
        }
        if self.muted_since.borrow().is_some() {
            return Err(Refused::Muted);
        }
        let link = self.link(to).ok_or(Refused::UnknownMember { to })?;
        if link.snapshot_backoff().current(Instant::now()).is_some() {
            return Err(Refused::Paused { to });
        }
        self.send_by(&link, message)
    }

    fn send_by(&self, link: &MemberLink, message: &Message) -> Result<(), Refused> {
        let to = link.id;
        self.filter().check(Instant::now(), to, message)?;
        link.send(message).ok_or(Refused::QueueFull { to })
    }
}
