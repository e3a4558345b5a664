//! The simulation's primary: three raft voters, and a network that drops, duplicates, delays and
//! partitions their messages.

use std::collections::BTreeSet;

use etcd_syncer_base::etcd::ids::{RaftIndex, Term};
use etcd_syncer_base::etcd::pb::raftpb;
use etcd_syncer_model::pipeline::CommittedEntry;
use etcd_syncer_model::pipeline::entry::Committed;
use fastrand::Rng;
use protobuf::ProtobufEnum as _;
use raft::eraftpb::{ConfState, Entry, Message, MessageType};
use raft::storage::MemStorage;
use raft::{CAMPAIGN_TRANSFER, Config, RawNode, StateRole};

use crate::crash::instance::MEMBER;

const VOTERS: [u64; 3] = [1, 2, 3];
/// Each client waits for its response, so uncommitted entries alone never fill the learner's
/// buffer.
const CLIENTS: u64 = 4;
const ALL: [u64; 4] = [1, 2, 3, MEMBER.0];

pub(super) struct Voters {
    nodes: Vec<RawNode<MemStorage>>,
    rng: Rng,
    tick: u32,
    /// Messages in flight, each with its arrival tick.
    in_flight: Vec<(u32, Message)>,
    /// Partitioned pairs of sender and receiver.
    cut: BTreeSet<(u64, u64)>,
    /// The percentage of messages that are dropped. The same share is duplicated, and delayed.
    noise: u8,
    pub(super) committed: Vec<CommittedEntry>,
}

pub(super) fn members() -> ConfState {
    ConfState::from((VOTERS, [MEMBER.0]))
}

impl Voters {
    pub(super) fn new(mut rng: Rng) -> Self {
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let nodes = VOTERS.into_iter().zip([6, 9, 13]).map(|(id, timeout)| {
            let config = Config {
                id,
                heartbeat_tick: 2,
                pre_vote: true,
                // A range of one value, because raft-rs picks the timeout with an unseeded
                // generator.
                election_tick: timeout,
                max_election_tick: timeout + 1,
                max_size_per_msg: [1, 120][rng.usize(..2)],
                ..Config::default()
            };
            RawNode::new(&config, MemStorage::new_with_conf_state(members()), &logger).unwrap()
        });
        let mut nodes: Vec<_> = nodes.collect();
        nodes[0].campaign().unwrap();
        Self {
            nodes,
            noise: [0, 3, 10][rng.usize(..3)],
            rng,
            tick: 0,
            in_flight: Vec::new(),
            cut: BTreeSet::new(),
            committed: Vec::new(),
        }
    }

    /// Randomly injects a fault for this tick.
    pub(super) fn disturb(&mut self) {
        let voter = self.rng.usize(..VOTERS.len());
        match self.rng.u8(..24) {
            0 | 1 if self.nodes[voter].raft.state != StateRole::Leader => {
                self.nodes[voter].raft.campaign(CAMPAIGN_TRANSFER)
            }
            // An isolated leader sends the learner entries that are never committed.
            2 | 3 => self.cut.extend(VOTERS.map(|other| (VOTERS[voter], other))),
            4 | 5 => self.cut.extend(self.rng.choice(ALL).zip(self.rng.choice(ALL))),
            6..11 => self.cut.clear(),
            _ => {}
        }
    }

    pub(super) fn heal(&mut self) {
        self.cut.clear();
        self.noise = 0;
    }

    /// Proposes the next request at a random voter that considers itself leader and has an idle
    /// client.
    pub(super) fn propose(&mut self, requests: &mut impl Iterator<Item = CommittedEntry>) {
        let accepts = |node: &&mut RawNode<_>| {
            let log = &node.raft.raft_log;
            node.raft.state == StateRole::Leader && log.last_index() < log.committed + CLIENTS
        };
        let leaders: Vec<_> = self.nodes.iter_mut().filter(accepts).collect();
        if let Some(leader) = self.rng.choice(leaders)
            && let Some(request) = requests.next()
        {
            leader.propose(Vec::new(), request.entry.data.to_vec()).unwrap();
        }
    }

    /// Whether the latest leader's match index for the learner is at the end of its log.
    pub(super) fn is_settled(&self) -> bool {
        let rafts = self.nodes.iter().map(|node| &node.raft);
        let leaders = rafts.filter(|raft| raft.state == StateRole::Leader);
        leaders.max_by_key(|raft| raft.term).is_some_and(|raft| {
            raft.prs().get(MEMBER.0).unwrap().matched == raft.raft_log.last_index()
        })
    }

    /// Sends a message from the learner.
    pub(super) fn response(&mut self, response: &raftpb::Message) {
        self.send(Message {
            msg_type: MessageType::from_i32(response.r#type.cast_signed()).unwrap(),
            from: response.from,
            to: response.to,
            term: response.term,
            log_term: response.log_term,
            index: response.index,
            reject: response.reject,
            reject_hint: response.reject_hint,
            ..Message::default()
        });
    }

    /// Advances one tick. Returns the messages that reach the learner.
    pub(super) fn tick(&mut self) -> Vec<raftpb::Message> {
        self.tick += 1;
        let mut received = Vec::new();
        for (_, message) in self.in_flight.extract_if(.., |(due, _)| *due <= self.tick) {
            match self.nodes.iter_mut().find(|node| node.raft.id == message.to) {
                Some(node) => node.step(message).unwrap(),
                None => received.push(as_etcd_sends(message)),
            }
        }
        for voter in 0..VOTERS.len() {
            self.nodes[voter].tick();
            self.handle_ready(voter);
        }
        received
    }

    fn handle_ready(&mut self, voter: usize) {
        let node = &mut self.nodes[voter];
        if !node.has_ready() {
            return;
        }
        let mut ready = node.ready();
        node.store().wl().append(ready.entries()).unwrap();
        let mut messages = ready.take_messages();
        messages.extend(ready.take_persisted_messages());
        let mut committed = ready.take_committed_entries();
        let mut rest = node.advance(ready);
        node.advance_apply();
        messages.extend(rest.take_messages());
        committed.extend(rest.take_committed_entries());
        messages.into_iter().for_each(|message| self.send(message));
        let known = self.committed.len() as u64;
        let new = committed.into_iter().filter(|entry| entry.index > known);
        self.committed.extend(new.map(as_committed));
    }

    fn send(&mut self, message: Message) {
        let [is_lost, is_repeated, is_late] = [(); 3].map(|()| self.rng.u8(..100) < self.noise);
        if is_lost || self.cut.contains(&(message.from, message.to)) {
            return;
        }
        let later = self.tick + self.rng.u32(2..8);
        if is_repeated {
            self.in_flight.push((later, message.clone()));
        }
        self.in_flight.push((if is_late { later } else { self.tick }, message));
    }
}

fn as_committed(entry: Entry) -> CommittedEntry {
    CommittedEntry {
        entry: Committed {
            index: RaftIndex(entry.index),
            term: Term(entry.term),
            kind: 0,
            data: entry.data,
        },
        members: None,
    }
}

fn as_etcd_sends(message: Message) -> raftpb::Message {
    let entries = message.entries.into_iter().map(|entry| raftpb::Entry {
        r#type: 0,
        term: entry.term,
        index: entry.index,
        data: entry.data,
    });
    raftpb::Message {
        r#type: message.msg_type.value().cast_unsigned(),
        from: message.from,
        to: message.to,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        commit: message.commit,
        entries: entries.collect(),
        ..raftpb::Message::default()
    }
}
