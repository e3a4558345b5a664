//! Describes how a promotion affects clients, for the forecast and the final report of `promote`
//! and `switch`: one of three outcomes, and its exceptions. Pure.

use bytes::Bytes;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_replica::KeyDifferences;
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
    /// Like `Same`, but keys from merged revisions that the primary has since compacted have higher
    /// revisions or versions.
    SameButKeys,
    /// Both `SameButKeys` and `SameButLocks`.
    SameButKeysAndLocks,
    /// The standby is at the primary's revision, and compacted past the merged revisions.
    Merged,
    /// Like `Merged`, and some leased keys have a different create revision.
    MergedButLocks,
    /// The standby kept the replicated revisions, and is compacted past those that were lost.
    Beyond,
    /// The standby is compacted past every revision that clients have seen: watches are cancelled,
    /// and clients must restart them.
    Ahead,
    /// The standby's revision may be below what clients have seen: they are stopped, or the time
    /// for a failover's margin has ended.
    Below,
    /// Like `Merged` or `Ahead`, but the standby is not compacted: a resumed watch misses events
    /// without an error.
    Uncompacted,
}

/// What the operator must expect of the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientOutcome {
    Continue,
    /// A watch that cannot resume gets an error.
    CancelWatches,
    /// A watch that cannot resume gets no error.
    Restart,
}

/// The keys that a promotion writes once more, with the same value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct RepeatedPuts {
    /// Only a put attaches a key to its lease.
    pub leased_keys: u64,
    /// An upper bound for the keys that were written in a merged revision.
    pub merged_keys: u64,
    #[serde(flatten)]
    pub differences: KeyDifferences,
}

const KUBERNETES: &str = "Kubernetes lists again by itself. etcd's gRPC resolver, its package \
                          leasing, and the elections of Node's etcd3 do not";
const COMPACTED: &str = "the error is \"required revision has been compacted\"";
const RECONNECTION: &str = "as after any reconnection, a watch or a waiter gets an error if the \
                            primary has compacted the last revision that it saw";
const ONLY_COMPACTED: &str = "revisions were merged and compacted: only a watch that has seen a \
                              later revision continues";
const SOME_LOCKS: &str = "some locks and elections may be lost: restart the clients that hold them";
const TWO_OWNERS: &str = "a lock that changed owner during the lost writes may have two owners: \
                          make both acquire it again";
const ALL_LOCKS: &str = "locks and elections may be lost: their holders must acquire them again";
const TOO_LOW: &str = "the new cluster's revision may be below those that clients have seen";
const NOT_CANCELLED: &str = "--compaction=none keeps the history, so no watch is cancelled";
const TOKENS_HANG: &str = "RESTART THE CLIENTS THAT LOG IN WITH A PASSWORD, or their requests hang";

/// The warning that names the leased keys whose create revision differs from the primary's.
pub(crate) fn lost_locks(keys: &[Bytes]) -> Option<Message> {
    (!keys.is_empty()).then(|| {
        message![
            format!(
                "the standby has another create revision for {}: any locks and elections among \
                 these leased keys are lost",
                KeySample::naming(LOCKS_NAMED, keys.iter())
            ),
            hint = "restart the clients that hold them; service registrations are not affected"
        ]
    })
}

impl ClientImpact {
    pub fn needs_restart(self) -> bool {
        self.outcome() == ClientOutcome::Restart
    }

    /// The impact for an aligned standby that has every write that clients have seen. `strayed`
    /// counts the leased keys whose create revision differs from the primary's.
    pub(crate) fn for_lossless(is_merged: bool, merged_keys: u64, strayed: u64) -> Self {
        match (is_merged, strayed) {
            (false, 0) if merged_keys > 0 => Self::SameButKeys,
            (false, _) if merged_keys > 0 => Self::SameButKeysAndLocks,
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

    pub fn keeps_watches(self) -> bool {
        self.outcome() == ClientOutcome::Continue
    }

    pub fn outcome(self) -> ClientOutcome {
        match self {
            Self::Same | Self::SameButLocks | Self::SameButKeys | Self::SameButKeysAndLocks => {
                ClientOutcome::Continue
            }
            Self::Merged | Self::MergedButLocks | Self::Beyond | Self::Ahead => {
                ClientOutcome::CancelWatches
            }
            Self::Below | Self::Uncompacted => ClientOutcome::Restart,
        }
    }

    /// False if no watch survives the move.
    pub(crate) fn lets_watches_resume(self) -> bool {
        self.keeps_watches() || matches!(self, Self::Merged | Self::MergedButLocks)
    }

    /// The outcome in one line.
    pub fn summary(self) -> &'static str {
        match self.outcome() {
            ClientOutcome::Continue => "everything continues",
            ClientOutcome::CancelWatches if self.lets_watches_resume() => {
                "some or all watches are cancelled: restart every client that does not list again"
            }
            ClientOutcome::CancelWatches => {
                "watches are cancelled: restart every client that does not list again"
            }
            ClientOutcome::Restart => "RESTART ALL CLIENTS, or their watches miss changes",
        }
    }

    /// Like `summary`, but first names the clients whose tokens hang.
    pub fn summary_with_logins(self, tokens_hang: bool) -> String {
        let summary = self.summary();
        if tokens_hang && !self.needs_restart() {
            format!("{TOKENS_HANG}; for the others, {summary}")
        } else {
            summary.to_owned()
        }
    }

    /// What must be said with the summary for it to be true.
    pub fn exceptions(self) -> &'static [&'static str] {
        match self {
            Self::Same | Self::SameButKeys => &[],
            Self::SameButLocks | Self::SameButKeysAndLocks => &[SOME_LOCKS],
            Self::Merged => &[ONLY_COMPACTED],
            Self::MergedButLocks => &[ONLY_COMPACTED, SOME_LOCKS],
            Self::Beyond => &[TWO_OWNERS],
            Self::Ahead => &[ALL_LOCKS],
            Self::Below => &[TOO_LOW],
            Self::Uncompacted => &[NOT_CANCELLED],
        }
    }

    /// Further explanations, for a dry run and `--verbose`.
    pub fn advice(self) -> Vec<&'static str> {
        match self.outcome() {
            ClientOutcome::Continue => vec![RECONNECTION],
            ClientOutcome::CancelWatches => vec![COMPACTED, KUBERNETES],
            ClientOutcome::Restart => Vec::new(),
        }
    }
}

impl RepeatedPuts {
    /// The lines that describe the puts, and what they leave different.
    pub fn describe(self) -> Vec<String> {
        let leased = pluralize(self.leased_keys, "leased key");
        let merged = format!("up to {}", pluralize(self.merged_keys, "merged key"));
        let keys = match (self.leased_keys, self.merged_keys) {
            (0, 0) => None,
            (_, 0) => Some(leased),
            (0, _) => Some(merged),
            _ => Some(format!("{leased} and {merged}")),
        };
        let mut lines = Vec::from_iter(keys.map(|keys| {
            format!(
                "one more put for {keys}: the version and mod revision change, and watches receive \
                 the value again"
            )
        }));
        let KeyDifferences { lower_versions, earlier_creations, reordered_keys } = self.differences;
        if lower_versions > 0 {
            lines.push(format!(
                "the version is LOWER than before for {}: restart the clients that compare versions",
                pluralize(lower_versions, "key")
            ));
        }
        if earlier_creations > 0 {
            lines.push(format!(
                "the create revision is EARLIER than before for {}, and may be a former owner's",
                pluralize(earlier_creations, "key")
            ));
        }
        if reordered_keys > 0 {
            lines.push(format!(
                "the order by revision, on which queues and elections rely, can change for {}",
                pluralize(reordered_keys, "key")
            ));
        }
        lines
    }
}
