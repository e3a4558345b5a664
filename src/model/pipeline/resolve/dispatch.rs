//! Dispatches a request that has passed the apply layers to the rules for its kind, like etcd's
//! `applierV3backend`. Decides the effect without applying it. Also contains the compaction rules.

use etcd_syncer_base::etcd::ids::{LeaseId, Revision};

use super::effect::Effect;
use super::error::NoEffect::{self, Because, Problem};
use super::error::{DisplayKey, READ_ONLY, ResolveProblem};
use super::request_class::RequestClass;
use super::state::PrimaryState;
use super::txn::{self, Step};
use super::values::Values;
use super::version_rules::Rules;
use super::way::Way;
use super::{auth, lease};

/// Decides the effect of a request on `state`, for a member that applies it in this way.
pub(super) fn decide(
    state: &PrimaryState,
    way: &Way,
    values: &Values,
    request: RequestClass<'_>,
) -> Result<Effect, NoEffect> {
    let rules = &way.rules;
    let view = way.view;
    match request {
        RequestClass::Put(put) => txn::run(state, rules, &[Step::Put(put)], view),
        RequestClass::DeleteRange(delete) => txn::run(state, rules, &[Step::Delete(delete)], view),
        RequestClass::Txn(txn) => txn::run(state, rules, &txn::plan(state, values, txn)?, view),
        RequestClass::Compaction(compaction) => {
            compact(state, rules, Revision(compaction.revision))
        }
        RequestClass::LeaseGrant(grant) => lease::grant(state, grant),
        RequestClass::LeaseRevoke(revoke) => lease::revoke(state, LeaseId(revoke.id)),
        RequestClass::LeaseCheckpoint => Ok(Effect::LeaseCheckpoint),
        RequestClass::Alarm(alarm) => state.alarms.decide(rules, alarm).map(Effect::Alarm),
        RequestClass::Admin(admin) => {
            let reported = values.permissions.as_deref();
            auth::decide(&state.auth, way, admin, reported).map(Effect::Auth)
        }
        RequestClass::MemberStarted => Ok(Effect::MemberStarted),
        RequestClass::Range => Err(Because(READ_ONLY)),
        RequestClass::Nothing(reason) => Err(Because(reason)),
    }
}

/// etcd accepts a compaction only above the compact revision and not above the current revision.
/// The compact revision starts at -1, so the first compaction may be at 0.
///
/// If `revision` deleted and re-put a key, affected versions keep the tombstone and drop the live
/// record from disk (etcd issue 22376). Members then crash on reading the key, or lose it when they
/// restart. The log no longer describes the primary's state, so the stream halts.
///
/// # Source
/// etcd `server/mvcc/kvstore.go`, `updateCompactRev`; `server/mvcc/key_index.go`, `doCompact`.
fn compact(state: &PrimaryState, rules: &Rules, revision: Revision) -> Result<Effect, NoEffect> {
    if revision <= state.position.compact_revision {
        return Err(Because("compacted already"));
    }
    if revision > state.position.revision {
        return Err(Because("compaction at a future revision"));
    }
    let lost = state.reput_at(revision);
    match lost.filter(|_| rules.compaction_loses_reputs) {
        None => Ok(Effect::Compact(revision)),
        Some((keys, first)) => Err(Problem(ResolveProblem::CompactionLosesKeys {
            revision,
            keys,
            first: DisplayKey(first),
        })),
    }
}
