//! The result of a replay, which the command prints as text or JSON. Pure.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::etcd::ids::{ClusterId, MemberId, RaftIndex, Revision, Term, as_text};
use crate::etcd::pb::etcdpb::{RequestOp, TxnRequest, request_op::Request};
use crate::etcd::range::KeyRange;
use crate::pipeline::Tally;
use crate::pipeline::entry::{self, Committed, Op};

#[derive(Clone, Debug, Serialize)]
pub struct ReplayReport {
    pub stream: String,
    #[serde(serialize_with = "as_text")]
    pub primary: ClusterId,
    /// The standby's index before the replay; 0 for an empty standby.
    #[serde(rename = "from_index")]
    pub from: RaftIndex,
    /// The index of the database that was installed first.
    #[serde(rename = "installed_index")]
    pub installed: Option<RaftIndex>,
    /// The standby's index after the replay.
    #[serde(rename = "to_index")]
    pub to: RaftIndex,
    /// The term of the entry at `to`.
    #[serde(rename = "to_term")]
    pub term: Term,
    /// The primary's revision at `to`.
    pub revision: Revision,
    /// Entries by kind.
    #[serde(rename = "entries")]
    pub tallies: BTreeMap<&'static str, Tally>,
    pub batches: u64,
    /// Entries on which members of the primary may have disagreed.
    pub disagreements: Vec<RaftIndex>,
    /// Entries that may not have been committed.
    pub undetermined: Vec<Tail>,
    /// Describes the first entry beyond `--until-revision`.
    pub stopped_by: Option<String>,
    pub seconds: f64,
}

/// The undetermined entries at the end of one member's log.
#[derive(Clone, Debug, Serialize)]
pub struct Tail {
    #[serde(serialize_with = "as_text")]
    pub member: MemberId,
    /// True if the entries were applied on request.
    #[serde(rename = "applied")]
    pub is_taken: bool,
    pub count: u64,
    /// At most `LISTED_MAX` entries.
    #[serde(rename = "entries")]
    pub listed: Vec<TailEntry>,
}

/// An entry without its values.
#[derive(Clone, Debug, Serialize)]
pub struct TailEntry {
    pub index: RaftIndex,
    pub term: Term,
    pub kind: &'static str,
    /// The keys that the entry may change.
    pub keys: Vec<String>,
}

const LISTED_MAX: usize = 1_000;

impl Tail {
    pub(super) fn new(member: MemberId, is_taken: bool) -> Self {
        Self {
            member,
            is_taken,
            count: 0,
            listed: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, entry: &Committed) {
        self.count += 1;
        if self.listed.len() < LISTED_MAX {
            self.listed.push(TailEntry::of(entry));
        }
    }
}

impl TailEntry {
    fn of(committed: &Committed) -> Self {
        let decoded = entry::decode(committed);
        let (kind, keys) = match &decoded {
            Ok(entry) => (entry.op.kind(), keys(&entry.op)),
            Err(_) => ("unreadable", Vec::new()),
        };
        Self {
            index: committed.index,
            term: committed.term,
            kind,
            keys: keys.iter().map(ToString::to_string).collect(),
        }
    }
}

/// The keys that an operation may change.
#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "no other operation names keys"
)]
fn keys(op: &Op) -> Vec<KeyRange> {
    match op {
        Op::Put(put) => vec![KeyRange::single(&put.key)],
        Op::DeleteRange(delete) => {
            let range = KeyRange::of_request(&delete.key, &delete.range_end);
            range.into_iter().collect()
        }
        Op::Txn(txn) => {
            let mut found = Vec::new();
            txn_keys(txn, &mut found);
            found
        }
        _ => Vec::new(),
    }
}

fn txn_keys(txn: &TxnRequest, found: &mut Vec<KeyRange>) {
    for RequestOp { request } in txn.success.iter().chain(&txn.failure) {
        match request {
            None | Some(Request::RequestRange(_)) => {}
            Some(Request::RequestPut(put)) => found.push(KeyRange::single(&put.key)),
            Some(Request::RequestDeleteRange(delete)) => {
                found.extend(KeyRange::of_request(&delete.key, &delete.range_end));
            }
            // The decoder has limited the depth.
            Some(Request::RequestTxn(nested)) => txn_keys(nested, found),
        }
    }
}
