//! Wraps raft-rs for `ReceiveBuffer`: takes messages, and yields acknowledgements and committed
//! entries. Pure.
//!
//! The wrapper handles the cases that raft-rs leaves to its caller or panics on. It rejects
//! messages that contradict the local log, limits acknowledgements to the durable index, and
//! translates conf changes.

use std::collections::VecDeque;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};
use etcd_syncer_base::etcd::log_position::{LogPosition, MemberIds};
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::etcd::membership::{self, MemberChange, Membership};
use etcd_syncer_base::etcd::pb::raftpb;
use etcd_syncer_base::text::{Command, message};
use etcd_syncer_model::pipeline::CommittedEntry;
use etcd_syncer_model::pipeline::entry::Committed;
use etcd_syncer_net::peer::message_kind::MessageKind;
use raft::eraftpb::{self, ConfState};
use raft::{Config, RawNode};

use super::ack_gate::{Ack, AckGate};
use super::convert;
use super::error::LearnerError;
use super::leader::Leader;
use super::log_match::LogMatch;
use super::memory_log::MemoryLog;
use super::restore_check::NewHistory;

/// How a snapshot relates to the local log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotOutcome {
    /// The log already covers the snapshot, so there is nothing to install. The leader continues
    /// from the snapshot's index once that index is durable.
    Covered,
    /// The log does not contain the snapshot's last entry. Install the snapshot, then create a new
    /// node that starts at its index.
    Needed,
    /// The message is from an old term.
    Stale,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A new leader, or the same leader in a new term.
    Leader(MemberId, Term),
    /// A conf change at this index was applied or refused.
    Members(RaftIndex, MemberChange),
}

pub struct RaftNode {
    us: MemberId,
    raw: RawNode<MemoryLog>,
    gate: AckGate,
    membership: Membership,
    log_match: LogMatch,
    /// The last index of the append being processed, which caps the acknowledgement.
    append_end: RaftIndex,
    leader: Option<Leader>,
    leader_commit: RaftIndex,
    messages: VecDeque<raftpb::Message>,
    committed: VecDeque<CommittedEntry>,
    events: VecDeque<Event>,
}

impl RaftNode {
    /// Creates a node whose log starts after `start`. All entries up to there must be durable in
    /// the standby.
    ///
    /// `members` are the primary's members at that index, as far as they are known, or empty when
    /// starting from index 0. Members that appear only in the `ConfState` have no URLs. That
    /// matters only for conf changes that etcd refused because a URL was in use.
    pub fn new(
        us: MemberId,
        start: LogPosition,
        members: impl IntoIterator<Item = Member>,
    ) -> Result<Self, LearnerError> {
        let config = Config {
            id: us.0,
            election_tick: 10,
            heartbeat_tick: 1,
            applied: start.index.0,
            check_quorum: true,
            pre_vote: true,
            ..Config::default()
        };
        let durable = start.index;
        let conf_state = start.members.conf_state();
        if conf_state != ConfState::default()
            && let Err(why) = membership::check(&conf_state)
        {
            let index = start.index;
            return Err(message![
                "cannot resume from index {index}, which has an invalid member list: {why}"
            ]
            .into());
        }
        let membership = Membership::new(members, &conf_state);
        let log_match = LogMatch::new(start.index, start.fingerprint);
        let raw = RawNode::new(&config, MemoryLog::new(start), &super::logger::logger())
            .map_err(|error| raft_error("its configuration", &error))?;
        Ok(Self {
            us,
            raw,
            gate: AckGate::new(durable),
            membership,
            log_match,
            append_end: RaftIndex(0),
            leader: None,
            leader_commit: durable,
            messages: VecDeque::new(),
            committed: VecDeque::new(),
            events: VecDeque::new(),
        })
    }

    pub fn last_index(&self) -> RaftIndex {
        self.log().last()
    }

    /// The last index that is both received and known to be committed.
    pub fn committed(&self) -> RaftIndex {
        RaftIndex(self.raw.raft.raft_log.committed)
    }

    /// The highest commit index received from any leader; may be beyond the local log.
    pub fn leader_commit(&self) -> RaftIndex {
        self.leader_commit
    }

    pub fn durable(&self) -> RaftIndex {
        self.gate.durable()
    }

    pub fn acknowledged(&self) -> RaftIndex {
        self.gate.acknowledged()
    }

    /// Starts acknowledging entries before they are durable. Call when this member becomes a voter.
    pub fn acknowledge_at_once(&mut self) {
        if let Some(ack) = self.gate.open() {
            self.messages.push_back(self.append_response(ack));
        }
    }

    pub(super) fn acknowledges_at_once(&self) -> bool {
        self.gate.is_open()
    }

    /// Whether the primary has a single voter, which no other member can replace as leader.
    pub(super) fn has_one_voter(&self) -> bool {
        let voters = self.membership.members().filter(|member| !member.is_learner);
        voters.count() == 1
    }

    /// The leader of the current term, if it has sent a message.
    pub fn leader(&self) -> Option<MemberId> {
        self.leader.filter(|leader| leader.term == self.term()).map(|leader| leader.id)
    }

    pub fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    /// Processes a well-formed append or heartbeat. Returns false if it was ignored because of an
    /// old term. After an error, nothing may be sent to the primary.
    pub fn handle_message(&mut self, mut message: raftpb::Message) -> Result<bool, LearnerError> {
        if message.term < self.raw.raft.term {
            return Ok(false);
        }
        if message.r#type == MessageKind::Heartbeat.number() {
            self.check_heartbeat(&message)?;
        } else {
            if let Some(response) = self.log_match.request_last_entry(self.us, &message) {
                self.messages.push_back(response);
                return Ok(true);
            }
            self.check_history(&message)?;
            self.append_end = RaftIndex(message.last_index());
            trim_committed(&mut message, self.committed());
        }
        self.leader_commit = self.leader_commit.max(RaftIndex(message.commit));
        self.step(message)?;
        Ok(true)
    }

    /// Processes a `MsgSnap`, without the snapshot's data.
    ///
    /// After the installation, pass the same message to the new node, which acknowledges it. The
    /// HTTP 204 alone is not enough: without a `MsgAppResp` the leader does not advance its match
    /// index. After an error, nothing may be sent to the primary.
    pub fn handle_snapshot(
        &mut self,
        message: raftpb::Message,
    ) -> Result<SnapshotOutcome, LearnerError> {
        if message.term < self.raw.raft.term {
            return Ok(SnapshotOutcome::Stale);
        }
        let LogPosition { index, term, .. } = log_start_of(&message);
        self.check_snapshot(MemberId(message.from), index, term)?;
        if index > self.committed() {
            check_snapshot(self.us, &message)?;
            if self.log().term_at(index) != Some(term) {
                return Ok(SnapshotOutcome::Needed);
            }
        }
        self.leader_commit = self.leader_commit.max(index);
        self.append_end = self.committed().max(index);
        self.step(message)?;
        Ok(SnapshotOutcome::Covered)
    }

    fn step(&mut self, message: raftpb::Message) -> Result<(), LearnerError> {
        let leader = Leader::sender_of(&message);
        let raft_message = convert::to_raft(message)?;
        self.raw.step(raft_message).map_err(|error| raft_error("a message", &error))?;
        if self.leader != Some(leader) {
            self.leader = Some(leader);
            self.events.push_back(Event::Leader(leader.id, leader.term));
        }
        self.drain_ready()
    }

    /// Records that entries up to `index` are durable in the standby, and queues the
    /// acknowledgement that was withheld.
    ///
    /// # Panics
    /// If `index` is below the durable index, or above the last committed entry.
    pub fn handle_durable(&mut self, index: RaftIndex) {
        assert!(index <= self.committed(), "durable index {index} is beyond the committed entries");
        if let Some(ack) = self.gate.advance_durable(index) {
            self.messages.push_back(self.append_response(ack));
        }
    }

    pub fn poll_message(&mut self) -> Option<raftpb::Message> {
        self.messages.pop_front()
    }

    /// The next committed entry. Each entry is returned once, in order.
    pub fn poll_committed(&mut self) -> Option<CommittedEntry> {
        self.committed.pop_front()
    }

    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    fn log(&self) -> &MemoryLog {
        self.raw.store()
    }

    /// A heartbeat's commit index never exceeds the leader's match index for the learner. If it is
    /// beyond the local log, acknowledged entries were lost (rule H16), and raft-rs would panic.
    fn check_heartbeat(&self, message: &raftpb::Message) -> Result<(), LearnerError> {
        let believed = RaftIndex(message.commit);
        let last = self.last_index();
        if believed <= last {
            return Ok(());
        }
        Err(LearnerError::AckedEntriesLost { leader: MemberId(message.from), believed, last })
    }

    /// Entries that are committed locally must be identical in every leader's log. raft-rs panics
    /// on a conflict, which a restored primary can cause.
    fn check_history(&self, message: &raftpb::Message) -> Result<(), LearnerError> {
        let preceding = (RaftIndex(message.index), Term(message.log_term));
        let entries =
            message.entries.iter().map(|entry| (RaftIndex(entry.index), Term(entry.term)));
        let committed = self.committed();
        let leader = MemberId(message.from);
        for (index, theirs) in std::iter::once(preceding).chain(entries) {
            if index > committed {
                break;
            }
            if let Some(ours) = self.log().term_at(index).filter(|ours| *ours != theirs) {
                return Err(NewHistory::OtherTerm { leader, index, theirs, ours }.into());
            }
        }
        Ok(self.log_match.check(leader, &message.entries)?)
    }

    /// A snapshot must also agree with the committed entries: it must have the same term at a known
    /// index, and no lower term beyond the commit index.
    fn check_snapshot(
        &self,
        leader: MemberId,
        index: RaftIndex,
        theirs: Term,
    ) -> Result<(), LearnerError> {
        let at = index.min(self.committed());
        let is_same_entry = at == index;
        if let Some(ours) = self.log().term_at(at)
            && ((is_same_entry && theirs != ours) || theirs < ours)
        {
            return Err(NewHistory::OtherTerm { leader, index: at, theirs, ours }.into());
        }
        Ok(())
    }

    /// Uses the order that raft-rs requires: append entries, send messages, apply committed
    /// entries.
    fn drain_ready(&mut self) -> Result<(), LearnerError> {
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            self.raw.mut_store().append(ready.take_entries());
            let mut messages = ready.take_persisted_messages();
            let mut committed = ready.take_committed_entries();
            let mut rest = self.raw.advance_append(ready);
            messages.extend(rest.take_messages());
            committed.extend(rest.take_committed_entries());
            for message in messages {
                self.queue_response(message)?;
            }
            if let Some(last) = committed.last().map(|entry| entry.index) {
                for entry in committed {
                    self.commit(entry)?;
                }
                self.raw.advance_apply_to(last);
                self.raw.mut_store().drop_delivered(RaftIndex(last));
            }
        }
        Ok(())
    }

    /// Queues a response from raft-rs. raft-rs can acknowledge more than the append contained, and
    /// so more than a leader restored from an old data directory has (rule H19). The index is
    /// therefore capped at the end of the append, and then at the durable index (rule H16).
    fn queue_response(&mut self, message: eraftpb::Message) -> Result<(), LearnerError> {
        let message = convert::from_raft(message)?;
        if message.r#type == MessageKind::AppResp.number() && !message.reject {
            let to = MemberId(message.to);
            let index = RaftIndex(message.index).min(self.append_end);
            let ack = self.gate.clamp(to, Term(message.term), index);
            self.messages.push_back(self.append_response(ack));
        } else {
            self.messages.push_back(message);
        }
        Ok(())
    }

    fn append_response(&self, ack: Ack) -> raftpb::Message {
        raftpb::Message {
            r#type: MessageKind::AppResp.number(),
            to: ack.to.0,
            from: self.us.0,
            term: ack.term.0,
            index: ack.index.0,
            ..raftpb::Message::default()
        }
    }

    fn commit(&mut self, entry: eraftpb::Entry) -> Result<(), LearnerError> {
        let index = RaftIndex(entry.index);
        let is_conf_change = entry.entry_type == eraftpb::EntryType::EntryConfChange;
        self.log_match.note(index, &entry.data);
        let members = if is_conf_change { self.change_members(index, &entry)? } else { None };
        self.committed.push_back(CommittedEntry {
            entry: Committed {
                index,
                term: Term(entry.term),
                kind: u32::from(is_conf_change),
                data: entry.data,
            },
            members,
        });
        Ok(())
    }

    fn change_members(
        &mut self,
        index: RaftIndex,
        entry: &eraftpb::Entry,
    ) -> Result<Option<ConfState>, LearnerError> {
        let change = membership::conf_change(index, entry.data.clone())?;
        let effect = self.membership.apply(index, &change)?;
        let applied = effect.for_raft().map(|change| self.raw.apply_conf_change(&change));
        let members = applied
            .transpose()
            .map_err(|error| raft_error(&format!("conf change {index}"), &error))?;
        self.events.push_back(Event::Members(index, effect));
        Ok(members)
    }
}

/// Checks that a node can start at this snapshot. [`RaftNode::handle_snapshot`] does so itself;
/// without a node, call this before installing the snapshot.
pub(super) fn check_snapshot(us: MemberId, message: &raftpb::Message) -> Result<(), LearnerError> {
    let metadata = message.snapshot_metadata().cloned().unwrap_or_default();
    let index = RaftIndex(metadata.index);
    // A `LogPosition` would hide the fields of joint consensus, which must be refused.
    let members = convert::conf_state_to_raft(&metadata.conf_state.unwrap_or_default());
    let leader = MemberId(message.from);
    if let Err(why) = membership::check(&members) {
        return Err(message![
            "leader {leader} sent a snapshot at index {index} with an invalid member list: {why}"
        ]
        .into());
    }
    if !members.voters.contains(&us.0) && !members.learners.contains(&us.0) {
        return Err(message![
            "leader {leader} sent a snapshot at index {index} whose member list does not include \
             this learner",
            hint = "remove the learner from the primary, add it again with ",
            Command::add_learner(),
            ", and restart etcd-syncer"
        ]
        .into());
    }
    Ok(())
}

/// Where the log starts once the snapshot in this message is installed.
pub(super) fn log_start_of(message: &raftpb::Message) -> LogPosition {
    let metadata = message.snapshot_metadata().cloned().unwrap_or_default();
    let conf_state = convert::conf_state_to_raft(&metadata.conf_state.unwrap_or_default());
    LogPosition {
        index: RaftIndex(metadata.index),
        term: Term(metadata.term),
        fingerprint: None,
        members: MemberIds::from(&conf_state),
    }
}

fn raft_error(what: &str, error: &raft::Error) -> LearnerError {
    message!["raft rejected {what}: {error}"].into()
}

/// Removes the entries up to `committed` from an append, if it also contains later entries.
///
/// raft ignores an append that starts below the commit index. That is harmless for a member that
/// acknowledges its whole log, but the durable index can fall in the middle of a message. A probing
/// leader continues from the acknowledged index, and would not resend the ignored entries.
fn trim_committed(message: &mut raftpb::Message, committed: RaftIndex) {
    let known = message.entries.partition_point(|entry| entry.index <= committed.0);
    if known == message.entries.len() {
        return;
    }
    if let Some(last) = message.entries.drain(..known).last() {
        message.index = last.index;
        message.log_term = last.term;
    }
}
