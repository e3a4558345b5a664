//! How a promotion affects each kind of client. Pure.

/// How the standby's revision compares with those that clients have seen on the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Advice {
    /// It has each revision that clients have seen.
    Same,
    /// The same, but some keys with a lease were created in another one.
    SameButLocks,
    /// It is at the primary's revision, and compacted past those that were merged.
    Merged,
    /// The same, and some keys with a lease were created in another one.
    MergedButLocks,
    /// It has those that were not lost, and is compacted beyond the others.
    Beyond,
    /// Compacted beyond all that clients have seen: watches are told, and begin anew.
    Ahead,
    /// Below it: a watch that goes on hangs in silence.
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

impl Advice {
    /// For an aligned standby that has all that clients have seen. `strayed`: keys with a lease
    /// that it created in another revision.
    pub(super) fn of_whole(is_merged: bool, strayed: u64) -> Self {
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

    /// A line for each kind of client.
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
