//! The committed entries in data directories. Pure, but for reading logs.

use std::collections::VecDeque;

use super::committed::{committed, with_members};
use super::error::RecoveryError;
use super::member::MemberDir;
use crate::etcd::ids::RaftIndex;
use crate::etcd::wal::{Directory, WalEntries};
use crate::learner::Membership;
use crate::pipeline::CommittedEntry;

/// Entries to read from one directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogSpan {
    pub(super) dir: usize,
    pub(super) first: RaftIndex,
    pub(super) last: RaftIndex,
}

/// Committed entries, in order and without a gap. It ends with the first error.
pub struct CommittedEntries<'a> {
    dirs: &'a [MemberDir],
    pieces: VecDeque<LogSpan>,
    open: Option<(&'a MemberDir, WalEntries<'a, Directory>)>,
    membership: Membership,
}

impl<'a> CommittedEntries<'a> {
    pub(super) fn new(
        dirs: &'a [MemberDir],
        pieces: impl IntoIterator<Item = LogSpan>,
        membership: Membership,
    ) -> Self {
        Self {
            dirs,
            pieces: pieces.into_iter().collect(),
            open: None,
            membership,
        }
    }

    fn advance(&mut self) -> Result<Option<CommittedEntry>, RecoveryError> {
        loop {
            if let Some((dir, entries)) = &mut self.open
                && let Some(entry) = entries.next()
            {
                let entry = entry.map_err(|source| dir.wal_error(source))?;
                let entry = with_members(&mut self.membership, committed(entry))?;
                return Ok(Some(entry));
            }
            let Some(piece) = self.pieces.pop_front() else {
                return Ok(None);
            };
            let dir = self.dirs.get(piece.dir).ok_or(RecoveryError::NoDirectory)?;
            self.open = Some((dir, dir.entries(piece.first, piece.last)?));
        }
    }
}

impl Iterator for CommittedEntries<'_> {
    type Item = Result<CommittedEntry, RecoveryError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.advance().transpose();
        if !matches!(next, Some(Ok(_))) {
            self.pieces.clear();
            self.open = None;
        }
        next
    }
}
