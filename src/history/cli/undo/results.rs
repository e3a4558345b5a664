//! Words the result of each key of an undo, and what the operator can do about it.

use etcd_syncer_base::text::{Escape as _, printable};

use crate::undo::{Decision, Item, Obstacle, Outcome, Reason};

const FORCE: &str = "To restore one anyway, add --force, and its whole key as a --pattern.";
const OVERWRITE: &str = "--show-values shows the old values. To restore one anyway, select only \
                         that key, and pass --overwrite.";

/// In the order of the report.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum KeyResult<'a> {
    Missing,
    Differs,
    Terminating,
    Restored,
    Replace,
    Skipped(Reason),
    NotRestored(&'a Obstacle),
}

pub(super) struct Words {
    /// The name in JSON.
    pub(super) name: &'static str,
    pub(super) title: String,
    /// Sentences that tell the operator what to do.
    pub(super) advice: &'static [&'static str],
}

impl<'a> KeyResult<'a> {
    pub(super) fn of(item: &'a Item) -> Self {
        match (&item.outcome, &item.decision) {
            (Some(Outcome::Failed(why)), _) | (None, Decision::Withhold(why)) => {
                Self::NotRestored(why)
            }
            (Some(Outcome::Skipped(why)), _) | (None, Decision::Skip(why)) => Self::Skipped(*why),
            (Some(Outcome::Restored), _) => Self::Restored,
            (None, Decision::Create { .. }) => Self::Missing,
            (None, Decision::Overwrite) => Self::Differs,
            (None, Decision::Unmark { .. }) => Self::Terminating,
            (None, Decision::Replace(_)) => Self::Replace,
        }
    }

    pub(super) fn words(self) -> Words {
        let (name, title) = match self {
            Self::Missing => ("missing", "To create"),
            Self::Differs => ("differs", "To OVERWRITE, unless you pass --missing-only"),
            Self::Terminating => ("terminating", "To keep from being deleted"),
            Self::Restored => ("restored", "Restored"),
            Self::Replace => ("replace", "To change with kubectl"),
            Self::Skipped(reason) => return of_reason(reason),
            Self::NotRestored(obstacle) => return of_obstacle(obstacle),
        };
        Words { name, title: title.to_owned(), advice: &[] }
    }
}

fn of_reason(reason: Reason) -> Words {
    const LEASED: &str = "If a bad write attached a lease to a permanent key, select that key, and \
                          pass --overwrite. Correct any other key yourself, unless it is a lock.";
    let (name, cause, advice): (_, _, &[_]) = match reason {
        Reason::Unchanged => ("unchanged", "already as they were", &[]),
        Reason::Kept => ("kept", "written since", &[OVERWRITE]),
        Reason::Leased => ("leased", "held under another lease", &[LEASED]),
        Reason::Created => ("created", "created since, and undo deletes nothing", &[]),
        Reason::DeletedLater => ("deleted_later", "deleted after these revisions", &[OVERWRITE]),
        Reason::Lock => ("lock", "the key may be a released lock", &[OVERWRITE]),
        Reason::LeaseExpired => ("lease_expired", "the lease has expired", &[]),
        Reason::Rebuilt => ("rebuilt", "Kubernetes maintains them", &[]),
    };
    Words { name, title: format!("Skipped, because {cause}"), advice }
}

fn of_obstacle(obstacle: &Obstacle) -> Words {
    let (cause, advice): (&str, &[_]) = match obstacle {
        Obstacle::MarkedEarlier => (
            "the deletion had already begun at that revision",
            &[
                "Start at an earlier revision, or use an earlier snapshot. Or create the object from \
               the output of `show`, and run this command again.",
            ],
        ),
        Obstacle::StaysMarked => ("the live object is marked for deletion", &[OVERWRITE]),
        Obstacle::Recreated => (
            "the object was created again, and no update can revert that",
            &["To get the earlier object, delete the new one with `kubectl delete \
               --cascade=foreground` while the controllers run, and run this command again with \
               --overwrite. That also deletes whatever the new object owns. For a claim, first \
               scale its workload to 0, and set the reclaim policy of the new volume to Retain. An \
               encrypted object needs its earlier owner too."],
        ),
        Obstacle::MayRunAgain => ("the pod or Job may run a second time", &[FORCE]),
        Obstacle::NoOwner => (
            "the owner is gone, so Kubernetes would delete the object again",
            &["Select the owner too.", FORCE, "It then returns without an owner."],
        ),
        Obstacle::NoContainer => (
            "the namespace or the definition is missing or terminating",
            &["Select that object too, from before its deletion."],
        ),
        Obstacle::VersionRemoved(version) => (
            &format!("the definition no longer has the version {}", version.in_quotes()),
            &["Add that version to the CustomResourceDefinition again, with served: false."],
        ),
        Obstacle::AddressTaken(address) => (
            &format!("another object has the {}", printable(address)),
            &["Create the object from the output of `show`, with another address. Or delete the \
               other object, and run this command again."],
        ),
        Obstacle::DiskGone => (
            "the claim's volume was deleted, and probably its disk too",
            &["Check whether the disk exists, before a StatefulSet creates an empty claim.", FORCE],
        ),
        Obstacle::VolumeTaken => (
            "the claim's volume now belongs to another claim",
            &["To take the volume back, first remove its claimRef."],
        ),
        Obstacle::NoClaim => (
            "without its claim, Kubernetes would delete the volume's disk",
            &["It returns with its claim. `show --pattern` prints it with the policy Retain."],
        ),
        Obstacle::Encrypted => ("encryption hides whether the write would do harm", &[FORCE]),
        Obstacle::Conflict => ("a client has changed the key since the preview", &[]),
        Obstacle::Refused(reason) => (&format!("the primary refuses: {}", printable(reason)), &[]),
    };
    let names = [(Obstacle::MarkedEarlier, "marked"), (Obstacle::Conflict, "conflict")];
    let other = if matches!(obstacle, Obstacle::Refused(_)) { "failed" } else { "withheld" };
    let name = names.iter().find(|(named, _)| named == obstacle).map_or(other, |(_, name)| name);
    Words { name, title: format!("NOT RESTORED, because {cause}"), advice }
}
