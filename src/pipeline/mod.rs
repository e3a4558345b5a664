//! Decoding, resolving and planning as one object: committed entries in, batches out. Pure.
//!
//! An entry goes this way: [`entry::decode`] makes a typed operation of its bytes,
//! [`PrimaryState::resolve`] works out what that did to the primary, and the [`Planner`] collects
//! effects into batches. The state runs ahead of the standby by exactly what is queued here and
//! what the caller is writing. It knows every key of the primary; a batch changes those in scope,
//! under the names that they have on the standby.

mod aligned;
pub mod entry;
pub mod freeze;
mod leases;
pub mod plan;
pub mod question;
mod releases;
pub mod reserved;
pub mod resolve;
pub mod scope;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft::eraftpb::ConfState;

use crate::etcd::fingerprint::Fingerprint;
use crate::etcd::ids::{MemberId, RaftIndex, Revision};
use entry::{Committed, Entry, Op};
use plan::{Batch, History, Limits, Planner, TooLarge, Unit, on_standby};
use releases::{Judges, Releases};
use resolve::{
    Disagreement, Outcome, PrimaryState, Resolution, Resolved, ShownKey, UnknownVersion, Values,
};
use scope::Scope;

pub use aligned::Alignment;
pub use releases::{Answer, Judge, Seen, Span, Started};

/// A committed entry on its way to the standby.
#[derive(Clone, Debug)]
pub struct CommittedEntry {
    /// The entry.
    pub entry: Committed,
    /// Voters and learners after it, if it changed them.
    pub members: Option<ConfState>,
}

/// Why the stream cannot go on. Each names the entry.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Error {
    /// The entry is not understood.
    #[error("decode the log: {0}")]
    Decode(#[from] entry::Error),
    /// The entry's effect cannot be decided.
    #[error("resolve the log: {0}")]
    Resolve(#[from] resolve::Error),
    /// The entry does not fit into the standby.
    #[error("plan a batch: {0}")]
    Plan(#[from] TooLarge),
    /// A member of the primary runs a release whose rules are not known.
    #[error(transparent)]
    Version(#[from] UnknownVersion),
    /// The entry's effect depends on a value that the standby does not hold.
    #[error(
        "resolve entry {index} ({kind}): it compares by order the value of {key}, which is not in the \
         stream's scope, so its value is not known here; begin again with another --stream and a scope \
         that has the key in it, or install a snapshot taken after the entry"
    )]
    OutOfScope {
        /// The entry.
        index: RaftIndex,
        /// Name of its kind.
        kind: &'static str,
        /// The key, as the primary names it.
        key: ShownKey,
    },
    /// The entry is the first beyond what was asked for.
    #[error("entry {index} makes revision {revision}, beyond the last one that is wanted")]
    Beyond {
        /// The entry.
        index: RaftIndex,
        /// The revision after it.
        revision: Revision,
    },
}

/// When to leave out states that a key had between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryPolicy {
    /// Always write each state.
    Keep,
    /// Always write only the last one.
    Last,
    /// Each state while the lag is small, only the last one while catching up.
    Auto,
}

/// What the caller is to do next.
#[derive(Debug)]
pub enum Polled {
    /// Write this batch.
    Batch(Box<Batch>),
    /// Wait for entries, as what there is changes nothing that is worth a transaction, or a
    /// revision that the primary does not have. After this time, if there is one, call
    /// [`Pipeline::write_all`].
    Hold(Option<Duration>),
    /// Read these keys from the standby, which now holds everything before the entry that asks for
    /// them, and call [`Pipeline::provide`]. The names are those on the standby.
    Read(Vec<Bytes>),
    /// Wait for entries.
    Idle,
}

/// How many entries of one kind were seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Tally {
    /// Those that changed something.
    pub with_effect: u64,
    /// Those that changed nothing.
    pub without_effect: u64,
}

/// More entries than this waiting is catching up.
const CLOSE_BEHIND_ENTRIES: usize = 2_000;
/// Values that are read at once for an entry that needs them, as long as few are known.
const VALUES_AT_ONCE: usize = 256;

/// The way from the log to the standby, up to the door of the standby.
#[derive(Debug)]
pub struct Pipeline {
    queue: VecDeque<CommittedEntry>,
    state: PrimaryState,
    scope: Arc<Scope>,
    planner: Planner,
    policy: HistoryPolicy,
    /// Resolved, and not in a batch because the batch before it had to go first.
    held: Option<Unit>,
    /// What the next entry needs to be read, as the standby names it.
    wanted: Vec<Bytes>,
    /// What was read for it.
    values: Values,
    /// None if the rules are given, and not found out.
    releases: Option<(Releases, Option<Judges>)>,
    /// Why nothing comes after the last batch, if nothing does.
    refused: Option<Error>,
    /// The last revision that is wanted.
    until: Option<Revision>,
    alignment: Option<Alignment>,
    /// What the entries in the open batch took in the log.
    open_bytes: usize,
    /// Entries without a revision are not to wait.
    writes_all: bool,
    /// Who had frozen the primary at the end of the last batch.
    frozen: Option<MemberId>,
    /// The end of this freeze was looked for in all entries before this one.
    thaw: (MemberId, RaftIndex),
    /// Questions that nobody has taken.
    questions: Vec<MemberId>,
    tallies: BTreeMap<&'static str, Tally>,
    disagreements: Vec<(RaftIndex, Disagreement)>,
}

impl Pipeline {
    /// A pipeline that goes on from `state`, to a standby that holds what is in `scope`.
    #[must_use]
    pub fn new(
        state: PrimaryState,
        scope: Arc<Scope>,
        limits: Limits,
        policy: HistoryPolicy,
    ) -> Self {
        Self {
            queue: VecDeque::new(),
            frozen: state.alarms().frozen_by(),
            thaw: (MemberId(0), RaftIndex(0)),
            state,
            scope,
            planner: Planner::new(limits),
            policy,
            held: None,
            wanted: Vec::new(),
            values: Values::default(),
            releases: None,
            refused: None,
            until: None,
            alignment: None,
            open_bytes: 0,
            writes_all: false,
            questions: Vec::new(),
            tallies: BTreeMap::new(),
            disagreements: Vec::new(),
        }
    }

    /// Our copy of the primary's metadata, as of the last entry resolved.
    #[must_use]
    pub fn state(&self) -> &PrimaryState {
        &self.state
    }

    /// The same, when no more entries are to come.
    #[must_use]
    pub fn into_state(self) -> PrimaryState {
        self.state
    }

    /// Index of the last entry resolved, and the revision after it.
    #[must_use]
    pub fn resolved(&self) -> (RaftIndex, Revision) {
        let position = self.state.position();
        (position.index, position.revision)
    }

    /// Entries by kind.
    #[must_use]
    pub fn tallies(&self) -> &BTreeMap<&'static str, Tally> {
        &self.tallies
    }

    /// Takes the entries on which members of the primary may have disagreed, since the last call.
    pub fn take_disagreements(&mut self) -> Vec<(RaftIndex, Disagreement)> {
        std::mem::take(&mut self.disagreements)
    }

    /// Entries waiting to be resolved.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Which keys go to the standby, and under which names.
    #[must_use]
    pub fn scope(&self) -> &Scope {
        &self.scope
    }

    /// True once an entry was refused that the state has taken in: what the state says is then not
    /// what the standby is to hold.
    #[must_use]
    pub fn is_beyond(&self) -> bool {
        self.refused.is_some()
    }

    /// Refuses the first entry that makes a revision beyond this one. The state has taken that
    /// entry in then, and is of no more use.
    pub fn set_until(&mut self, revision: Option<Revision>) {
        self.until = revision;
    }

    /// How the standby keeps to the primary's revisions; None if it has others.
    pub fn align(&mut self, alignment: Option<Alignment>) {
        self.alignment = alignment;
    }

    /// Entries without a revision are not to wait any longer for the next one.
    pub fn write_all(&mut self) {
        self.writes_all = true;
    }

    /// Entries that are resolved, and in no batch that was yielded.
    #[must_use]
    pub fn open(&self) -> &[Unit] {
        self.planner.open()
    }

    /// True if the state has changes of keys that are in no batch that was yielded.
    #[must_use]
    pub fn is_ahead(&self) -> bool {
        let mut all = self.open().iter().chain(&self.held);
        all.any(|unit| !unit.changes.is_empty())
    }

    /// Takes the questions of a switch-over that an aligned standby is to answer.
    pub fn take_questions(&mut self) -> Vec<MemberId> {
        std::mem::take(&mut self.questions)
    }

    /// Takes committed entries in, in order.
    pub fn push(&mut self, entries: impl IntoIterator<Item = CommittedEntry>) {
        self.queue.extend(entries);
    }

    /// What to do next. If a batch changes users or roles, those of [`Pipeline::state`] are what it
    /// leads to, until the next call.
    ///
    /// To be called only while no batch is being written, as what it asks to be read must be what
    /// the standby holds after the last batch.
    ///
    /// # Errors
    /// [`Error`]: the stream must halt. What came before the entry at fault is in earlier batches.
    pub fn poll(&mut self) -> Result<Polled, Error> {
        match self.fill() {
            Ok(()) => {}
            // The entries before the one at fault still go to the standby; the next call fails
            // again.
            Err(_) if !self.planner.open().is_empty() => self.writes_all = true,
            Err(error) => return Err(error),
        }
        let open = self.planner.open();
        // What changes no key need not be there before a key is read.
        if !self.wanted.is_empty() && open.iter().all(|unit| unit.changes.is_empty()) {
            return Ok(Polled::Read(self.wanted.clone()));
        }
        if self.wanted.is_empty()
            && let Some(time) = self.holds()
        {
            return Ok(Polled::Hold(time));
        }
        let batch = self.take_batch();
        Ok(batch.map_or(Polled::Idle, |batch| Polled::Batch(Box::new(batch))))
    }

    fn take_batch(&mut self) -> Option<Batch> {
        self.writes_all = false;
        self.open_bytes = 0;
        let mut batch = self.planner.take()?;
        self.frozen = batch.units().last().and_then(|last| last.frozen);
        batch.releases = self.releases();
        Some(batch)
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

    /// The names of some keys whose values are not known yet and the standby has. They may be
    /// enough without the others: one compare that does not hold decides for all.
    fn names(&self, entry: &Entry, wanted: &[Bytes]) -> Result<Vec<Bytes>, Error> {
        let keys = wanted.iter();
        let (known, unknown): (Vec<_>, Vec<_>) = keys.partition(|key| self.values.knows(key));
        let (mut names, mut others) = (Vec::new(), Vec::new());
        for key in unknown {
            match self.scope.to_standby(key) {
                Some(name) => names.push(name),
                None => others.push(key.clone()),
            }
        }
        if !names.is_empty() {
            // As many again each time: the entry is decided anew after each.
            names.truncate(known.len().max(VALUES_AT_ONCE));
            return Ok(names);
        }
        Err(Error::OutOfScope {
            index: entry.index,
            kind: entry.op.kind(),
            key: ShownKey(others.into_iter().next().unwrap_or_default()),
        })
    }

    /// Resolves entries into the open batch until it is full, an entry needs values or none is
    /// left.
    fn fill(&mut self) -> Result<(), Error> {
        let is_behind = self.queue.len() > CLOSE_BEHIND_ENTRIES;
        let history = match self.policy {
            HistoryPolicy::Keep => History::Keep,
            HistoryPolicy::Last => History::Last,
            HistoryPolicy::Auto if is_behind => History::Last,
            HistoryPolicy::Auto => History::Keep,
        };
        let end = self.alignment.map(|alignment| match alignment {
            Alignment::Next(next) => next,
            Alignment::Owing | Alignment::OwingMany => Revision(i64::MAX),
        });
        let merges_leased = is_behind || self.alignment == Some(Alignment::OwingMany);
        self.planner.align(end, merges_leased);
        loop {
            if let Some(unit) = self.held.take() {
                // No client gets to see the states between in merged revisions.
                let merges = self.policy == HistoryPolicy::Auto && self.must_merge();
                let history = if merges { History::Last } else { history };
                let pushed = self.planner.push(unit, history);
                self.held = pushed.map_err(|error| self.refused.insert(error.into()).clone())?;
                if self.held.is_some() {
                    return Ok(());
                }
            }
            if let Some(error) = &self.refused {
                return Err(error.clone());
            }
            if !self.wanted.is_empty() {
                return Ok(());
            }
            let Some(committed) = self.queue.front() else {
                return Ok(());
            };
            let entry = entry::decode(&committed.entry)?;
            if self.waits_for_thaw(&entry) {
                return Ok(());
            }
            let Some(resolution) = self.resolve(&entry)? else {
                return Ok(());
            };
            match resolution {
                Resolution::Done(resolved) => {
                    self.values = Values::default();
                    let question = question::of(&entry.op);
                    self.questions
                        .extend(question.filter(|_| self.alignment.is_some()));
                    if let Some(committed) = self.queue.pop_front() {
                        self.hold(resolved, committed)?;
                    }
                }
                // Without them the entry stays where it is, and so does what comes after it.
                Resolution::NeedsValues(wanted) => self.wanted = self.names(&entry, &wanted)?,
            }
        }
    }

    /// Who froze the primary. If others do so too, it stays the one that the standby names: that
    /// switch-over goes on.
    fn frozen_by(&self) -> Option<MemberId> {
        let alarms = self.state.alarms();
        let named = self.frozen.filter(|member| alarms.is_frozen_by(*member));
        named.or_else(|| alarms.frozen_by())
    }

    /// True if the primary is frozen, and anybody may have asked for this change of its users: it
    /// counts only if clients stay there.
    fn waits_for_thaw(&mut self, entry: &Entry) -> bool {
        let frozen = self.frozen_by();
        frozen.is_some_and(|member| self.state.is_unchecked(entry) && !self.thaws(member))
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

    fn hold(&mut self, resolved: Resolved, committed: CommittedEntry) -> Result<(), Error> {
        let (index, revision) = (resolved.index, resolved.revision);
        if self.until.is_some_and(|until| until < revision) {
            let beyond = Error::Beyond { index, revision };
            return Err(self.refused.insert(beyond).clone());
        }
        let tally = self.tallies.entry(resolved.kind).or_default();
        match resolved.outcome {
            Outcome::Effect => tally.with_effect += 1,
            Outcome::None(_) => tally.without_effect += 1,
        }
        if let Some(members) = &committed.members {
            self.state.set_voters(members.voters.len());
            if let Some((releases, _)) = &mut self.releases {
                releases.set_voters(&members.voters);
            }
        }
        self.open_bytes += committed.entry.data.len();
        if let Some(disagreement) = &resolved.disagreement {
            self.disagreements
                .push((resolved.index, disagreement.clone()));
        }
        assert!(self.held.is_none(), "two entries held at once");
        self.held = Some(Unit {
            index: resolved.index,
            term: committed.entry.term,
            fingerprint: Fingerprint::of(&committed.entry.data),
            revision: resolved.revision,
            compact_revision: resolved.compact_revision,
            members: committed.members,
            changes: on_standby(resolved.changes, &self.scope),
            auth: resolved.auth,
            frozen: self.frozen_by(),
            delta: resolved.delta,
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests;
