//! The errors for invalid include, exclude and rewrite prefixes.

use bytes::Bytes;

use super::prefix_syntax::show;
use super::prefixes::Rewrite;

/// A set of prefixes that does not form a valid scope.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct ScopeError(Box<ScopeProblem>);

impl ScopeError {
    #[must_use]
    pub fn problem(&self) -> &ScopeProblem {
        &self.0
    }
}

impl From<ScopeProblem> for ScopeError {
    fn from(problem: ScopeProblem) -> Self {
        Self(Box::new(problem))
    }
}

/// What is wrong with the prefixes. Every message names the option.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScopeProblem {
    #[error(
        "--{option}: an empty prefix is every key; leave the option out, or unset its variable"
    )]
    Empty { option: &'static str },
    /// The prefixes are too long to be stored in every checkpoint.
    #[error(
        "--include-prefix, --exclude-prefix and --rewrite-prefix: they have {bytes} bytes together, \
         and {most} is the most; use fewer or shorter ones"
    )]
    TooLong {
        /// The total length of all prefixes.
        bytes: usize,
        most: usize,
    },
    #[error(
        "--include-prefix {}: these are keys of etcd-syncer itself, which are never replicated; \
         leave it out", show(.0)
    )]
    IncludesReserved(Bytes),
    #[error(
        "--exclude-prefix {}: no key that is included begins so; correct it, or leave it out",
        show(.0)
    )]
    NothingToExclude(Bytes),
    #[error(
        "--include-prefix {}: --exclude-prefix takes all of it out again, and counts more; leave \
         one of them out", show(.0)
    )]
    Excluded(Bytes),
    #[error("--exclude-prefix: every key is excluded, so there is nothing to replicate")]
    Nothing,
    #[error(
        "--rewrite-prefix {rewrite}: no key in scope begins with {:?}, or longer rewrites take them \
         all; correct it, or leave it out", show(&.rewrite.from)
    )]
    NothingToRewrite { rewrite: Rewrite },
    #[error(
        "--rewrite-prefix {rewrite}: the key {:?} itself would have no name on the standby; write a \
         prefix of at least one byte after the =", show(&.rewrite.from)
    )]
    NoName { rewrite: Rewrite },
    #[error("--rewrite-prefix {0} and {1}: only one of them can be done; leave the other out")]
    Ambiguous(Rewrite, Rewrite),
    #[error(
        "--rewrite-prefix {rewrite}: the primary's key {} would be {} on the standby, and keys of \
         etcd-syncer itself have such names; write another prefix after the =",
        show(.key), show(.name)
    )]
    Reserved {
        rewrite: Rewrite,
        /// A key on the primary.
        key: Bytes,
        /// Its name on the standby.
        name: Bytes,
    },
    #[error(
        "--rewrite-prefix: the primary's keys {} and {} would both be {} on the standby; exclude \
         the one or the other by --exclude-prefix, or rewrite to a prefix that nothing has",
        show(.one), show(.other), show(.name)
    )]
    Collision {
        /// A key on the primary.
        one: Bytes,
        other: Bytes,
        /// The standby name of both keys.
        name: Bytes,
    },
}
