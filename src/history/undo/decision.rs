//! What `undo` does with a key, and what has come of a write.

use bytes::Bytes;
use etcd_syncer_kubernetes::Manifest;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// `edited` takes the place of the past value.
    Create {
        edited: Option<Bytes>,
    },
    Overwrite,
    /// Cancels the deletion of an object. `content` is the decision about the rest of that object.
    Unmark {
        value: Bytes,
        content: Box<Self>,
    },
    /// Only the API server changes a live object, so kubectl gets its past content.
    Replace(Manifest),
    /// The recovery is complete without this key.
    Skip(Reason),
    /// The recovery stays incomplete.
    Withhold(Obstacle),
}

impl Decision {
    pub const CREATE: Self = Self::Create { edited: None };

    pub fn is_write(&self) -> bool {
        matches!(self, Self::Create { .. } | Self::Overwrite | Self::Unmark { .. })
    }

    /// The value to write, unless that is the past one.
    pub(super) fn edited(&self) -> Option<&Bytes> {
        match self {
            Self::Create { edited } => edited.as_ref(),
            Self::Unmark { value, .. } => Some(value),
            Self::Overwrite | Self::Replace(_) | Self::Skip(_) | Self::Withhold(_) => None,
        }
    }

    /// The decision apart from the removal of a mark.
    pub fn content(&self) -> &Self {
        if let Self::Unmark { content, .. } = self { content } else { self }
    }

    /// True if the key has its past content once `undo` and kubectl have finished.
    pub(super) fn leads_to_past_content(&self) -> bool {
        match self.content() {
            Self::Skip(reason) => *reason == Reason::Unchanged,
            Self::Withhold(_) => false,
            Self::Create { .. } | Self::Overwrite | Self::Unmark { .. } | Self::Replace(_) => true,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// An object may still differ in what Kubernetes maintains, such as its status.
    Unchanged,
    /// The key has a later value.
    Kept,
    /// The key has a later value under another lease, whose owner may rely on it.
    Leased,
    /// The key is younger than the past state. Nothing is ever deleted.
    Created,
    /// The key was deleted, or deleted again, after the reverted revisions.
    DeletedLater,
    /// The key may be a lock. An owner that has left it since would never release it.
    Lock,
    LeaseExpired,
    /// Kubernetes maintains the object.
    Rebuilt,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Obstacle {
    /// The key's deletion had begun earlier, so the past value is no good one.
    MarkedEarlier,
    /// The live object is marked for deletion, and the options do not allow changing it.
    StaysMarked,
    /// Only the deletion of the live object can make room for the past one.
    Recreated,
    /// A pod or a Job may have done its task since.
    MayRunAgain,
    /// The garbage collector would delete the object.
    NoOwner,
    /// The object's namespace or definition is missing, or is being deleted.
    NoContainer,
    /// The API server could not list a resource that has an object of this version.
    VersionRemoved(String),
    AddressTaken(String),
    /// The volume of a claim was deleted, or released under the policy `Delete`.
    DiskGone,
    /// The volume of a claim now belongs to another claim.
    VolumeTaken,
    /// Without its claim, Kubernetes would delete the volume's disk.
    NoClaim,
    /// Encryption hides whether the write would do harm.
    Encrypted,
    /// A client has changed the key since the preview.
    Conflict,
    /// The cluster refuses this key.
    Refused(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Restored,
    Skipped(Reason),
    Failed(Obstacle),
}
