//! Filters the messages between the primary and the learner. Pure; the time is an argument.
//!
//! A learner has no vote, but the peer port trusts it completely. Each row is something that a
//! learner can do to real members; each is impossible here, and has a test of its name in
//! `tests/fast/peer/rules.rs`.
//!
//! | rule | what a learner must never do | else | kept by |
//! | --- | --- | --- | --- |
//! | H1 | answer a stream dial with 410 | the member exits | `answer` |
//! | H2 | answer a POST with 403 | the member exits | `answer` |
//! | H3 | name a release that is not a semantic version | the member crashes | [`Version`] |
//! | H4 | write anything but zeros into a msgapp stream | the member crashes | `stream` |
//! | H5 | propose nothing, or a broken conf change | the leader crashes | filter |
//! | H6 | ask for a read index without an entry | the leader crashes, up to 3.6 | filter |
//! | H7 | answer `/members/hashkv` without a header | the leader crashes | `routes` |
//! | H8 | answer it with a wrong hash | the cluster refuses writes | `routes` |
//! | H9 | propose broken member attributes | all crash, at each start | filter |
//! | H10 | name a term above the leader's | the leader steps down | filter |
//! | H11 | claim a release below the voters' | 3.5 lowers the cluster version | `poll` |
//! | H12 | leave `/version` unanswered | the leader hangs, up to 3.5 | `routes` |
//! | H13 | fail a snapshot, and answer heartbeats | ten snapshots a second | `pause` |
//! | H14 | answer `/members` with an empty or old list | a new member does not start | `routes` |
//! | H15 | answer `/downgrade/enabled` | a new member does not start | `routes` |
//! | H16 | acknowledge entries that it may lose | endless appends, from 3.6 on | learner, filter |
//! | H17 | read conf changes by raft-rs's numbers | it miscounts the voters | learner |
//! | H18 | change the context of a heartbeat | the leader crashes, from 3.7 on | filter |
//! | H19 | acknowledge more than the leader has | it crashes, or sends endless snapshots | filter |
//!
//! This is the last check before the wire. It relies only on received messages:
//!
//! - only answers to appends and heartbeats leave;
//! - their term is never above one that a leader named;
//! - an acknowledgement never exceeds the durable index, nor the last index that the member has
//!   shown to have; the first does not hold for a voter, which is removed for good (module
//!   `voter`);
//! - the context in an answer to a heartbeat is empty, or one that the same member sent;
//! - the same rejection leaves at most once per `REJECT_INTERVAL`.
//!
//! # Source
//! etcd 3.7.1 and raft v3.7.0, `raft.go` stepLeader.
//!
//! [`Version`]: super::version::Version

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::kind::MessageKind;
use crate::etcd::ids::{MemberId, RaftIndex, Term};
use crate::etcd::pb::raftpb::Message;

/// Heartbeat contexts remembered for each member; 8 bytes each in all releases.
const CONTEXTS_MAX: usize = 1024;

/// Longest heartbeat context that is remembered, in bytes.
const CONTEXT_BYTES_MAX: usize = 64;

/// Shortest time between two equal rejections: the leader's heartbeat interval. From 3.6 on a
/// leader that believes we have more than we have would otherwise repeat itself at full speed.
const REJECT_INTERVAL: Duration = Duration::from_millis(100);

/// Why a message may not leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("messages of kind {number} never leave")]
    Kind { number: u32 },
    #[error("the message names other members than those it goes between")]
    Address,
    #[error("the message has fields that its kind must not have")]
    Shape,
    #[error("term {term} exceeds the highest received from a leader, {highest}")]
    Term { term: Term, highest: Term },
    #[error("index {index} exceeds the durable one, {durable}")]
    NotDurable {
        index: RaftIndex,
        durable: RaftIndex,
    },
    #[error("index {index} exceeds the last one that the receiver has shown, {shown}")]
    NotShown { index: RaftIndex, shown: RaftIndex },
    #[error("the heartbeat context is not one of the receiver's")]
    Context,
    #[error("the same rejection of index {index} was sent a moment ago")]
    RepeatedReject { index: RaftIndex },
    #[error("answers are muted")]
    Muted,
    #[error("member {to} gets no answers until it may send its snapshot again")]
    Paused { to: MemberId },
    #[error("not joined yet")]
    NotJoined,
    #[error("member {to} is not known")]
    UnknownMember { to: MemberId },
    #[error("the queue to member {to} is full")]
    QueueFull { to: MemberId },
}

/// The kind of a message that `peer` sent, if it is for the learner: an append or a heartbeat.
/// Votes and orders to campaign must never reach the raft library, which would act on them.
#[must_use]
pub fn for_learner(message: &Message, peer: MemberId, us: MemberId) -> Option<MessageKind> {
    let is_ours = message.to == us.0 && message.from == peer.0;
    let kind = MessageKind::from_number(message.r#type)?;
    let is_wanted = matches!(kind, MessageKind::App | MessageKind::Heartbeat);
    (is_ours && is_wanted).then_some(kind)
}

/// Decides from the messages received which ones may be sent.
#[derive(Debug)]
pub struct Filter {
    us: MemberId,
    highest_term: Term,
    durable: RaftIndex,
    is_voter: bool,
    members: BTreeMap<MemberId, Heard>,
}

/// Facts from the messages of one member.
#[derive(Debug, Default)]
struct Heard {
    term: u64,
    /// Highest index it has shown to have in this term.
    last_index: u64,
    /// An acknowledgement that was refused because it had not shown that entry.
    early: Option<Message>,
    contexts: VecDeque<Bytes>,
    rejected: Option<(Rejection, Instant)>,
}

/// Term, index and hint.
type Rejection = (u64, u64, u64);

impl Filter {
    #[must_use]
    pub fn new(us: MemberId) -> Self {
        Self {
            us,
            highest_term: Term(0),
            durable: RaftIndex(0),
            is_voter: false,
            members: BTreeMap::new(),
        }
    }

    /// The primary counts us as a voter, until we are removed.
    pub fn set_voter(&mut self) {
        self.is_voter = true;
    }

    /// The standby holds everything up to `index`.
    pub fn set_durable(&mut self, index: RaftIndex) {
        self.durable = index;
    }

    pub fn forget(&mut self, member: MemberId) {
        self.members.remove(&member);
    }

    /// A connection to a member closed. If the member restarts from old files, it may lack entries
    /// that it had in the same term, and acknowledging those crashes it.
    pub fn forget_log(&mut self, member: MemberId) {
        if let Some(heard) = self.members.get_mut(&member) {
            heard.last_index = 0;
            heard.early = None;
        }
    }

    /// The acknowledgement that was refused because `member` had not shown that entry, if it has by
    /// now.
    pub fn take_early(&mut self, member: MemberId) -> Option<Message> {
        let heard = self.members.get_mut(&member)?;
        let shown = heard.last_index;
        heard.early.take_if(|early| early.index <= shown)
    }

    /// Notes a message of `peer` that is for the learner, or a snapshot's.
    pub fn note_received(&mut self, peer: MemberId, kind: MessageKind, message: &Message) {
        self.highest_term = self.highest_term.max(Term(message.term));
        self.members.entry(peer).or_default().note(kind, message);
    }

    /// The highest term that a leader named.
    #[must_use]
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
            Some(MessageKind::AppResp) => self.check_append_answer(now, to, message),
            Some(MessageKind::HeartbeatResp) => self.check_heartbeat_answer(to, message),
            _ => Err(Refused::Kind { number }),
        }
    }

    fn check_append_answer(
        &mut self,
        now: Instant,
        to: MemberId,
        message: &Message,
    ) -> Result<(), Refused> {
        if !message.entries.is_empty() || !message.context.is_empty() {
            return Err(Refused::Shape);
        }
        self.check_term(message.term)?;
        let heard = self.members.entry(to).or_default();
        if message.reject {
            return heard.check_reject(now, message);
        }
        let index = RaftIndex(message.index);
        if index > self.durable && !self.is_voter {
            let durable = self.durable;
            return Err(Refused::NotDurable { index, durable });
        }
        if message.index > heard.last_index {
            let shown = RaftIndex(heard.last_index);
            heard.early = Some(message.clone());
            return Err(Refused::NotShown { index, shown });
        }
        heard.early = None;
        Ok(())
    }

    fn check_heartbeat_answer(&self, to: MemberId, message: &Message) -> Result<(), Refused> {
        if !message.entries.is_empty() || message.reject {
            return Err(Refused::Shape);
        }
        self.check_term(message.term)?;
        let was_sent = |heard: &Heard| heard.contexts.iter().rev().any(|c| *c == message.context);
        let is_echo = message.context.is_empty() || self.members.get(&to).is_some_and(was_sent);
        is_echo.then_some(()).ok_or(Refused::Context)
    }

    /// Term 0 stands for "local to a process" in the receiver, so it never leaves either.
    fn check_term(&self, term: u64) -> Result<(), Refused> {
        let term = Term(term);
        let highest = self.highest_term;
        if term.0 == 0 || term > highest {
            return Err(Refused::Term { term, highest });
        }
        Ok(())
    }
}

impl Heard {
    fn note(&mut self, kind: MessageKind, message: &Message) {
        if message.term > self.term {
            self.term = message.term;
            self.last_index = 0;
            self.early = None;
        }
        if message.term == self.term {
            // A heartbeat's `index` is not in use; its commit is in the sender's log, as is all
            // that its snapshot covers.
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
            // A copy: a slice would keep the whole received buffer.
            self.contexts
                .push_back(Bytes::copy_from_slice(&message.context));
        }
    }

    fn check_reject(&mut self, now: Instant, message: &Message) -> Result<(), Refused> {
        let rejection = (message.term, message.index, message.reject_hint);
        if let Some((last, at)) = self.rejected
            && last == rejection
            && now.saturating_duration_since(at) < REJECT_INTERVAL
        {
            let index = RaftIndex(message.index);
            return Err(Refused::RepeatedReject { index });
        }
        self.rejected = Some((rejection, now));
        Ok(())
    }
}

#[cfg(test)]
#[path = "filter_tests.rs"]
mod tests;
