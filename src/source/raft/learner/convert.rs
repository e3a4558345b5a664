//! Converts between etcd's raft messages (`raftpb`) and those of raft-rs, for `RaftNode`. Pure.
//!
//! The two share field numbers up to 12 and message types 0 to 18. They differ in fields 13 to 16
//! and in the numbers of conf change types (rule H17). So neither side's bytes are ever decoded
//! with the other's definitions: every field is copied explicitly.
//!
//! | conf change | etcd | raft-rs |
//! | --- | --- | --- |
//! | add node | 0 | 0 |
//! | remove node | 1 | 1 |
//! | update node | 2 | none |
//! | add learner | 3 | 2 |

use etcd_syncer_base::etcd::pb::raftpb;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_net::peer::message_kind::MessageKind;
use raft::eraftpb;

fn unexpected_type(number: u32) -> Message {
    message!["a learner does not exchange raft messages of type {number}"]
}

pub(crate) fn to_raft(message: raftpb::Message) -> Result<eraftpb::Message, Message> {
    let msg_type = match MessageKind::from_number(message.r#type) {
        Some(MessageKind::App) => eraftpb::MessageType::MsgAppend,
        Some(MessageKind::Heartbeat) => eraftpb::MessageType::MsgHeartbeat,
        Some(MessageKind::Snap) => eraftpb::MessageType::MsgSnapshot,
        _ => return Err(unexpected_type(message.r#type)),
    };
    let entries: Vec<_> =
        message.entries.into_iter().map(entry_to_raft).collect::<Result<_, _>>()?;
    let metadata = message.snapshot.and_then(|snapshot| snapshot.metadata);
    Ok(eraftpb::Message {
        msg_type,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: entries.into(),
        commit: message.commit,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        snapshot: metadata.map(snapshot_to_raft).into(),
        ..eraftpb::Message::default()
    })
}

/// Omits the snapshot's data, which raft does not read.
fn snapshot_to_raft(metadata: raftpb::SnapshotMetadata) -> eraftpb::Snapshot {
    let mut snapshot = eraftpb::Snapshot::default();
    let raft_metadata = snapshot.mut_metadata();
    raft_metadata.index = metadata.index;
    raft_metadata.term = metadata.term;
    if let Some(conf_state) = &metadata.conf_state {
        raft_metadata.set_conf_state(conf_state_to_raft(conf_state));
    }
    snapshot
}

pub fn conf_state_to_raft(conf_state: &raftpb::ConfState) -> eraftpb::ConfState {
    eraftpb::ConfState {
        voters: conf_state.voters.clone(),
        learners: conf_state.learners.clone(),
        voters_outgoing: conf_state.voters_outgoing.clone(),
        learners_next: conf_state.learners_next.clone(),
        auto_leave: conf_state.auto_leave,
        ..eraftpb::ConfState::default()
    }
}

fn entry_to_raft(entry: raftpb::Entry) -> Result<eraftpb::Entry, Message> {
    let entry_type = match entry.r#type {
        0 => eraftpb::EntryType::EntryNormal,
        1 => eraftpb::EntryType::EntryConfChange,
        // etcd never writes `ConfChangeV2`.
        other => return Err(message![format!("entry {} has unknown type {other}", entry.index)]),
    };
    Ok(eraftpb::Entry {
        entry_type,
        term: entry.term,
        index: entry.index,
        data: entry.data,
        ..eraftpb::Entry::default()
    })
}

/// Copies only the fields that etcd reads from a response. The commit index is omitted, and so are
/// raft-rs's fields 13 to 16: etcd 3.6 drops the stream on raft-rs's field 14.
pub(crate) fn from_raft(message: eraftpb::Message) -> Result<raftpb::Message, Message> {
    let r#type = u32::try_from(message.msg_type as i32).unwrap_or(u32::MAX);
    let responses = [MessageKind::AppResp, MessageKind::HeartbeatResp];
    if !responses.map(MessageKind::number).contains(&r#type) {
        return Err(unexpected_type(r#type));
    }
    Ok(raftpb::Message {
        r#type,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        ..raftpb::Message::default()
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn an_append_keeps_every_field_that_a_follower_reads() {
        let message = raftpb::Message {
            r#type: MessageKind::App.number(),
            to: 1,
            from: 2,
            term: 3,
            log_term: 4,
            index: 5,
            entries: vec![raftpb::Entry { r#type: 1, term: 6, index: 7, data: Bytes::from("d") }],
            commit: 8,
            ..raftpb::Message::default()
        };
        let raft = to_raft(message).unwrap();
        assert_eq!(raft.get_msg_type(), eraftpb::MessageType::MsgAppend);
        assert_eq!((raft.to, raft.from, raft.term), (1, 2, 3));
        assert_eq!((raft.log_term, raft.index, raft.commit), (4, 5, 8));
        let entry = &raft.entries[0];
        assert_eq!(entry.get_entry_type(), eraftpb::EntryType::EntryConfChange);
        assert_eq!((entry.term, entry.index, entry.data.as_ref()), (6, 7, b"d".as_ref()));
    }

    #[test]
    fn votes_and_local_message_types_are_rejected() {
        let taken = [MessageKind::App, MessageKind::Heartbeat, MessageKind::Snap];
        let taken = taken.map(MessageKind::number);
        for r#type in (0..30).filter(|kind| !taken.contains(kind)) {
            let message = raftpb::Message { r#type, ..raftpb::Message::default() };
            assert_eq!(to_raft(message), Err(unexpected_type(r#type)));
        }
    }

    #[test]
    fn a_snapshot_keeps_its_metadata() {
        let conf_state = raftpb::ConfState {
            voters: vec![1, 2],
            learners: vec![9],
            ..raftpb::ConfState::default()
        };
        let message = raftpb::Message {
            r#type: MessageKind::Snap.number(),
            term: 5,
            snapshot: Some(raftpb::Snapshot {
                data: Bytes::from_static(b"{}"),
                metadata: Some(raftpb::SnapshotMetadata {
                    conf_state: Some(conf_state),
                    index: 285,
                    term: 4,
                }),
            }),
            ..raftpb::Message::default()
        };
        let raft = to_raft(message).unwrap();
        assert_eq!(raft.get_msg_type(), eraftpb::MessageType::MsgSnapshot);
        let metadata = raft.get_snapshot().get_metadata();
        assert_eq!((raft.term, metadata.index, metadata.term), (5, 285, 4));
        let members = metadata.get_conf_state();
        assert_eq!((members.get_voters(), members.get_learners()), (&[1, 2][..], &[9][..]));
    }

    #[test]
    fn only_responses_are_converted_for_sending() {
        let mut message = eraftpb::Message {
            msg_type: eraftpb::MessageType::MsgAppendResponse,
            request_snapshot: 9,
            priority: 3,
            commit: 7,
            index: 5,
            ..eraftpb::Message::default()
        };
        let sent = from_raft(message.clone()).unwrap();
        assert_eq!((sent.r#type, sent.index, sent.commit), (MessageKind::AppResp.number(), 5, 0));
        message.msg_type = eraftpb::MessageType::MsgRequestVote;
        assert_eq!(from_raft(message), Err(unexpected_type(5)));
    }

    #[test]
    fn an_entry_of_an_unknown_type_is_refused_with_its_index() {
        let entry = raftpb::Entry { r#type: 2, term: 1, index: 9, data: Bytes::new() };
        assert_eq!(entry_to_raft(entry), Err("entry 9 has unknown type 2".into()));
    }
}
