//! Describes how a promotion affects each kind of client, for the forecast and the final report of
//! `promote` and `switch`. Pure.

use bytes::Bytes;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_replica::standby::shared::KeySample;

const LOCKS_NAMED: usize = 10;

/// How the standby's history relates to the revisions that clients have seen on the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientImpact {
    /// The standby has every revision that clients have seen.
    Same,
    /// Like `Same`, but some leased keys have a different create revision. Locks and elections of
    /// etcd's concurrency package depend on the create revision.
    SameButLocks,
    /// The standby is at the primary's revision, and compacted past the merged revisions.
    Merged,
    /// Like `Merged`, and some leased keys have a different create revision.
    MergedButLocks,
    /// The standby kept the replicated revisions, and is compacted past those that were lost.
    Beyond,
    /// The standby is compacted past every revision that clients have seen: watches are cancelled,
    /// and clients must restart them.
    Ahead,
    /// The standby's revision is below what clients have seen: a resumed watch hangs without an
    /// error.
    Below,
    /// Like `Merged` or `Ahead`, but the standby is not compacted: a resumed watch misses events
    /// without an error.
    Uncompacted,
}

const KUBERNETES: &str = "Kubernetes controllers and kubelets recover by themselves once the API \
                          servers use the new cluster";
const WATCHES: &str = "watches are cancelled with \"required revision has been compacted\": \
                       applications must re-list and restart them";
const MERGED: &str = "some revisions were merged and are compacted: a watch or read from an older \
                      revision, possibly every watch, fails with \"required revision has been \
                      compacted\", and the application must re-list";
const REWRITTEN: &str = "keys that were written in a merged revision can have another mod \
                         revision, create revision or version: a comparison with the old values \
                         fails once";
const SOME_LOCKS: &str = "some locks and elections of etcd's concurrency package may be lost: \
                          restart the clients that hold them";
const TWO_OWNERS: &str = "leases, locks and elections are kept, but a lock that changed owner \
                          during the lost writes may have two owners: make both acquire it again";
const ALL_LOCKS: &str = "leases are kept, but locks and elections of etcd's concurrency package \
                         are lost: clients must acquire them again";
const RESTART: &str = "RESTART EVERY CLIENT before moving it: the new cluster's revision is below \
                       what clients have seen, so watches and informers would hang without an \
                       error";
const NOT_CANCELLED: &str = "RESTART EVERY CLIENT before moving it: --compaction=none keeps the \
                             standby's history, so watches and informers would miss changes \
                             without an error";
const LEASED: &str = "keys with a lease get a new mod revision and version: a comparison with the \
                      old values fails once";
const WITH_PASSWORD: &str = "write-only clients that log in with a password may hang: restart \
                             them if they do";

/// The warning that names the leased keys whose create revision differs from the primary's.
pub(crate) fn lost_locks(keys: &[Bytes]) -> Option<Message> {
    (!keys.is_empty()).then(|| {
        message![
            format!(
                "locks and elections on {} are lost, because their create revision differs in the \
                 standby",
                KeySample::naming(LOCKS_NAMED, keys.iter())
            ),
            hint = "restart the clients that hold them"
        ]
    })
}

impl ClientImpact {
    #[must_use]
    pub fn needs_restart(self) -> bool {
        matches!(self, Self::Below | Self::Uncompacted)
    }

    /// The impact for an aligned standby that has every write that clients have seen. `strayed`
    /// counts the leased keys whose create revision differs from the primary's.
    pub(crate) fn for_lossless(is_merged: bool, strayed: u64) -> Self {
        match (is_merged, strayed) {
            (false, 0) => Self::Same,
            (false, _) => Self::SameButLocks,
            (true, 0) => Self::Merged,
            (true, _) => Self::MergedButLocks,
        }
    }

    /// The impact if the promotion compacts nothing, should `keeps_history` be set.
    pub(crate) fn unless_compacted(self, keeps_history: bool) -> Self {
        if self.keeps_watches() || self == Self::Below || !keeps_history {
            self
        } else {
            Self::Uncompacted
        }
    }

    #[must_use]
    pub fn keeps_watches(self) -> bool {
        matches!(self, Self::Same | Self::SameButLocks)
    }

    /// The effect in one line, for the summary before the confirmation.
    #[must_use]
    pub fn summary(self) -> &'static str {
        match self {
            Self::Same => "watches, leases, locks and elections are kept",
            Self::SameButLocks => {
                "watches and leases are kept; some locks and elections may be lost"
            }
            Self::Merged => "watches may be cancelled; leases, locks and elections are kept",
            Self::MergedButLocks => {
                "watches may be cancelled, and some locks and elections lost; leases are kept"
            }
            Self::Beyond => {
                "watches are cancelled; leases and locks are kept, but a lock may have two owners"
            }
            Self::Ahead => {
                "watches are cancelled, and locks and elections are lost; leases are kept"
            }
            Self::Below => "EVERY CLIENT MUST BE RESTARTED, or its watches hang",
            Self::Uncompacted => "EVERY CLIENT MUST BE RESTARTED, or its watches miss changes",
        }
    }

    /// The effects that clients have to handle, each with its remedy. Effects on leased keys and on
    /// logins are included only if the cluster has leases or auth.
    #[must_use]
    pub fn advice(self, has_leases: bool, has_auth: bool) -> Vec<&'static str> {
        let lines: &[&str] = match self {
            Self::Same => &[LEASED],
            Self::SameButLocks => &[SOME_LOCKS, LEASED],
            Self::Merged => &[MERGED, REWRITTEN, LEASED],
            Self::MergedButLocks => &[SOME_LOCKS, MERGED, REWRITTEN, LEASED],
            Self::Beyond => &[WATCHES, TWO_OWNERS, KUBERNETES],
            Self::Ahead => &[WATCHES, ALL_LOCKS, KUBERNETES],
            Self::Below => return vec![RESTART],
            Self::Uncompacted => return vec![NOT_CANCELLED],
        };
        let lines = lines
            .iter()
            .copied()
            .filter(|line| has_leases || *line != LEASED);
        lines.chain(has_auth.then_some(WITH_PASSWORD)).collect()
    }
}
