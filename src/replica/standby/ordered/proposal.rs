//! Encodes transactions as the raft proposal that a follower would forward to its leader. Pure.
//!
//! # Source
//! etcd `server/etcdserver/v3_server.go`, `processInternalRaftRequestOnce`; `server/auth/store.go`,
//! `isOpPermitted`; `pkg/idutil/id.go`.

use bytes::Bytes;
use etcd_client::{AlarmAction, AlarmType};
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::pb::etcdpb::{
    AlarmRequest, InternalRaftRequest, RequestHeader, TxnRequest,
};
use etcd_syncer_base::etcd::pb::raftpb::{Entry, Message};
use etcd_syncer_net::peer::message_kind::MessageKind;
use prost::Message as _;

/// The sender of the message. etcd only checks that it is not a removed member.
const SENDER: u64 = 1;

/// The range of request ids to use. A member's ids consist of its 16-bit prefix, 40 bits of its
/// start time in milliseconds, and a counter. Ids in this range have prefix 0 and a time close to
/// 0, so no member is ever waiting for one of them.
pub(super) const REQUEST_IDS: u64 = 1 << 32;

/// A user that the client API has accepted at this auth revision. The peer port trusts both.
///
/// etcd rejects an entry with an older revision than its own. That makes all members agree after a
/// change of users, which they would not if they each checked the permissions.
#[derive(Clone, Debug, Default)]
pub(super) struct Login {
    pub(super) user: String,
    pub(super) auth_revision: u64,
}

pub(super) struct Proposal {
    message: Message,
    header: RequestHeader,
}

impl Proposal {
    pub(super) fn new(leader: MemberId, login: &Login, request_id: u64) -> Self {
        Self {
            message: Message {
                r#type: MessageKind::Prop.number(),
                to: leader.0,
                from: SENDER,
                ..Message::default()
            },
            header: RequestHeader {
                id: request_id,
                auth_revision: login.auth_revision,
                username: login.user.clone(),
            },
        }
    }

    /// Appends a transaction, and returns the size of its entry.
    pub(super) fn push(&mut self, txn: TxnRequest) -> usize {
        self.push_request(InternalRaftRequest { txn: Some(txn), ..InternalRaftRequest::default() })
    }

    pub(super) fn push_alarm(&mut self, action: AlarmAction, member: MemberId, kind: AlarmType) {
        let alarm = AlarmRequest { action: action as i32, member_id: member.0, alarm: kind as i32 };
        self.push_request(InternalRaftRequest { alarm: Some(alarm), ..Default::default() });
    }

    fn push_request(&mut self, mut request: InternalRaftRequest) -> usize {
        self.header.id = self.header.id % REQUEST_IDS + 1;
        request.header = Some(self.header.clone());
        let data = Bytes::from(request.encode_to_vec());
        let bytes = data.len();
        self.message.entries.push(Entry { data, ..Entry::default() });
        bytes
    }

    pub(super) fn len(&self) -> usize {
        self.message.entries.len()
    }

    /// Encodes and removes the entries pushed so far. `None` if there are none, because raft panics
    /// on an empty proposal.
    pub(super) fn take(&mut self) -> Option<Bytes> {
        let message = (self.len() > 0).then(|| self.message.encode_to_vec().into());
        self.message.entries.clear();
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_proposal_is_never_sent() {
        assert_eq!(Proposal::new(MemberId(7), &Login::default(), 0).take(), None);
    }

    #[test]
    fn entries_are_normal_ones_with_distinct_nonzero_ids() {
        let user = "app".to_owned();
        let auth_revision = 12;
        let login = Login { user, auth_revision };
        let mut proposal = Proposal::new(MemberId(7), &login, REQUEST_IDS - 1);
        for _ in 0..3 {
            proposal.push(TxnRequest::default());
        }
        let message = Message::decode(proposal.take().unwrap()).unwrap();
        assert_eq!(proposal.take(), None);
        assert_eq!((message.r#type, message.to, message.term), (2, 7, 0));
        let ids = message.entries.into_iter().map(|entry| {
            assert_eq!((entry.r#type, entry.term, entry.index), (0, 0, 0));
            let request = InternalRaftRequest::decode(entry.data).unwrap();
            assert!(request.txn.is_some());
            let header = request.header.unwrap();
            assert_eq!((&*header.username, header.auth_revision), ("app", 12));
            header.id
        });
        assert_eq!(Vec::from_iter(ids), [REQUEST_IDS, 1, 2]);
    }
}
