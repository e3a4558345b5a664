//! State shared by the tasks of the transport.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::time::Instant;

use super::codec;
use super::config::TransportConfig;
use super::filter::{self, Filter, Refused};
use super::handshake::Identity;
use super::inbound::Inbound;
use super::kind::MessageKind;
use super::link::{MemberLink, StreamKind, lock};
use super::snapshot::Cancelled;
use super::snapshot::transfer::Transfers;
use super::stats::Stats;
use super::version::{Version, Versions};
use super::voter;
use crate::etcd::ids::{ClusterId, MemberId, Term};
use crate::etcd::member::Member;
use crate::etcd::pb::raftpb::Message;

/// A cluster has few members, but a client can claim any id.
const VISITORS_MAX: usize = 256;
const CALLERS_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) config: Arc<TransportConfig>,
    pub(super) stats: Arc<Stats>,
    /// To the learner, which drains it promptly.
    inbound: mpsc::Sender<Inbound>,
    pub(super) transfers: Transfers,
    pub(super) identity: watch::Sender<Option<Identity>>,
    /// The members of the primary, ascending by id, including us.
    pub(super) roster: watch::Sender<Vec<Member>>,
    pub(super) versions: watch::Sender<Option<Versions>>,
    /// Every release that a voter runs.
    pub(super) releases: watch::Sender<BTreeSet<Version>>,
    /// False while we only answer probes and version requests.
    pub(super) is_active: watch::Sender<bool>,
    pub(super) muted_since: watch::Sender<Option<Instant>>,
    /// The primary counts us as a voter.
    pub(super) is_voter: watch::Sender<bool>,
    /// A member of our cluster said that we were removed.
    pub(super) removed_by: watch::Sender<Option<MemberId>>,
    /// Members that answered the last poll.
    pub(super) answering: watch::Sender<BTreeSet<MemberId>>,
    /// A member has reached us under our member id.
    pub(super) is_met: AtomicBool,
    /// Wakes the poll of the members.
    pub(super) refresh: Notify,
    /// A permit for each byte of the request bodies being read.
    pub(super) body_memory: Semaphore,
    visitors: Mutex<BTreeMap<MemberId, std::time::Instant>>,
    /// The clusters and peer URLs that callers claim while we have not joined.
    callers: Mutex<BTreeSet<(ClusterId, String)>>,
    links: Mutex<BTreeMap<MemberId, Arc<MemberLink>>>,
    filter: Mutex<Filter>,
}

impl Shared {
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
            releases: watch::Sender::default(),
            is_active: watch::Sender::new(false),
            muted_since: watch::Sender::new(None),
            is_voter: watch::Sender::new(false),
            removed_by: watch::Sender::default(),
            answering: watch::Sender::default(),
            is_met: AtomicBool::new(false),
            refresh: Notify::new(),
            visitors: Mutex::default(),
            callers: Mutex::default(),
            links: Mutex::default(),
            filter: Mutex::new(Filter::new(MemberId(0))),
        }
    }

    pub(super) fn identity(&self) -> Option<Identity> {
        *self.identity.borrow()
    }

    /// Our identity and the release we claim to be, once both are known.
    pub(super) fn joined(&self) -> Option<(Identity, Version)> {
        Some((self.identity()?, (*self.versions.borrow())?.server))
    }

    pub(super) fn visitors(&self) -> MutexGuard<'_, BTreeMap<MemberId, std::time::Instant>> {
        lock(&self.visitors)
    }

    /// `from` is the id that the request claims, unverified.
    pub(super) fn note_visitor(&self, from: MemberId) {
        let mut visitors = self.visitors();
        if visitors.len() >= VISITORS_MAX {
            visitors.clear();
        }
        visitors.insert(from, std::time::Instant::now());
    }

    pub(super) fn callers(&self) -> MutexGuard<'_, BTreeSet<(ClusterId, String)>> {
        lock(&self.callers)
    }

    /// Both are unverified claims of a request.
    pub(super) fn note_caller(&self, cluster: ClusterId, url: &str) {
        let mut callers = self.callers();
        if callers.len() >= CALLERS_MAX {
            callers.clear();
        }
        callers.insert((cluster, url.to_owned()));
    }

    pub(super) fn filter(&self) -> MutexGuard<'_, Filter> {
        lock(&self.filter)
    }

    pub(super) fn link(&self, member: MemberId) -> Option<Arc<MemberLink>> {
        lock(&self.links).get(&member).cloned()
    }

    pub(super) fn links(&self) -> Vec<Arc<MemberLink>> {
        lock(&self.links).values().cloned().collect()
    }

    pub(super) fn set_roster(&self, us: MemberId, roster: Vec<Member>) {
        self.reconcile(us, &roster);
        if voter::is_voter(us, &roster) {
            self.set_voter();
        }
        self.roster.send_replace(roster);
    }

    /// Creates, updates and closes links to match the member list.
    fn reconcile(&self, us: MemberId, members: &[Member]) {
        let mut links = lock(&self.links);
        links.retain(|id, link| {
            let stays = members.iter().any(|member| member.id == *id);
            if !stays {
                link.ended.cancel();
                self.filter().forget(*id);
            }
            stays
        });
        for member in members.iter().filter(|member| member.id != us) {
            links
                .entry(member.id)
                .or_insert_with(|| Arc::new(MemberLink::new(member.id)))
                .set_urls(&member.peer_urls);
        }
    }

    /// Does nothing once the learner has stopped.
    pub(super) async fn pass(&self, inbound: Inbound) {
        let _stopped = self.inbound.send(inbound).await;
    }

    /// A member says that we were removed, which is final.
    pub(super) async fn note_removed(&self, by: MemberId) {
        self.removed_by.send_replace(Some(by));
        self.pass(Inbound::Removed { by }).await;
    }

    /// Passes a message from `peer` to the learner, or drops it.
    pub(super) async fn take_message(&self, us: MemberId, peer: MemberId, message: Message) {
        let Some(kind) = filter::for_learner(&message, peer, us) else {
            self.stats.messages_dropped.increment();
            tracing::debug!(member = %peer, kind = message.r#type, "dropped a message");
            return;
        };
        self.note_received(peer, kind, &message);
        if self.acknowledges() {
            self.acknowledge(us, kind, &message);
            return;
        }
        self.stats.messages_delivered.increment();
        self.pass(Inbound::Message(message)).await;
    }

    /// Notes that the primary counts us as a voter. That ends with our removal only.
    ///
    /// From then on we refuse msgapp streams, which carry nothing anyway, so members consider us
    /// down. They then allow our removal at any time, and a leader that shuts down does not
    /// transfer leadership to us.
    ///
    /// # Source
    /// etcd 3.7.1 `server/etcdserver/api/rafthttp/stream.go` streamReader.run,
    /// `server/etcdserver/server.go` mayRemoveMember, TryTransferLeadershipOnShutdown.
    pub(super) fn set_voter(&self) {
        if !self.is_voter.send_replace(true) {
            self.filter().set_voter();
            self.release_leader();
            for link in self.links() {
                link.hang_up(StreamKind::MsgApp);
            }
        }
    }

    /// While we acknowledge everything, no snapshot holds a leader up.
    pub(super) fn release_leader(&self) {
        if self.acknowledges()
            && let Some(transfer) = self.transfers.latest()
        {
            transfer.cancel(Cancelled::Voter);
        }
    }

    /// Resets the state that belongs to a member id.
    pub(super) fn begin_as(&self, us: MemberId) {
        *self.filter() = Filter::new(us);
        self.is_voter.send_replace(false);
        self.is_met.store(false, Ordering::Relaxed);
    }

    /// True if the primary needs our answers and the learner gives none.
    pub(super) fn acknowledges(&self) -> bool {
        let is_silent = self.muted_since.borrow().is_some() || !*self.is_active.borrow();
        is_silent && *self.is_voter.borrow()
    }

    /// Acknowledges a leader's message on behalf of the learner.
    pub(super) fn acknowledge(&self, us: MemberId, kind: MessageKind, message: &Message) {
        let is_past = Term(message.term) < self.filter().highest_term();
        let answer = voter::acknowledge(us, kind, message).filter(|_| !is_past);
        let (Some(answer), Some(link)) = (answer, self.link(MemberId(message.from))) else {
            return;
        };
        if let Err(refused) = self.send_by(&link, &answer) {
            tracing::debug!(member = %link.id, %refused, "cannot acknowledge");
        }
    }

    pub(super) fn note_met(&self) {
        self.is_met.store(true, Ordering::Relaxed);
    }

    pub(super) fn note_received(&self, peer: MemberId, kind: MessageKind, message: &Message) {
        let highest = {
            let mut filter = self.filter();
            filter.note_received(peer, kind, message);
            filter.highest_term()
        };
        self.transfers.note_term(highest);
    }

    /// Reports a field we do not know; false if `error` is about something else.
    pub(super) async fn report_unknown(&self, from: MemberId, error: &codec::CodecError) -> bool {
        if !matches!(error, codec::CodecError::Unknown { .. }) {
            return false;
        }
        let what = error.to_string();
        tracing::error!(member = %from, %what, "stopped reading from a member");
        self.pass(Inbound::Unknown { from, what }).await;
        true
    }

    /// Sends a message by the stream the member dialled, else by a POST.
    pub(super) fn send(&self, to: MemberId, message: &Message) -> Result<(), Refused> {
        let sent = self.try_send(to, message);
        if sent.is_err() {
            self.stats.refused.increment();
        } else if message.reject {
            self.stats.rejects_sent.increment();
        }
        sent
    }

    /// Sends an acknowledgement that came too early, if there is one that may leave now.
    pub(super) fn send_early(&self, to: MemberId) -> bool {
        let early = self.filter().take_early(to);
        early.is_some_and(|early| self.send(to, &early).is_ok())
    }

    fn try_send(&self, to: MemberId, message: &Message) -> Result<(), Refused> {
        if self.identity().is_none() {
            return Err(Refused::NotJoined);
        }
        if self.muted_since.borrow().is_some() {
            return Err(Refused::Muted);
        }
        let link = self.link(to).ok_or(Refused::UnknownMember { to })?;
        if link.pauses().current(std::time::Instant::now()).is_some() {
            return Err(Refused::Paused { to });
        }
        self.send_by(&link, message)
    }

    fn send_by(&self, link: &MemberLink, message: &Message) -> Result<(), Refused> {
        let to = link.id;
        self.filter()
            .check(std::time::Instant::now(), to, message)?;
        link.send(message).ok_or(Refused::QueueFull { to })
    }
}
