//! Tracks which etcd versions may have applied each entry, so that the resolver uses the right
//! apply rules during upgrades and downgrades. Pure.
//!
//! A member publishes its attributes in the log whenever it starts, and runs one version until its
//! next start. The log does not contain that version, so the source queries the member; the
//! response applies to the last start that was committed before the query. Entries rarely wait for
//! a response, because all candidate versions usually agree on the result.

use std::collections::{BTreeMap, BTreeSet};

use crate::etcd::ids::{MemberId, RaftIndex};
use crate::etcd::version::Version;
use crate::pipeline::entry::Entry;
use crate::pipeline::resolve::{
    LAST_KNOWN, PrimaryState, Resolution, Rules, UnknownVersion, known_releases,
};
use crate::pipeline::{CommittedEntry, Pipeline, PipelineError, Resolver, entry};

/// An inclusive range of etcd versions that members run or ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub lowest: Version,
    pub highest: Version,
}

impl Span {
    #[must_use]
    pub fn one(version: Version) -> Self {
        Self {
            lowest: version,
            highest: version,
        }
    }

    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            lowest: self.lowest.min(other.lowest),
            highest: self.highest.max(other.highest),
        }
    }
}

/// The result of querying one member for its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReleaseAnswer {
    pub member: MemberId,
    /// `None` if the member did not respond. Only the other members' versions are then considered.
    pub runs: Option<Version>,
    /// Entries up to this index were committed before the query.
    pub asked_at: RaftIndex,
}

/// The known etcd versions of the primary's members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The versions that the voters currently run.
    pub running: Span,
    /// The members' responses, in query order.
    pub answers: Vec<ReleaseAnswer>,
}

/// A member whose version must be queried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Started {
    /// The entry since which the member's version is unknown.
    pub at: RaftIndex,
    /// The member's previous version, or else that of the other members. A response that matches it
    /// needs no confirmation.
    pub before: Option<Span>,
    /// Whether the entry `at` records a start of the member.
    pub is_logged: bool,
}

/// The versions that may have applied one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Judges {
    span: Span,
    /// Any version may have applied the entry; a pending query will narrow that down.
    is_open: bool,
}

/// Where the resolver gets the primary's apply rules from.
#[derive(Clone, Debug)]
pub enum Judge {
    Rules(Rules),
    /// Derive the rules for each entry from the versions that the members ran at that point.
    Seen(Seen),
}

impl Judge {
    /// The rules of the lowest version.
    pub fn rules(&self) -> Result<Rules, UnknownVersion> {
        match self {
            Self::Rules(rules) => Ok(*rules),
            Self::Seen(seen) => Rules::of(seen.running.lowest),
        }
    }
}

impl Judges {
    /// The versions under which the entry must be evaluated, most likely first.
    fn versions(&self) -> Vec<Version> {
        let Span { lowest, highest } = self.span;
        let mut versions = vec![lowest, highest];
        if self.is_open {
            // Include older patch versions, as an operator may downgrade, and one that is newer
            // than any known version.
            versions.extend(known_releases());
            versions.push(BEYOND_KNOWN);
        } else {
            versions.extend(LAST_KNOWN.iter().filter(|known| {
                let is_between = (lowest.line()..highest.line()).contains(&known.line());
                is_between && known.line() != lowest.line()
            }));
        }
        if highest.is_beyond_known() {
            // An unknown patch version may contain backports from newer minor versions.
            versions.push(NEWEST);
        }
        versions
    }
}

/// Whether the version that applied an entry can be determined.
enum Ahead {
    Settled,
    Later,
    Never,
}

/// The limit for looking ahead in the log. Must be below the limit on data that is received but not
/// yet written to the standby.
pub(super) const AHEAD_BYTES_MAX: usize = 4 << 20;

const NEWEST: Version = LAST_KNOWN[LAST_KNOWN.len() - 1];
const BEYOND_KNOWN: Version = Version::new(NEWEST.major, NEWEST.minor, NEWEST.patch + 1);

/// The versions that a member may run after a restart, which may have been a downgrade.
const ANY: Span = Span {
    lowest: Version::new(LAST_KNOWN[0].major, LAST_KNOWN[0].minor, 0),
    highest: NEWEST,
};

impl Pipeline {
    /// Sets the apply rules for all following entries. `before` is the range of versions that may
    /// have applied the first of them, if known. `voters` are the primary's voters before that
    /// entry.
    pub fn set_judge(&mut self, judge: Judge, before: Option<Span>, voters: &[MemberId]) {
        let seen = match judge {
            Judge::Rules(rules) => return self.state.set_rules(rules),
            Judge::Seen(seen) => seen,
        };
        let index = self.state.position().index;
        let releases = self.resolver.releases.get_or_insert_with(|| {
            let span = before.unwrap_or(seen.running);
            Releases::new(span, voters, index)
        });
        releases.answers = seen.answers;
    }
}

impl Resolver {
    /// The versions that may have applied the next entry; `None` if the rules are fixed.
    #[must_use]
    pub fn releases(&self) -> Option<Span> {
        self.releases.as_ref().map(Releases::span)
    }

    /// The members whose version must be queried.
    #[must_use]
    pub fn unknown_members(&self) -> BTreeMap<MemberId, Started> {
        let releases = self.releases.as_ref();
        releases.map_or_else(BTreeMap::new, Releases::unknown)
    }

    /// Resolves the next entry, using the values that were read for it. Returns `None` if the entry
    /// must wait until its version or its outcome on the primary is known.
    pub(super) fn resolve(
        &mut self,
        state: &mut PrimaryState,
        entry: &Entry,
    ) -> Result<Option<Resolution>, PipelineError> {
        loop {
            let is_open = self.judge(state, entry.index)?;
            match state.resolve_with(entry, &self.values) {
                Err(error) if error.is_about_releases() => match self.look_ahead(is_open) {
                    Ahead::Settled => {}
                    Ahead::Later => return Ok(None),
                    Ahead::Never => return self.ask_primary(state, entry, error),
                },
                resolution => {
                    if let Some(releases) = &mut self.releases {
                        if let Some(member) = entry.op.started_member() {
                            releases.note_start(member, entry.index);
                        }
                        if let Some(version) = entry.op.cluster_version() {
                            releases.note_cluster_version(version);
                        }
                    }
                    return Ok(Some(resolution?));
                }
            }
        }
    }

    /// Configures `state` with all versions that may have applied the entry at `index`. Returns
    /// true if a pending query will narrow them down.
    fn judge(
        &mut self,
        state: &mut PrimaryState,
        index: RaftIndex,
    ) -> Result<bool, UnknownVersion> {
        let Some(releases) = &mut self.releases else {
            return Ok(false);
        };
        let judges = releases.of(index);
        if releases.in_force != Some(judges) {
            state.set_releases(&judges.versions())?;
            releases.in_force = Some(judges);
        }
        Ok(judges.is_open)
    }

    /// Scans the queued entries for another restart of the queried members. If there is none before
    /// the query, the responses also apply to the next entry.
    fn look_ahead(&mut self, is_open: bool) -> Ahead {
        let Some(releases) = &mut self.releases else {
            return Ahead::Never;
        };
        if is_open {
            return Ahead::Later;
        }
        let doubtful = releases.doubtful();
        let Some(last) = doubtful.values().max() else {
            return Ahead::Never;
        };
        let mut bytes = 0;
        for CommittedEntry { entry, .. } in self.queue.iter().skip(1) {
            bytes += entry.data.len();
            if entry.index > *last {
                break;
            }
            let started = entry::decode(entry).map(|entry| entry.op.started_member());
            let asked_at = started.ok().flatten().and_then(|id| doubtful.get(&id));
            let starts_again = asked_at.is_some_and(|asked_at| entry.index <= *asked_at);
            if starts_again || bytes > AHEAD_BYTES_MAX {
                return Ahead::Never;
            }
        }
        if self
            .queue
            .back()
            .is_none_or(|back| back.entry.index < *last)
        {
            return Ahead::Later;
        }
        releases.settle();
        Ahead::Settled
    }
}

#[derive(Clone, Debug)]
pub(super) struct Releases {
    /// The versions that applied the first entries. Used while no member's version is known.
    before: Span,
    voters: BTreeSet<MemberId>,
    members: BTreeMap<MemberId, Member>,
    /// In query order.
    answers: Vec<ReleaseAnswer>,
    /// The versions whose rules were last set on the state.
    in_force: Option<Judges>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Member {
    /// The versions that the member runs, or ran before its last start; `None` if it is ignored.
    runs: Option<Span>,
    /// The index of the member's last start, if its version since then is unknown.
    started: Option<RaftIndex>,
    /// Whether that start is recorded in the log.
    is_logged: bool,
}

impl Member {
    /// The first response to a query that was made after the member's last start.
    fn answer(&self, id: MemberId, answers: &[ReleaseAnswer]) -> Option<ReleaseAnswer> {
        let started = self.started?;
        let mut answers = answers.iter();
        let answer = answers.find(|answer| answer.member == id && started <= answer.asked_at);
        answer.copied()
    }

    fn settle(&mut self, answer: ReleaseAnswer) {
        self.runs = answer.runs.map(Span::one);
        self.started = None;
    }
}

fn either(one: Option<Span>, other: Option<Span>) -> Option<Span> {
    one.into_iter().chain(other).reduce(Span::and)
}

impl Releases {
    /// Tracks the versions for the entries after `index`.
    pub(super) fn new(before: Span, voters: &[MemberId], index: RaftIndex) -> Self {
        let member = Member {
            runs: Some(before),
            // In a mixed cluster, this member may run any of the versions.
            started: (before.lowest != before.highest).then_some(index),
            is_logged: false,
        };
        Self {
            before,
            voters: voters.iter().copied().collect(),
            members: voters.iter().map(|id| (*id, member)).collect(),
            answers: Vec::new(),
            in_force: None,
        }
    }

    pub(super) fn set_voters(&mut self, voters: &[u64]) {
        self.voters = voters.iter().copied().map(MemberId).collect();
    }

    /// Records that the entry at `index` announces a start of member `id`.
    fn note_start(&mut self, id: MemberId, index: RaftIndex) {
        let runs = self.members.get(&id).and_then(|member| {
            // If the last response was never confirmed, the member may have run either version.
            let answer = member.answer(id, &self.answers);
            either(
                member.runs,
                answer.and_then(|answer| answer.runs).map(Span::one),
            )
        });
        let member = Member {
            runs,
            started: Some(index),
            is_logged: true,
        };
        self.members.insert(id, member);
    }

    /// A log that is read from its beginning may predate an upgrade, so voters whose version is
    /// still unknown may have run this older minor version. A new cluster first announces 3.0,
    /// which is ignored.
    fn note_cluster_version(&mut self, version: Version) {
        if Rules::of(version).is_err() || version.line() >= self.before.lowest.line() {
            return;
        }
        for id in &self.voters {
            let member = self.members.entry(*id).or_default();
            member
                .runs
                .get_or_insert(self.before.and(Span::one(version)));
        }
    }

    fn counted(&self) -> impl Iterator<Item = (MemberId, &Member)> {
        let members = self.members.iter();
        members
            .filter(|(id, _)| self.voters.contains(id))
            .map(|(id, member)| (*id, member))
    }

    fn unknown(&self) -> BTreeMap<MemberId, Started> {
        let members = self.members.iter();
        let unknown = members.filter(|(id, member)| member.answer(**id, &self.answers).is_none());
        let started = unknown.filter_map(|(id, member)| {
            let started = Started {
                at: member.started?,
                before: member.runs.or(Some(self.before)),
                is_logged: member.is_logged,
            };
            Some((*id, started))
        });
        started.collect()
    }

    /// The voters that may have restarted again before they responded, each with the index at which
    /// it was queried.
    fn doubtful(&self) -> BTreeMap<MemberId, RaftIndex> {
        let answers = self
            .counted()
            .filter_map(|(id, member)| member.answer(id, &self.answers));
        answers
            .map(|answer| (answer.member, answer.asked_at))
            .collect()
    }

    /// Accepts all responses. Call it once no member is known to have restarted again before its
    /// query.
    fn settle(&mut self) {
        for (id, member) in &mut self.members {
            if let Some(answer) = member.answer(*id, &self.answers) {
                member.settle(answer);
            }
        }
    }

    /// The versions that an instance resuming from here must allow for.
    pub(super) fn span(&self) -> Span {
        // At the beginning of the log there is no sign of another version yet, so the version found
        // when joining is assumed for all members, as it is after a snapshot.
        let is_beginning = self.counted().all(|(_, member)| member.runs.is_none());
        let spans = self.counted().filter_map(|(id, member)| {
            let answer = member.answer(id, &self.answers);
            let now = match (member.started, answer) {
                (None, _) => None,
                (Some(_), Some(answer)) => answer.runs.map(Span::one),
                (Some(_), None) if is_beginning => Some(self.before),
                (Some(_), None) => Some(ANY),
            };
            either(member.runs, now)
        });
        spans.reduce(Span::and).unwrap_or(self.before)
    }

    /// The versions that may have applied the entry at `index`. Must be called in log order.
    fn of(&mut self, index: RaftIndex) -> Judges {
        let (mut span, mut is_open) = (None, false);
        for (id, member) in &mut self.members {
            let mut runs = member.runs;
            if let Some(answer) = member.answer(*id, &self.answers) {
                let now = answer.runs.map(Span::one);
                if answer.asked_at <= index || now == runs || now.is_none() {
                    member.settle(answer);
                    runs = now;
                } else {
                    runs = either(runs, now);
                }
            }
            if self.voters.contains(id) {
                is_open |= member.started.is_some() && member.answer(*id, &self.answers).is_none();
                span = either(span, runs);
            }
        }
        Judges {
            span: span.unwrap_or(self.before),
            is_open,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Version = Version::new(3, 4, 23);
    const NEW: Version = Version::new(3, 5, 33);
    const BOTH: Span = Span {
        lowest: OLD,
        highest: NEW,
    };
    const A: MemberId = MemberId(1);
    const B: MemberId = MemberId(2);

    fn one(version: Version) -> Option<Span> {
        Some(Span::one(version))
    }

    /// The version range of an entry; `None` while a query is pending.
    fn of(releases: &mut Releases, index: u64) -> Option<Span> {
        let judges = releases.of(RaftIndex(index));
        (!judges.is_open).then_some(judges.span)
    }

    /// For example 3.5.27, which allows some requests that the latest patch of every minor version
    /// rejects.
    #[test]
    fn restarted_member_may_run_any_patch_version() {
        let judges = Judges {
            span: Span::one(NEW),
            is_open: true,
        };
        let rules = |version: &Version| Rules::of(*version).unwrap();
        let judged_by: Vec<Rules> = judges.versions().iter().map(rules).collect();
        for version in ["3.4.23", "3.5.0", "3.5.27", "3.5.29", "3.6.8", "3.7.0"] {
            let version = Version::parse(version).unwrap();
            assert!(judged_by.contains(&rules(&version)), "{version}");
        }
    }

    fn answer(releases: &mut Releases, member: MemberId, runs: Version, asked_at: u64) {
        releases.answers.push(ReleaseAnswer {
            member,
            runs: Some(runs),
            asked_at: RaftIndex(asked_at),
        });
    }

    fn asked(releases: &Releases) -> Vec<(MemberId, u64)> {
        let unknown = releases.unknown().into_iter();
        unknown.map(|(id, started)| (id, started.at.0)).collect()
    }

    #[test]
    fn version_is_unknown_after_a_restart_until_the_member_responds() {
        let mut releases = Releases::new(Span::one(OLD), &[A, B], RaftIndex(10));
        assert_eq!(of(&mut releases, 11), one(OLD));
        assert_eq!(asked(&releases), []);
        releases.note_start(A, RaftIndex(15));
        assert_eq!(of(&mut releases, 16), None);
        assert_eq!(asked(&releases), [(A, 15)]);
        answer(&mut releases, A, NEW, 14);
        answer(&mut releases, B, OLD, 15);
        assert_eq!(of(&mut releases, 16), None, "asked before it started");
        answer(&mut releases, A, OLD, 15);
        assert_eq!(of(&mut releases, 16), one(OLD), "it runs what it ran");
        assert_eq!(
            (asked(&releases), releases.span()),
            (vec![], Span::one(OLD))
        );
    }

    /// All members run the newest version, and one is downgraded while the instance shuts down.
    #[test]
    fn next_instance_queries_members_after_an_unresolved_restart() {
        let (before, after) = (NEWEST, Version::new(3, 6, 14));
        let mut last = Releases::new(Span::one(before), &[A, B], RaftIndex(10));
        last.note_start(A, RaftIndex(12));
        let mut next = Releases::new(last.span(), &[A, B], RaftIndex(12));
        assert_eq!(of(&mut next, 13), None);
        assert_eq!(asked(&next), [(A, 12), (B, 12)]);
        answer(&mut next, A, after, 13);
        answer(&mut next, B, before, 13);
        let now = Span {
            lowest: after,
            highest: before,
        };
        assert_eq!((of(&mut next, 14), next.span()), (Some(now), now));
    }

    #[test]
    fn version_found_at_join_is_kept_at_the_start_of_the_log() {
        let mut releases = Releases::new(Span::one(NEW), &[], RaftIndex(0));
        releases.set_voters(&[A.0]);
        releases.note_start(A, RaftIndex(3));
        assert_eq!(releases.span(), Span::one(NEW));
        assert_eq!(releases.unknown()[&A].before, one(NEW));
    }

    #[test]
    fn log_from_before_an_upgrade_also_uses_the_older_version() {
        let mut releases = Releases::new(Span::one(NEW), &[], RaftIndex(0));
        releases.set_voters(&[A.0]);
        releases.note_start(A, RaftIndex(3));
        answer(&mut releases, A, NEW, 20);
        releases.note_cluster_version(Version::new(3, 0, 0));
        assert_eq!(of(&mut releases, 4), one(NEW));
        releases.note_cluster_version(OLD);
        assert_eq!(of(&mut releases, 5), Some(BOTH));
        releases.note_start(A, RaftIndex(10));
        assert_eq!(of(&mut releases, 20), one(NEW));
    }

    #[test]
    fn new_version_applies_from_the_restart_unless_another_follows() {
        let mut releases = Releases::new(Span::one(OLD), &[A], RaftIndex(10));
        releases.note_start(A, RaftIndex(12));
        answer(&mut releases, A, NEW, 20);
        assert_eq!(of(&mut releases, 13), Some(BOTH));
        assert_eq!(releases.doubtful(), BTreeMap::from([(A, RaftIndex(20))]));
        let mut again = releases.clone();
        assert_eq!(of(&mut releases, 20), one(NEW));
        assert_eq!(releases.doubtful(), BTreeMap::new());

        again.note_start(A, RaftIndex(14));
        assert_eq!(of(&mut again, 15), Some(BOTH));
        answer(&mut again, A, NEW, 21);
        assert_eq!(of(&mut again, 21), one(NEW));
    }

    /// While the stream lags, a member's response may reflect restarts that have not been read from
    /// the log yet.
    #[test]
    fn response_does_not_apply_to_entries_before_the_restart() {
        let mut releases = Releases::new(Span::one(OLD), &[A], RaftIndex(10));
        answer(&mut releases, A, NEW, 40);
        assert_eq!(of(&mut releases, 20), one(OLD));
        releases.note_start(A, RaftIndex(30));
        assert_eq!(of(&mut releases, 41), one(NEW));
    }

    #[test]
    fn versions_stay_mixed_until_the_last_member_is_upgraded() {
        let mut releases = Releases::new(BOTH, &[A, B], RaftIndex(10));
        assert_eq!(of(&mut releases, 11), None);
        assert_eq!(asked(&releases), [(A, 10), (B, 10)]);
        answer(&mut releases, A, OLD, 15);
        answer(&mut releases, B, NEW, 15);
        assert_eq!(of(&mut releases, 16), Some(BOTH));
        releases.note_start(A, RaftIndex(20));
        answer(&mut releases, A, NEW, 21);
        assert_eq!(of(&mut releases, 21), one(NEW));
    }

    #[test]
    fn unresponsive_members_and_learners_are_ignored() {
        let mut releases = Releases::new(BOTH, &[A, B], RaftIndex(10));
        answer(&mut releases, A, NEW, 15);
        releases.answers.push(ReleaseAnswer {
            member: B,
            runs: None,
            asked_at: RaftIndex(15),
        });
        assert_eq!(of(&mut releases, 16), one(NEW));
        releases.note_start(MemberId(3), RaftIndex(17));
        assert_eq!(of(&mut releases, 18), one(NEW), "a learner");
        assert_eq!(asked(&releases), [(MemberId(3), 17)]);
        answer(&mut releases, MemberId(3), OLD, 18);
        releases.set_voters(&[1, 3]);
        assert_eq!(of(&mut releases, 19), Some(BOTH));
    }
}
