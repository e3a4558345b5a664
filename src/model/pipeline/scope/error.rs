//! The errors for invalid include, exclude and rewrite prefixes.

use bytes::Bytes;
use etcd_syncer_base::text::{Message, ToMessage, message};

use super::prefix_syntax::show;
use super::prefixes::Rewrite;

/// A set of prefixes that does not form a valid scope.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct ScopeError(Box<ScopeProblem>);

impl ScopeError {
    pub fn problem(&self) -> &ScopeProblem {
        &self.0
    }
}

impl ToMessage for ScopeError {
    fn to_message(&self) -> Message {
        self.0.to_message()
    }
}

impl From<ScopeProblem> for ScopeError {
    fn from(problem: ScopeProblem) -> Self {
        Self(Box::new(problem))
    }
}

/// What is wrong with the prefixes. Every message names the option.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ScopeProblem {
    Empty {
        option: &'static str,
    },
    /// The prefixes are too long to be stored in every checkpoint.
    TooLong {
        /// The total length of all prefixes.
        bytes: usize,
        most: usize,
    },
    IncludesReserved(Bytes),
    NothingToExclude(Bytes),
    Excluded(Bytes),
    Nothing,
    NothingToRewrite {
        rewrite: Rewrite,
    },
    NoName {
        rewrite: Rewrite,
    },
    Ambiguous(Rewrite, Rewrite),
    Reserved {
        rewrite: Rewrite,
        /// A key on the primary.
        key: Bytes,
        /// Its name on the standby.
        name: Bytes,
    },
    Collision {
        /// A key on the primary.
        first: Bytes,
        other: Bytes,
        /// The standby name of both keys.
        name: Bytes,
    },
}

impl ScopeProblem {
    /// The option to correct first.
    pub fn option(&self) -> &'static str {
        match self {
            Self::Empty { option } => option,
            Self::TooLong { .. } | Self::IncludesReserved(_) | Self::Excluded(_) => {
                "include-prefix"
            }
            Self::NothingToExclude(_) | Self::Nothing => "exclude-prefix",
            Self::NothingToRewrite { .. }
            | Self::NoName { .. }
            | Self::Ambiguous(..)
            | Self::Reserved { .. }
            | Self::Collision { .. } => "rewrite-prefix",
        }
    }
}

impl ToMessage for ScopeProblem {
    fn to_message(&self) -> Message {
        match self {
            Self::Empty { option } => message![
                "--{option}: an empty prefix matches every key",
                hint = "omit the option, or unset its environment variable"
            ],
            Self::TooLong { bytes, most } => message![
                "--include-prefix, --exclude-prefix and --rewrite-prefix total {bytes} bytes, but \
                 the limit is {most}",
                hint = "use fewer or shorter prefixes"
            ],
            Self::IncludesReserved(prefix) => message![
                format!(
                    "--include-prefix {}: these keys are reserved for etcd-syncer and are never \
                     replicated",
                    show(prefix)
                ),
                hint = "omit this prefix"
            ],
            Self::NothingToExclude(prefix) => message![
                format!("--exclude-prefix {}: no included key has this prefix", show(prefix)),
                hint = "correct or omit it"
            ],
            Self::Excluded(prefix) => message![
                format!(
                    "--include-prefix {}: --exclude-prefix excludes all of these keys and takes \
                     precedence",
                    show(prefix)
                ),
                hint = "omit one of the two"
            ],
            Self::Nothing => message![
                "--exclude-prefix: every key is excluded, so there is nothing to replicate"
            ],
            Self::NothingToRewrite { rewrite } => message![
                format!(
                    "--rewrite-prefix {rewrite}: no key in scope starts with {:?}, or longer \
                     rewrites match all such keys",
                    show(&rewrite.from)
                ),
                hint = "correct or omit it"
            ],
            Self::NoName { rewrite } => message![
                format!(
                    "--rewrite-prefix {rewrite}: the key {:?} itself would have an empty name on \
                     the standby",
                    show(&rewrite.from)
                ),
                hint = "specify a prefix of at least one byte after the ="
            ],
            Self::Ambiguous(first, second) => message![
                "--rewrite-prefix {first} and {second} conflict",
                hint = "omit one of the two"
            ],
            Self::Reserved { rewrite, key, name } => message![
                format!(
                    "--rewrite-prefix {rewrite}: the primary's key {} would be {} on the standby, \
                     which is reserved for etcd-syncer",
                    show(key),
                    show(name)
                ),
                hint = "specify a different prefix after the ="
            ],
            Self::Collision { first, other, name } => message![
                format!(
                    "--rewrite-prefix: the primary's keys {} and {} would both be {} on the \
                     standby",
                    show(first),
                    show(other),
                    show(name)
                ),
                hint = "exclude one of them with --exclude-prefix, or rewrite to an unused prefix"
            ],
        }
    }
}
