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
        "--{option}: an empty prefix matches every key; hint: omit the option, or unset its \
         environment variable"
    )]
    Empty { option: &'static str },
    /// The prefixes are too long to be stored in every checkpoint.
    #[error(
        "--include-prefix, --exclude-prefix and --rewrite-prefix total {bytes} bytes, but the \
         limit is {most}; hint: use fewer or shorter prefixes"
    )]
    TooLong {
        /// The total length of all prefixes.
        bytes: usize,
        most: usize,
    },
    #[error(
        "--include-prefix {}: these keys are reserved for etcd-syncer and are never replicated; \
         hint: omit this prefix", show(.0)
    )]
    IncludesReserved(Bytes),
    #[error(
        "--exclude-prefix {}: no included key has this prefix; hint: correct or omit it",
        show(.0)
    )]
    NothingToExclude(Bytes),
    #[error(
        "--include-prefix {}: --exclude-prefix excludes all of these keys and takes precedence; \
         hint: omit one of the two", show(.0)
    )]
    Excluded(Bytes),
    #[error("--exclude-prefix: every key is excluded, so there is nothing to replicate")]
    Nothing,
    #[error(
        "--rewrite-prefix {rewrite}: no key in scope starts with {:?}, or longer rewrites match \
         all such keys; hint: correct or omit it", show(&.rewrite.from)
    )]
    NothingToRewrite { rewrite: Rewrite },
    #[error(
        "--rewrite-prefix {rewrite}: the key {:?} itself would have an empty name on the standby; \
         hint: specify a prefix of at least one byte after the =", show(&.rewrite.from)
    )]
    NoName { rewrite: Rewrite },
    #[error("--rewrite-prefix {0} and {1} conflict; hint: omit one of the two")]
    Ambiguous(Rewrite, Rewrite),
    #[error(
        "--rewrite-prefix {rewrite}: the primary's key {} would be {} on the standby, which is \
         reserved for etcd-syncer; hint: specify a different prefix after the =",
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
        "--rewrite-prefix: the primary's keys {} and {} would both be {} on the standby; hint: \
         exclude one of them with --exclude-prefix, or rewrite to an unused prefix",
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
