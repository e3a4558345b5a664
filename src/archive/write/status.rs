//! The status that the archive's tasks publish: the restorable time, errors and warnings.

use std::collections::BTreeMap;

use etcd_syncer_base::text::{Message, ToMessage};
use etcd_syncer_base::time::Timestamp;
use tokio::sync::watch;

use crate::encryption::KeyId;
use crate::object::{Feed, Timeline};
use crate::policy::Policy;

/// An activity that can fail. The status has at most one error for each activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    Keys,
    Upload,
    Spool,
    Primary,
    Watch,
    Listing,
    Base,
    Verification,
    Link,
    Comparison,
    Users,
    /// The check of whether another instance archives.
    OtherInstance,
}

/// A problem that needs an operator, although the latest writes are archived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Concern {
    LostHistory,
    ShortenedRetention,
    SettledDispute,
    UnconfirmedBase,
    Expiry,
    LongTermCopy,
    KeyFile,
    PlainObjects,
    UnknownVersion,
}

impl Concern {
    /// Publishes or withdraws the warning, and logs its start.
    pub(super) fn report(self, status: &watch::Sender<ArchiveStatus>, warning: Option<Message>) {
        status.send_if_modified(|status| {
            let Some(warning) = warning else {
                return status.warnings.remove(&self).is_some();
            };
            if !status.warnings.contains_key(&self) {
                tracing::warn!(event = warning.id(), "{warning}");
            }
            status.warnings.insert(self, warning);
            true
        });
    }
}

/// The newest range of this instance's timeline, as far as the instance has verified it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restorable {
    pub timeline: Timeline,
    /// The start of the range, or of the earlier timelines that the range continues without a gap.
    pub from: Timestamp,
    pub until: Timestamp,
}

/// The end of a history that this instance's timeline does not continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rival {
    pub timeline: Timeline,
    pub until: Timestamp,
    /// Set if that history's cluster was promoted in place of this instance's primary.
    pub promoted_at: Option<Timestamp>,
}

/// The archive's state, from which the instance's status and metrics are derived.
#[derive(Clone, Debug, Default)]
pub struct ArchiveStatus {
    pub restorable: Option<Restorable>,
    /// The feed that this instance archives.
    pub feed: Option<Feed>,
    /// The store shows that another instance archives the primary.
    pub is_written_elsewhere: bool,
    /// The latest entries cannot be restored until a base is stored and verified.
    pub needs_base: bool,
    /// The reason why verification has failed, for as long as that failure makes a base necessary.
    pub obstacle: Option<Message>,
    /// The timelines that are, or may be, the archive's latest state instead of this instance's
    /// timeline.
    pub rivals: Vec<Rival>,
    pub spool_bytes: u64,
    pub errors: BTreeMap<Task, Message>,
    pub warnings: BTreeMap<Concern, Message>,
    /// The start of the oldest range of this instance's history, according to the listing.
    pub oldest: Option<Timestamp>,
    /// The policy that is in force. `None` until this instance archives.
    pub policy: Option<Policy>,
    /// The keys in the instance's key file. The first one encrypts.
    pub keys: Vec<KeyId>,
}

impl ArchiveStatus {
    /// Returns true while the instance's keys do not match the archive. Earlier verifications then
    /// do not prove that a restore with these keys would work.
    pub fn lacks_key(&self) -> bool {
        self.errors.contains_key(&Task::Keys)
    }
}

impl Task {
    /// The tasks that run only while this instance archives.
    pub(super) const OF_TIMELINE: [Self; 5] =
        [Self::Listing, Self::Base, Self::Verification, Self::Link, Self::Comparison];

    /// Withdraws the error of a task that has ended.
    pub(super) fn clear(self, status: &watch::Sender<ArchiveStatus>) {
        status.send_if_modified(|status| status.errors.remove(&self).is_some());
    }

    /// Publishes the task's result, and logs the start and the end of a failure.
    pub(super) fn report<T>(
        self,
        status: &watch::Sender<ArchiveStatus>,
        result: Result<T, impl ToMessage>,
    ) -> Option<T> {
        let had_failed = status.borrow().errors.contains_key(&self);
        match &result {
            Ok(_) if had_failed => {
                tracing::info!(
                    event = "archive-recovered",
                    task = ?self,
                    "archiving has recovered"
                );
                status.send_modify(|status| drop(status.errors.remove(&self)));
            }
            Ok(_) => {}
            Err(error) => {
                let error = error.to_message();
                if !had_failed {
                    tracing::warn!(event = error.id(), %error, "archiving has failed, retrying");
                }
                status.send_modify(|status| drop(status.errors.insert(self, error)));
            }
        }
        result.ok()
    }
}
