//! When a batch waits for more entries, and how many revisions it has for a standby that keeps to
//! those of the primary. Pure.

use std::time::Duration;

use super::Pipeline;
use super::plan::Batch;
use crate::etcd::ids::Revision;

/// How a standby keeps to the primary's revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alignment {
    /// It has them all, and this is its next one. It may be ahead.
    Next(Revision),
    /// Revisions are merged: it lacks some already, or is too far behind.
    Owing,
    /// It lacks so many that they are not made for a key with a lease either.
    OwingMany,
    /// Merged batches are too slow, so a key that is deleted and created again does not end one.
    Late,
}

/// So many entries without a revision wait for the next one. A leader stops after 512 messages that
/// are not acknowledged.
pub(super) const RIDING_MAX: usize = 256;
/// And so many bytes, as a leader may send them again and again.
pub(super) const RIDING_BYTES_MAX: usize = 64 << 10;
/// How long a change of users waits: a standby that is promoted needs it.
pub(super) const RIDING_USERS_TIME: Duration = Duration::from_secs(1);
/// How long a revision waits for another one, to be merged with it, if the standby is ahead.
pub(super) const MERGING_TIME: Duration = Duration::from_millis(200);
/// How long the checkpoint of a frozen primary stays, though clients go on asking for writes: a
/// switch-over fails if it moves while the standby is taken from the stream. A leader that has sent
/// too much without an acknowledgement waits as long, also with the end of the freeze.
pub(super) const FROZEN_TIME: Duration = Duration::from_secs(60);

impl Pipeline {
    /// Whether the open batch waits for more entries, and how long. That of a frozen primary
    /// changes no key; that of others would cost an aligned standby a revision that the primary
    /// does not have.
    pub(super) fn holds(&self) -> Option<Option<Duration>> {
        let open = self.planner.open();
        let (first, last) = open.first().zip(open.last())?;
        // `switch` waits for the beginning of a freeze, and for its end.
        if self.writes_all || self.held().is_some() || last.frozen != self.frozen {
            return None;
        }
        if last.frozen.is_some() {
            return Some(Some(FROZEN_TIME));
        }
        let Some(Alignment::Next(next)) = self.alignment else {
            return None;
        };
        let is_small = open.len() < RIDING_MAX && self.resolver.open_bytes < RIDING_BYTES_MAX;
        let has_keys = first.position.revision < last.position.revision
            || first.change.has_writes(&self.scope);
        let time = if has_keys {
            Some(MERGING_TIME)
        } else {
            let changes_users = open.iter().any(|update| update.change.has_users());
            changes_users.then_some(RIDING_USERS_TIME)
        };
        (last.position.revision < next && is_small).then_some(time)
    }

    /// True if an aligned standby merges revisions to catch up, or is ahead: it already has the
    /// revision that comes last in the open batch.
    pub(super) fn must_merge(&self) -> bool {
        let Some(Alignment::Next(next)) = self.alignment else {
            return self.alignment.is_some();
        };
        let last = self.planner.open().last();
        last.is_some_and(|last| last.position.revision < next)
    }

    /// The batch of exactly this revision, if it can be written together with the batches that
    /// were just yielded. Anything else stays for [`Pipeline::poll`]: a change of users, a value
    /// to be read, an entry at fault.
    pub fn poll_revision(&mut self, revision: Revision) -> Option<Batch> {
        self.align(Some(Alignment::Next(revision)));
        // The next poll fails in the same way.
        self.fill().ok()?;
        let open = self.planner.open();
        let is_plain = open.iter().all(|update| !update.change.has_users());
        if !is_plain || open.last()?.position.revision != revision {
            return None;
        }
        self.take_batch()
    }
}
