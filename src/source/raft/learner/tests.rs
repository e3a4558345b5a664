//! Tests of `RaftNode` with scripted leader messages.

use bytes::Bytes;
use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};
use etcd_syncer_base::etcd::log_position::{LogPosition, MemberIds};
use etcd_syncer_base::etcd::pb::raftpb;
use etcd_syncer_net::peer::message_kind::MessageKind;
use prost::Message as _;

use super::*;

const US: MemberId = MemberId(9);
const LEADER: u64 = 1;
const OTHER: u64 = 2;

fn node() -> RaftNode {
    RaftNode::new(US, LogPosition::default(), []).unwrap()
}

fn data(term: u64, index: u64) -> raftpb::Entry {
    raftpb::Entry { r#type: 0, term, index, data: Bytes::from(format!("e{index}")) }
}

fn conf_change(term: u64, index: u64, r#type: u32, id: u64, context: &str) -> raftpb::Entry {
    let context = Bytes::copy_from_slice(context.as_bytes());
    let change = raftpb::ConfChange { id: 0, r#type, node_id: id, context };
    raftpb::Entry { r#type: 1, term, index, data: change.encode_to_vec().into() }
}

fn append(
    from: u64,
    term: u64,
    after: (u64, u64),
    entries: Vec<raftpb::Entry>,
    commit: u64,
) -> raftpb::Message {
    raftpb::Message {
        r#type: MessageKind::App.number(),
        to: US.0,
        from,
        term,
        index: after.0,
        log_term: after.1,
        entries,
        commit,
        ..raftpb::Message::default()
    }
}

fn heartbeat(from: u64, term: u64, commit: u64) -> raftpb::Message {
    raftpb::Message {
        r#type: MessageKind::Heartbeat.number(),
        to: US.0,
        from,
        term,
        commit,
        context: Bytes::from_static(b"12345678"),
        ..raftpb::Message::default()
    }
}

fn ack(to: u64, term: u64, index: u64) -> raftpb::Message {
    raftpb::Message {
        r#type: MessageKind::AppResp.number(),
        to,
        from: US.0,
        term,
        index,
        ..raftpb::Message::default()
    }
}

fn reject(to: u64, term: u64, index: u64, hint: (u64, u64)) -> raftpb::Message {
    raftpb::Message { reject: true, reject_hint: hint.0, log_term: hint.1, ..ack(to, term, index) }
}

fn step(node: &mut RaftNode, message: raftpb::Message) -> Vec<raftpb::Message> {
    assert_eq!(node.handle_message(message), Ok(true));
    sent(node)
}

fn sent(node: &mut RaftNode) -> Vec<raftpb::Message> {
    std::iter::from_fn(|| node.poll_message()).collect()
}

fn committed(node: &mut RaftNode) -> Vec<u64> {
    std::iter::from_fn(|| node.poll_committed()).map(|committed| committed.entry.index.0).collect()
}

fn bootstrap() -> Vec<raftpb::Entry> {
    vec![
        conf_change(1, 1, 0, LEADER, r#"{"id":1,"peerURLs":["http://a"],"name":"m1"}"#),
        data(2, 2),
        conf_change(2, 3, 3, US.0, r#"{"id":9,"peerURLs":["http://us"],"isLearner":true}"#),
    ]
}

#[test]
fn joins_from_the_log_and_acks_only_durable_entries() {
    let mut node = node();
    let first = append(LEADER, 2, (2, 2), vec![bootstrap().remove(2)], 3);
    assert_eq!(step(&mut node, first), [reject(LEADER, 2, 2, (0, 0))]);
    let all = append(LEADER, 2, (0, 0), bootstrap(), 2);
    assert_eq!(step(&mut node, all), [ack(LEADER, 2, 0)]);
    assert_eq!(committed(&mut node), [1, 2]);
    assert_eq!(step(&mut node, append(LEADER, 2, (3, 2), vec![], 3)), [ack(LEADER, 2, 0)]);
    assert_eq!(committed(&mut node), [3]);
    node.handle_durable(RaftIndex(2));
    assert_eq!(sent(&mut node), [ack(LEADER, 2, 2)]);
    node.handle_durable(RaftIndex(3));
    assert_eq!(sent(&mut node), [ack(LEADER, 2, 3)]);
    assert_eq!(node.acknowledged(), RaftIndex(3));
}

#[test]
fn ack_of_an_old_append_is_capped_at_the_durable_index() {
    let mut node = node();
    step(&mut node, append(LEADER, 2, (0, 0), bootstrap(), 3));
    node.handle_durable(RaftIndex(1));
    sent(&mut node);
    let old = append(LEADER, 2, (1, 1), vec![data(2, 2)], 3);
    assert_eq!(step(&mut node, old), [ack(LEADER, 2, 1)]);
}

#[test]
fn append_starting_below_the_commit_index_adds_later_entries() {
    let mut node = node();
    step(&mut node, append(LEADER, 2, (0, 0), bootstrap(), 9));
    assert_eq!(committed(&mut node), [1, 2, 3]);
    // Only part of the append is durable. The leader continues from the acknowledged index, and
    // does not send this append again.
    node.handle_durable(RaftIndex(1));
    sent(&mut node);
    let mut entries = bootstrap().split_off(1);
    entries.extend([data(2, 4), data(2, 5)]);
    assert_eq!(step(&mut node, append(LEADER, 2, (1, 1), entries, 9)), [ack(LEADER, 2, 1)]);
    assert_eq!(committed(&mut node), [4, 5]);
    let next = append(LEADER, 2, (5, 2), vec![data(2, 6)], 9);
    assert_eq!(step(&mut node, next), [ack(LEADER, 2, 1)]);
    assert_eq!(committed(&mut node), [6]);
}

#[test]
fn heartbeat_response_echoes_the_context() {
    let mut node = node();
    let answer = raftpb::Message {
        r#type: MessageKind::HeartbeatResp.number(),
        to: LEADER,
        from: US.0,
        term: 2,
        context: Bytes::from_static(b"12345678"),
        ..raftpb::Message::default()
    };
    assert_eq!(step(&mut node, heartbeat(LEADER, 2, 0)), [answer]);
    assert_eq!(node.leader(), Some(MemberId(LEADER)));
    assert_eq!(node.term(), Term(2));
}

#[test]
fn match_index_beyond_the_local_log_is_an_error() {
    let mut node = node();
    step(&mut node, append(LEADER, 2, (0, 0), bootstrap(), 3));
    let error = node.handle_message(heartbeat(LEADER, 2, 4)).unwrap_err();
    assert_eq!(
        error,
        LearnerError::AckedEntriesLost {
            leader: MemberId(LEADER),
            believed: RaftIndex(4),
            last: RaftIndex(3)
        }
    );
    assert!(error.to_string().contains("PRIMARY member add --learner"));
}

#[test]
fn different_term_below_the_commit_index_is_an_error() {
    for message in [
        append(OTHER, 5, (2, 1), vec![], 3),
        append(OTHER, 5, (0, 0), vec![data(1, 1), data(4, 2)], 3),
    ] {
        let mut node = node();
        step(&mut node, append(LEADER, 2, (0, 0), bootstrap(), 3));
        let error = node.handle_message(message).unwrap_err();
        assert!(
            matches!(
                error,
                LearnerError::NewHistory(NewHistory::OtherTerm { index: RaftIndex(2), .. })
            ),
            "{error}"
        );
    }
}

#[test]
fn new_leader_overwrites_uncommitted_entries() {
    let mut node = node();
    let mut entries = bootstrap();
    entries.extend([data(2, 4), data(2, 5)]);
    step(&mut node, append(LEADER, 2, (0, 0), entries, 3));
    let theirs = append(OTHER, 3, (3, 2), vec![data(3, 4)], 4);
    let again = vec![bootstrap().remove(2), data(3, 4)];
    assert_eq!(step(&mut node, theirs), [reject(OTHER, 3, 3, (2, 0))]);
    let theirs = append(OTHER, 3, (2, 2), again, 4);
    assert_eq!(step(&mut node, theirs), [ack(OTHER, 3, 0)]);
    assert_eq!(node.last_index(), RaftIndex(4));
    let entries: Vec<_> = std::iter::from_fn(|| node.poll_committed()).collect();
    assert_eq!(entries.last().map(|last| last.entry.term), Some(Term(3)));
}

#[test]
fn message_from_an_old_term_is_ignored() {
    let mut node = node();
    step(&mut node, append(LEADER, 3, (0, 0), vec![data(3, 1)], 0));
    assert_eq!(node.handle_message(heartbeat(OTHER, 2, 0)), Ok(false));
    assert_eq!((node.last_index(), sent(&mut node)), (RaftIndex(1), vec![]));
}

#[test]
fn a_commit_index_beyond_the_entries_commits_only_the_entries() {
    let mut node = node();
    step(&mut node, append(LEADER, 2, (0, 0), bootstrap(), 1000));
    assert_eq!((node.committed(), node.leader_commit()), (RaftIndex(3), RaftIndex(1000)));
    assert_eq!(committed(&mut node), [1, 2, 3]);
}

#[test]
fn conf_changes_are_reported_and_promotion_starts_no_campaign() {
    let mut node = node();
    let mut entries = bootstrap();
    let promote = r#"{"id":9,"peerURLs":null,"isPromote":true}"#;
    entries.push(conf_change(2, 4, 0, US.0, promote));
    entries.push(conf_change(2, 5, 1, US.0, ""));
    let answers = step(&mut node, append(LEADER, 2, (0, 0), entries, 5));
    assert_eq!(answers, [ack(LEADER, 2, 0)], "no vote, no campaign");
    let events: Vec<_> = std::iter::from_fn(|| node.poll_event()).collect();
    assert_eq!(events[0], Event::Leader(MemberId(LEADER), Term(2)));
    assert_eq!(events[3], Event::Members(RaftIndex(4), MemberChange::Promoted(US)));
    assert_eq!(events[4], Event::Members(RaftIndex(5), MemberChange::Removed(US)));
    let entries: Vec<_> = std::iter::from_fn(|| node.poll_committed()).collect();
    let members: Vec<_> = entries
        .iter()
        .map(|committed| committed.members.as_ref().map(|m| (m.voters.clone(), m.learners.clone())))
        .collect();
    assert_eq!(
        members,
        [
            Some((vec![1], vec![])),
            None,
            Some((vec![1], vec![9])),
            Some((vec![1, 9], vec![])),
            Some((vec![1], vec![])),
        ]
    );
}

#[test]
fn node_resumes_from_a_checkpoint() {
    let members = raft::eraftpb::ConfState {
        voters: vec![LEADER],
        learners: vec![US.0],
        ..raft::eraftpb::ConfState::default()
    };
    let start = LogPosition {
        index: RaftIndex(100),
        term: Term(4),
        members: MemberIds::from(&members),
        ..LogPosition::default()
    };
    let mut node = RaftNode::new(US, start, []).unwrap();
    let probe = append(LEADER, 5, (120, 5), vec![data(5, 121)], 121);
    assert_eq!(step(&mut node, probe), [reject(LEADER, 5, 120, (100, 4))]);
    let rest = append(LEADER, 5, (100, 4), vec![data(5, 101)], 101);
    assert_eq!(step(&mut node, rest), [ack(LEADER, 5, 100)]);
    assert_eq!(committed(&mut node), [101]);
}

#[test]
fn unknown_entry_type_is_an_error() {
    let mut node = node();
    let entry = raftpb::Entry { r#type: 2, ..data(2, 1) };
    let error = node.handle_message(append(LEADER, 2, (0, 0), vec![entry], 1));
    assert_eq!(error, Err(LearnerError::Other("entry 1 has unknown type 2".into())));
}

fn group(voters: &[u64], learners: &[u64]) -> raftpb::ConfState {
    raftpb::ConfState {
        voters: voters.to_vec(),
        learners: learners.to_vec(),
        ..raftpb::ConfState::default()
    }
}

fn snapshot(
    from: u64,
    term: u64,
    at: (u64, u64),
    conf_state: raftpb::ConfState,
) -> raftpb::Message {
    raftpb::Message {
        r#type: MessageKind::Snap.number(),
        to: US.0,
        from,
        term,
        snapshot: Some(raftpb::Snapshot {
            data: Bytes::from_static(b"{}"),
            metadata: Some(raftpb::SnapshotMetadata {
                conf_state: Some(conf_state),
                index: at.0,
                term: at.1,
            }),
        }),
        ..raftpb::Message::default()
    }
}

fn node_at(index: u64, term: u64) -> RaftNode {
    let start = LogPosition {
        index: RaftIndex(index),
        term: Term(term),
        members: MemberIds::from(&conf_state_to_raft(&group(&[LEADER, OTHER], &[US.0]))),
        ..LogPosition::default()
    };
    RaftNode::new(US, start, []).unwrap()
}

#[test]
fn snapshot_beyond_the_log_is_needed_and_leaves_the_node_unchanged() {
    let mut node = node();
    step(&mut node, append(LEADER, 2, (0, 0), bootstrap(), 3));
    let message = snapshot(LEADER, 4, (285, 4), group(&[LEADER], &[US.0]));
    assert_eq!(node.handle_snapshot(message), Ok(SnapshotOutcome::Needed));
    assert_eq!(sent(&mut node), []);
    assert_eq!(
        (node.last_index(), node.committed(), node.term()),
        (RaftIndex(3), RaftIndex(3), Term(2))
    );
    // The node still works as before.
    assert_eq!(committed(&mut node), [1, 2, 3]);
    node.handle_durable(RaftIndex(3));
    assert_eq!(sent(&mut node), [ack(LEADER, 2, 3)]);
}

#[test]
fn node_started_at_a_snapshot_acknowledges_its_message() {
    let mut node = node_at(285, 4);
    let message = snapshot(LEADER, 5, (285, 4), group(&[LEADER, OTHER], &[US.0]));
    assert_eq!(node.handle_snapshot(message.clone()), Ok(SnapshotOutcome::Covered));
    assert_eq!(sent(&mut node), [ack(LEADER, 5, 285)]);
    assert_eq!(node.leader(), Some(MemberId(LEADER)));
    assert_eq!(node.term(), Term(5));
    // Handling the message again is harmless.
    assert_eq!(node.handle_snapshot(message), Ok(SnapshotOutcome::Covered));
    assert_eq!(sent(&mut node), [ack(LEADER, 5, 285)]);
    let rest = append(LEADER, 5, (285, 4), vec![data(5, 286), data(5, 287)], 287);
    assert_eq!(step(&mut node, rest), [ack(LEADER, 5, 285)]);
    assert_eq!(committed(&mut node), [286, 287]);
    node.handle_durable(RaftIndex(287));
    assert_eq!(sent(&mut node), [ack(LEADER, 5, 287)]);
}

#[test]
fn old_snapshot_is_acknowledged_with_the_durable_index() {
    let mut node = node_at(300, 4);
    let members = || group(&[LEADER, OTHER], &[US.0]);
    for (at, acked) in [((300, 4), 300), ((299, 4), 300), ((1, 1), 300)] {
        let message = snapshot(LEADER, 5, at, members());
        assert_eq!(node.handle_snapshot(message), Ok(SnapshotOutcome::Covered));
        assert_eq!(sent(&mut node), [ack(LEADER, 5, acked)]);
    }
    // An old snapshot is covered even if it does not list the learner.
    let old = snapshot(LEADER, 5, (200, 3), group(&[LEADER], &[]));
    assert_eq!(node.handle_snapshot(old), Ok(SnapshotOutcome::Covered));
    let next = snapshot(LEADER, 5, (301, 4), members());
    assert_eq!(node.handle_snapshot(next), Ok(SnapshotOutcome::Needed));
}

#[test]
fn snapshot_within_received_entries_is_covered() {
    let mut node = node_at(100, 4);
    let entries = (101..=110).map(|index| data(4, index)).collect();
    step(&mut node, append(LEADER, 4, (100, 4), entries, 105));
    assert_eq!(committed(&mut node), [101, 102, 103, 104, 105]);
    let members = || group(&[LEADER, OTHER], &[US.0]);
    // Committed locally, but not durable.
    let message = snapshot(LEADER, 4, (103, 4), members());
    assert_eq!(node.handle_snapshot(message), Ok(SnapshotOutcome::Covered));
    assert_eq!(sent(&mut node), [ack(LEADER, 4, 100)]);
    // Received, and shown by the snapshot to be committed.
    let message = snapshot(LEADER, 4, (108, 4), members());
    assert_eq!(node.handle_snapshot(message), Ok(SnapshotOutcome::Covered));
    assert_eq!(sent(&mut node), [ack(LEADER, 4, 100)]);
    assert_eq!(committed(&mut node), [106, 107, 108]);
    assert_eq!(node.leader_commit(), RaftIndex(108));
    node.handle_durable(RaftIndex(108));
    assert_eq!(sent(&mut node), [ack(LEADER, 4, 108)]);
    // The snapshot has a different term than the uncommitted local entry, which is thus invalid.
    let message = snapshot(OTHER, 6, (110, 5), members());
    assert_eq!(node.handle_snapshot(message), Ok(SnapshotOutcome::Needed));
    // A snapshot one entry beyond the local log is needed too.
    let message = snapshot(LEADER, 6, (111, 4), members());
    assert_eq!(node.handle_snapshot(message), Ok(SnapshotOutcome::Needed));
}

#[test]
fn snapshot_of_a_different_history_is_an_error() {
    for (at, conflict) in [((300, 3), 300), ((300, 5), 300), ((400, 3), 300)] {
        let mut node = node_at(300, 4);
        let message = snapshot(LEADER, 5, at, group(&[LEADER], &[US.0]));
        let error = node.handle_snapshot(message).unwrap_err();
        assert_eq!(
            error,
            LearnerError::from(NewHistory::OtherTerm {
                leader: MemberId(LEADER),
                index: RaftIndex(conflict),
                theirs: Term(at.1),
                ours: Term(4)
            })
        );
    }
}

#[test]
fn snapshot_without_the_learner_or_with_invalid_members_fails() {
    let offer = |conf_state| {
        let mut node = node_at(300, 4);
        let error = node.handle_snapshot(snapshot(LEADER, 5, (400, 4), conf_state));
        assert_eq!(sent(&mut node), []);
        error
    };
    let leader = MemberId(LEADER);
    let index = RaftIndex(400);
    let without = offer(group(&[LEADER, OTHER], &[7])).unwrap_err();
    let unlisted = format!("leader {leader} sent a snapshot at index {index} whose member list");
    assert!(without.to_string().starts_with(&unlisted), "{without}");
    assert!(without.to_string().contains("PRIMARY member add --learner"));
    for bad in [
        group(&[], &[US.0]),
        group(&[LEADER, LEADER], &[US.0]),
        group(&[LEADER, US.0], &[US.0]),
        group(&[LEADER, 0], &[US.0]),
    ] {
        let error = offer(bad).unwrap_err();
        assert!(error.to_string().contains("at index 400 with an invalid member list"), "{error}");
    }
    // A node also refuses to start with such members, on which raft-rs would abort the process.
    let start = LogPosition {
        members: MemberIds::from(&conf_state_to_raft(&group(&[LEADER, LEADER], &[US.0]))),
        index,
        term: Term(4),
        ..LogPosition::default()
    };
    let error = RaftNode::new(US, start, []).err().unwrap();
    assert!(error.to_string().contains("which has an invalid member list"), "{error}");
    // A learner that was promoted to a voter is still a member.
    let promoted = offer(group(&[LEADER, US.0], &[]));
    assert_eq!(promoted, Ok(SnapshotOutcome::Needed));
}

#[test]
fn snapshot_from_an_old_term_is_ignored() {
    let mut node = node_at(300, 4);
    step(&mut node, heartbeat(LEADER, 6, 0));
    let stale = snapshot(OTHER, 5, (400, 4), group(&[LEADER], &[US.0]));
    assert_eq!(node.handle_snapshot(stale), Ok(SnapshotOutcome::Stale));
    assert_eq!(sent(&mut node), []);
}

#[test]
fn conf_changes_apply_to_members_without_known_urls() {
    let mut node = node_at(100, 4);
    let promote = r#"{"id":9,"peerURLs":null,"isPromote":true}"#;
    let entries = vec![
        conf_change(4, 101, 0, US.0, promote),
        conf_change(4, 102, 1, OTHER, ""),
        conf_change(4, 103, 1, US.0, ""),
    ];
    step(&mut node, append(LEADER, 4, (100, 4), entries, 103));
    let events: Vec<_> = std::iter::from_fn(|| node.poll_event()).skip(1).collect();
    assert_eq!(
        events,
        [
            Event::Members(RaftIndex(101), MemberChange::Promoted(US)),
            Event::Members(RaftIndex(102), MemberChange::Removed(MemberId(OTHER))),
            Event::Members(RaftIndex(103), MemberChange::Removed(US)),
        ]
    );
    let last = std::iter::from_fn(|| node.poll_committed()).last().unwrap();
    let members = last.members.unwrap();
    assert_eq!((members.voters, members.learners), (vec![LEADER], vec![]));
}

/// An entry with the same index and term as `data`, but a different payload.
fn other(term: u64, index: u64) -> raftpb::Entry {
    raftpb::Entry { data: Bytes::from(format!("o{index}")), ..data(term, index) }
}

/// A node with entries up to index 6 of term 2, all durable.
fn node_at_6() -> RaftNode {
    let mut node = node();
    let mut entries = bootstrap();
    entries.extend((4..=6).map(|index| data(2, index)));
    step(&mut node, append(LEADER, 2, (0, 0), entries, 6));
    node.handle_durable(RaftIndex(6));
    sent(&mut node);
    node
}

#[test]
fn different_entry_from_a_restored_leader_is_detected() {
    let expected = Err(LearnerError::from(NewHistory::OtherEntry {
        leader: MemberId(LEADER),
        index: RaftIndex(6),
        term: Term(2),
    }));
    let mut node = node_at_6();
    let theirs = (4..=9).map(|index| other(2, index)).collect();
    assert_eq!(node.handle_message(append(LEADER, 2, (3, 2), theirs, 9)), expected);

    // Split over two appends: the first is acknowledged only up to its own end.
    let mut node = node_at_6();
    let first = append(LEADER, 2, (3, 2), vec![other(2, 4), other(2, 5)], 9);
    assert_eq!(step(&mut node, first), [ack(LEADER, 2, 5)]);
    let second = append(LEADER, 2, (5, 2), vec![other(2, 6), other(2, 7)], 9);
    assert_eq!(node.handle_message(second), expected);
}

#[test]
fn new_leader_is_asked_to_resend_the_last_committed_entry() {
    for (entry, is_ours) in [(data(2, 6), true), (other(2, 6), false)] {
        let mut node = node_at_6();
        // The new leader starts at the last committed entry, or beyond it.
        for after in [6, 8] {
            let next = append(OTHER, 3 + after, (after, 2), vec![data(3, after + 1)], after);
            let asked = reject(OTHER, 3 + after, after, (5, 0));
            assert_eq!(step(&mut node, next), [asked]);
        }
        let rest = append(OTHER, 11, (5, 2), vec![entry, data(3, 7)], 7);
        assert_eq!(node.handle_message(rest).is_ok(), is_ours);
    }
}

/// After a restart, the fingerprint of the last entry comes from the checkpoint.
#[test]
fn leader_that_repeats_its_first_append_is_accepted() {
    let start = LogPosition {
        fingerprint: Some(Fingerprint::of(b"e6")),
        index: RaftIndex(6),
        term: Term(2),
        members: MemberIds::from(&conf_state_to_raft(&group(&[LEADER], &[US.0]))),
    };
    let mut node = RaftNode::new(US, start.clone(), []).unwrap();
    let next = || append(LEADER, 2, (6, 2), vec![data(2, 7)], 7);
    assert_eq!(step(&mut node, next()), [reject(LEADER, 2, 6, (5, 0))]);
    assert_eq!(step(&mut node, next()), [ack(LEADER, 2, 6)]);
    let mut node = RaftNode::new(US, start, []).unwrap();
    let theirs = append(LEADER, 2, (5, 2), vec![other(2, 6), data(2, 7)], 7);
    assert!(node.handle_message(theirs).is_err());
}
