//! Filters the raft messages between the primary and the learner, and lists the hard rules of the
//! peer protocol. The transport passes every message through it. The time is an argument.
//! Pure.
//!
//! A learner has no vote, but etcd's peer port trusts it completely. Each row is a way in which a
//! learner can damage real members. Tests of rule Hn are named `hNN_...`, except for H17.
//!
//! | rule | a learner must never | or else | enforced by |
//! | --- | --- | --- | --- |
//! | H1 | respond to a stream dial with 410 | the member shuts down | `SafeStatus` |
//! | H2 | respond to a POST with 403 | the member shuts down | `SafeStatus` |
//! | H3 | send a non-semver `X-Server-Version` | the member panics | [`Version`] |
//! | H4 | write non-zero bytes to a msgapp stream | the member panics | `ServedStream` |
//! | H5 | propose no entry, or an invalid conf change | the leader panics | `Filter` |
//! | H6 | send `MsgReadIndex` without one entry | the leader panics (to 3.6) | `Filter` |
//! | H7 | serve `/members/hashkv` without a header | the leader panics | routes |
//! | H8 | serve `/members/hashkv` with a wrong hash | cluster-wide CORRUPT alarm | routes |
//! | H9 | propose invalid member attributes | all members crash-loop | `Filter` |
//! | H10 | send a term above the leader's | the leader steps down | `Filter` |
//! | H11 | advertise a version below the voters' | 3.5 lowers the cluster version | member poll |
//! | H12 | leave a `/version` request hanging | the leader hangs (to 3.5) | routes |
//! | H13 | fail a snapshot but respond to heartbeats | ten snapshots a second | `SnapshotBackoff` |
//! | H14 | serve an empty or outdated `/members` | a new member fails to start | routes |
//! | H15 | guess `/downgrade/enabled` or `etcdcluster` | a new member fails to start | routes |
//! | H16 | acknowledge entries that it can lose | endless appends (3.6+) | `AckGate`, `Filter` |
//! | H17 | decode conf changes with raft-rs's enum | it miscounts the voters | `Membership` |
//! | H18 | alter the context of a heartbeat | the leader panics (3.7+) | `Filter` |
//! | H19 | acknowledge beyond the leader's log | a panic, or endless snapshots | `Filter` |
//!
//! The filter is the last check before the network. It does not trust the learner, and relies only
//! on the messages received and the durable index:
//!
//! - only `MsgAppResp` and `MsgHeartbeatResp` are sent;
//! - their term never exceeds the highest term received from a leader;
//! - an acknowledgement never exceeds the last index that the recipient has shown to have;
//! - an acknowledgement never exceeds the durable index, unless this member was made a voter, in
//!   which case it must be removed and its id is never used again;
//! - the context of a heartbeat response is empty, or echoes one that the same member sent;
//! - an identical rejection is sent at most once per `REJECT_INTERVAL`.
//!
//! # Source
//! etcd 3.7.1 and raft v3.7.0, `raft.go` stepLeader.
//!
//! [`Version`]: super::version::Version

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};
use etcd_syncer_base::etcd::pb::raftpb::Message;
use tokio::time::Instant;

use super::message_kind::MessageKind;

/// Number of heartbeat contexts remembered per member. A context is 8 bytes in all etcd versions.
const CONTEXTS_MAX: usize = 1024;

/// Longer heartbeat contexts are not remembered, and so are never echoed.
const CONTEXT_BYTES_MAX: usize = 64;

/// Minimum interval between identical rejections; equal to etcd's default heartbeat interval. From
/// 3.6 on, a leader whose match index is beyond the learner's log responds to each rejection with
/// the same append, which would otherwise loop at network speed (raft `tracker/progress.go`
/// MaybeDecrTo).
const REJECT_INTERVAL: Duration = Duration::from_millis(100);

/// Why a message was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("messages of kind {number} are never sent")]
    Kind { number: u32 },
    #[error("the message's sender or recipient does not match the connection")]
    Address,
    #[error("the message has fields that its kind must not have")]
    Shape,
    #[error("term {term} exceeds the highest received from a leader, {highest}")]
    Term { term: Term, highest: Term },
    #[error("index {index} exceeds the durable index, {durable}")]
    NotDurable { index: RaftIndex, durable: RaftIndex },
    #[error("index {index} exceeds the recipient's last known index, {shown}")]
    BeyondLeaderLog { index: RaftIndex, shown: RaftIndex },
    #[error("the heartbeat context did not come from the recipient")]
    Context,
    #[error("the same rejection of index {index} was sent a moment ago")]
    RepeatedReject { index: RaftIndex },
    #[error("responses are suspended")]
    Muted,
    #[error("responses to member {to} are paused until it may resend its snapshot")]
    Paused { to: MemberId },
    #[error("the learner has not joined yet")]
    NotJoined,
    #[error("member {to} is unknown")]
    UnknownMember { to: MemberId },
    #[error("the queue to member {to} is full")]
    QueueFull { to: MemberId },
}

/// Returns the kind of a message from `peer` if the learner should receive it: an append or a
/// heartbeat with the right sender and recipient. Vote requests and `MsgTimeoutNow` must never
/// reach raft-rs, which acts on them even as a learner.
pub fn for_learner(message: &Message, peer: MemberId, us: MemberId) -> Option<MessageKind> {
    let is_ours = message.to == us.0 && message.from == peer.0;
    let kind = MessageKind::from_number(message.r#type)?;
    let is_wanted = matches!(kind, MessageKind::App | MessageKind::Heartbeat);
    (is_ours && is_wanted).then_some(kind)
}

/// Decides which messages may be sent, based on the messages received.
#[derive(Debug, Default)]
pub struct Filter {
    us: MemberId,
    highest_term: Term,
    durable: RaftIndex,
    is_voter: bool,
    members: BTreeMap<MemberId, MemberState>,
}

/// What one member's messages have shown about its state.
#[derive(Debug, Default)]
struct MemberState {
    term: u64,
    /// The highest index that the member has shown to have in this term.
    last_index: u64,
    /// An acknowledgement that was refused because it exceeded `last_index`, kept for a retry.
    deferred_ack: Option<Message>,
    contexts: VecDeque<Bytes>,
    last_rejection: Option<SentRejection>,
}

#[derive(Debug)]
struct SentRejection {
    term: u64,
    index: u64,
    reject_hint: u64,
    sent_at: Instant,
}

impl Filter {
    pub fn new(us: MemberId) -> Self {
        Self { us, ..Self::default() }
    }

    /// Allows acknowledgements above the durable index, because a voter must not delay commits.
    pub fn set_voter(&mut self) {
        self.is_voter = true;
    }

    /// Records that entries up to `index` are durable in the standby.
    pub fn set_durable(&mut self, index: RaftIndex) {
        self.durable = index;
    }

    pub fn forget(&mut self, member: MemberId) {
        self.members.remove(&member);
    }

    /// Call when a connection to the member closes. A member that restarts from an old data
    /// directory can be missing entries that it had in the same term, and acknowledging those
    /// crashes it (rule H19).
    pub fn forget_log(&mut self, member: MemberId) {
        if let Some(state) = self.members.get_mut(&member) {
            state.last_index = 0;
            state.deferred_ack = None;
        }
    }

    /// Returns the deferred acknowledgement once `member` has shown that it has the entry.
    pub fn take_deferred_ack(&mut self, member: MemberId) -> Option<Message> {
        let state = self.members.get_mut(&member)?;
        let shown = state.last_index;
        state.deferred_ack.take_if(|ack| ack.index <= shown)
    }

    /// Records an append, heartbeat or snapshot message from `peer`.
    pub fn note_received(&mut self, peer: MemberId, kind: MessageKind, message: &Message) {
        self.highest_term = self.highest_term.max(Term(message.term));
        self.members.entry(peer).or_default().note(kind, message);
    }

    /// The highest term received from a leader.
    pub fn highest_term(&self) -> Term {
        self.highest_term
    }

    pub fn check(&mut self, now: Instant, to: MemberId, message: &Message) -> Result<(), Refused> {
        if message.from != self.us.0 || message.to != to.0 {
            return Err(Refused::Address);
        }
        if message.snapshot.is_some() {
            return Err(Refused::Shape);
        }
        let number = message.r#type;
        match MessageKind::from_number(number) {
            Some(MessageKind::AppResp) => self.check_append_response(now, to, message),
            Some(MessageKind::HeartbeatResp) => self.check_heartbeat_response(to, message),
            _ => Err(Refused::Kind { number }),
        }
    }

    fn check_append_response(
        &mut self,
        now: Instant,
        to: MemberId,
        message: &Message,
    ) -> Result<(), Refused> {
        if !message.entries.is_empty() || !message.context.is_empty() {
            return Err(Refused::Shape);
        }
        self.check_term(message.term)?;
        let state = self.members.entry(to).or_default();
        if message.reject {
            return state.check_reject(now, message);
        }
        let index = RaftIndex(message.index);
        if index > self.durable && !self.is_voter {
            let durable = self.durable;
            return Err(Refused::NotDurable { index, durable });
        }
        if message.index > state.last_index {
            let shown = RaftIndex(state.last_index);
            state.deferred_ack = Some(message.clone());
            return Err(Refused::BeyondLeaderLog { index, shown });
        }
        state.deferred_ack = None;
        Ok(())
    }

    fn check_heartbeat_response(&self, to: MemberId, message: &Message) -> Result<(), Refused> {
        if !message.entries.is_empty() || message.reject {
            return Err(Refused::Shape);
        }
        self.check_term(message.term)?;
        let was_sent =
            |state: &MemberState| state.contexts.iter().rev().any(|sent| *sent == message.context);
        let is_echo = message.context.is_empty() || self.members.get(&to).is_some_and(was_sent);
        is_echo.then_some(()).ok_or(Refused::Context)
    }

    /// Enforces rule H10. Term 0 is refused too: raft treats such a message as local to its
    /// process.
    fn check_term(&self, term: u64) -> Result<(), Refused> {
        let term = Term(term);
        let highest = self.highest_term;
        if term.0 == 0 || term > highest {
            return Err(Refused::Term { term, highest });
        }
        Ok(())
    }
}

impl MemberState {
    fn note(&mut self, kind: MessageKind, message: &Message) {
        if message.term > self.term {
            self.term = message.term;
            self.last_index = 0;
            self.deferred_ack = None;
        }
        if message.term == self.term {
            // A heartbeat does not use `index`. The sender's log contains at least its commit
            // index, and the index of any snapshot that it sends.
            let shown = match (kind, message.snapshot_metadata()) {
                (MessageKind::Snap, Some(snapshot)) => snapshot.index,
                (MessageKind::Snap | MessageKind::Heartbeat, _) => message.commit,
                _ => message.last_index().max(message.commit),
            };
            self.last_index = self.last_index.max(shown);
        }
        let length = message.context.len();
        if kind == MessageKind::Heartbeat && (1..=CONTEXT_BYTES_MAX).contains(&length) {
            if self.contexts.len() == CONTEXTS_MAX {
                self.contexts.pop_front();
            }
            // Copied, because a slice would keep the whole receive buffer alive.
            self.contexts.push_back(Bytes::copy_from_slice(&message.context));
        }
    }

    fn check_reject(&mut self, now: Instant, message: &Message) -> Result<(), Refused> {
        if let Some(last) = &self.last_rejection
            && last.term == message.term
            && last.index == message.index
            && last.reject_hint == message.reject_hint
            && now.saturating_duration_since(last.sent_at) < REJECT_INTERVAL
        {
            let index = RaftIndex(message.index);
            return Err(Refused::RepeatedReject { index });
        }
        self.last_rejection = Some(SentRejection {
            term: message.term,
            index: message.index,
            reject_hint: message.reject_hint,
            sent_at: now,
        });
        Ok(())
    }
}

#[cfg(test)]
#[path = "filter_tests.rs"]
mod tests;
