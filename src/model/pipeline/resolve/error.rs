//! The errors for entries that the resolver cannot decide, and `NoEffect`, the early exit of the
//! apply rules.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::text::{Escape as _, Message, ToMessage, message};

/// The reason why a read has no effect.
pub(super) const READ_ONLY: &str = "read only";

/// An entry whose effect is uncertain. Always halts the stream; the state is left as it was before
/// the entry. The hints name only what must be done first: the caller adds how to get past the
/// entry, which depends on where the entry came from.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub struct ResolveError {
    pub index: RaftIndex,
    pub kind: &'static str,
    pub problem: ResolveProblem,
}

impl ResolveError {
    /// True if the cause is that the etcd version that applied the entry is unknown.
    pub fn is_version_ambiguity(&self) -> bool {
        matches!(self.problem, ResolveProblem::VersionsDiffer { .. })
    }

    /// True if the possible outcomes are known, so that the primary may show the right one.
    pub fn has_several_outcomes(&self) -> bool {
        matches!(
            self.problem,
            ResolveProblem::VersionsDiffer { .. }
                | ResolveProblem::MembersDisagree(_)
                | ResolveProblem::Unpredictable(_)
        )
    }
}

impl ToMessage for ResolveError {
    fn to_message(&self) -> Message {
        let Self { index, kind, problem } = self;
        let cause = message!["cannot evaluate entry {index} ({kind}): ", problem];
        let ResolveProblem::VersionsDiffer { first, .. } = problem else {
            return cause;
        };
        let id =
            if first.is_beyond_known() { "etcd-version-too-new" } else { "etcd-version-ambiguous" };
        cause.with_id(id)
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
    /// Members may apply the entry differently, and the majority's result is unknown.
    MembersDisagree(&'static str),
    /// Two candidate versions apply the entry differently.
    VersionsDiffer {
        first: Version,
        other: Version,
    },
    /// A check passes or fails depending on something that is not in the log.
    Unpredictable(&'static str),
    /// The effect is unknown, or cannot be replicated.
    Undecided {
        reason: &'static str,
        /// How to keep the next such entry from halting the stream too.
        hint: &'static str,
    },
    /// A grant may or may not have removed access, depending on the order in which the primary
    /// stores the role's permissions.
    PermissionOrder,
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
                hint = "repair the primary first"
            ],
            Self::MembersDisagree(reason) => message![
                "{reason}, so the log does not show how the primary's members applied this entry"
            ],
            Self::Unpredictable(reason) => message![reason],
            Self::VersionsDiffer { first, other } => versions_differ(*first, *other),
            Self::Undecided { reason, hint } => message![reason, hint = hint],
            Self::PermissionOrder => message![
                "the role has several permissions for this key in an unknown order, which decides \
                 whether the grant removes access"
            ],
            Self::CompactionLosesKeys { revision, keys, first } => message![
                "the compaction at revision {revision} loses live keys in the primary, because \
                 that revision deleted and recreated them ({keys} keys, the first is {first}; etcd \
                 issue 22376)",
                hint = "first restart the primary's members one at a time, and check these keys"
            ],
            Self::StandbyDiffers { key } => message![
                "the standby's value of {key} differs from the primary's: another client writes to \
                 the standby",
                hint = "first stop that client"
            ],
            Self::Overflow(counter) => message!["{counter} would overflow"],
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
