//! Sits between the learner's task and `RaftNode`: validates and reorders messages, and limits the
//! bytes that are received but not yet durable. Times are arguments. Pure.
//!
//! ```text
//! append -> [valid?] -> reorder -> [fits?] -> node -> counted until durable
//!                          |          |
//!                          +-- dropped +--> one rejection, once the kept entries are durable
//! ```
//!
//! Every entry that has not reached the standby is in memory: in the reorder buffer, in the node's
//! log, or delivered and in flight. All of these count against one limit, because the leader's
//! window of 512 appends has no byte limit. Above the limit, the appends with the highest index are
//! dropped first. After a rejection, a leader resends everything above the last acknowledgement, so
//! the rejection is deferred until there is nothing left to acknowledge.

use std::collections::VecDeque;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::etcd::pb::raftpb::Message;
use etcd_syncer_net::peer::message_kind::MessageKind;
use etcd_syncer_status::DiscardCounts;
use tokio::time::Instant;

use super::error::LearnerError;
use super::node::{RaftNode, SnapshotOutcome};
use super::reorder::{Reorder, ReorderStep, cost_bytes, entry_cost_bytes};
use super::restore_check::RestoreDetector;

/// A raft node with its reorder buffer and memory accounting.
pub struct ReceiveBuffer {
    /// The caller polls the node for output.
    pub node: RaftNode,
    reorder: Reorder,
    limit_bytes: usize,
    undurable: Undurable,
    /// An empty append that raft will reject, deferred until all committed entries are durable.
    probe: Option<Message>,
    counts: DiscardCounts,
    restore_detector: RestoreDetector,
}

impl ReceiveBuffer {
    /// `limit_bytes` applies to all data that is received and not yet durable.
    pub fn new(node: RaftNode, limit_bytes: usize) -> Self {
        let undurable = Undurable { first: node.durable().next(), ..Undurable::default() };
        Self {
            node,
            reorder: Reorder::new(limit_bytes),
            limit_bytes,
            undurable,
            probe: None,
            counts: DiscardCounts::default(),
            restore_detector: RestoreDetector::default(),
        }
    }

    /// Bytes received and not yet durable, including the reorder buffer.
    pub fn held_bytes(&self) -> usize {
        self.undurable.bytes + self.reorder.held_bytes()
    }

    /// Whether the most recent leader may have a different history.
    pub fn suspects_new_history(&self) -> bool {
        self.restore_detector.is_suspicious()
    }

    pub fn counts(&self) -> DiscardCounts {
        DiscardCounts { dropped: self.counts.dropped + self.reorder.dropped_count(), ..self.counts }
    }

    /// Processes an append or a heartbeat. After an error, nothing may be sent to the primary.
    pub fn handle_message(&mut self, now: Instant, message: Message) -> Result<(), LearnerError> {
        if !is_well_formed(&message) {
            self.counts.malformed += 1;
            return Ok(());
        }
        let durable = self.node.durable();
        let term = self.node.term();
        let has_one_voter = self.node.has_one_voter();
        self.restore_detector.note(now, durable, term, has_one_voter, &message)?;
        if message.r#type != MessageKind::App.number() {
            self.reorder.observe_term(message.term);
            return self.step(now, message);
        }
        if self.restore_detector.is_shorter() {
            return Ok(());
        }
        if let Some(message) = self.reorder.offer(now, message, self.node.last_index().0) {
            self.step(now, message)?;
        }
        self.drain(now)
    }

    pub fn handle_snapshot(&mut self, message: Message) -> Result<SnapshotOutcome, LearnerError> {
        self.reorder.observe_term(message.term);
        self.node.handle_snapshot(message)
    }

    /// Records that entries up to `index` are durable in the standby, which frees their memory.
    pub fn handle_durable(&mut self, now: Instant, index: RaftIndex) -> Result<(), LearnerError> {
        self.node.handle_durable(index);
        self.undurable.release(index);
        self.reorder.set_limit(now, self.limit_bytes.saturating_sub(self.undurable.bytes));
        self.drain(now)
    }

    pub fn handle_timeout(&mut self, now: Instant) -> Result<(), LearnerError> {
        self.drain(now)
    }

    /// When to call [`ReceiveBuffer::handle_timeout`] if nothing else happens.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.reorder.poll_timeout()
    }

    /// Whether a rejection is deferred until all committed entries are durable.
    pub fn waits_for_standby(&self) -> bool {
        self.probe.is_some()
    }

    fn drain(&mut self, now: Instant) -> Result<(), LearnerError> {
        while let Some(step) = self.reorder.poll(now, self.node.last_index().0) {
            match step {
                ReorderStep::Deliver(message) => self.step(now, message)?,
                ReorderStep::Probe(probe) => self.probe = Some(probe),
            }
        }
        // Do not wait for uncommitted entries: if the message that commits them was lost, only the
        // rejection makes the leader resend it.
        let all_durable = self.node.durable() >= self.node.committed();
        // If this member is a voter, the primary's writes may be waiting for the rejection.
        let is_due = all_durable || self.node.acknowledges_at_once();
        if let Some(probe) = self.probe.take_if(|_| is_due) {
            // The missing entries may have arrived meanwhile.
            if probe.index > self.node.last_index().0 {
                self.step(now, probe)?;
            }
        }
        Ok(())
    }

    fn step(&mut self, now: Instant, mut message: Message) -> Result<(), LearnerError> {
        if !message.entries.is_empty() && !self.make_room(now, &message) {
            let committed = self.node.committed();
            if self.node.durable() < committed || message.commit <= committed.0 {
                self.reorder.note_dropped(now, &message);
                return Ok(());
            }
            // The buffer is full of uncommitted entries, and only an append can commit them: a
            // heartbeat's commit index is capped at the last acknowledgement. Accept only the
            // committed part of the append, so that the limit is exceeded by one message at most.
            if message.last_index() > message.commit {
                self.reorder.note_dropped(now, &message);
                message.entries.retain(|entry| entry.index <= message.commit);
            }
        }
        let costs: Vec<_> = message
            .entries
            .iter()
            .map(|entry| EntryCost { index: entry.index, bytes: entry_cost_bytes(entry) })
            .collect();
        if self.node.handle_message(message)? {
            self.undurable.note(&costs, self.node.last_index());
        } else {
            self.counts.stale += 1;
        }
        Ok(())
    }

    /// Evicts appends with a higher index, and returns whether `message` fits. An empty buffer
    /// accepts a message of any size.
    fn make_room(&mut self, now: Instant, message: &Message) -> bool {
        let wanted = self.undurable.bytes + cost_bytes(message);
        self.reorder.set_limit(now, self.limit_bytes.saturating_sub(wanted));
        wanted <= self.limit_bytes || self.undurable.bytes == 0
    }
}

/// Whether the entries follow the preceding index without a gap, and their terms neither decrease
/// nor exceed the message's term.
fn is_well_formed(message: &Message) -> bool {
    let mut index = message.index;
    let mut term = message.log_term;
    for entry in &message.entries {
        let follows = index.checked_add(1) == Some(entry.index);
        if !follows || entry.term < term || entry.term == 0 {
            return false;
        }
        index = entry.index;
        term = entry.term;
    }
    message.term > 0 && term <= message.term
}

struct EntryCost {
    index: u64,
    bytes: usize,
}

/// The memory cost of each entry after the durable index.
#[derive(Debug, Default)]
struct Undurable {
    first: RaftIndex,
    costs: VecDeque<usize>,
    bytes: usize,
}

impl Undurable {
    /// Records that the log now contains these entries and ends at `last`. A new leader may have
    /// overwritten or truncated earlier ones.
    fn note(&mut self, entries: &[EntryCost], last: RaftIndex) {
        for EntryCost { index, bytes } in entries {
            let Some(Ok(offset)) = index.checked_sub(self.first.0).map(usize::try_from) else {
                continue;
            };
            if let Some(known) = self.costs.get_mut(offset) {
                self.bytes = self.bytes - *known + bytes;
                *known = *bytes;
            } else if offset == self.costs.len() && *index <= last.0 {
                self.bytes += bytes;
                self.costs.push_back(*bytes);
            }
        }
        let end = self.first.0 + self.costs.len() as u64;
        for _ in last.next().0..end {
            self.bytes -= self.costs.pop_back().unwrap_or_default();
        }
    }

    fn release(&mut self, durable: RaftIndex) {
        while self.first <= durable {
            self.bytes -= self.costs.pop_front().unwrap_or_default();
            self.first = self.first.next();
        }
    }
}

#[cfg(test)]
mod tests;
