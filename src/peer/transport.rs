//! The handle of the transport, and its tasks. IO.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use hyper::service::service_fn;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::config::TransportConfig;
use super::filter::Refused;
use super::handshake::Identity;
use super::inbound::Inbound;
use super::link::{MemberLink, StreamKind};
use super::members::fetch_version;
use super::shared::Shared;
use super::snapshot::{TransferProgress, spool};
use super::stats::Stats;
use super::version::{Version, Versions};
use super::{dial, poll, post, server};
use crate::etcd::ids::{ClusterId, MemberId, RaftIndex};
use crate::etcd::member::Member;
use crate::etcd::pb::raftpb::Message;
use crate::tls::Port;

/// The learner is never busy for long. An append is at most 1 MiB, unless one entry is larger.
const INBOX_MAX: usize = 64;

/// Which streams between us and a member are up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberStreams {
    pub member: MemberId,
    /// We read its appends.
    pub msgapp_dialled: bool,
    /// We read its other messages.
    pub message_dialled: bool,
    /// It reads our answers.
    pub message_served: bool,
}

/// Handle of the transport; cheap to clone.
#[derive(Clone, Debug)]
pub struct Transport {
    shared: Arc<Shared>,
}

impl Transport {
    /// Drain the returned queue promptly: members drop a stream that is not read for five seconds.
    #[must_use]
    pub fn new(config: TransportConfig) -> (Self, mpsc::Receiver<Inbound>) {
        let (inbound, inbox) = mpsc::channel(INBOX_MAX);
        let shared = Arc::new(Shared::new(config, inbound));
        (Self { shared }, inbox)
    }

    /// Serves, dials and polls until `ended`. Before [`Transport::join`] it only serves, with
    /// refusals that do no harm: members dial within milliseconds of our addition.
    ///
    /// # Cancel safety
    /// Use `ended`, and await the end: tasks would go on for a moment if this were dropped.
    pub async fn run(&self, port: Arc<Port>, ended: CancellationToken) {
        self.clear_spool().await;
        let tasks = TaskTracker::new();
        let shared = Arc::clone(&self.shared);
        let service = service_fn(move |request| server::respond(Arc::clone(&shared), request));
        tasks.spawn(port.serve(service, tasks.clone(), ended.clone()));
        let polling = poll::run(Arc::clone(&self.shared));
        tasks.spawn(ended.clone().run_until_cancelled_owned(polling));
        ended.run_until_cancelled(self.start_links(&tasks)).await;
        for link in self.shared.links() {
            link.ended.cancel();
        }
        tasks.close();
        tasks.wait().await;
    }

    async fn clear_spool(&self) {
        let Some(folder) = self.shared.config.spool.clone() else {
            return;
        };
        match tokio::task::spawn_blocking(move || spool::clear(&folder)).await {
            Ok(Ok(0)) | Err(_) => {}
            Ok(Ok(count)) => tracing::debug!(count, "removed an earlier process's snapshots"),
            // The next snapshot will show whether it still matters.
            Ok(Err(error)) => tracing::warn!(%error, "cannot prepare the spool"),
        }
    }

    /// Starts the dial and POST tasks of each new member.
    async fn start_links(&self, tasks: &TaskTracker) {
        let mut roster = self.shared.roster.subscribe();
        let mut active = self.shared.is_active.subscribe();
        loop {
            let is_active = *active.borrow_and_update();
            roster.mark_unchanged();
            for link in self.shared.links() {
                if is_active && !link.is_dialled.swap(true, Ordering::Relaxed) {
                    for kind in StreamKind::ALL {
                        let dialer = dial::run(Arc::clone(&self.shared), Arc::clone(&link), kind);
                        tasks.spawn(dialer);
                    }
                }
                if let Some(queue) = link.take_post_queue() {
                    let posting = post::run(Arc::clone(&self.shared), Arc::clone(&link), queue);
                    tasks.spawn(link.ended.clone().run_until_cancelled_owned(posting));
                }
            }
            // Both live as long as the transport.
            let _changed = tokio::select! {
                changed = roster.changed() => changed,
                changed = active.changed() => changed,
            };
        }
    }

    /// Answers probes and version requests but refuses streams, since another replica may be acting
    /// as this member. Does nothing once we have joined.
    pub fn introduce(&self, identity: Identity, members: Vec<Member>, versions: Option<Versions>) {
        if *self.shared.is_active.borrow() {
            return;
        }
        let replace = |known: &mut Option<_>| known.replace(identity) != Some(identity);
        let is_news = self.shared.identity.send_if_modified(replace);
        if is_news {
            self.shared.begin_as(identity.us);
        }
        if versions.is_some() {
            self.shared.versions.send_replace(versions);
        }
        self.set_members(members);
    }

    /// From now on we are this member of this cluster, which has these members and versions.
    ///
    /// # Panics
    /// If we joined before: an identity never changes.
    pub fn join(&self, identity: Identity, members: Vec<Member>, versions: Option<Versions>) {
        self.introduce(identity, members, versions);
        let before = self.shared.is_active.send_replace(true);
        assert!(!before, "joined before");
    }

    /// Whether the primary's member list or log makes us a voter. Only our removal ends that.
    #[must_use]
    pub fn is_voter(&self) -> watch::Receiver<bool> {
        self.shared.is_voter.subscribe()
    }

    /// The log has made us a voter. From now on acknowledgements may exceed the durable index, and
    /// while muted the transport sends them itself.
    pub fn set_voter(&self) {
        self.shared.set_voter();
    }

    /// True once a member has reached us under our member id.
    #[must_use]
    pub fn is_met(&self) -> bool {
        self.shared.is_met.load(Ordering::Relaxed)
    }

    /// The member that said that we were removed, once one did. That is final.
    #[must_use]
    pub fn removed_by(&self) -> watch::Receiver<Option<MemberId>> {
        self.shared.removed_by.subscribe()
    }

    /// The members that answered the last poll.
    #[must_use]
    pub fn answering(&self) -> BTreeSet<MemberId> {
        self.shared.answering.borrow().clone()
    }

    #[must_use]
    pub fn identity(&self) -> Option<Identity> {
        self.shared.identity()
    }

    /// Dials new members, disconnects removed ones, and uses new URLs from the next dial on. Does
    /// nothing until our identity is known.
    ///
    /// The transport polls the list itself. A learner that replays old conf changes must call
    /// [`Transport::refresh`] instead.
    pub fn set_members(&self, mut members: Vec<Member>) {
        let Some(identity) = self.shared.identity() else {
            return;
        };
        members.sort_by_key(|member| member.id);
        self.shared.set_roster(identity.us, members);
    }

    /// Polls the members now: the log has a conf change.
    pub fn refresh(&self) {
        self.shared.refresh.notify_one();
    }

    /// Ascending by id, including us; empty before we join.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.shared.roster.borrow().clone()
    }

    /// The versions we claim: those of the oldest voter. None until a member has reported its own.
    #[must_use]
    pub fn versions(&self) -> Option<Versions> {
        *self.shared.versions.borrow()
    }

    /// Every release that a voter runs, as far as they answered; several while the primary is being
    /// upgraded.
    #[must_use]
    pub fn releases(&self) -> BTreeSet<Version> {
        self.shared.releases.borrow().clone()
    }

    /// Asks a member which release it runs; none if it does not answer.
    pub async fn release_of(&self, member: MemberId) -> Option<Version> {
        let url = self.shared.link(member)?.url()?;
        let config = &self.shared.config;
        let (tls, limit) = (config.tls.as_ref(), config.answer_timeout);
        let versions = fetch_version(tls, &url, limit).await.ok()?;
        Some(versions.server)
    }

    /// While muted, nothing is sent to any member, and snapshots that come are cut, unread, after
    /// [`TransportConfig::hold_after_mute`]. A voter acknowledges and drops everything instead.
    pub fn set_muted(&self, is_muted: bool) {
        self.shared.muted_since.send_if_modified(|since| {
            let changes = since.is_some() != is_muted;
            if changes {
                *since = is_muted.then(Instant::now);
            }
            changes
        });
        self.shared.release_leader();
    }

    /// The standby holds everything up to `index`: no acknowledgement beyond leaves.
    pub fn set_durable(&self, index: RaftIndex) {
        self.shared.filter().set_durable(index);
    }

    /// Queues a message without waiting. It may still be lost.
    pub fn send(&self, to: MemberId, message: &Message) -> Result<(), Refused> {
        self.shared.send(to, message)
    }

    /// Gives up the stream by which a member gets our messages. They go by POST, each on a
    /// connection of its own, until it dials again.
    pub fn change_connection(&self, to: MemberId) {
        if let Some(link) = self.shared.link(to) {
            link.hang_up(StreamKind::Message);
        }
    }

    /// Fails the transfer that is being received from this leader, if there is one.
    pub fn fail_snapshot(&self, from: MemberId, why: &dyn std::fmt::Display) {
        if let Some(transfer) = self.shared.transfers.latest()
            && transfer.offer.from == from
            && transfer.progress().phase == super::snapshot::TransferPhase::Receiving
        {
            transfer.fail(why);
        }
    }

    /// The progress of the latest transfer.
    #[must_use]
    pub fn snapshot_progress(&self) -> Option<TransferProgress> {
        Some(self.shared.transfers.latest()?.progress())
    }

    #[must_use]
    pub fn stats(&self) -> &Stats {
        &self.shared.stats
    }

    /// The cluster and the peer URL of each member that called before we joined, as it claims them.
    #[must_use]
    pub fn callers(&self) -> Vec<(ClusterId, String)> {
        self.shared.callers().iter().cloned().collect()
    }

    /// The time of the last request from each claimed member id.
    #[must_use]
    pub fn visitors(&self) -> BTreeMap<MemberId, std::time::Instant> {
        self.shared.visitors().clone()
    }

    #[must_use]
    pub fn streams(&self) -> Vec<MemberStreams> {
        let of = |link: Arc<MemberLink>| MemberStreams {
            member: link.id,
            msgapp_dialled: link.is_dialled(StreamKind::MsgApp),
            message_dialled: link.is_dialled(StreamKind::Message),
            message_served: link.is_served(StreamKind::Message),
        };
        self.shared.links().into_iter().map(of).collect()
    }
}
