//! The effect of an entry, decided before anything changes, and how it is applied to the state.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::alarm::AlarmChange;
use super::auth::AuthChange;
use super::change::Change;
use super::class::CLUSTER_INFORMATION;
use super::resolved::EntryOutcome;
use super::state::PrimaryState;
use crate::etcd::ids::{LeaseId, Revision};
use crate::etcd::range::KeyRange;

#[derive(Clone, Debug, PartialEq)]
#[allow(
    clippy::large_enum_variant,
    reason = "one for each entry, and none is kept"
)]
pub(super) enum Decision {
    /// It does nothing, for this reason.
    Nothing(&'static str),
    Effect(Effect),
    /// That depends on the values of these keys.
    Needs(BTreeSet<Bytes>),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Effect {
    /// Writes keys, as one revision.
    Write(Change),
    Compact(Revision),
    /// Makes a lease with a TTL in seconds.
    Grant(LeaseId, i64),
    /// Ends a lease and deletes its keys.
    Revoke(LeaseId, Option<Change>),
    /// Notes the remaining TTLs of leases in seconds, which only a new leader of the primary uses.
    Remaining(Vec<(LeaseId, i64)>),
    Auth(AuthChange),
    Alarm(AlarmChange),
    /// Says that a member started, which matters for alarms only.
    MemberStarted,
}

impl Decision {
    /// True if both lead to the same state.
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Nothing(_), Self::Nothing(_)) => true,
            _ => self == other,
        }
    }

    /// The keys that are written or deleted.
    pub(super) fn touched(&self) -> Vec<KeyRange> {
        let Self::Effect(effect) = self else {
            return Vec::new();
        };
        effect.write().map_or_else(Vec::new, |write| {
            let puts = write.puts.keys().map(KeyRange::single);
            puts.chain(write.deletes.iter().cloned()).collect()
        })
    }
}

impl Effect {
    /// The change of keys, if it makes a revision.
    pub(super) fn write(&self) -> Option<&Change> {
        let (Self::Write(write) | Self::Revoke(_, Some(write))) = self else {
            return None;
        };
        Some(write)
    }

    /// Applies the effect to the state, and returns the change.
    pub(super) fn apply(self, state: &mut PrimaryState) -> (EntryOutcome, Change) {
        match &self {
            Self::Auth(update) if !update.users.is_empty() => {
                state.former.note_users(&state.auth, &update.users);
            }
            // These write nothing that a member must.
            Self::Remaining(_) | Self::MemberStarted => {}
            Self::Write(_)
            | Self::Compact(_)
            | Self::Grant(_, _)
            | Self::Revoke(_, _)
            | Self::Auth(_)
            | Self::Alarm(_) => state.former.note_other(),
        }
        if self.write().is_some() {
            state.position.revision.0 += 1;
        }
        let (mut outcome, mut change) = (EntryOutcome::Effect, Change::default());
        match self {
            Self::Write(write) => change = write,
            Self::Compact(revision) => state.compact(revision),
            Self::Grant(id, ttl) => change = Change::granting([(id, ttl)]),
            Self::Revoke(id, write) => {
                change = write.unwrap_or_default();
                change.leases.insert(id, None);
            }
            Self::Remaining(left) => {
                for (id, remaining) in left {
                    state.set_remaining(id, remaining);
                }
                outcome = EntryOutcome::None("only the remaining time of leases");
            }
            Self::Auth(auth) => {
                // `state.apply` would reset the former records, too.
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
