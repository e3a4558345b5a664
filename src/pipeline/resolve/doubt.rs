//! Settles an entry that one release applies and another refuses, by the primary's history. Pure.
//!
//! If the primary's next revision lacks the entry's write, the entry was refused. If it has the
//! write, a later entry may have made it, such as a client's second attempt. So the later entries
//! are tried as if this one had been refused, until one of them is seen to be the maker, or would
//! have made another revision.

use bytes::Bytes;

use super::decide::decide_by_rules;
use super::effect::{Decision, Effect};
use super::{Change, PrimaryState, Resolution, ResolveError, Rules, Values};
use crate::etcd::ids::RaftIndex;
use crate::pipeline::entry::Entry;

/// The primary's answer about a write.
#[derive(Clone, Debug)]
pub struct Evidence {
    pub write: Change,
    /// At the state's next revision the keys of the write are as it leaves them.
    pub is_there: bool,
    /// The entry that made that revision is not after this one.
    pub committed: RaftIndex,
}

#[derive(Debug, PartialEq)]
pub enum Settled {
    /// The primary did as these rules say.
    By(Rules),
    NeedsEvidence(Box<Change>),
    NeedsValues(Vec<Bytes>),
    NeedsEntries,
    /// The history cannot tell.
    Never,
}

impl PrimaryState {
    /// `later` has None for an entry that may change the rules.
    pub fn settle(
        &self,
        entry: &Entry,
        later: impl Iterator<Item = Option<Entry>>,
        values: &Values,
        evidence: &[Evidence],
    ) -> Settled {
        let trial = Trial { values, evidence };
        trial
            .run(self, entry, later)
            .map_or_else(|open| open, Settled::By)
    }

    /// Resolves one entry by these rules alone.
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

    /// True if `write` does all that `part` does.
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

struct Trial<'a> {
    values: &'a Values,
    evidence: &'a [Evidence],
}

/// An entry's effect under some releases, and its refusal by others; at least one of the two.
#[derive(Default)]
struct Ways {
    effect: Option<(Rules, Effect)>,
    refusal: Option<Rules>,
}

impl Trial<'_> {
    fn run(
        &self,
        state: &PrimaryState,
        entry: &Entry,
        later: impl Iterator<Item = Option<Entry>>,
    ) -> Result<Rules, Settled> {
        let ways = self.ways(state, entry)?;
        let ((applies, effect), refuses) = ways.effect.zip(ways.refusal).ok_or(Settled::Never)?;
        let found = self.evidence(effect.write().ok_or(Settled::Never)?)?;
        if !found.is_there {
            return Ok(refuses);
        }
        let is_maker = self.is_maker(state, entry, found, later)?;
        Ok(if is_maker { applies } else { refuses })
    }

    fn is_maker(
        &self,
        state: &PrimaryState,
        entry: &Entry,
        found: &Evidence,
        mut later: impl Iterator<Item = Option<Entry>>,
    ) -> Result<bool, Settled> {
        // Made only if an entry between changes leases, users or alarms.
        let mut copy: Option<PrimaryState> = None;
        for _ in entry.index.0..found.committed.0 {
            let next = later
                .next()
                .ok_or(Settled::NeedsEntries)?
                .ok_or(Settled::Never)?;
            if copy.is_none() && is_repeat(entry, &next) {
                continue;
            }
            let refused = copy.as_ref().unwrap_or(state);
            let ways = self.ways(refused, &next)?;
            let Some((_, effect)) = ways.effect else {
                continue;
            };
            match (effect.write(), ways.refusal) {
                (Some(rival), _)
                    if refused.covers(rival, &found.write) && self.evidence(rival)?.is_there =>
                {
                    // Unless the revision has more than our entry would have written, either made
                    // it.
                    return match refused.covers(&found.write, rival) {
                        true => Err(Settled::Never),
                        false => Ok(false),
                    };
                }
                (Some(_), None) => break,
                (Some(_), Some(_)) => {}
                (None, None) => drop(effect.apply(copy.get_or_insert_with(|| state.clone()))),
                (None, Some(_)) => return Err(Settled::Never),
            }
        }
        Ok(true)
    }

    fn evidence(&self, write: &Change) -> Result<&Evidence, Settled> {
        let found = self.evidence.iter().find(|known| known.write == *write);
        found.ok_or_else(|| Settled::NeedsEvidence(Box::new(write.clone())))
    }

    fn ways(&self, state: &PrimaryState, entry: &Entry) -> Result<Ways, Settled> {
        let others = state.releases.iter().flat_map(|(_, others)| others);
        let mut ways = Ways::default();
        for rules in others
            .map(|(_, rules)| *rules)
            .chain([state.settings.rules])
        {
            let decided = decide_by_rules(state, &rules, self.values, entry);
            // The caller halts with the reason for which it asked.
            match decided.map_err(|_| Settled::Never)?.decision {
                Decision::Nothing(_) => ways.refusal = Some(rules),
                Decision::Effect(effect)
                    if ways.effect.iter().all(|(_, known)| *known == effect) =>
                {
                    ways.effect = Some((rules, effect))
                }
                Decision::Effect(_) => return Err(Settled::Never),
                Decision::Needs(keys) => {
                    return Err(Settled::NeedsValues(keys.into_iter().collect()));
                }
            }
        }
        Ok(ways)
    }
}

/// The same request of the same user in the same state is refused again.
fn is_repeat(one: &Entry, other: &Entry) -> bool {
    let (ours, theirs) = (&one.header, &other.header);
    one.op == other.op
        && ours.username == theirs.username
        && ours.auth_revision == theirs.auth_revision
}
