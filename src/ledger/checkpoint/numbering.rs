//! Whether a standby has the primary's revisions, and where it has left them. Pure.

use super::{Checkpoint, Merged};
use crate::etcd::ids::Revision;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Numbering {
    /// As few revisions as possible. A standby never returns from that.
    Own,
    /// It was restored from a database of the primary, or was new together with it, and gets one
    /// transaction for each revision.
    Aligned {
        /// Where its history is not the primary's.
        merged: Option<Merged>,
        /// The revision that this record is meant to get, until [`Checkpoint::landed_at`] has seen
        /// which one it got.
        meant_for: Option<i64>,
    },
}

impl Numbering {
    /// For a standby that begins.
    #[must_use]
    pub fn new(is_aligned: bool) -> Self {
        match is_aligned {
            true => Self::Aligned {
                merged: None,
                meant_for: None,
            },
            false => Self::Own,
        }
    }
}

impl Checkpoint {
    #[must_use]
    pub fn is_aligned(&self) -> bool {
        self.numbering != Numbering::Own
    }

    #[must_use]
    pub fn merged(&self) -> Option<Merged> {
        match self.numbering {
            Numbering::Aligned { merged, .. } => merged,
            Numbering::Own => None,
        }
    }

    /// Notes that these revisions of an aligned standby are not the primary's either.
    pub fn add_merged(&mut self, more: Merged) {
        if let Numbering::Aligned { merged, .. } = &mut self.numbering {
            *merged = Some(more.with(*merged));
        }
    }

    /// Notes that the transaction from the primary's revision `from` to this checkpoint, which gets
    /// the standby's revision `at`, gives an aligned standby another history.
    pub fn note_merged(&mut self, from: Revision, at: i64) {
        self.add_merged(Merged::between(from, self.revision, at));
    }

    /// The record is meant to get this revision of the standby.
    pub fn aim_at(&mut self, at: i64) {
        if let Numbering::Aligned { meant_for, .. } = &mut self.numbering {
            *meant_for = Some(at);
        }
    }

    /// The record got this revision of the standby. If it was meant for another one, a foreign
    /// write has shifted the history.
    pub fn landed_at(&mut self, at: i64) {
        if let Numbering::Aligned { meant_for, .. } = &mut self.numbering
            && let Some(meant) = meant_for.take().filter(|meant| *meant != at)
        {
            self.note_merged(Revision(meant - 1), at);
        }
    }

    /// True if the primary still serves revisions that an aligned standby has merged.
    #[must_use]
    pub fn lacks_history(&self) -> bool {
        self.merged()
            .is_some_and(|merged| self.compact_revision < merged.hidden_by())
    }
}
