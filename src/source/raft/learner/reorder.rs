//! The reorder buffer in `ReceiveBuffer`, which restores the index order of `MsgApp` messages.
//! Times are arguments. Pure.
//!
//! A leader of etcd 3.7.0 to 3.7.2 sends each burst with the highest index first, and in every
//! version order is lost between streams and POSTs. Rejecting each gap would make the leader resend
//! the same entries many times, so appends beyond the last index are buffered until the gap is
//! filled:
//!
//! ```text
//! offer --index <= last--> returned to the caller, to be stepped immediately
//!   |
//!   +--index > last--> buffered by index --gap filled--> Deliver, lowest first
//!                        |  |
//!                        |  +--no progress for a while--> Probe: a rejection reports the gap
//!                        +--over the byte limit: the highest is dropped, and reported by a
//!                           Probe once the rest is drained
//! ```
//!
//! The timeout is required, because a leader's first append to a new learner has a gap that nothing
//! fills. It runs from the last time that the lowest buffered index fell. Restarted by every
//! arrival, it would never fire: a leader with a full window sends an empty append per heartbeat.
//!
//! Invariants: all buffered messages have the same term; there is at most one per index; a message
//! with entries is never replaced by an empty one; `held_bytes` stays within the limit; every drop
//! is reported to the leader, which would otherwise consider the message in flight.
//!
//! # Source
//! etcd 3.7.1 `server/etcdserver/raft.go` processMessages.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_syncer_base::etcd::pb::raftpb::{Entry, Message};
use tokio::time::Instant;

/// A gap that does not shrink for this long is treated as a lost message.
const GAP_TIMEOUT: Duration = Duration::from_millis(200);

/// Upper bound on the gap timeout, which grows on a slow connection.
const GAP_TIMEOUT_MAX: Duration = Duration::from_secs(4);

/// If a probe has no effect, the next one follows after this many gap timeouts.
const REPEAT_FACTOR: u32 = 5;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum ReorderStep {
    /// Step this message: it continues the local log.
    Deliver(Message),
    /// Step this empty append: it is beyond the local log, so raft rejects it and the leader
    /// resends. Buffered messages are kept.
    Probe(Message),
}

#[derive(Debug, Default)]
pub(super) struct Reorder {
    limit_bytes: usize,
    held_bytes: usize,
    term: u64,
    held: BTreeMap<u64, Message>,
    /// When the gap timeout expires. Set while a message is buffered or a drop is unreported.
    deadline: Option<Instant>,
    lowest_at: Option<Instant>,
    /// The learner's last index at the previous poll. Progress restarts the gap timeout.
    last_index: u64,
    /// The longest recent interval between decreases of the lowest index, as a measure of the
    /// connection's speed.
    pace: Duration,
    /// The probe for the highest dropped entry.
    dropped: Option<Message>,
    dropped_count: u64,
}

impl Reorder {
    /// `limit_bytes` applies to the buffered messages, measured by [`cost_bytes`].
    pub(super) fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes, ..Self::default() }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub(super) fn dropped_count(&self) -> u64 {
        self.dropped_count
    }

    /// Drops messages beyond the new limit, highest index first.
    pub(super) fn set_limit(&mut self, now: Instant, limit_bytes: usize) {
        self.limit_bytes = limit_bytes;
        self.shrink(now);
    }

    /// A newer term discards the buffered messages.
    pub(super) fn observe_term(&mut self, term: u64) {
        if term > self.term {
            self.term = term;
            self.clear();
        }
    }

    pub(super) fn clear(&mut self) {
        self.held.clear();
        self.held_bytes = 0;
        self.dropped = None;
        self.deadline = None;
        self.lowest_at = None;
    }

    /// Records an append that the caller dropped because of the memory limit.
    pub(super) fn note_dropped(&mut self, now: Instant, message: &Message) {
        self.observe_term(message.term);
        if message.term == self.term {
            self.remember_dropped(now, message);
        }
    }

    /// Accepts an append. `last_index` is that of the learner's log.
    ///
    /// Returns the message if it can be stepped now or is from an old term. After any message has
    /// been stepped, [`Reorder::poll`] may have more.
    pub(super) fn offer(
        &mut self,
        now: Instant,
        message: Message,
        last_index: u64,
    ) -> Option<Message> {
        self.observe_term(message.term);
        self.note_last_index(now, last_index);
        if message.term < self.term || message.index <= last_index {
            return Some(message);
        }
        let lowest = self.lowest();
        self.hold(message);
        if lowest.is_none_or(|before| self.lowest().is_some_and(|after| after < before)) {
            self.lowest_fell(now);
        }
        self.shrink(now);
        None
    }

    /// Call until it returns `None`, passing the current last index each time.
    pub(super) fn poll(&mut self, now: Instant, last_index: u64) -> Option<ReorderStep> {
        self.note_last_index(now, last_index);
        if let Some(entry) = self.held.first_entry()
            && *entry.key() <= last_index
        {
            let message = entry.remove();
            self.held_bytes -= cost_bytes(&message);
            self.drained(now);
            return Some(ReorderStep::Deliver(message));
        }
        self.dropped.take_if(|dropped| dropped.index <= last_index);
        if self.held.is_empty() && self.dropped.is_none() {
            self.deadline = None;
        }
        if self.deadline.is_none_or(|deadline| now < deadline) {
            return None;
        }
        self.probe(now)
    }

    /// When to call [`Reorder::poll`] even if nothing arrives.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.deadline
    }

    fn note_last_index(&mut self, now: Instant, last_index: u64) {
        let moved = self.last_index != last_index;
        self.last_index = last_index;
        if moved && !self.held.is_empty() {
            self.deadline = Some(now + self.gap_timeout());
        }
    }

    fn lowest(&self) -> Option<u64> {
        self.held.first_key_value().map(|(index, _)| *index)
    }

    /// A message with more entries replaces one with fewer, since an empty commit update has the
    /// same index as the append that follows it. Both come from the same leader and term, so the
    /// higher commit index is valid for either.
    fn hold(&mut self, mut message: Message) {
        let cost = cost_bytes(&message);
        match self.held.get_mut(&message.index) {
            Some(held) if held.entries.len() >= message.entries.len() => {
                held.commit = held.commit.max(message.commit);
            }
            Some(held) => {
                message.commit = message.commit.max(held.commit);
                self.held_bytes -= cost_bytes(held);
                self.held_bytes += cost;
                *held = message;
            }
            None => {
                self.held_bytes += cost;
                self.held.insert(message.index, message);
            }
        }
    }

    fn lowest_fell(&mut self, now: Instant) {
        if let Some(before) = self.lowest_at {
            let interval = now.saturating_duration_since(before);
            self.pace = self.pace.max(interval).min(GAP_TIMEOUT_MAX);
        }
        self.lowest_at = Some(now);
        self.deadline = Some(now + self.gap_timeout());
    }

    /// Restarts the gap timeout after the lowest buffered message was delivered.
    fn drained(&mut self, now: Instant) {
        self.lowest_at = None;
        if self.held.is_empty() {
            // The burst is over, so report its drops now.
            self.pace /= 2;
            self.deadline = self.dropped.as_ref().map(|_| now);
        } else {
            self.deadline = Some(now + self.gap_timeout());
        }
    }

    fn gap_timeout(&self) -> Duration {
        GAP_TIMEOUT.max(self.pace * 4).min(GAP_TIMEOUT_MAX)
    }

    fn shrink(&mut self, now: Instant) {
        while self.held_bytes > self.limit_bytes {
            let Some((_, message)) = self.held.pop_last() else {
                return;
            };
            self.held_bytes -= cost_bytes(&message);
            self.remember_dropped(now, &message);
        }
    }

    fn remember_dropped(&mut self, now: Instant, message: &Message) {
        self.dropped_count += 1;
        // The probe uses the index of the last dropped entry, not the index before the message: a
        // leader ignores a rejection at or below its match index.
        let index = message.last_index();
        if self.dropped.as_ref().is_none_or(|last| index > last.index) {
            let log_term = message.entries.last().map_or(message.log_term, |entry| entry.term);
            self.dropped = Some(Message { index, log_term, ..probe_for(message) });
        }
        if self.held.is_empty() {
            self.deadline = Some(now + self.gap_timeout());
        }
    }

    fn probe(&mut self, now: Instant) -> Option<ReorderStep> {
        self.deadline = Some(now + self.gap_timeout() * REPEAT_FACTOR);
        if let Some((_, lowest)) = self.held.first_key_value() {
            return Some(ReorderStep::Probe(probe_for(lowest)));
        }
        self.deadline = None;
        self.dropped.take().map(ReorderStep::Probe)
    }
}

/// The memory that an entry uses in addition to its payload until it is durable.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 160;

pub(super) fn entry_cost_bytes(entry: &Entry) -> usize {
    entry.data.len().saturating_add(ENTRY_OVERHEAD_BYTES)
}

pub(super) fn cost_bytes(message: &Message) -> usize {
    let entries: usize = message.entries.iter().map(entry_cost_bytes).sum();
    entries.saturating_add(ENTRY_OVERHEAD_BYTES)
}

/// The append without its entries and commit index.
fn probe_for(append: &Message) -> Message {
    Message {
        r#type: append.r#type,
        from: append.from,
        to: append.to,
        term: append.term,
        log_term: append.log_term,
        index: append.index,
        ..Message::default()
    }
}

#[cfg(test)]
#[path = "reorder_tests.rs"]
mod tests;
