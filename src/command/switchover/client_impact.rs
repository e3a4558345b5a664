//! Describes how a promotion affects each kind of client, for the forecast and the final report of
//! `promote` and `switch`. Pure.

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
}

const KUBERNETES: &str = "Kubernetes: point the API servers at this cluster; controllers and kubelets \
                          go on by themselves";
const WATCHES: &str = "watches of etcd clients end with \"required revision has been compacted\": the \
                       application reads again and watches from there";
const WITH_PASSWORD: &str =
    "clients that log in with a password and only write: restart them if their requests hang";

const MERGED: &str = "some revisions were merged, and this cluster is compacted past them: a watch or \
                      a read from before that ends with \"required revision has been compacted\", and \
                      the application reads again; that can be every watch";
const REWRITTEN: &str = "keys that were last written in a merged revision have a new mod revision: a \
                         compare with the old one fails once. Create revision and version may differ, too";
const LEASED: &str =
    "keys with a lease have a new mod revision and version: a compare with the old ones fails once";
const SOME_LOCKS: &str =
    "some locks and elections of etcd's concurrency package may be lost: restart who holds them";

impl ClientImpact {
    /// The impact for an aligned standby that has every write that clients have seen. `strayed`
    /// counts the leased keys whose create revision differs from the primary's.
    pub(super) fn for_lossless(is_merged: bool, strayed: u64) -> Self {
        match (is_merged, strayed) {
            (false, 0) => Self::Same,
            (false, _) => Self::SameButLocks,
            (true, 0) => Self::Merged,
            (true, _) => Self::MergedButLocks,
        }
    }

    #[must_use]
    pub fn keeps_watches(self) -> bool {
        matches!(self, Self::Same | Self::SameButLocks)
    }

    /// One line of advice for each kind of client.
    #[must_use]
    pub fn lines(self) -> &'static [&'static str] {
        match self {
            Self::Same => &[
                "point clients at this cluster: watches, leases, locks, elections and Kubernetes go on \
                 where they were",
                LEASED,
                WITH_PASSWORD,
            ],
            Self::SameButLocks => &[
                "point clients at this cluster: watches, leases and Kubernetes go on where they were",
                SOME_LOCKS,
                LEASED,
                WITH_PASSWORD,
            ],
            Self::Merged => &[
                "point clients at this cluster: leases, locks, elections and Kubernetes go on",
                MERGED,
                REWRITTEN,
                LEASED,
                WITH_PASSWORD,
            ],
            Self::MergedButLocks => &[
                "point clients at this cluster: leases and Kubernetes go on",
                SOME_LOCKS,
                MERGED,
                REWRITTEN,
                LEASED,
                WITH_PASSWORD,
            ],
            Self::Beyond => &[
                KUBERNETES,
                WATCHES,
                "leases, locks and elections from before the loss go on; a lock that changed hands within \
                 the loss may have two owners: let both acquire it again",
                WITH_PASSWORD,
            ],
            Self::Ahead => &[
                KUBERNETES,
                WATCHES,
                "locks and elections of etcd's concurrency package are lost and must be acquired again; \
                 leases go on",
                WITH_PASSWORD,
            ],
            Self::Below => &[
                "RESTART EVERY CLIENT before it is moved: the revision of this cluster is below what \
                 clients have seen, so watches and informers would hang in silence",
            ],
        }
    }
}
