//! Settles an entry that the primary may have applied in several ways, by ruling out the outcomes
//! that contradict what its members report. `PrimaryLookup` drives it. Pure.
//!
//! Each outcome predicts a history. Usually the next revision tells the outcomes apart. That
//! revision may be compacted, however, or a client's retry may have written the same, or the entry
//! may write no key. The later entries are then evaluated for each outcome, and the result is
//! compared with the primary's current state.

use std::borrow::Cow;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};

use super::alarm::Layers;
use super::decide::{Decided, decide_one, possible_ways};
use super::effect::{Decision, Effect};
use super::evidence::{Evidence, Fact, PredictedWrite, Question, Reading, Subject};
use super::way::Way;
use super::{PrimaryState, Resolution, ResolveError, Values};
use crate::pipeline::entry::Entry;

#[derive(Debug, PartialEq)]
pub enum LookupVerdict {
    Settled(Box<Outcome>),
    NeedsEvidence(Question),
    NeedsValues(Vec<Bytes>),
    NeedsEntries,
    /// Several outcomes agree with everything that the primary can report.
    Inconclusive,
    /// Each outcome contradicts the report of some member.
    Contradictory,
}

/// What an entry does if the primary applies it in one of `ways`.
#[derive(Debug, PartialEq)]
pub struct Outcome {
    decision: Decision,
    ways: Vec<Way>,
}

impl PrimaryState {
    /// Determines the outcome of `entry` on the primary. `later` yields the following entries, with
    /// `None` for the first that cannot be evaluated in advance.
    pub fn find_outcome(
        &self,
        entry: &Entry,
        later: impl Iterator<Item = Option<Entry>> + Clone,
        values: &Values,
        evidence: &Evidence,
    ) -> LookupVerdict {
        let search = Search { state: self, entry, later, values, evidence };
        match search.run() {
            Ok(outcome) => LookupVerdict::Settled(Box::new(outcome)),
            Err(open) => open,
        }
    }

    /// Applies the next entry with the outcome that [`Self::find_outcome`] has returned for it.
    pub fn resolve_as(
        &mut self,
        outcome: Outcome,
        entry: &Entry,
        values: &Values,
    ) -> Result<Resolution, ResolveError> {
        let Outcome { decision, ways } = outcome;
        let layers: Vec<Layers> = ways.iter().map(|way| way.layers).collect();
        self.remember_side_in_ledger();
        self.alarms.narrow_to(&layers);
        let disagreement = None;
        self.decide_and_apply(entry, values, |_| Ok(Decided { decision, disagreement }))
    }
}

/// The distinct outcomes of `entry`, with the rejection last.
fn outcomes(
    state: &PrimaryState,
    values: &Values,
    entry: &Entry,
    ways: impl IntoIterator<Item = Way>,
) -> Result<Vec<Outcome>, LookupVerdict> {
    let mut found: Vec<Outcome> = Vec::new();
    for way in ways {
        let decision = match decide_one(state, &way, values, entry) {
            Ok(Decision::Needs(keys)) => {
                return Err(LookupVerdict::NeedsValues(keys.into_iter().collect()));
            }
            Ok(decision) => decision,
            // The caller halts with its original error.
            Err(_) => return Err(LookupVerdict::Inconclusive),
        };
        let mut known = found.iter_mut();
        match known.find(|known| known.decision.agrees_with(&decision)) {
            Some(known) => known.ways.push(way),
            None => found.push(Outcome { decision, ways: vec![way] }),
        }
    }
    found.sort_by_key(|outcome| matches!(outcome.decision, Decision::Nothing(_)));
    Ok(found)
}

struct Search<'a, L> {
    state: &'a PrimaryState,
    entry: &'a Entry,
    later: L,
    values: &'a Values,
    evidence: &'a Evidence,
}

/// How far an outcome's history is predicted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    /// This needs no copy of the state.
    FirstEffect,
    /// Up to this index, at which the members have been read.
    Readings(RaftIndex),
}

enum Prediction {
    Refuted,
    /// `last_write` is the prediction that is most likely to differ between the outcomes.
    Possible {
        last_write: Option<Box<PredictedWrite>>,
    },
}

impl<L: Iterator<Item = Option<Entry>> + Clone> Search<'_, L> {
    fn run(&self) -> Result<Outcome, LookupVerdict> {
        let ways = possible_ways(self.state, self.entry);
        let mut left = outcomes(self.state, self.values, self.entry, ways)?;
        if left.len() > 1 && self.leaves_no_trace(&left) {
            return Err(LookupVerdict::Inconclusive);
        }
        if left.len() > 1 {
            left = self.rule_out(left, Depth::FirstEffect)?;
        }
        if left.len() > 1 {
            left = self.rule_out(left, self.depth_of_readings()?)?;
        }
        match left.pop() {
            Some(outcome) if left.is_empty() => Ok(outcome),
            Some(_) => Err(LookupVerdict::Inconclusive),
            None => Err(LookupVerdict::Contradictory),
        }
    }

    /// True if no outcome changes anything that the members report.
    fn leaves_no_trace(&self, all: &[Outcome]) -> bool {
        let writes = |outcome: &Outcome| outcome.decision.write().is_some();
        !all.iter().any(writes) && Subject::of(&self.entry.op).is_empty()
    }

    fn depth_of_readings(&self) -> Result<Depth, LookupVerdict> {
        let readings = self.evidence.readings.iter();
        let Some(last) = readings.map(|reading| reading.last).max() else {
            let question = Question::Current(Subject::of(&self.entry.op));
            return Err(LookupVerdict::NeedsEvidence(question));
        };
        let is_end = |next: Option<Entry>| next.is_none_or(|next| next.index >= last);
        if self.entry.index < last && !self.later.clone().any(is_end) {
            return Err(LookupVerdict::NeedsEntries);
        }
        Ok(Depth::Readings(last))
    }

    /// Returns the outcomes that are still possible, unless a further report may reduce them.
    fn rule_out(&self, all: Vec<Outcome>, depth: Depth) -> Result<Vec<Outcome>, LookupVerdict> {
        let mut left = Vec::new();
        let mut unchecked = None;
        for outcome in all {
            if let Prediction::Possible { last_write } = self.predict(&outcome, depth)? {
                let last_write = last_write.filter(|write| !self.evidence.has_report_on(write));
                unchecked = unchecked.or(last_write);
                left.push(outcome);
            }
        }
        match unchecked.filter(|_| left.len() > 1) {
            Some(write) => Err(LookupVerdict::NeedsEvidence(Question::Write(write))),
            None => Ok(left),
        }
    }

    /// Evaluates the entry and the later ones as if the primary had applied it with `outcome`.
    fn predict(&self, outcome: &Outcome, depth: Depth) -> Result<Prediction, LookupVerdict> {
        let mut history = History {
            state: Cow::Borrowed(self.state),
            ways: &outcome.ways,
            has_same_layers: true,
            unconfirmed: match depth {
                Depth::FirstEffect => Vec::new(),
                Depth::Readings(_) => self.evidence.readings.iter().flat_map(facts_of).collect(),
            },
        };
        let mut last_write = None;
        let mut later = self.later.clone();
        let mut index = self.entry.index;
        let mut decisions = vec![outcome.decision.clone()];
        loop {
            decisions.retain(|decision| {
                let write = history.write_of(decision);
                write.is_none_or(|write| !self.evidence.contradicts(&history.state, &write))
            });
            let Some(decision) = decisions.first() else {
                return Ok(Prediction::Refuted);
            };
            last_write = history.write_of(decision).or(last_write);
            match decisions.swap_remove(0) {
                // This entry is uncertain too.
                _ if !decisions.is_empty() => break,
                Decision::Effect(_) if depth == Depth::FirstEffect => break,
                Decision::Effect(effect) => history.apply(effect),
                Decision::Nothing(_) | Decision::Needs(_) => {}
            }
            let revision = history.state.position.revision;
            if self.evidence.is_ahead_of(index, revision) || history.misses_a_fact(index) {
                return Ok(Prediction::Refuted);
            }
            let Some(next) = later.next().flatten() else {
                break;
            };
            if matches!(depth, Depth::Readings(last) if next.index > last) {
                break;
            }
            index = next.index;
            match history.decide(&next, self.values)? {
                Some(possible) => decisions = possible,
                None => break,
            }
        }
        let last_write = last_write.map(Box::new);
        Ok(Prediction::Possible { last_write })
    }
}

/// A fact that must hold at some index of its reading.
struct ExpectedFact<'a> {
    reading: &'a Reading,
    fact: &'a Fact,
}

fn facts_of(reading: &Reading) -> impl Iterator<Item = ExpectedFact<'_>> {
    let facts = reading.facts.iter();
    facts.map(move |fact| ExpectedFact { reading, fact })
}

/// The state that one outcome leads to.
struct History<'a> {
    state: Cow<'a, PrimaryState>,
    /// The ways in which the primary can have reached that outcome.
    ways: &'a [Way],
    /// False once an alarm has given the members new layers.
    has_same_layers: bool,
    unconfirmed: Vec<ExpectedFact<'a>>,
}

impl History<'_> {
    fn write_of(&self, decision: &Decision) -> Option<PredictedWrite> {
        Some(PredictedWrite {
            revision: Revision(self.state.position.revision.0 + 1),
            change: decision.write()?.clone(),
        })
    }

    fn apply(&mut self, effect: Effect) {
        let before = self.state.alarms.layers_by_set();
        effect.apply(self.state.to_mut());
        self.has_same_layers &= self.state.alarms.layers_by_set() == before;
    }

    /// Compares the state after the entry at `index` with the readings. True if a reading ends
    /// there, and one of its facts has never held.
    fn misses_a_fact(&mut self, index: RaftIndex) -> bool {
        let state = &self.state;
        self.unconfirmed
            .retain(|expected| index < expected.reading.first || !expected.fact.holds_in(state));
        let mut unconfirmed = self.unconfirmed.iter();
        unconfirmed.any(|expected| expected.reading.last <= index)
    }

    /// The possible decisions for a later entry, or `None` if they are unknown.
    fn decide(
        &self,
        entry: &Entry,
        values: &Values,
    ) -> Result<Option<Vec<Decision>>, LookupVerdict> {
        let mut ways = possible_ways(&self.state, entry);
        ways.retain(|way| {
            let mut earlier = self.ways.iter().filter(|known| known.rules == way.rules);
            earlier.any(|known| !self.has_same_layers || known.layers == way.layers)
        });
        if ways.is_empty() {
            return Ok(None);
        }
        // Values can be read only for the real state.
        let is_real = matches!(self.state, Cow::Borrowed(_));
        let no_values = Values::default();
        let values = if is_real { values } else { &no_values };
        match outcomes(&self.state, values, entry, ways) {
            Ok(found) => Ok(Some(found.into_iter().map(|found| found.decision).collect())),
            Err(wanted @ LookupVerdict::NeedsValues(_)) if is_real => Err(wanted),
            Err(_) => Ok(None),
        }
    }
}
