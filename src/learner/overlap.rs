//! Makes each leader show our last committed entry before anything after it is taken. Pure.
//!
//! raft assumes that index and term identify an entry. That fails when a member is restored from
//! old files and wins the same term a second time.
//!
//! ```text
//!   our log        .. 7  8  9  10            9 and 10 were lost, as by a failed upgrade
//!   the leader     .. 7  8  9' 10' 11'       all of the same term
//!                           ^
//!                           a new leader sends from here, or from its end
//! ```
//!
//! A leader that starts after our last entry is asked once to include it. If we have already
//! acknowledged more to that leader, it ignores the request.
//!
//! # Source
//! raft v3.7.0 `tracker/progress.go` MaybeDecrTo; v3.4.23 `raft/progress.go` maybeDecrTo.

use super::history::NewHistory;
use crate::etcd::fingerprint::Fingerprint;
use crate::etcd::ids::{MemberId, RaftIndex, Term};
use crate::etcd::pb::raftpb::{Entry, Message};
use crate::peer::kind::MessageKind;

#[derive(Debug)]
pub(super) struct Overlap {
    /// Our last committed entry; none if only a snapshot of it was seen.
    last: Option<(RaftIndex, Fingerprint)>,
    /// The leader whose first append has come.
    met: Option<(MemberId, Term)>,
}

impl Overlap {
    pub(super) fn new(index: RaftIndex, fingerprint: Option<Fingerprint>) -> Self {
        Self {
            last: fingerprint.map(|fingerprint| (index, fingerprint)),
            met: None,
        }
    }

    /// This entry is committed now.
    pub(super) fn note(&mut self, index: RaftIndex, data: &[u8]) {
        self.last = Some((index, Fingerprint::of(data)));
    }

    /// The answer to a new leader's first append, if that does not reach back far enough.
    pub(super) fn ask(&mut self, us: MemberId, append: &Message) -> Option<Message> {
        let leader = Some((MemberId(append.from), Term(append.term)));
        if std::mem::replace(&mut self.met, leader) == leader {
            return None;
        }
        let (last, _) = self.last.filter(|(last, _)| last.0 <= append.index)?;
        Some(Message {
            index: append.index,
            reject: true,
            reject_hint: last.0 - 1,
            ..MessageKind::AppResp.answer(us, append)
        })
    }

    /// Compares our last committed entry with the leader's. The terms are checked already.
    pub(super) fn check(&self, leader: MemberId, entries: &[Entry]) -> Result<(), NewHistory> {
        let Some((index, ours)) = self.last else {
            return Ok(());
        };
        let theirs = entries.iter().find(|entry| entry.index == index.0);
        match theirs {
            Some(entry) if Fingerprint::of(&entry.data) != ours => {
                let term = Term(entry.term);
                Err(NewHistory::OtherEntry {
                    leader,
                    index,
                    term,
                })
            }
            Some(_) | None => Ok(()),
        }
    }
}
