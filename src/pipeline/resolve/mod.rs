//! Works out each entry's effect on the primary, from the entry and the state before it. Pure.
//!
//! ```text
//! entry --decide--> Decision --apply--> Resolved
//!            ^                     |
//!            +--- PrimaryState <---+
//! ```
//!
//! - Deciding reads the state and changes nothing, so an entry that is refused, undecidable or in
//!   need of values leaves the state as it was.
//! - A Txn is decided as a whole against the state before it: compares, choice of branches at every
//!   level, refusals. Then its writes are taken in order on top of that state and summed up as one
//!   net effect.
//! - Before its request is looked at, an entry passes the layers of checks that the release, the
//!   alarms and auth put there. Where members may take an entry differently, it is decided for each
//!   way, and the majority's counts if that is known.
//! - Values are not kept. Equality is decided by digests; order needs values, which the caller
//!   fetches.
//!
//! # Source
//! etcd `server/etcdserver/apply.go`, `server/mvcc/kvstore_txn.go`, `server/lease/lessor.go`, 3.4
//! to 3.7.

mod alarm;
mod auth;
mod backend;
mod change;
mod class;
mod compare;
mod decide;
mod digest;
mod doubt;
mod effect;
mod error;
mod guard;
mod lease;
mod resolved;
mod rules;
mod state;
mod txn;
mod write;

#[cfg(test)]
mod tests;

pub use crate::etcd::version::Version;
pub use alarm::{Alarms, CLEAR as CLEAR_ALARM, Layers};
pub use auth::{
    AuthChange, AuthState, Former, FormerParts, Login, Password, Permission, ROOT, Role, User,
};
pub use change::{Change, Row, Value};
pub use digest::{Digest, DigestKey, Values};
pub use doubt::{Evidence, Settled};
pub use error::{ResolveError, ResolveProblem, ShownKey};
pub use resolved::{Cause, Disagreement, EntryOutcome, Resolved};
pub(in crate::pipeline) use rules::{LAST_KNOWN, known_releases};
pub use rules::{Rules, UnknownVersion};
pub use state::{DEFAULT_LEASE_TTL_MIN, KeyMeta, Lease, Position, PrimaryState, ResolverSettings};

use bytes::Bytes;

use crate::pipeline::entry::Entry;
use decide::{Decided, decide};
use effect::Decision;

#[derive(Clone, Debug, PartialEq)]
#[allow(
    clippy::large_enum_variant,
    reason = "nearly all are done, and none is kept"
)]
pub enum Resolution {
    /// The state is now the one after the entry, and this is the change.
    Done(Resolved),
    /// The entry compares values by order, and these keys' values are missing, ascending. The state
    /// is unchanged. Write everything before the entry to the standby, read these keys there, and
    /// call [`PrimaryState::resolve_with`] with all of them. Another call may ask for more.
    NeedsValues(Vec<Bytes>),
}

impl PrimaryState {
    /// Takes in the entry after the last one.
    ///
    /// # Errors
    /// If the entry cannot be decided; the state is unchanged and the stream must halt.
    pub fn resolve(&mut self, entry: &Entry) -> Result<Resolution, ResolveError> {
        self.resolve_with(entry, &Values::default())
    }

    /// Takes in the entry after the last one, with values that it was found to need.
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
        let failed = |problem| ResolveError {
            index: entry.index,
            kind: entry.op.kind(),
            problem,
        };
        let expected = self.position.index.next();
        if entry.index != expected {
            return Err(failed(ResolveProblem::OutOfOrder { expected }));
        }
        let decided = decide(self).map_err(failed)?;
        let before = self.told.clone().unwrap_or_else(|| self.side());
        let (outcome, mut change) = match decided.decision {
            Decision::Nothing(reason) => (EntryOutcome::None(reason), Change::default()),
            Decision::Effect(effect) => effect.apply(self),
            Decision::Needs(mut keys) => {
                keys.extend(values.keys().cloned());
                return Ok(Resolution::NeedsValues(keys.into_iter().collect()));
            }
        };
        self.position.index = entry.index;
        let now = self.side();
        if change.auth.is_some() || now.former != before.former {
            let auth = change.auth.get_or_insert_with(|| self.auth.unchanged());
            auth.former = self.former.parts();
        }
        change.alarms = Some(now.alarms).filter(|alarms| *alarms != before.alarms);
        self.told = None;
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
