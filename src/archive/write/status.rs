//! What the tasks that write an archive publish.

use std::collections::BTreeMap;

use tokio::sync::watch;

use crate::archive::time::Timestamp;
use crate::text::{Message, ToMessage};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    Upload,
    Spool,
    Base,
    Retention,
}

#[derive(Clone, Debug, Default)]
pub struct ArchiveStatus {
    /// The end of the newest range in the store.
    pub stored_until: Option<Timestamp>,
    /// When this instance last had every committed entry.
    pub complete_at: Option<Timestamp>,
    /// The latest entries cannot be restored until a base is stored.
    pub needs_base: bool,
    pub spool_bytes: u64,
    pub errors: BTreeMap<Task, Message>,
}

impl ArchiveStatus {
    /// Entries that arrive late extend a range, but do not make it current.
    #[must_use]
    pub fn restorable_until(&self) -> Option<Timestamp> {
        let stored = self.stored_until?;
        Some(self.complete_at.map_or(stored, |it| it.min(stored)))
    }
}

impl Task {
    /// Publishes the task's result, and logs the start and the end of a failure.
    pub(super) fn report<T>(
        self,
        status: &watch::Sender<ArchiveStatus>,
        result: Result<T, impl ToMessage>,
    ) -> Option<T> {
        let had_failed = status.borrow().errors.contains_key(&self);
        match &result {
            Ok(_) if had_failed => {
                tracing::info!(event = "archive-recovered", task = ?self, "archiving has recovered");
                status.send_modify(|it| drop(it.errors.remove(&self)));
            }
            Ok(_) => {}
            Err(error) => {
                let error = error.to_message();
                if !had_failed {
                    tracing::warn!(event = error.id(), %error, "archiving has failed, retrying");
                }
                status.send_modify(|it| drop(it.errors.insert(self, error)));
            }
        }
        result.ok()
    }
}
