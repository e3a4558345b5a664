//! Defers updates that change no key in the stream's scope. Without this, each write to the primary
//! would cost the standby one transaction for every stream that replicates another prefix. Pure.
//!
//! Deferred updates are sent with the next update that matters, or when the checkpoint must move.
//! They are not lost with the process: the next watch starts at the checkpoint.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_model::pipeline::plan::Update;
use etcd_syncer_model::pipeline::scope::Scope;
use tokio::time::Instant;

use super::WatchProgress;
use super::shared_state::DeferredRevisions;

/// Keeps the checkpoint ahead of the primary's compaction, which would force a full copy.
const AGE_MAX: Duration = Duration::from_secs(30);
/// Well within the margin that a failover adds for revisions that clients may have seen.
const REVISIONS_MAX: usize = 1_000;
const BYTES_MAX: usize = 1 << 20;
/// The primary may be lost, and a failover should find a current checkpoint.
const SILENCE_MAX: Duration = Duration::from_secs(2);

pub struct IdleScope {
    scope: Arc<Scope>,
    revisions_max: i64,
    /// The revision of the last update that was released.
    released: Revision,
    deferred: Vec<Update>,
    since: Option<Instant>,
    bytes: usize,
}

impl IdleScope {
    pub fn new(scope: Arc<Scope>, start: Revision, catch_up_max: usize) -> Self {
        Self {
            scope,
            revisions_max: REVISIONS_MAX.min(catch_up_max / 2).try_into().unwrap_or(0),
            released: start,
            deferred: Vec::new(),
            since: None,
            bytes: 0,
        }
    }

    /// Adds watched revisions of `bytes` in all. Returns the updates to write now.
    pub(super) fn push(&mut self, updates: Vec<Update>, bytes: usize, now: Instant) -> Vec<Update> {
        let has_writes = updates.iter().any(|update| update.change.has_writes(&self.scope));
        self.deferred.extend(updates);
        self.bytes += bytes;
        let revisions = self.range().map_or(0, |range| range.last.0 - range.after.0);
        if has_writes || self.bytes > BYTES_MAX || revisions > self.revisions_max {
            return self.release(Vec::new());
        }
        if !self.deferred.is_empty() {
            self.since.get_or_insert(now);
        }
        Vec::new()
    }

    /// Returns the deferred updates, followed by `later`.
    pub(super) fn release(&mut self, later: Vec<Update>) -> Vec<Update> {
        self.deferred.extend(later);
        self.released = self.range().map_or(self.released, |range| range.last);
        self.since = None;
        self.bytes = 0;
        std::mem::take(&mut self.deferred)
    }

    /// Returns `None` if no update is deferred.
    pub(super) fn range(&self) -> Option<DeferredRevisions> {
        Some(DeferredRevisions {
            after: self.released,
            last: self.deferred.last()?.position.revision,
        })
    }

    /// True if the deferred updates must be written now.
    pub(super) fn is_due(&self, progress: &WatchProgress, now: Instant) -> bool {
        let is_older = |time: Option<Instant>, limit| time.is_some_and(|time| now > time + limit);
        let is_needed = progress.frozen_by.is_some()
            || progress.error.is_some()
            || progress.awaited_until.is_some_and(|until| now < until)
            || is_older(progress.last_contact, SILENCE_MAX);
        self.since.is_some() && is_needed || is_older(self.since, AGE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::RaftIndex;
    use etcd_syncer_base::etcd::range::KeyRange;
    use etcd_syncer_model::pipeline::resolve::{Change, Position};
    use etcd_syncer_model::pipeline::scope::Prefixes;

    use super::*;
    use crate::watch::next_update;

    fn idle_scope(catch_up_max: usize) -> IdleScope {
        let prefixes = Prefixes { include: vec!["/a/".into()], ..Prefixes::default() };
        let scope = Arc::new(Scope::new(prefixes).unwrap());
        IdleScope::new(scope, Revision(10), catch_up_max)
    }

    fn delete(key: &'static str, revision: i64) -> Vec<Update> {
        let mut change = Change::default();
        change.deletes.insert(KeyRange::single(&key.into()));
        let position = Position {
            index: RaftIndex(0),
            revision: Revision(revision),
            compact_revision: Revision(-1),
        };
        vec![next_update(position, None, change)]
    }

    #[test]
    fn a_write_in_scope_releases_the_deferred_updates_in_order() {
        let mut idle = idle_scope(50_000);
        let now = Instant::now();
        assert!(idle.push(delete("/b/1", 11), 1, now).is_empty());
        assert!(idle.push(delete("/b/2", 12), 1, now).is_empty());
        assert_eq!(
            idle.range(),
            Some(DeferredRevisions { after: Revision(10), last: Revision(12) })
        );
        let released = idle.push(delete("/a/1", 13), 1, now).into_iter();
        assert!(released.map(|update| update.position.revision.0).eq(11..=13));
        assert_eq!(idle.range(), None);
        assert!(idle.push(delete("/b/3", 14), 1, now).is_empty());
        assert_eq!(
            idle.range(),
            Some(DeferredRevisions { after: Revision(13), last: Revision(14) })
        );
    }

    #[test]
    fn revisions_and_bytes_are_bounded() {
        for (catch_up_max, revision, bytes, released) in [
            (50_000, 1_010, BYTES_MAX, 0),
            (50_000, 1_011, 1, 1),
            (50_000, 11, BYTES_MAX + 1, 1),
            (10, 15, 1, 0),
            (10, 16, 1, 1),
        ] {
            let now = Instant::now();
            let updates = idle_scope(catch_up_max).push(delete("/b/1", revision), bytes, now);
            assert_eq!(updates.len(), released, "{catch_up_max} {revision} {bytes}");
        }
    }

    #[test]
    fn updates_are_due_when_old_or_needed() {
        let mut idle = idle_scope(50_000);
        let start = Instant::now();
        idle.push(delete("/b/1", 11), 1, start);
        let is_due = |seconds, change: &dyn Fn(&mut WatchProgress)| {
            let mut progress = WatchProgress::default();
            let now = start + Duration::from_secs(seconds);
            progress.last_contact = Some(now);
            change(&mut progress);
            idle.is_due(&progress, now)
        };
        assert!(!is_due(30, &|_| ()) && is_due(31, &|_| ()));
        assert!(is_due(0, &|progress| progress.frozen_by =
            Some(etcd_syncer_base::etcd::ids::MemberId(1))));
        assert!(is_due(0, &|progress| progress.error = Some("closed".into())));
        assert!(is_due(3, &|progress| progress.last_contact = Some(start)));
        assert!(is_due(0, &|progress| progress.awaited_until = Some(start + AGE_MAX)));
        assert!(!is_due(1, &|progress| progress.awaited_until = Some(start)));
    }
}
