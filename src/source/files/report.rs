//! The result of a replay, which the command prints as text or JSON. Pure.

use std::collections::BTreeMap;

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex, Revision, Term, as_text};
use etcd_syncer_base::etcd::pb::etcdpb::request_op::Request;
use etcd_syncer_base::etcd::pb::etcdpb::{RequestOp, TxnRequest};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::pipeline::Tally;
use etcd_syncer_model::pipeline::entry::{self, Committed, Op};
use serde::Serialize;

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

/// Consecutive undetermined entries of one member's log. A log whose entries were applied only in
/// part has two tails.
#[derive(Clone, Debug, Serialize)]
pub struct Tail {
    #[serde(serialize_with = "as_text")]
    pub member: MemberId,
    /// True if all of these entries were applied, and false if none was.
    #[serde(rename = "applied")]
    pub is_applied: bool,
    pub count: u64,
    /// At most `LISTED_MAX` entries.
    #[serde(rename = "entries")]
    pub listed: Vec<TailEntry>,
}

/// The undetermined entries of one member's log, before the replay has applied any.
#[derive(Debug)]
pub(super) struct PendingTail {
    tail: Tail,
    /// The number of leading entries that `--include-undetermined` selects.
    selected: u64,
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

impl PendingTail {
    pub(super) fn new(member: MemberId) -> Self {
        let tail = Tail { member, is_applied: false, count: 0, listed: Vec::new() };
        Self { tail, selected: 0 }
    }

    pub(super) fn push(&mut self, entry: &Committed, is_selected: bool) {
        self.tail.count += 1;
        self.selected += u64::from(is_selected);
        if self.tail.listed.len() < LISTED_MAX {
            self.tail.listed.push(TailEntry::of(entry));
        }
    }

    /// Splits the entries into those that a replay up to index `to` has applied, and the rest.
    /// Omits an empty part.
    pub(super) fn split_at(self, to: RaftIndex) -> impl Iterator<Item = Tail> {
        let mut rest = self.tail;
        let first = rest.listed.first().map_or(u64::MAX, |entry| entry.index.0);
        let count = to.next().0.saturating_sub(first).min(self.selected);
        let listed = usize::try_from(count).unwrap_or(usize::MAX);
        let applied = Tail {
            member: rest.member,
            is_applied: true,
            count,
            listed: rest.listed.drain(..listed.min(rest.listed.len())).collect(),
        };
        rest.count -= count;
        [applied, rest].into_iter().filter(|tail| tail.count > 0)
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
#[allow(clippy::wildcard_enum_match_arm, reason = "no other operation names keys")]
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Splits a tail that starts at index 11. Returns `is_applied`, the count and the first listed
    /// index of each part.
    fn split(count: u64, selected: u64, to: u64) -> Vec<(bool, u64, Option<u64>)> {
        let mut tail = PendingTail::new(MemberId(1));
        for number in 1..=count {
            let entry = Committed {
                index: RaftIndex(10 + number),
                term: Term(2),
                kind: 0,
                data: bytes::Bytes::new(),
            };
            tail.push(&entry, number <= selected);
        }
        let parts = tail.split_at(RaftIndex(to)).map(|part| {
            let first = part.listed.first().map(|entry| entry.index.0);
            (part.is_applied, part.count, first)
        });
        parts.collect()
    }

    #[test]
    fn only_entries_that_the_replay_reached_are_reported_as_applied() {
        assert_eq!(split(3, 3, 13), [(true, 3, Some(11))]);
        assert_eq!(split(3, 3, 11), [(true, 1, Some(11)), (false, 2, Some(12))]);
        for to in [4, 10] {
            assert_eq!(split(3, 3, to), [(false, 3, Some(11))]);
        }
        assert_eq!(split(1_500, 1_500, 1_210), [(true, 1_200, Some(11)), (false, 300, None)]);
        assert_eq!(split(0, 0, 13), []);
    }

    #[test]
    fn entries_that_differ_from_the_applied_log_are_not_reported_as_applied() {
        assert_eq!(split(3, 0, 13), [(false, 3, Some(11))]);
        assert_eq!(split(3, 2, 13), [(true, 2, Some(11)), (false, 1, Some(13))]);
    }
}
