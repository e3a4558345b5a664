//! Tracks the users of whom a member may read a stale record because of a bug in etcd 3.5, so that
//! the resolver can detect entries whose permission check is uncertain.
//!
//! From 3.5.3, a member first looks up the requesting user in a buffer of recent writes. That
//! lookup reads one slot past the end of the buffer, where records of an earlier backend batch
//! remain. A member may therefore find a deleted user, or the record from before a change if users
//! that sort earlier were written afterwards. Whether it does depends on the boundaries of its
//! backend batches, which are not in the log. Only the root role is read from this record; all
//! other permissions are cached elsewhere.
//!
//! # Source
//! etcd 3.5.33 `server/mvcc/backend/tx_buffer.go`, `bucketBuffer.Range` and `txBuffer.reset`;
//! `server/auth/store.go`, `IsAdminPermitted`. 3.6.0 stops at the end of the buffer. Up to 3.5.11,
//! a deleted user is also visible until the next batch commit.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::state::{AuthState, User};

/// The stale user records that may remain in the write buffers of the primary's members.
#[derive(Clone, Debug, Default)]
pub(in crate::pipeline::resolve) struct StaleUserTracker {
    kept: StaleUsers,
    /// The number of entries with an effect since a user was last written.
    entries_since_user_write: u32,
    /// Incremented whenever `kept` may have changed.
    changes: u64,
}

/// The part that is stored in the ledger. After loading, the last user counts as just written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StaleUsers {
    /// Users who gained or lost the root role.
    pub users: BTreeMap<String, StaleUser>,
    /// The first name, in sort order, of the users written since the buffers were known to be
    /// empty.
    pub first: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StaleUser {
    /// The record may have followed another user's in a batch, so it may be in the slot that the
    /// lookup reaches after other users are written.
    pub is_behind: bool,
    /// Members may read the stale record.
    pub is_visible: bool,
}

/// A backend batch has at most 10,000 writes, and no stale record survives two batches without a
/// user.
const ENTRIES_TO_FLUSH_BUFFERS: u32 = 2 * 10_000;
/// The maximum number of tracked users, which exceeds the capacity of a member's buffer.
const USERS_MAX: usize = 10_000;

impl StaleUserTracker {
    /// True if members may read a record of the user that is wrong about the root role.
    pub(in crate::pipeline::resolve) fn may_be_stale(&self, name: &str) -> bool {
        let former = self.kept.users.get(name);
        former.is_some_and(|former| former.is_visible)
    }

    /// Records an entry that has an effect but writes no user.
    pub(in crate::pipeline::resolve) fn note_other(&mut self) {
        if self.kept.first.is_none() && self.kept.users.is_empty() {
            return;
        }
        self.entries_since_user_write = self.entries_since_user_write.saturating_add(1);
        if self.entries_since_user_write >= ENTRIES_TO_FLUSH_BUFFERS {
            self.forget();
        }
    }

    /// Records that no buffer contains a stale record any more.
    fn forget(&mut self) {
        *self = Self { changes: self.changes + 1, ..Self::default() };
    }

    /// A counter that changes whenever `parts` must be stored again.
    pub(in crate::pipeline::resolve) fn changes(&self) -> u64 {
        self.changes
    }

    pub(in crate::pipeline::resolve) fn parts(&self) -> StaleUsers {
        self.kept.clone()
    }

    pub(in crate::pipeline::resolve) fn restore(&mut self, parts: StaleUsers) {
        self.kept = parts;
        self.entries_since_user_write = 0;
        self.changes += 1;
    }

    /// Records that these users were written, or deleted if `None`. `auth` is the state before the
    /// write.
    pub(in crate::pipeline::resolve) fn note_users(
        &mut self,
        auth: &AuthState,
        written: &BTreeMap<String, Option<User>>,
    ) {
        self.entries_since_user_write = 0;
        self.changes += 1;
        for (name, new) in written {
            let had_root = auth.users.get(name).is_some_and(User::is_root);
            let has_root = new.as_ref().is_some_and(User::is_root);
            if had_root != has_root {
                let is_behind = self.kept.first.as_ref().is_some_and(|first| first < name);
                let former = self.kept.users.entry(name.clone()).or_default();
                former.is_behind |= is_behind;
                former.is_visible |= new.is_none();
            }
            if new.is_none() {
                continue;
            }
            if self.kept.first.as_ref().is_none_or(|first| name < first) {
                self.kept.first = Some(name.clone());
            }
            let after = (Bound::Excluded(name.clone()), Bound::Unbounded);
            for (_, former) in self.kept.users.range_mut(after) {
                former.is_visible |= former.is_behind;
            }
        }
        while self.kept.users.len() > USERS_MAX {
            self.kept.users.pop_first();
        }
    }
}
