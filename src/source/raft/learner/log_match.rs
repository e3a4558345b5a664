//! Makes each new leader resend the learner's last committed entry, so that `RaftNode` can compare
//! it before accepting later entries. Pure.
//!
//! raft assumes that index and term identify an entry. That fails when a member is restored from an
//! old data directory and wins the same term a second time.
//!
//! ```text
//!   learner   .. 7  8  9  10         the primary lost 9 and 10, as in a failed upgrade
//!   leader    .. 7  8  9' 10' 11'    all of the same term
//!                      ^
//!                      a new leader sends from here, or from the end of its log
//! ```
//!
//! If a leader's first append starts after the last committed entry, it is rejected once, with a
//! hint just before that entry. A leader whose match index already covers the entry does not go
//! back to it.
//!
//! # Source
//! raft v3.7.0 `tracker/progress.go` MaybeDecrTo; likewise in etcd 3.4.23.

use etcd_syncer_base::etcd::fingerprint::Fingerprint;
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};
use etcd_syncer_base::etcd::pb::raftpb::{Entry, Message};
use etcd_syncer_net::peer::message_kind::MessageKind;

use super::leader::Leader;
use super::restore_check::NewHistory;

#[derive(Debug)]
pub(super) struct LogMatch {
    /// The last committed entry; `None` if it was only received as part of a snapshot.
    last: Option<LastEntry>,
    /// The leader whose first append has been seen.
    checked_leader: Option<Leader>,
}

#[derive(Clone, Copy, Debug)]
struct LastEntry {
    index: RaftIndex,
    fingerprint: Fingerprint,
}

impl LogMatch {
    pub(super) fn new(index: RaftIndex, fingerprint: Option<Fingerprint>) -> Self {
        Self {
            last: fingerprint.map(|fingerprint| LastEntry { index, fingerprint }),
            checked_leader: None,
        }
    }

    /// Records a newly committed entry.
    pub(super) fn note(&mut self, index: RaftIndex, data: &[u8]) {
        self.last = Some(LastEntry { index, fingerprint: Fingerprint::of(data) });
    }

    /// Returns a rejection if this is a new leader's first append and it starts after the last
    /// committed entry.
    pub(super) fn request_last_entry(&mut self, us: MemberId, append: &Message) -> Option<Message> {
        let leader = Some(Leader::sender_of(append));
        if std::mem::replace(&mut self.checked_leader, leader) == leader {
            return None;
        }
        let last = self.last.filter(|last| last.index.0 <= append.index)?;
        Some(Message {
            index: append.index,
            reject: true,
            reject_hint: last.index.0 - 1,
            ..MessageKind::AppResp.response_to(us, append)
        })
    }

    /// Compares the last committed entry with the leader's copy. The caller has compared the terms.
    pub(super) fn check(&self, leader: MemberId, entries: &[Entry]) -> Result<(), NewHistory> {
        let Some(LastEntry { index, fingerprint }) = self.last else {
            return Ok(());
        };
        let theirs = entries.iter().find(|entry| entry.index == index.0);
        match theirs {
            Some(entry) if Fingerprint::of(&entry.data) != fingerprint => {
                let term = Term(entry.term);
                Err(NewHistory::OtherEntry { leader, index, term })
            }
            Some(_) | None => Ok(()),
        }
    }
}
