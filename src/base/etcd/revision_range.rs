//! A range of revisions, as commands print and accept it. Pure.

use std::fmt;

use super::ids::Revision;

/// Includes both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct RevisionRange {
    pub first: Revision,
    pub last: Revision,
}

impl RevisionRange {
    pub fn single(revision: Revision) -> Self {
        Self { first: revision, last: revision }
    }

    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let (Ok(first), Ok(last)) = (first.trim().parse(), last.trim().parse()) else {
            return Err("expected a revision, or the first and the last one, such as 120-135");
        };
        if first < 2 {
            return Err("a cluster's first write has revision 2");
        }
        if last < first {
            return Err("the earlier revision comes first");
        }
        Ok(Self { first: Revision(first), last: Revision(last) })
    }

    #[must_use]
    pub fn including(self, revision: Revision) -> Self {
        Self { first: self.first.min(revision), last: self.last.max(revision) }
    }
}

impl fmt::Display for RevisionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            write!(f, "{}", self.first)
        } else {
            write!(f, "{}-{}", self.first, self.last)
        }
    }
}
