//! The errors for entries that the resolver cannot decide, and `NoEffect`, the early exit of the
//! apply rules.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::text::{Command, Escape as _, Message, ToMessage, message};

/// The reason why a read has no effect.
pub(super) const READ_ONLY: &str = "read only";

/// An entry whose effect is uncertain. Always halts the stream; the state is left as it was before
/// the entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub struct ResolveError {
    pub index: RaftIndex,
    pub kind: &'static str,
    pub problem: ResolveProblem,
}

impl ResolveError {
    /// True if the cause is that the etcd version that applied the entry is unknown.
    #[must_use]
    pub fn is_version_ambiguity(&self) -> bool {
        matches!(self.problem, ResolveProblem::VersionsDiffer { .. })
    }
}

impl ToMessage for ResolveError {
    fn to_message(&self) -> Message {
        let Self {
            index,
            kind,
            problem,
        } = self;
        let cause = message!["cannot evaluate entry {index} ({kind}): ", problem];
        let ResolveProblem::VersionsDiffer { first, .. } = problem else {
            return cause;
        };
        let id = if first.is_beyond_known() {
            "etcd-version-too-new"
        } else {
            "etcd-version-ambiguous"
        };
        message![
            cause,
            hint = "run ",
            Command::syncer("resync"),
            " to start again from a snapshot of the primary",
            hint = "if the leader still has the entry in its log and sends it again, install a \
                    snapshot with ",
            Command::syncer("replay --snapshot FILE --primary-cluster-id ID")
        ]
        .with_id(id)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ResolveProblem {
    OutOfOrder {
        expected: RaftIndex,
    },
    /// The primary's own members crash when they apply the entry.
    Poison(&'static str),
    /// Members apply the entry differently, and the majority's result is unknown.
    MembersDisagree(&'static str),
    /// Two candidate versions apply the entry differently.
    VersionsDiffer {
        first: Version,
        other: Version,
    },
    /// The effect depends on something that is not in the log.
    Undecided {
        reason: &'static str,
        /// A remedy for this reason, in addition to installing a snapshot.
        hint: Option<&'static str>,
    },
    /// The compaction destroys live keys on the primary's disks.
    CompactionLosesKeys {
        revision: Revision,
        keys: usize,
        first: DisplayKey,
    },
    /// A value fetched from the standby does not match the digest of the primary's value.
    StandbyDiffers {
        key: DisplayKey,
    },
    Overflow(&'static str),
}

impl ToMessage for ResolveProblem {
    fn to_message(&self) -> Message {
        match self {
            Self::OutOfOrder { expected } => message![
                "expected entry {expected}",
                hint = "restart etcd-syncer to resume from the checkpoint"
            ],
            Self::Poison(reason) => message![
                "{reason}: the primary's members crash on this entry",
                hint = "repair the primary first, then install a snapshot of it"
            ],
            Self::MembersDisagree(reason) => message![
                "{reason}, so members of the primary apply this entry differently, and the \
                 majority's result is unknown",
                hint = "compare the members, then install a snapshot of a correct member"
            ],
            Self::VersionsDiffer { first, other } => versions_differ(*first, *other),
            Self::Undecided { reason, hint } => {
                let cause = match hint {
                    Some(remedy) => message![reason, hint = remedy],
                    None => message![reason],
                };
                cause.with_hint("install a snapshot taken after the entry")
            }
            Self::CompactionLosesKeys {
                revision,
                keys,
                first,
            } => message![
                "the compaction at revision {revision} loses live keys in the primary, because \
                 that revision deleted and recreated them ({keys} keys, the first is {first}; etcd \
                 issue 22376)",
                hint = "restart the primary's members one at a time, check these keys, then \
                        install a snapshot"
            ],
            Self::StandbyDiffers { key } => message![
                "the standby's value of {key} differs from the primary's: another client writes to \
                 the standby",
                hint = "stop that client, run a check, then install a snapshot"
            ],
            Self::Overflow(counter) => message![
                "{counter} would overflow",
                hint = "install a snapshot of the primary"
            ],
        }
    }
}

/// Why the evaluation of a request ended without an effect.
#[derive(Debug)]
pub(super) enum NoEffect {
    /// The primary rejects the request, or it is a no-op. The reason is one of a fixed set of
    /// phrases.
    Because(&'static str),
    /// The effect depends on the values of these keys.
    Needs(BTreeSet<Bytes>),
    /// The effect is uncertain, and the stream halts.
    Problem(ResolveProblem),
}

impl From<ResolveProblem> for NoEffect {
    fn from(problem: ResolveProblem) -> Self {
        Self::Problem(problem)
    }
}

fn versions_differ(first: Version, other: Version) -> Message {
    if first.is_beyond_known() {
        return message![
            "etcd {first} is newer than this version of etcd-syncer, which cannot determine how it \
             applied the entry",
            hint = "upgrade etcd-syncer"
        ];
    }
    message![
        "etcd {first} and {other} apply it differently, and the version that the primary's members \
         ran at this entry is unknown"
    ]
}

/// Formats a key for a message: escaped, and truncated if long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DisplayKey(pub Bytes);

impl fmt::Display for DisplayKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.0.get(..SHOWN_KEY_BYTES_MAX).unwrap_or(&self.0);
        f.write_str(&shown.in_quotes())?;
        if shown.len() < self.0.len() {
            write!(f, "... ({} bytes)", self.0.len())?;
        }
        Ok(())
    }
}

const SHOWN_KEY_BYTES_MAX: usize = 64;
