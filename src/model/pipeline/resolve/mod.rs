//! Computes the effect of a committed entry on the primary by reproducing etcd's apply rules on the
//! primary state. The raft log contains requests, not results, and etcd rejects many of them only
//! when it applies them. `Resolver` calls this module for every entry. Pure.
//!
//! ```text
//! entry --decide--> Decision --apply--> Resolved
//!            ^                     |
//!            +--- PrimaryState <---+
//! ```
//!
//! - Deciding only reads the state, so an entry that is rejected, is undecidable or needs values
//!   leaves the state unchanged.
//! - An entry first passes the apply layers (auth and alarms) that the etcd version has active.
//!   Where members may apply an entry differently, it is decided for each of them, and the
//!   majority's result is used if the majority is known.
//! - A Txn is decided as a whole against the state before it: compares, branches at every nesting
//!   level, and checks. Its writes are then run in order and reduced to one net effect.
//! - Values are not stored. Equality is decided by digests; ordering needs the values, which the
//!   caller fetches.
//!
//! # Where to find etcd's rules
//! - `version_rules`: every difference between etcd versions.
//! - `decide`, `ambiguous`, `evidence`: entries that members or versions may apply differently.
//! - `apply_checks`, `alarm`: the apply layers, the permissions that each request needs, and
//!   alarms.
//! - `dispatch`: dispatch by request kind, and compaction.
//! - `txn`, `compare`, `mvcc_writes`: transactions, compares, and the MVCC rules of puts and
//!   deletes.
//! - `lease`: grants and revokes.
//! - `auth`: users, roles and permission checks.
//!
//! # Source
//! etcd `server/etcdserver/apply.go`, `server/mvcc/kvstore_txn.go`, `server/lease/lessor.go`, 3.4
//! to 3.7.

mod alarm;
mod ambiguous;
mod apply_checks;
mod auth;
mod change;
mod compare;
mod decide;
mod digest;
mod dispatch;
mod effect;
mod error;
mod evidence;
mod lease;
mod mvcc_writes;
mod request_class;
mod resolved;
mod split_tail;
mod state;
mod txn;
mod unknown_users;
mod values;
mod version_rules;
mod way;

#[cfg(test)]
mod tests;

pub use alarm::{Alarms, CLEAR as CLEAR_ALARM, Layers};
pub use ambiguous::{LookupVerdict, Outcome};
pub use auth::{
    AuthChange, AuthState, Login, Password, Permission, ROOT, Role, StaleUser, StaleUsers, User,
};
pub use change::{Change, Row, Value};
pub(super) use compare::needs_value;
pub use digest::{Digest, DigestKey};
pub use error::{DisplayKey, ResolveError, ResolveProblem};
pub use etcd_syncer_base::etcd::version::Version;
pub use evidence::{
    Evidence, Fact, PredictedWrite, Presence, Question, Reading, Subject, WriteReport,
};
pub use request_class::may_change_data;
pub use resolved::{Cause, Disagreement, EntryOutcome, Resolved};
pub use state::{
    DEFAULT_LEASE_TTL_MIN, KeyMeta, Lease, Position, PrimaryState, ResolverSettings, UNKNOWN_TTL,
};
pub use unknown_users::UnknownUsers;
pub use values::Values;
pub(in crate::pipeline) use version_rules::known_versions;
pub use version_rules::{Rules, UnknownVersion};

use bytes::Bytes;

use crate::pipeline::entry::Entry;
use decide::{Decided, decide};
use effect::Decision;

#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "nearly all are done, and none is kept")]
pub enum Resolution {
    /// The entry was applied to the state.
    Done(Resolved),
    /// The entry compares values by order and needs the values of these keys, in ascending order.
    /// The state is unchanged. Write all earlier entries to the standby, read the keys there, and
    /// pass all of them to [`PrimaryState::resolve_with`]. That call may request more.
    NeedsValues(Vec<Bytes>),
}

impl PrimaryState {
    /// Applies the next entry of the log.
    ///
    /// # Errors
    /// If the entry cannot be decided. The state is then unchanged, and the stream must halt.
    pub fn resolve(&mut self, entry: &Entry) -> Result<Resolution, ResolveError> {
        self.resolve_with(entry, &Values::default())
    }

    /// Like `resolve`, with the values that an earlier call requested.
    pub fn resolve_with(
        &mut self,
        entry: &Entry,
        values: &Values,
    ) -> Result<Resolution, ResolveError> {
        self.decide_and_apply(entry, values, |state| decide(state, values, entry))
    }

    fn decide_and_apply(
        &mut self,
        entry: &Entry,
        values: &Values,
        decide: impl FnOnce(&Self) -> Result<Decided, ResolveProblem>,
    ) -> Result<Resolution, ResolveError> {
        let failed = |problem| ResolveError { index: entry.index, kind: entry.op.kind(), problem };
        let expected = self.position.index.next();
        if entry.index != expected {
            return Err(failed(ResolveProblem::OutOfOrder { expected }));
        }
        let decided = decide(self).map_err(failed)?;
        let before = self.side_in_ledger.clone().unwrap_or_else(|| self.side_state());
        let (outcome, mut change) = match decided.decision {
            Decision::Nothing(reason) => (EntryOutcome::None(reason), Change::default()),
            Decision::Effect(effect) => effect.apply(self),
            Decision::Needs(mut keys) => {
                keys.extend(values.keys().cloned());
                return Ok(Resolution::NeedsValues(keys.into_iter().collect()));
            }
        };
        self.position.index = entry.index;
        let now = self.side_state();
        if change.auth.is_some() || now.stale_user_changes != before.stale_user_changes {
            let auth = change.auth.get_or_insert_with(|| self.auth.unchanged());
            auth.stale_users = self.stale_users.parts();
        }
        change.alarms = Some(now.alarms).filter(|alarms| *alarms != before.alarms);
        self.side_in_ledger = None;
        Ok(Resolution::Done(Resolved {
            index: entry.index,
            revision: self.position.revision,
            compact_revision: self.position.compact_revision,
            kind: entry.op.kind(),
            outcome,
            change,
            disagreement: decided.disagreement,
        }))
    }
}
