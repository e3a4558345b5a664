//! Uses the primary's MVCC history to resolve an entry that one candidate version applies and
//! another rejects. `Resolver::resolve_by_lookup` drives it. Pure.
//!
//! If the primary's next revision does not contain the entry's write, the entry was rejected. If it
//! does, a later entry, such as a client's retry, may have made that write. The later entries are
//! therefore evaluated as if this one had been rejected, until one of them is shown to have created
//! the revision, or would have created a different one.

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::RaftIndex;

use super::decide::decide_by_rules;
use super::effect::{Decision, Effect};
use super::{Change, PrimaryState, Resolution, ResolveError, Rules, Values};
use crate::pipeline::entry::Entry;

/// The result of looking up a write on the primary.
#[derive(Clone, Debug)]
pub struct Evidence {
    pub write: Change,
    /// Whether the write's keys, at the state's next revision, are as the write would leave them.
    pub is_there: bool,
    /// An upper bound for the index of the entry that created that revision.
    pub committed: RaftIndex,
}

#[derive(Debug, PartialEq)]
pub enum LookupVerdict {
    /// The primary applied the entry according to these rules.
    By(Rules),
    NeedsEvidence(Box<Change>),
    NeedsValues(Vec<Bytes>),
    NeedsEntries,
    /// The history is inconclusive.
    Inconclusive,
}

impl PrimaryState {
    /// Determines which rules the primary applied to `entry`. `later` yields the following entries,
    /// with `None` for one that may change the rules.
    pub fn infer_rules(
        &self,
        entry: &Entry,
        later: impl Iterator<Item = Option<Entry>>,
        values: &Values,
        evidence: &[Evidence],
    ) -> LookupVerdict {
        let trial = Inference { values, evidence };
        trial
            .run(self, entry, later)
            .map_or_else(|open| open, LookupVerdict::By)
    }

    /// Resolves one entry under these rules, ignoring the other candidate versions.
    pub fn resolve_by(
        &mut self,
        rules: Rules,
        entry: &Entry,
        values: &Values,
    ) -> Result<Resolution, ResolveError> {
        self.decide_and_apply(entry, values, |state| {
            decide_by_rules(state, &rules, values, entry)
        })
    }

    /// True if `write` includes every put and delete of `part`.
    fn covers(&self, write: &Change, part: &Change) -> bool {
        let mut deleted = part.deletes.iter().flat_map(|range| self.keys_in(range));
        let meta = |key| write.puts.get::<Bytes>(key).map(|row| row.meta);
        deleted.all(|(key, _)| write.deletes.contains(key))
            && part
                .puts
                .iter()
                .all(|(key, row)| meta(key) == Some(row.meta))
    }
}

struct Inference<'a> {
    values: &'a Values,
    evidence: &'a [Evidence],
}

/// An entry's effect under some versions, and its rejection under others. At least one is set.
#[derive(Default)]
struct Outcomes {
    effect: Option<(Rules, Effect)>,
    refusal: Option<Rules>,
}

impl Inference<'_> {
    fn run(
        &self,
        state: &PrimaryState,
        entry: &Entry,
        later: impl Iterator<Item = Option<Entry>>,
    ) -> Result<Rules, LookupVerdict> {
        let ways = self.outcomes(state, entry)?;
        let ((applies, effect), refuses) = ways
            .effect
            .zip(ways.refusal)
            .ok_or(LookupVerdict::Inconclusive)?;
        let found = self.evidence(effect.write().ok_or(LookupVerdict::Inconclusive)?)?;
        if !found.is_there {
            return Ok(refuses);
        }
        let is_maker = self.created_revision(state, entry, found, later)?;
        Ok(if is_maker { applies } else { refuses })
    }

    /// True if `entry`, rather than a later entry, created the revision in which its write was
    /// found.
    fn created_revision(
        &self,
        state: &PrimaryState,
        entry: &Entry,
        found: &Evidence,
        mut later: impl Iterator<Item = Option<Entry>>,
    ) -> Result<bool, LookupVerdict> {
        // The state is only cloned if an intervening entry changes leases, users or alarms.
        let mut copy: Option<PrimaryState> = None;
        for _ in entry.index.0..found.committed.0 {
            let next = later
                .next()
                .ok_or(LookupVerdict::NeedsEntries)?
                .ok_or(LookupVerdict::Inconclusive)?;
            if copy.is_none() && is_repeat(entry, &next) {
                continue;
            }
            let refused = copy.as_ref().unwrap_or(state);
            let ways = self.outcomes(refused, &next)?;
            let Some((_, effect)) = ways.effect else {
                continue;
            };
            match (effect.write(), ways.refusal) {
                (Some(rival), _)
                    if refused.covers(rival, &found.write) && self.evidence(rival)?.is_there =>
                {
                    // Unless the revision contains more than `entry` would have written, either
                    // entry may have created it.
                    return if refused.covers(&found.write, rival) {
                        Err(LookupVerdict::Inconclusive)
                    } else {
                        Ok(false)
                    };
                }
                (Some(_), None) => break,
                (Some(_), Some(_)) => {}
                (None, None) => drop(effect.apply(copy.get_or_insert_with(|| state.clone()))),
                (None, Some(_)) => return Err(LookupVerdict::Inconclusive),
            }
        }
        Ok(true)
    }

    fn evidence(&self, write: &Change) -> Result<&Evidence, LookupVerdict> {
        let found = self.evidence.iter().find(|known| known.write == *write);
        found.ok_or_else(|| LookupVerdict::NeedsEvidence(Box::new(write.clone())))
    }

    fn outcomes(&self, state: &PrimaryState, entry: &Entry) -> Result<Outcomes, LookupVerdict> {
        let others = state
            .candidate_versions
            .iter()
            .flat_map(|candidates| &candidates.others);
        let mut ways = Outcomes::default();
        for rules in others
            .map(|(_, rules)| *rules)
            .chain([state.settings.rules])
        {
            let decided = decide_by_rules(state, &rules, self.values, entry);
            // The caller halts with its original error.
            match decided.map_err(|_| LookupVerdict::Inconclusive)?.decision {
                Decision::Nothing(_) => ways.refusal = Some(rules),
                Decision::Effect(effect)
                    if ways.effect.iter().all(|(_, known)| *known == effect) =>
                {
                    ways.effect = Some((rules, effect))
                }
                Decision::Effect(_) => return Err(LookupVerdict::Inconclusive),
                Decision::Needs(keys) => {
                    return Err(LookupVerdict::NeedsValues(keys.into_iter().collect()));
                }
            }
        }
        Ok(ways)
    }
}

/// True for the same request with the same credentials, which the same state rejects again.
fn is_repeat(entry: &Entry, other: &Entry) -> bool {
    let ours = &entry.header;
    let theirs = &other.header;
    entry.op == other.op
        && ours.username == theirs.username
        && ours.auth_revision == theirs.auth_revision
}
