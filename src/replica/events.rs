//! Whether a transaction keeps an aligned standby's history equal to the primary's. Pure.

use crate::etcd::ids::Revision;
use crate::pipeline::plan::Write;
use crate::pipeline::reserved;

/// The events that a watch of the stream's scope gets from one transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Events {
    /// None, and it got none from the primary either.
    #[default]
    None,
    /// Exactly those of this revision of the primary.
    Of(Revision),
    /// Those of several revisions, a part of one, or events that the primary never had.
    Mixed,
}

impl Events {
    /// Both in one transaction.
    #[must_use]
    pub(super) fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::None, one) | (one, Self::None) => one,
            _ => Self::Mixed,
        }
    }

    /// With these writes. Those that stand for no revision, such as repairs, still make events.
    pub(super) fn of(self, writes: &[Write]) -> Self {
        let is_seen = |write: &Write| {
            let key = match write {
                Write::Put(put) => &put.key,
                Write::Delete(range) => range.start(),
            };
            !key.starts_with(reserved::PREFIX.as_bytes())
        };
        if self == Self::None && writes.iter().any(is_seen) {
            return Self::Mixed;
        }
        self
    }

    /// True if the history stays exact when they happen in the standby's revision `at`.
    pub(super) fn fit(self, at: i64) -> bool {
        self == Self::None || self == Self::Of(Revision(at))
    }
}
