//! Which releases of etcd may have applied an entry. Pure.
//!
//! A member says in the log that it has started, and runs one release from there to its next start.
//! Which one, it is asked: the answer is about the last start that was committed before the
//! question. Hardly any entry waits for it, as all releases that may have applied it mostly do the
//! same.

use std::collections::{BTreeMap, BTreeSet};

use crate::etcd::ids::{MemberId, RaftIndex};
use crate::etcd::version::Version;
use crate::pipeline::entry::Entry;
use crate::pipeline::resolve::{
    LAST_KNOWN, PrimaryState, Resolution, Rules, UnknownVersion, known_releases,
};
use crate::pipeline::{CommittedEntry, Pipeline, PipelineError, Resolver, entry};

/// The releases that members ran, or run: all from the lowest to the highest.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReleaseAnswer {
    pub member: MemberId,
    /// None if it does not answer: the others count then.
    pub runs: Option<Version>,
    /// Entries up to here were committed before the question.
    pub asked_at: RaftIndex,
}

/// The known releases of the primary's members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The releases that its voters run now.
    pub running: Span,
    /// Their answers, in the order of the questions.
    pub answers: Vec<ReleaseAnswer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Started {
    /// The entry since which that is not known.
    pub at: RaftIndex,
    /// Its previous release, or that of the others: an answer that names it needs no confirming.
    pub before: Option<Span>,
    /// Whether that entry says that it has started.
    pub is_logged: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Judges {
    span: Span,
    /// Any release may have applied it, and an answer that is under way will tell.
    is_open: bool,
}

/// How the primary applies entries.
#[derive(Clone, Debug)]
pub enum Judge {
    Rules(Rules),
    /// As the releases do that its members ran at each entry.
    Seen(Seen),
}

impl Judge {
    /// The rules of the lowest release.
    pub fn rules(&self) -> Result<Rules, UnknownVersion> {
        match self {
            Self::Rules(rules) => Ok(*rules),
            Self::Seen(seen) => Rules::of(seen.running.lowest),
        }
    }
}

impl Judges {
    /// The releases by which the entry is to be decided, the likeliest first.
    fn versions(&self) -> Vec<Version> {
        let Span { lowest, highest } = self.span;
        let mut versions = vec![lowest, highest];
        if self.is_open {
            // Older patch releases, too: an operator may go back to one. Or it is newer than any
            // known.
            versions.extend(known_releases());
            versions.push(BEYOND_KNOWN);
        } else {
            versions.extend(LAST_KNOWN.iter().filter(|known| {
                let is_between = (lowest.line()..highest.line()).contains(&known.line());
                is_between && known.line() != lowest.line()
            }));
        }
        if highest.is_beyond_known() {
            // Patch releases take over from newer releases.
            versions.push(NEWEST);
        }
        versions
    }
}

/// Whether it can be known which release applied an entry.
enum Ahead {
    Settled,
    Later,
    Never,
}

/// Less than the limit on data that is received but not yet in the standby.
pub(super) const AHEAD_BYTES_MAX: usize = 4 << 20;

const NEWEST: Version = LAST_KNOWN[LAST_KNOWN.len() - 1];
const BEYOND_KNOWN: Version = Version::new(NEWEST.major, NEWEST.minor, NEWEST.patch + 1);

/// The releases that a member may run after a start: an operator may have downgraded it.
const ANY: Span = Span {
    lowest: Version::new(LAST_KNOWN[0].major, LAST_KNOWN[0].minor, 0),
    highest: NEWEST,
};

impl Pipeline {
    /// From now on the primary applies entries so. `before`: the releases that may have applied the
    /// first of them, if that is known; `voters`: the primary's, before that entry.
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
    /// The releases that may apply the next entry; none if only the rules are known.
    #[must_use]
    pub fn releases(&self) -> Option<Span> {
        self.releases.as_ref().map(Releases::span)
    }

    /// The members that must be asked for their release.
    #[must_use]
    pub fn unknown_members(&self) -> BTreeMap<MemberId, Started> {
        let releases = self.releases.as_ref();
        releases.map_or_else(BTreeMap::new, Releases::unknown)
    }

    /// Resolves the next entry, with the values that were read for it; none if it will be known
    /// soon which release applied it.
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

    /// Lets the next entry be decided as all releases do that may have applied it. True if it will
    /// be known better.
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

    /// Searches the entries after the next one for evidence of the release that applied it.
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
    /// The releases that applied the first entries. Counts as long as no member is known.
    before: Span,
    voters: BTreeSet<MemberId>,
    members: BTreeMap<MemberId, Member>,
    /// In their order.
    answers: Vec<ReleaseAnswer>,
    /// Those whose rules the state was given last.
    in_force: Option<Judges>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Member {
    /// The releases that it runs, or ran before its last start; none if it does not count.
    runs: Option<Span>,
    /// Its last start, if its release since then is unknown.
    started: Option<RaftIndex>,
    /// Whether the log has that start.
    is_logged: bool,
}

impl Member {
    /// Its answer about its last start.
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
    /// Those of the entries after `index`.
    pub(super) fn new(before: Span, voters: &[MemberId], index: RaftIndex) -> Self {
        let member = Member {
            runs: Some(before),
            // With several the next entries may come from any.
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

    /// A member says in this entry that it has started.
    fn note_start(&mut self, id: MemberId, index: RaftIndex) {
        let runs = self.members.get(&id).and_then(|member| {
            // If its release was never confirmed, it may have been either.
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

    /// A log that is read from its beginning may start before an upgrade: voters of which nothing
    /// is known yet ran this older minor release. A new cluster first announces 3.0.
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

    /// Members that may have started once more before they answered, and when they were asked.
    fn doubtful(&self) -> BTreeMap<MemberId, RaftIndex> {
        let answers = self
            .counted()
            .filter_map(|(id, member)| member.answer(id, &self.answers));
        answers
            .map(|answer| (answer.member, answer.asked_at))
            .collect()
    }

    /// No member started once more before it was asked.
    fn settle(&mut self) {
        for (id, member) in &mut self.members {
            if let Some(answer) = member.answer(*id, &self.answers) {
                member.settle(answer);
            }
        }
    }

    /// The releases that the next process must reckon with.
    pub(super) fn span(&self) -> Span {
        // At the beginning of the log nothing tells of another release yet, so the release that was
        // found when we joined stands for all, as it does after a snapshot.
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

    /// The releases that may have applied the entry at `index`, which comes after all others so
    /// far.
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

    /// The span of an entry, none while it is open.
    fn of(releases: &mut Releases, index: u64) -> Option<Span> {
        let judges = releases.of(RaftIndex(index));
        (!judges.is_open).then_some(judges.span)
    }

    /// Such as 3.5.27, which allows some requests that the last patch of each minor release
    /// refuses.
    #[test]
    fn any_patch_release_may_have_started() {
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
    fn after_a_start_it_is_open_until_the_member_answers() {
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

    /// All run the newest release, and one goes back to an older one while the syncer ends.
    #[test]
    fn the_next_process_asks_who_started_and_did_not_answer() {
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
    fn a_process_that_ends_at_the_first_entries_leaves_the_release_that_it_found() {
        let mut releases = Releases::new(Span::one(NEW), &[], RaftIndex(0));
        releases.set_voters(&[A.0]);
        releases.note_start(A, RaftIndex(3));
        assert_eq!(releases.span(), Span::one(NEW));
        assert_eq!(releases.unknown()[&A].before, one(NEW));
    }

    #[test]
    fn a_log_from_before_an_upgrade_is_judged_by_the_older_release_too() {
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
    fn another_release_counts_from_the_start_on_unless_there_was_one_more() {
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

    /// While we lag, members answer already as they will be after entries that we have not seen.
    #[test]
    fn an_answer_does_not_tell_of_earlier_entries() {
        let mut releases = Releases::new(Span::one(OLD), &[A], RaftIndex(10));
        answer(&mut releases, A, NEW, 40);
        assert_eq!(of(&mut releases, 20), one(OLD));
        releases.note_start(A, RaftIndex(30));
        assert_eq!(of(&mut releases, 41), one(NEW));
    }

    #[test]
    fn a_mixture_stays_one_until_it_is_over() {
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
    fn who_does_not_answer_or_does_not_vote_does_not_count() {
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
