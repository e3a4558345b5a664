//! The raft log as a source: committed entries in, updates out. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::ConfState;

use super::entry::{self, Committed, Entry, Op};
use super::inquiry::Inquiry;
use super::plan::{Update, UpdateOrigin};
use super::releases::Releases;
use super::resolve::{
    self, Disagreement, EntryOutcome, PrimaryState, Resolution, Resolved, ShownKey, Values,
};
use super::scope::Scope;
use super::{PipelineError, question};
use crate::etcd::fingerprint::Fingerprint;
use crate::etcd::ids::{MemberId, RaftIndex};

#[derive(Clone, Debug)]
pub struct CommittedEntry {
    pub entry: Committed,
    /// Voters and learners after it, if it changed them.
    pub members: Option<ConfState>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Tally {
    pub with_effect: u64,
    pub without_effect: u64,
}

/// Values that are read at once for an entry that needs them, as long as few are known.
const VALUES_AT_ONCE: usize = 256;

#[derive(Debug, Default)]
pub struct Resolver {
    pub(super) queue: VecDeque<CommittedEntry>,
    scope: Arc<Scope>,
    /// The standby's names of the keys whose values the next entry needs.
    pub(super) wanted: Vec<Bytes>,
    pub(super) values: Values,
    pub(super) inquiry: Inquiry,
    /// None if the rules are given, and not found out.
    pub(super) releases: Option<Releases>,
    /// The end of this freeze was looked for in all entries before this one.
    pub(super) thaw: (MemberId, RaftIndex),
    /// Bytes of the entries that were resolved since the last batch.
    pub(super) open_bytes: usize,
    /// Those of a switch-over, for an aligned standby to answer.
    pub questions: Vec<MemberId>,
    pub tallies: BTreeMap<&'static str, Tally>,
    /// Not reported yet.
    pub disagreements: Vec<(RaftIndex, Disagreement)>,
}

impl Resolver {
    pub(super) fn new(scope: Arc<Scope>) -> Self {
        Self {
            scope,
            ..Self::default()
        }
    }

    /// Values that were asked for; None for a key that the standby does not hold.
    pub fn provide(&mut self, values: impl IntoIterator<Item = (Bytes, Option<Bytes>)>) {
        self.wanted.clear();
        for (name, value) in values {
            if let Some(key) = self.scope.to_primary(&name) {
                self.values.insert(key, value);
            }
        }
    }

    /// Applies the next entry to `state`; None if there is none, or it has to wait. `frozen`: the
    /// switch-over that the standby names.
    pub(super) fn next(
        &mut self,
        state: &mut PrimaryState,
        frozen: Option<MemberId>,
    ) -> Result<Option<Update>, PipelineError> {
        let Some(committed) = self.queue.front().filter(|_| self.wanted.is_empty()) else {
            return Ok(None);
        };
        let entry = entry::decode(&committed.entry)?;
        // Any client may have asked a frozen primary for this change of users. It counts only if
        // clients stay there.
        if let Some(member) = frozen_by(state, frozen)
            && state.is_unchecked(&entry)
            && !self.thaws(member)
        {
            return Ok(None);
        }
        match self.resolve(state, &entry)? {
            Some(Resolution::Done(resolved)) => {
                self.questions.extend(question::of(&entry.op));
                return Ok(self.finish(state, resolved, frozen));
            }
            Some(Resolution::NeedsValues(wanted)) => self.wanted = self.names(&entry, &wanted)?,
            None => {}
        }
        Ok(None)
    }

    fn finish(
        &mut self,
        state: &mut PrimaryState,
        resolved: Resolved,
        frozen: Option<MemberId>,
    ) -> Option<Update> {
        let CommittedEntry { entry, members } = self.queue.pop_front()?;
        self.values = Values::default();
        self.inquiry.evidence.clear();
        self.inquiry.open = None;
        self.open_bytes += entry.data.len();
        let tally = self.tallies.entry(resolved.kind).or_default();
        match resolved.outcome {
            EntryOutcome::Effect => tally.with_effect += 1,
            EntryOutcome::None(_) => tally.without_effect += 1,
        }
        if let Some(members) = &members {
            state.set_voters(members.voters.len());
            if let Some(releases) = &mut self.releases {
                releases.set_voters(&members.voters);
            }
        }
        if let Some(disagreement) = resolved.disagreement {
            self.disagreements.push((entry.index, disagreement));
        }
        let origin = UpdateOrigin::Entry(entry.term, Fingerprint::of(&entry.data));
        Some(Update {
            members,
            frozen: frozen_by(state, frozen),
            ..Update::new(origin, state.position(), resolved.change)
        })
    }

    /// The names of some keys whose values are not known yet and the standby has. They may be
    /// enough without the others: one compare that does not hold decides for all.
    fn names(&self, entry: &Entry, wanted: &[Bytes]) -> Result<Vec<Bytes>, PipelineError> {
        let keys = wanted.iter();
        let (known, unknown): (Vec<_>, Vec<_>) = keys.partition(|key| self.values.knows(key));
        let names = unknown.iter().filter_map(|key| self.scope.to_standby(key));
        let mut names: Vec<Bytes> = names.collect();
        if !names.is_empty() {
            // As many again each time: the entry is decided anew after each.
            names.truncate(known.len().max(VALUES_AT_ONCE));
            return Ok(names);
        }
        Err(PipelineError::OutOfScope {
            index: entry.index,
            kind: entry.op.kind(),
            key: ShownKey(unknown.into_iter().next().cloned().unwrap_or_default()),
        })
    }

    /// True if an entry that waits clears an alarm of this member.
    fn thaws(&mut self, member: MemberId) -> bool {
        if self.thaw.0 != member {
            self.thaw = (member, RaftIndex(0));
        }
        let (_, next) = self.thaw;
        let searched = self
            .queue
            .partition_point(|waiting| waiting.entry.index < next);
        let thaw = self.queue.range(searched..).find(|waiting| {
            let entry = entry::decode(&waiting.entry);
            matches!(entry.map(|entry| entry.op), Ok(Op::Alarm(alarm))
                if alarm.member_id == member.0 && alarm.action == resolve::CLEAR_ALARM)
        });
        if let Some(reached) = thaw.or(self.queue.back()) {
            self.thaw.1 = reached.entry.index;
        }
        thaw.is_some()
    }
}

/// Of several switch-overs the one goes on that the standby names.
fn frozen_by(state: &PrimaryState, named: Option<MemberId>) -> Option<MemberId> {
    let named = named.filter(|member| state.alarms().is_frozen_by(*member));
    named.or_else(|| state.alarms().frozen_by())
}
