//! Tests of `ReceiveBuffer` with a simulated leader.

use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::log_position::LogPosition;
use etcd_syncer_base::etcd::pb::raftpb::Entry;

use super::*;
use crate::raft::learner::reorder::ENTRY_OVERHEAD_BYTES;

const US: MemberId = MemberId(9);
const LEADER: u64 = 1;
const ENTRY_BYTES: usize = 1000;

#[test]
fn undurable_bytes_are_tracked_per_index() {
    let mut undurable = Undurable { first: RaftIndex(5), ..Undurable::default() };
    let cost = |index, bytes| EntryCost { index, bytes };
    undurable.note(&[cost(4, 1), cost(5, 10), cost(6, 20), cost(7, 30)], RaftIndex(7));
    assert_eq!(undurable.bytes, 60);
    undurable.note(&[cost(6, 21), cost(7, 30)], RaftIndex(7));
    assert_eq!(undurable.bytes, 61, "sent again");
    undurable.note(&[cost(6, 5)], RaftIndex(6));
    assert_eq!(undurable.bytes, 15, "the rest was overwritten");
    undurable.note(&[cost(9, 99)], RaftIndex(6));
    assert_eq!(undurable.bytes, 15, "rejected");
    undurable.release(RaftIndex(5));
    assert_eq!((undurable.bytes, undurable.first), (5, RaftIndex(6)));
}

#[test]
fn malformed_messages_are_counted_and_ignored() {
    let node = RaftNode::new(US, LogPosition::default(), []).unwrap();
    let mut buffer = ReceiveBuffer::new(node, 1 << 20);
    let entry = |(index, term)| Entry { index, term, ..Entry::default() };
    let append = |term, entries: &[(u64, u64)]| Message {
        r#type: MessageKind::App.number(),
        from: LEADER,
        to: US.0,
        term,
        entries: entries.iter().copied().map(entry).collect(),
        ..Message::default()
    };
    let mut last = append(3, &[(0, 3)]);
    last.index = u64::MAX;
    let mut future = append(3, &[]);
    future.log_term = 4;
    let malformed = [
        append(0, &[]),
        append(3, &[(2, 2)]),
        append(3, &[(1, 2), (3, 2)]),
        append(3, &[(1, 2), (1, 2)]),
        append(3, &[(1, 3), (2, 2)]),
        append(3, &[(1, 0)]),
        append(3, &[(1, 4)]),
        last,
        future,
    ];
    let count = malformed.len() as u64;
    for message in malformed {
        buffer.handle_message(Instant::now(), message).unwrap();
    }
    assert_eq!(buffer.counts().malformed, count);
    assert_eq!(buffer.node.last_index(), RaftIndex(0));
    assert_eq!(buffer.node.poll_message(), None);
    let sound = append(3, &[(1, 2), (2, 3)]);
    buffer.handle_message(Instant::now(), sound).unwrap();
    assert_eq!(buffer.node.last_index(), RaftIndex(2));
}

/// A model of an etcd leader's progress for one follower: the probe and replicate states, and a
/// window of unacknowledged messages. Its log contains only normal entries.
struct Leader {
    last: u64,
    matched: u64,
    next: u64,
    probing: bool,
    in_flight: u64,
    sent_entries: u64,
}

const WINDOW: u64 = 64;
const ENTRIES_PER_MESSAGE: u64 = 4;

impl Leader {
    fn new(last: u64) -> Self {
        Self { last, matched: 0, next: last + 1, probing: true, in_flight: 0, sent_entries: 0 }
    }

    fn send(&mut self) -> Vec<Message> {
        let mut messages = Vec::new();
        while (self.probing && self.in_flight == 0)
            || (!self.probing && self.next <= self.last && self.in_flight < WINDOW)
        {
            let end = (self.next + ENTRIES_PER_MESSAGE - 1).min(self.last);
            let entries: Vec<_> = (self.next..=end)
                .map(|index| {
                    let data = Bytes::from(vec![b'x'; ENTRY_BYTES]);
                    Entry { r#type: 0, term: 1, index, data }
                })
                .collect();
            self.sent_entries += entries.len() as u64;
            messages.push(Message {
                r#type: MessageKind::App.number(),
                to: US.0,
                from: LEADER,
                term: 1,
                log_term: u64::from(self.next > 1),
                index: self.next - 1,
                entries,
                commit: self.last,
                ..Message::default()
            });
            self.in_flight += 1;
            if self.probing {
                break;
            }
            self.next = end + 1;
        }
        messages
    }

    fn receive(&mut self, answer: &Message) {
        if answer.reject {
            if self.probing && answer.index == self.next - 1 {
                self.next = answer.index.min(answer.reject_hint + 1).max(self.matched + 1);
                self.in_flight = 0;
            } else if !self.probing && answer.index > self.matched {
                self.next = self.matched + 1;
                self.probing = true;
                self.in_flight = 0;
            }
        } else if answer.index > self.matched {
            self.matched = answer.index;
            self.in_flight = self.in_flight.saturating_sub(1);
            if self.probing {
                self.probing = false;
                self.next = self.matched + 1;
                self.in_flight = 0;
            }
        }
    }

    /// A heartbeat response frees one slot of a full window, or lets the probe be sent again.
    fn heartbeat(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
    }
}

struct World {
    leader: Leader,
    buffer: ReceiveBuffer,
    now: Instant,
    committed: Vec<u64>,
    most_held: usize,
    rejects: u64,
}

impl World {
    fn new(last: u64, limit_bytes: usize) -> Self {
        let node = RaftNode::new(US, LogPosition::default(), []).unwrap();
        Self {
            leader: Leader::new(last),
            buffer: ReceiveBuffer::new(node, limit_bytes),
            now: Instant::now(),
            committed: Vec::new(),
            most_held: 0,
            rejects: 0,
        }
    }

    /// One round trip: the leader sends a burst, the learner responds, and `durable` more entries
    /// become durable.
    fn round(&mut self, backwards: bool, durable: u64) {
        let mut burst = self.leader.send();
        if backwards {
            burst.reverse();
        }
        for message in burst {
            self.buffer.handle_message(self.now, message).unwrap();
            self.collect();
        }
        let front = (self.buffer.node.durable().0 + durable).min(self.buffer.node.committed().0);
        self.buffer.handle_durable(self.now, RaftIndex(front)).unwrap();
        self.collect();
        self.now += Duration::from_millis(100);
        self.leader.heartbeat();
        if self.buffer.poll_timeout().is_some_and(|at| at <= self.now) {
            self.buffer.handle_timeout(self.now).unwrap();
            self.collect();
        }
    }

    fn collect(&mut self) {
        while let Some(answer) = self.buffer.node.poll_message() {
            assert!(answer.reject || answer.index <= self.buffer.node.durable().0);
            self.rejects += u64::from(answer.reject);
            self.leader.receive(&answer);
        }
        while let Some(committed) = self.buffer.node.poll_committed() {
            self.committed.push(committed.entry.index.0);
        }
        self.most_held = self.most_held.max(self.buffer.held_bytes());
    }

    /// Runs rounds until all entries are durable.
    fn finish(&mut self, backwards: bool, durable: u64) {
        for _ in 0..5_000 {
            self.round(backwards, durable);
            if self.buffer.node.durable().0 == self.leader.last {
                let all: Vec<u64> = (1..=self.leader.last).collect();
                assert_eq!(self.committed, all, "each entry once, in order");
                return;
            }
        }
        panic!(
            "stuck at durable {}, received {}, of {}",
            self.buffer.node.durable(),
            self.buffer.node.last_index(),
            self.leader.last
        );
    }
}

#[test]
fn reversed_burst_is_not_resent() {
    let mut world = World::new(400, 10 << 20);
    world.finish(true, 1000);
    assert!(world.leader.sent_entries <= 400 + 2 * ENTRIES_PER_MESSAGE);
    assert!(world.rejects <= 2, "{} rejects", world.rejects);
}

#[test]
fn memory_stays_bounded_however_slow_the_standby_is() {
    for backwards in [false, true] {
        for durable in [1, 7, 50] {
            let limit_bytes = 40 * (ENTRY_BYTES + ENTRY_OVERHEAD_BYTES);
            let mut world = World::new(600, limit_bytes);
            world.finish(backwards, durable);
            let one_message = 4 * (ENTRY_BYTES + ENTRY_OVERHEAD_BYTES);
            assert!(
                world.most_held <= limit_bytes + one_message,
                "held {} of {limit_bytes}",
                world.most_held
            );
            assert!(world.buffer.counts().dropped > 0, "the limit was never reached");
        }
    }
}

#[test]
fn a_message_larger_than_the_limit_still_passes_alone() {
    let mut world = World::new(40, ENTRY_BYTES);
    world.finish(false, 4);
}

/// The last received entry is not known to be committed, and the message that commits it is lost.
/// That entry is never acknowledged, so the gap must be reported without waiting for it.
#[test]
fn gap_after_an_uncommitted_entry_is_reported() {
    let node = RaftNode::new(US, LogPosition::default(), []).unwrap();
    let mut buffer = ReceiveBuffer::new(node, 1 << 20);
    let now = Instant::now();
    let mut leader = Leader::new(6);
    leader.next = 1;
    let mut first = leader.send().remove(0);
    first.commit = 3;
    assert_eq!(first.entries.len(), 4);
    buffer.handle_message(now, first).unwrap();
    buffer.handle_durable(now, RaftIndex(3)).unwrap();
    let far = Message {
        r#type: MessageKind::App.number(),
        to: US.0,
        from: LEADER,
        term: 1,
        log_term: 1,
        index: 6,
        commit: 6,
        ..Message::default()
    };
    buffer.handle_message(now, far).unwrap();
    while buffer.node.poll_message().is_some() {}
    let later = buffer.poll_timeout().unwrap();
    buffer.handle_timeout(later).unwrap();
    let answers: Vec<_> = std::iter::from_fn(|| buffer.node.poll_message()).collect();
    assert!(answers.iter().any(|answer| answer.reject), "{answers:?}");
}

const LIMIT_ENTRIES: u64 = 20;
const COST_BYTES: usize = ENTRY_BYTES + ENTRY_OVERHEAD_BYTES;
const LIMIT_BYTES: usize = (LIMIT_ENTRIES as usize + 1) * COST_BYTES;

/// A leader with slow voters has filled the buffer with uncommitted entries.
fn full_of_uncommitted_entries() -> World {
    let mut world = World::new(200, LIMIT_BYTES);
    world.leader.next = 1;
    world.leader.probing = false;
    for mut append in world.leader.send() {
        append.commit = 0;
        world.buffer.handle_message(world.now, append).unwrap();
    }
    assert_eq!(world.buffer.node.last_index().0, LIMIT_ENTRIES);
    world
}

#[test]
fn a_buffer_full_of_uncommitted_entries_still_learns_of_their_commit() {
    full_of_uncommitted_entries().finish(false, 7);
}

#[test]
fn slowly_advancing_commit_index_does_not_grow_a_full_buffer() {
    let mut world = full_of_uncommitted_entries();
    for commit in 1..=30 {
        let mut leader = Leader::new(200);
        leader.next = world.buffer.node.last_index().0 + 1;
        let mut append = leader.send().remove(0);
        append.commit = commit;
        world.buffer.handle_message(world.now, append).unwrap();
        assert_eq!(world.buffer.node.committed().0, commit);
        assert!(world.buffer.held_bytes() <= LIMIT_BYTES, "at {commit}");
        world.buffer.handle_durable(world.now, RaftIndex(commit)).unwrap();
    }
}
