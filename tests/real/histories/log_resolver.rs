//! Runs the resolver over a whole log, from its first entry, and records the results for comparison
//! with real members.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use etcd_syncer_model::pipeline::entry::{self, Committed, Entry, Header};
use etcd_syncer_model::pipeline::resolve::{
    Change, DigestKey, EntryOutcome, Position, PrimaryState, Resolution, ResolveProblem, Resolved,
    ResolverSettings, Rules, Value, Values, Version,
};

use crate::histories::member_contents::{Kv, MemberContents};

/// Whose view of the entries is resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum View {
    /// The majority's view, in a cluster with this many voters.
    Voters(usize),
    /// The view of the member with this id, which proposed only some of the entries.
    Member(u64),
}

/// Statistics of the resolved entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    /// Counts by request kind and outcome, which is `effect` or the reason for having none.
    pub(crate) entries: BTreeMap<(&'static str, &'static str), u64>,
    /// Entries that members may apply differently, by cause.
    pub(crate) disagreements: BTreeMap<String, u64>,
    /// Entries that needed values.
    pub(crate) reads: u64,
    /// Entries that halted the resolver, by reason.
    pub(crate) halts: BTreeMap<String, u64>,
}

impl Tally {
    pub(crate) fn add(&mut self, other: &Self) {
        for (key, count) in &other.entries {
            *self.entries.entry(*key).or_default() += count;
        }
        for (key, count) in &other.disagreements {
            *self.disagreements.entry(key.clone()).or_default() += count;
        }
        for (key, count) in &other.halts {
            *self.halts.entry(key.clone()).or_default() += count;
        }
        self.reads += other.reads;
    }

    /// The numbers of entries with and without effect.
    pub(crate) fn sums(&self) -> (u64, u64) {
        let sum = |effect: bool| {
            let counted = self.entries.iter();
            counted
                .filter(|((_, outcome), _)| (*outcome == EFFECT) == effect)
                .map(|(_, count)| count)
                .sum()
        };
        (sum(true), sum(false))
    }
}

const EFFECT: &str = "effect";

/// The result of resolving one entry.
#[derive(Debug)]
pub(crate) enum FeedResult {
    Taken(Box<Resolved>),
    Halted(ResolveProblem),
}

/// A resolver, together with the values that a standby would contain and the complete history.
#[derive(Clone)]
pub(crate) struct LogResolver {
    state: PrimaryState,
    view: View,
    values: BTreeMap<Bytes, Bytes>,
    history: BTreeMap<i64, BTreeMap<Bytes, Option<Kv>>>,
    /// For each revision, the index of the entry that created it.
    pub(crate) entry_of_revision: BTreeMap<i64, u64>,
    /// For each index, the revision, compact revision and auth revision after that entry.
    pub(crate) marks: BTreeMap<u64, (i64, i64, u64)>,
    pub(crate) tally: Tally,
}

pub(crate) fn rules(full_version: &str) -> Result<Rules> {
    let version =
        Version::parse(full_version).with_context(|| format!("{full_version} is not a version"))?;
    Ok(Rules::of(version)?)
}

impl LogResolver {
    pub(crate) fn new(full_version: &str, view: View, lease_ttl_min: i64) -> Result<Self> {
        let settings = ResolverSettings {
            digest_key: DigestKey::new(&[1; 32]),
            lease_ttl_min,
            rules: rules(full_version)?,
            voters: match view {
                View::Voters(voters) => voters,
                View::Member(_) => 3,
            },
        };
        Ok(Self {
            state: PrimaryState::new(settings, Position::START),
            view,
            values: BTreeMap::new(),
            history: BTreeMap::new(),
            entry_of_revision: BTreeMap::new(),
            marks: BTreeMap::new(),
            tally: Tally::default(),
        })
    }

    pub(crate) fn state(&self) -> &PrimaryState {
        &self.state
    }

    /// The keys and values that a standby would contain.
    pub(crate) fn values(&self) -> &BTreeMap<Bytes, Bytes> {
        &self.values
    }

    /// Switches to the rules of another version.
    pub(crate) fn set_version(&mut self, full_version: &str) -> Result<()> {
        self.state.set_rules(rules(full_version)?);
        Ok(())
    }

    pub(crate) fn contents(&self) -> Result<MemberContents> {
        MemberContents::of_state(&self.state, &self.values, &self.history)
    }

    /// The contents of a standby whose checkpoint is at the current position. Its users are those
    /// at the end of `log`, because they do not wait for the next revision. Feeds all entries.
    pub(crate) fn expected_standby(&mut self, log: &[Committed]) -> Result<MemberContents> {
        let at_checkpoint = self.contents()?;
        let fed = usize::try_from(self.state.position().index.0)?;
        self.feed_all(&log[fed..])?;
        let last = self.contents()?;
        Ok(MemberContents {
            users: last.users,
            roles: last.roles,
            enabled: last.enabled,
            ..at_checkpoint
        })
    }

    /// A snapshot has the alarms, but does not show whether members up to 3.5 enforce them.
    pub(crate) fn forget_alarm_layers(&mut self) {
        for (member, kind) in Vec::from_iter(self.state.alarms().raised()) {
            self.state.restore_alarm(member, kind);
        }
    }

    /// True if the next entry has a different result under `full_version` than under the newest
    /// known version.
    pub(crate) fn is_doubtful(&self, full_version: &str, next: &Committed) -> Result<bool> {
        let own = Version::parse(full_version).context("no version")?;
        let newest = Version::new(3, 7, 0).last_known().context("no 3.7")?;
        let mut both = self.clone();
        both.state.set_candidate_versions(&[own, newest])?;
        Ok(matches!(both.feed(next)?, FeedResult::Halted(_)))
    }

    /// Feeds entries until one halts, and returns that entry's index.
    pub(crate) fn feed_all(&mut self, log: &[Committed]) -> Result<Option<u64>> {
        for committed in log {
            if let FeedResult::Halted(problem) = self.feed(committed)? {
                let count = self.tally.halts.entry(problem.to_string());
                *count.or_default() += 1;
                return Ok(Some(committed.index.0));
            }
        }
        Ok(None)
    }

    pub(crate) fn feed(&mut self, committed: &Committed) -> Result<FeedResult> {
        let entry = entry::decode(committed)?;
        if let View::Member(id) = self.view {
            self.state.set_voters(if is_by(&entry.header, id) { 1 } else { 3 });
        }
        let before = self.state.position();
        let mut values = Values::default();
        let mut asked = 0;
        let resolved = loop {
            match self.state.resolve_with(&entry, &values) {
                Ok(Resolution::Done(resolved)) => break resolved,
                Ok(Resolution::NeedsValues(keys)) => {
                    ensure!(keys.len() > asked, "{entry:?} asks for the same again");
                    asked = keys.len();
                    values = Values::default();
                    for key in keys {
                        let value = self.values.get(&key).cloned();
                        values.insert(key, value);
                    }
                }
                Err(error) => {
                    ensure!(self.state.position() == before, "{error} moved the state");
                    return Ok(FeedResult::Halted(error.problem));
                }
            }
        };
        self.count(&resolved, asked > 0);
        self.take(&entry, &resolved, before)?;
        Ok(FeedResult::Taken(Box::new(resolved)))
    }

    fn count(&mut self, resolved: &Resolved, read: bool) {
        let outcome = match resolved.outcome {
            EntryOutcome::Effect => EFFECT,
            EntryOutcome::None(reason) => reason,
        };
        let count = self.tally.entries.entry((resolved.kind, outcome));
        *count.or_default() += 1;
        if let Some(disagreement) = &resolved.disagreement {
            let cause = format!("{:?}", disagreement.cause);
            *self.tally.disagreements.entry(cause).or_default() += 1;
        }
        self.tally.reads += u64::from(read);
    }

    fn take(&mut self, entry: &Entry, resolved: &Resolved, before: Position) -> Result<()> {
        let revision = resolved.revision.0;
        let step = revision - before.revision.0;
        ensure!((0..=1).contains(&step), "{entry:?} made {step} revisions");
        let Change { puts, deletes, .. } = &resolved.change;
        ensure!(step == 1 || !resolved.change.has_keys(), "{entry:?} changed keys at no revision");
        let mut touched = BTreeMap::new();
        for range in deletes.iter() {
            let gone: Vec<Bytes> =
                self.values.keys().filter(|key| range.contains(key)).cloned().collect();
            ensure!(!gone.is_empty(), "{entry:?} deletes nothing");
            for key in gone {
                self.values.remove(&key);
                touched.insert(key, None);
            }
        }
        for (key, row) in puts {
            if let Some(Value::Given(value)) = &row.value {
                self.values.insert(key.clone(), value.clone());
            }
            let value = self.values.get(key);
            let value = value.with_context(|| format!("{entry:?} keeps a value it lacks"))?;
            let meta = self.state.key(key).context("a put key is not there")?;
            ensure!(row.meta.lease == meta.lease, "{entry:?}: two leases");
            let kv = Kv {
                created: meta.created.0,
                modified: meta.modified.0,
                version: meta.version,
                lease: meta.lease.0,
                value: value.clone(),
            };
            ensure!(touched.insert(key.clone(), Some(kv)).is_none(), "{entry:?}: twice");
        }
        if step == 1 {
            self.history.insert(revision, touched);
            self.entry_of_revision.insert(revision, entry.index.0);
        }
        let compact = resolved.compact_revision.0;
        let auth = self.state.auth().revision();
        self.marks.insert(entry.index.0, (revision, compact, auth));
        Ok(())
    }
}

/// Whether the member with this id proposed the entry.
fn is_by(header: &Header, member: u64) -> bool {
    header.id >> 48 == member & 0xffff
}
