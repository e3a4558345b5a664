//! The decided effect of an entry, and how it is applied to the primary state. Deciding is separate
//! from applying so that the results of several members or versions can be compared first.

use std::collections::BTreeSet;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::range::KeyRange;

use super::alarm::AlarmChange;
use super::auth::AuthChange;
use super::change::Change;
use super::request_class::CLUSTER_INFORMATION;
use super::resolved::EntryOutcome;
use super::state::PrimaryState;

#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "one for each entry, and none is kept")]
pub(super) enum Decision {
    /// The entry has no effect, for the given reason.
    Nothing(&'static str),
    Effect(Effect),
    /// The result depends on the values of these keys.
    Needs(BTreeSet<Bytes>),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Effect {
    /// Writes keys in one revision.
    Write(Change),
    Compact(Revision),
    /// Creates a lease with a TTL in seconds.
    Grant(LeaseId, i64),
    /// Removes a lease and deletes its keys, if it has any.
    Revoke(LeaseId, Option<Change>),
    /// Stores remaining TTLs, which only a new leader of the primary uses.
    LeaseCheckpoint,
    Auth(AuthChange),
    Alarm(AlarmChange),
    /// A member started. This only affects its alarm layers.
    MemberStarted,
}

impl Decision {
    /// True if both decisions lead to the same state.
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Nothing(_), Self::Nothing(_)) => true,
            _ => self == other,
        }
    }

    /// The change of keys, if the decision creates a revision.
    pub(super) fn write(&self) -> Option<&Change> {
        let Self::Effect(effect) = self else {
            return None;
        };
        effect.write()
    }

    /// The keys that are put or deleted.
    pub(super) fn touched(&self) -> Vec<KeyRange> {
        self.write().map_or_else(Vec::new, |write| {
            let puts = write.puts.keys().map(KeyRange::single);
            puts.chain(write.deletes.iter().cloned()).collect()
        })
    }
}

impl Effect {
    /// The change of keys, if the effect creates a revision.
    pub(super) fn write(&self) -> Option<&Change> {
        let (Self::Write(write) | Self::Revoke(_, Some(write))) = self else {
            return None;
        };
        Some(write)
    }

    pub(super) fn apply(self, state: &mut PrimaryState) -> (EntryOutcome, Change) {
        match &self {
            Self::Auth(update) if !update.users.is_empty() => {
                state.stale_users.note_users(&state.auth, &update.users);
            }
            // These do not necessarily write to a member's backend, so they do not advance its
            // batch.
            Self::LeaseCheckpoint | Self::MemberStarted => {}
            Self::Write(_)
            | Self::Compact(_)
            | Self::Grant(_, _)
            | Self::Revoke(_, _)
            | Self::Auth(_)
            | Self::Alarm(_) => state.stale_users.note_other(),
        }
        if self.write().is_some() {
            state.position.revision.0 += 1;
        }
        let mut outcome = EntryOutcome::Effect;
        let mut change = Change::default();
        match self {
            Self::Write(write) => change = write,
            Self::Compact(revision) => state.compact(revision),
            Self::Grant(id, ttl) => change = Change::granting([(id, ttl)]),
            Self::Revoke(id, write) => {
                change = write.unwrap_or_default();
                change.leases.insert(id, None);
            }
            Self::LeaseCheckpoint => {
                outcome = EntryOutcome::None("only the remaining time of leases");
            }
            Self::Auth(auth) => {
                // `state.apply` would also reset the tracking of stale user records.
                state.auth.apply(&auth);
                change.auth = Some(auth);
                return (outcome, change);
            }
            Self::Alarm(alarm) => state.alarms.apply(alarm),
            Self::MemberStarted => {
                state.alarms.member_started();
                outcome = EntryOutcome::None(CLUSTER_INFORMATION);
            }
        }
        state.apply(&change);
        (outcome, change)
    }
}
