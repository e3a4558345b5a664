//! The public handle of the peer transport, and the loop that starts its tasks. IO. The raft source
//! runs and joins it; the learner sends through it; status reads from it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::etcd::pb::raftpb::Message;
use hyper::service::service_fn;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::config::TransportConfig;
use super::filter::Refused;
use super::handshake::Identity;
use super::inbound::Inbound;
use super::member_link::{MemberLink, StreamKind};
use super::member_queries::fetch_version;
use super::snapshot::{TransferProgress, spool};
use super::state::{PreJoinSender, TransportState};
use super::stats::Stats;
use super::version::{Version, Versions};
use super::{dial, member_poll, post, server};
use crate::tls::HttpServer;

/// A short queue is enough because the learner never blocks for long. Each append is at most 1 MiB,
/// unless a single entry is larger.
const INBOX_MAX: usize = 64;

/// Which streams between the learner and one member are connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberStreams {
    pub member: MemberId,
    /// The stream that carries the member's appends.
    pub msgapp_dialled: bool,
    /// The stream that carries the member's other messages.
    pub message_dialled: bool,
    /// The stream that carries the learner's responses to the member.
    pub message_served: bool,
}

/// Handle to the peer transport; cheap to clone.
#[derive(Clone, Debug)]
pub struct Transport {
    shared: Arc<TransportState>,
}

impl Transport {
    /// Drain the returned queue promptly: a member closes a stream that is not read for 5 s.
    pub fn new(config: TransportConfig) -> (Self, mpsc::Receiver<Inbound>) {
        let (inbound, inbox) = mpsc::channel(INBOX_MAX);
        let shared = Arc::new(TransportState::new(config, inbound));
        (Self { shared }, inbox)
    }

    /// Serves, dials and polls until `ended` is cancelled. Members dial within milliseconds of
    /// `member add`, so the port is served even before [`Transport::join`], with harmless errors.
    ///
    /// # Cancel safety
    /// Cancel `ended` and await this future. If it is dropped, its tasks keep running briefly.
    pub async fn run(&self, port: Arc<HttpServer>, ended: CancellationToken) {
        self.clear_spool().await;
        let tasks = TaskTracker::new();
        let shared = Arc::clone(&self.shared);
        let service = service_fn(move |request| server::respond(Arc::clone(&shared), request));
        tasks.spawn(port.serve(service, tasks.clone(), ended.clone()));
        let poll_task = member_poll::run(Arc::clone(&self.shared));
        tasks.spawn(ended.clone().run_until_cancelled_owned(poll_task));
        ended.run_until_cancelled(self.start_links(&tasks)).await;
        for link in self.shared.links() {
            link.ended.cancel();
        }
        tasks.close();
        tasks.wait().await;
    }

    async fn clear_spool(&self) {
        let Some(directory) = self.shared.config.spool.clone() else {
            return;
        };
        match tokio::task::spawn_blocking(move || spool::clear(&directory)).await {
            Ok(Ok(0)) | Err(_) => {}
            Ok(Ok(count)) => {
                tracing::debug!(count, "removed snapshot files left by an earlier run");
            }
            // Not fatal: if the problem persists, the next snapshot reports it.
            Ok(Err(error)) => tracing::warn!(%error, "cannot prepare the snapshot directory"),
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
                    let post_task = post::run(Arc::clone(&self.shared), Arc::clone(&link), queue);
                    tasks.spawn(link.ended.clone().run_until_cancelled_owned(post_task));
                }
            }
            // Cannot fail: both senders live as long as the transport.
            let _changed = tokio::select! {
                changed = roster.changed() => changed,
                changed = active.changed() => changed,
            };
        }
    }

    /// Sets the identity without becoming active: probes and version requests are served, but
    /// streams are refused, because another instance may be acting as this member. No-op after
    /// `join`.
    pub fn set_identity(
        &self,
        identity: Identity,
        members: Vec<Member>,
        versions: Option<Versions>,
    ) {
        if *self.shared.is_active.borrow() {
            return;
        }
        let replace = |known: &mut Option<_>| known.replace(identity) != Some(identity);
        let has_changed = self.shared.identity.send_if_modified(replace);
        if has_changed {
            self.shared.reset_for_member(identity.us);
        }
        if versions.is_some() {
            self.shared.versions.send_replace(versions);
        }
        self.set_members(members);
    }

    /// Starts acting as this member: dials the other members and accepts their streams.
    ///
    /// # Panics
    /// If called twice: the identity never changes after joining.
    pub fn join(&self, identity: Identity, members: Vec<Member>, versions: Option<Versions>) {
        self.set_identity(identity, members, versions);
        let was_active = self.shared.is_active.send_replace(true);
        assert!(!was_active, "joined before");
    }

    /// Whether the primary's member list or log shows this member as a voter. etcd cannot demote a
    /// voter, so only removal ends this state.
    pub fn is_voter(&self) -> watch::Receiver<bool> {
        self.shared.is_voter.subscribe()
    }

    /// Records that the log promoted this member to a voter. From then on acknowledgements may
    /// exceed the durable index, and while muted the transport sends them itself.
    pub fn set_voter(&self) {
        self.shared.set_voter();
    }

    /// Whether any member has contacted this instance under its member id.
    pub fn was_contacted(&self) -> bool {
        self.shared.was_contacted.load(Ordering::Relaxed)
    }

    /// The member that reported the learner's removal, if any. Removal is permanent.
    pub fn removed_by(&self) -> watch::Receiver<Option<MemberId>> {
        self.shared.removed_by.subscribe()
    }

    /// The members that responded to the last poll.
    pub fn reachable_members(&self) -> BTreeSet<MemberId> {
        self.shared.reachable_members.borrow().clone()
    }

    pub fn identity(&self) -> Option<Identity> {
        self.shared.identity()
    }

    /// Dials new members, disconnects removed ones, and uses changed URLs from the next dial on.
    /// No-op until the identity is known.
    ///
    /// The transport polls the member list itself. A learner that replays old conf changes has an
    /// outdated list, and must call [`Transport::refresh`] instead.
    pub fn set_members(&self, mut members: Vec<Member>) {
        let Some(identity) = self.shared.identity() else {
            return;
        };
        members.sort_by_key(|member| member.id);
        self.shared.set_roster(identity.us, members);
    }

    /// Polls the members immediately. Called when the log contains a conf change.
    pub fn refresh(&self) {
        self.shared.refresh.notify_one();
    }

    /// Sorted by id, including the learner. Empty until the identity is known.
    pub fn members(&self) -> Vec<Member> {
        self.shared.roster.borrow().clone()
    }

    /// The versions that the learner advertises: those of the voter with the lowest version. `None`
    /// until a member has reported its version.
    pub fn versions(&self) -> Option<Versions> {
        *self.shared.versions.borrow()
    }

    /// The etcd versions that the voters have reported; more than one during a rolling upgrade.
    pub fn voter_versions(&self) -> BTreeSet<Version> {
        self.shared.voter_versions.borrow().clone()
    }

    /// Queries a member's etcd version. `None` if the member does not respond.
    pub async fn version_of(&self, member: MemberId) -> Option<Version> {
        let url = self.shared.link(member)?.url()?;
        let config = &self.shared.config;
        let tls = config.tls.as_ref();
        let limit = config.response_timeout;
        let versions = fetch_version(tls, &url, limit).await.ok()?;
        Some(versions.server)
    }

    /// While muted, no message is sent to any member, and incoming snapshot requests are aborted
    /// unread after [`TransportConfig::hold_after_mute`]. If this member is a voter, the transport
    /// acknowledges and discards all messages instead.
    pub fn set_muted(&self, is_muted: bool) {
        self.shared.muted_since.send_if_modified(|since| {
            let changes = since.is_some() != is_muted;
            if changes {
                *since = is_muted.then(Instant::now);
            }
            changes
        });
        self.shared.cancel_snapshot_if_voter();
    }

    /// Records that entries up to `index` are durable in the standby. Acknowledgements above it are
    /// refused (rule H16).
    pub fn set_durable(&self, index: RaftIndex) {
        self.shared.filter().set_durable(index);
    }

    /// Queues a message without blocking. Delivery is not guaranteed.
    pub fn send(&self, to: MemberId, message: &Message) -> Result<(), Refused> {
        self.shared.send(to, message)
    }

    /// Closes the stream that carries the learner's messages to a member. Until the member redials,
    /// each message is POSTed on a new connection.
    pub fn close_message_stream(&self, to: MemberId) {
        if let Some(link) = self.shared.link(to) {
            link.close_served(StreamKind::Message);
        }
    }

    /// Aborts the snapshot transfer that is being received from this leader, if any.
    pub fn fail_snapshot(&self, from: MemberId, why: etcd_syncer_base::text::Message) {
        if let Some(transfer) = self.shared.transfers.latest()
            && transfer.offer.from == from
            && transfer.progress().phase == super::snapshot::TransferPhase::Receiving
        {
            transfer.fail(why);
        }
    }

    pub fn snapshot_progress(&self) -> Option<TransferProgress> {
        Some(self.shared.transfers.latest()?.progress())
    }

    pub fn stats(&self) -> &Stats {
        &self.shared.stats
    }

    /// The cluster id and peer URL of each member that connected before `join`, taken from request
    /// headers and not verified.
    pub fn pre_join_senders(&self) -> Vec<PreJoinSender> {
        self.shared.pre_join_senders.lock().iter().cloned().collect()
    }

    /// The time of the last request per sender id. The ids are not verified.
    pub fn last_request_times(&self) -> BTreeMap<MemberId, Instant> {
        self.shared.last_request_times.lock().clone()
    }

    pub fn streams(&self) -> Vec<MemberStreams> {
        let streams_of = |link: Arc<MemberLink>| MemberStreams {
            member: link.id,
            msgapp_dialled: link.is_dialled(StreamKind::MsgApp),
            message_dialled: link.is_dialled(StreamKind::Message),
            message_served: link.is_served(StreamKind::Message),
        };
        self.shared.links().into_iter().map(streams_of).collect()
    }
}
