//! What the tasks that write an archive publish.

use std::collections::BTreeMap;

use etcd_syncer_base::text::{Message, ToMessage};
use etcd_syncer_base::time::Timestamp;
use tokio::sync::watch;

use crate::object::{Feed, Timeline};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    Upload,
    Spool,
    Primary,
    Watch,
    Listing,
    Base,
    Verification,
    Link,
    Comparison,
    Retention,
    Users,
}

/// The newest range of this instance's timeline, as far as the instance has read it back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restorable {
    pub timeline: Timeline,
    /// Includes the earlier timelines that the range continues without a gap.
    pub from: Timestamp,
    pub until: Timestamp,
}

#[derive(Clone, Debug, Default)]
pub struct ArchiveStatus {
    pub restorable: Option<Restorable>,
    /// The feed that this instance archives.
    pub feed: Option<Feed>,
    /// The store shows that another instance archives the primary.
    pub is_written_elsewhere: bool,
    /// The latest entries cannot be restored until a base is stored and verified.
    pub needs_base: bool,
    /// Why verification has failed, while a base is needed for that reason.
    pub obstacle: Option<Message>,
    /// Timelines that are, or may be, the archive's latest state instead of this instance's.
    pub rivals: Vec<Timeline>,
    pub spool_bytes: u64,
    pub errors: BTreeMap<Task, Message>,
}

impl Task {
    /// The tasks that run only while this instance archives.
    pub(super) const OF_TIMELINE: [Self; 6] = [
        Self::Listing,
        Self::Base,
        Self::Verification,
        Self::Link,
        Self::Comparison,
        Self::Retention,
    ];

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
