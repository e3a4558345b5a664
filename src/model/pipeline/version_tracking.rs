//! Tracks which etcd versions may have applied each entry, so that the resolver uses the right
//! apply rules during upgrades and downgrades. Pure.
//!
//! A member publishes its attributes in the log whenever it starts, and runs one version until its
//! next start. The log does not contain that version, so the source queries the member; the
//! response applies to the last start that was committed before the query. Entries rarely wait for
//! a response, because all candidate versions usually agree on the result.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::version::{LAST_KNOWN, Version};

use crate::pipeline::entry::Entry;
use crate::pipeline::resolve::{PrimaryState, Rules, UnknownVersion, known_versions};
use crate::pipeline::{CommittedEntry, Pipeline, VersionRange, entry};

/// The result of querying one member for its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionResponse {
    pub member: MemberId,
    /// `None` if the member did not respond. Only the other members' versions are then considered.
    pub runs: Option<Version>,
    /// Entries up to this index were committed before the query.
    pub queried_at: RaftIndex,
}

/// The known etcd versions of the primary's members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberVersions {
    /// The versions that the voters currently run.
    pub running: VersionRange,
    /// The members' responses, in query order.
    pub responses: Vec<VersionResponse>,
}

/// A member whose version must be queried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingVersion {
    /// The entry since which the member's version is unknown.
    pub at: RaftIndex,
    /// The member's previous version, or else that of the other members. A response that matches it
    /// needs no confirmation.
    pub before: Option<VersionRange>,
    /// Whether the entry `at` records a start of the member.
    pub is_logged: bool,
}

/// The versions that may have applied one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CandidateVersions {
    span: VersionRange,
    /// Any version may have applied the entry; a pending query will narrow that down.
    is_query_pending: bool,
}

/// Where the resolver gets the primary's apply rules from.
#[derive(Clone, Debug)]
pub enum ApplyRules {
    Fixed(Rules),
    /// Derive the rules for each entry from the versions that the members ran at that point.
    ByMemberVersions(MemberVersions),
}

impl ApplyRules {
    /// The rules of the lowest version.
    pub fn rules(&self) -> Result<Rules, UnknownVersion> {
        match self {
            Self::Fixed(rules) => Ok(*rules),
            Self::ByMemberVersions(seen) => Rules::of(seen.running.lowest),
        }
    }
}

impl CandidateVersions {
    /// The versions under which the entry must be evaluated, most likely first.
    fn versions(&self) -> Vec<Version> {
        let VersionRange { lowest, highest } = self.span;
        let mut versions = vec![lowest, highest];
        if self.is_query_pending {
            // Include older patch versions, as an operator may downgrade, and one that is newer
            // than any known version.
            versions.extend(known_versions());
            versions.push(BEYOND_KNOWN);
        } else {
            versions.extend(LAST_KNOWN.iter().filter(|known| {
                let is_between =
                    (lowest.major_minor()..highest.major_minor()).contains(&known.major_minor());
                is_between && known.major_minor() != lowest.major_minor()
            }));
        }
        if highest.is_beyond_known() {
            // An unknown patch version may contain backports from newer minor versions.
            versions.push(NEWEST);
        }
        versions
    }
}

impl VersionRange {
    /// The versions under which an entry must be evaluated if the members ran any of this range.
    pub fn candidates(self) -> Vec<Version> {
        CandidateVersions { span: self, is_query_pending: false }.versions()
    }
}

/// Whether the version that applied an entry can be determined.
pub(super) enum LookAhead {
    Settled,
    Later,
    Never,
}

/// The limit for looking ahead in the log. Must be below the limit on data that is received but not
/// yet written to the standby.
pub(super) const LOOK_AHEAD_BYTES_MAX: usize = 4 << 20;

const NEWEST: Version = LAST_KNOWN[LAST_KNOWN.len() - 1];
const BEYOND_KNOWN: Version = Version::new(NEWEST.major, NEWEST.minor, NEWEST.patch + 1);

/// The versions that a member may run after a restart, which may have been a downgrade.
const ANY: VersionRange = VersionRange {
    lowest: Version::new(LAST_KNOWN[0].major, LAST_KNOWN[0].minor, 0),
    highest: NEWEST,
};

impl Pipeline {
    /// Sets the apply rules for all following entries. `before` is the range of versions that may
    /// have applied the first of them, if known. `voters` are the primary's voters before that
    /// entry.
    pub fn set_apply_rules(
        &mut self,
        rules: ApplyRules,
        before: Option<VersionRange>,
        voters: &[MemberId],
    ) {
        let seen = match rules {
            ApplyRules::Fixed(rules) => return self.state.set_rules(rules),
            ApplyRules::ByMemberVersions(seen) => seen,
        };
        let index = self.state.position().index;
        let tracker = self.resolver.versions.get_or_insert_with(|| {
            let span = before.unwrap_or(seen.running);
            VersionTracker::new(span, voters, index)
        });
        tracker.responses = seen.responses;
    }
}

#[derive(Clone, Debug)]
pub(super) struct VersionTracker {
    /// The versions that applied the first entries. Used while no member's version is known.
    before: VersionRange,
    voters: BTreeSet<MemberId>,
    members: BTreeMap<MemberId, Member>,
    /// In query order.
    responses: Vec<VersionResponse>,
    /// The versions whose rules were last set on the state.
    in_force: Option<CandidateVersions>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Member {
    /// The versions that the member runs, or ran before its last start; `None` if it is ignored.
    runs: Option<VersionRange>,
    /// The index of the member's last start, if its version since then is unknown.
    started: Option<RaftIndex>,
    /// Whether that start is recorded in the log.
    is_logged: bool,
}

impl Member {
    /// The first response to a query that was made after the member's last start.
    fn response(&self, id: MemberId, responses: &[VersionResponse]) -> Option<VersionResponse> {
        let started = self.started?;
        let response = responses
            .iter()
            .find(|response| response.member == id && started <= response.queried_at);
        response.copied()
    }

    fn settle(&mut self, response: VersionResponse) {
        self.runs = response.runs.map(VersionRange::exactly);
        self.started = None;
    }
}

fn union_of(first: Option<VersionRange>, other: Option<VersionRange>) -> Option<VersionRange> {
    first.into_iter().chain(other).reduce(VersionRange::union)
}

impl VersionTracker {
    /// Tracks the versions for the entries after `index`.
    pub(super) fn new(before: VersionRange, voters: &[MemberId], index: RaftIndex) -> Self {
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
            responses: Vec::new(),
            in_force: None,
        }
    }

    pub(super) fn set_voters(&mut self, voters: &[u64]) {
        self.voters = voters.iter().copied().map(MemberId).collect();
    }

    /// Configures `state` with all versions that may have applied the entry at `index`.
    pub(super) fn select(
        &mut self,
        state: &mut PrimaryState,
        index: RaftIndex,
    ) -> Result<(), UnknownVersion> {
        let candidates = self.candidates_at(index);
        if self.in_force != Some(candidates) {
            state.set_candidate_versions(&candidates.versions())?;
            self.in_force = Some(candidates);
        }
        Ok(())
    }

    /// Scans the queued entries for another restart of the queried members. If there is none before
    /// the query, the responses also apply to the next entry. Call after [`Self::select`].
    pub(super) fn look_ahead(&mut self, queue: &VecDeque<CommittedEntry>) -> LookAhead {
        if self.in_force.is_some_and(|selected| selected.is_query_pending) {
            return LookAhead::Later;
        }
        let unconfirmed = self.unconfirmed();
        let Some(last) = unconfirmed.values().max() else {
            return LookAhead::Never;
        };
        let mut bytes = 0;
        for CommittedEntry { entry, .. } in queue.iter().skip(1) {
            bytes += entry.data.len();
            if entry.index > *last {
                break;
            }
            let started = entry::decode(entry).map(|entry| entry.op.started_member());
            let queried_at = started.ok().flatten().and_then(|id| unconfirmed.get(&id));
            let starts_again = queried_at.is_some_and(|queried_at| entry.index <= *queried_at);
            if starts_again || bytes > LOOK_AHEAD_BYTES_MAX {
                return LookAhead::Never;
            }
        }
        if queue.back().is_none_or(|back| back.entry.index < *last) {
            return LookAhead::Later;
        }
        self.confirm_all();
        LookAhead::Settled
    }

    /// Records what a resolved entry shows about the members' versions.
    pub(super) fn note_entry(&mut self, entry: &Entry) {
        if let Some(member) = entry.op.started_member() {
            self.note_start(member, entry.index);
        }
        if let Some(version) = entry.op.cluster_version() {
            self.note_cluster_version(version);
        }
    }

    /// Records that the entry at `index` announces a start of member `id`.
    fn note_start(&mut self, id: MemberId, index: RaftIndex) {
        let runs = self.members.get(&id).and_then(|member| {
            // If the last response was never confirmed, the member may have run either version.
            let response = member.response(id, &self.responses);
            union_of(
                member.runs,
                response.and_then(|response| response.runs).map(VersionRange::exactly),
            )
        });
        let member = Member { runs, started: Some(index), is_logged: true };
        self.members.insert(id, member);
    }

    /// A log that is read from its beginning may predate an upgrade, so voters whose version is
    /// still unknown may have run this older minor version. A new cluster first announces 3.0,
    /// which is ignored.
    fn note_cluster_version(&mut self, version: Version) {
        if Rules::of(version).is_err() || version.major_minor() >= self.before.lowest.major_minor()
        {
            return;
        }
        for id in &self.voters {
            let member = self.members.entry(*id).or_default();
            member.runs.get_or_insert(self.before.union(VersionRange::exactly(version)));
        }
    }

    fn voting_members(&self) -> impl Iterator<Item = (MemberId, &Member)> {
        self.members
            .iter()
            .filter(|(id, _)| self.voters.contains(id))
            .map(|(id, member)| (*id, member))
    }

    pub(super) fn unknown(&self) -> BTreeMap<MemberId, PendingVersion> {
        let unknown = self
            .members
            .iter()
            .filter(|(id, member)| member.response(**id, &self.responses).is_none());
        let started = unknown.filter_map(|(id, member)| {
            let started = PendingVersion {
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
    fn unconfirmed(&self) -> BTreeMap<MemberId, RaftIndex> {
        let responses =
            self.voting_members().filter_map(|(id, member)| member.response(id, &self.responses));
        responses.map(|response| (response.member, response.queried_at)).collect()
    }

    /// Accepts all responses. Call it once no member is known to have restarted again before its
    /// query.
    fn confirm_all(&mut self) {
        for (id, member) in &mut self.members {
            if let Some(response) = member.response(*id, &self.responses) {
                member.settle(response);
            }
        }
    }

    /// The versions that an instance resuming from here must allow for.
    pub(super) fn span(&self) -> VersionRange {
        // At the beginning of the log there is no sign of another version yet, so the version found
        // when joining is assumed for all members, as it is after a snapshot.
        let is_beginning = self.voting_members().all(|(_, member)| member.runs.is_none());
        let spans = self.voting_members().filter_map(|(id, member)| {
            let response = member.response(id, &self.responses);
            let now = match (member.started, response) {
                (None, _) => None,
                (Some(_), Some(response)) => response.runs.map(VersionRange::exactly),
                (Some(_), None) if is_beginning => Some(self.before),
                (Some(_), None) => Some(ANY),
            };
            union_of(member.runs, now)
        });
        spans.reduce(VersionRange::union).unwrap_or(self.before)
    }

    /// The versions that may have applied the entry at `index`. Must be called in log order.
    fn candidates_at(&mut self, index: RaftIndex) -> CandidateVersions {
        let mut span = None;
        let mut is_query_pending = false;
        for (id, member) in &mut self.members {
            let mut runs = member.runs;
            if let Some(response) = member.response(*id, &self.responses) {
                let now = response.runs.map(VersionRange::exactly);
                if response.queried_at <= index || now == runs || now.is_none() {
                    member.settle(response);
                    runs = now;
                } else {
                    runs = union_of(runs, now);
                }
            }
            if self.voters.contains(id) {
                is_query_pending |=
                    member.started.is_some() && member.response(*id, &self.responses).is_none();
                span = union_of(span, runs);
            }
        }
        CandidateVersions { span: span.unwrap_or(self.before), is_query_pending }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Version = Version::new(3, 4, 23);
    const NEW: Version = Version::new(3, 5, 33);
    const BOTH: VersionRange = VersionRange { lowest: OLD, highest: NEW };
    const A: MemberId = MemberId(1);
    const B: MemberId = MemberId(2);

    fn exactly(version: Version) -> Option<VersionRange> {
        Some(VersionRange::exactly(version))
    }

    /// The version range of an entry; `None` while a query is pending.
    fn of(tracker: &mut VersionTracker, index: u64) -> Option<VersionRange> {
        let candidates = tracker.candidates_at(RaftIndex(index));
        (!candidates.is_query_pending).then_some(candidates.span)
    }

    /// For example 3.5.27, which allows some requests that the latest patch of every minor version
    /// rejects.
    #[test]
    fn restarted_member_may_run_any_patch_version() {
        let candidates =
            CandidateVersions { span: VersionRange::exactly(NEW), is_query_pending: true };
        let rules = |version: &Version| Rules::of(*version).unwrap();
        let candidate_rules: Vec<Rules> = candidates.versions().iter().map(rules).collect();
        for version in ["3.4.23", "3.5.0", "3.5.27", "3.5.29", "3.6.8", "3.7.0"] {
            let version = Version::parse(version).unwrap();
            assert!(candidate_rules.contains(&rules(&version)), "{version}");
        }
    }

    fn respond(tracker: &mut VersionTracker, member: MemberId, runs: Version, queried_at: u64) {
        tracker.responses.push(VersionResponse {
            member,
            runs: Some(runs),
            queried_at: RaftIndex(queried_at),
        });
    }

    fn pending(tracker: &VersionTracker) -> Vec<(MemberId, u64)> {
        tracker.unknown().into_iter().map(|(id, started)| (id, started.at.0)).collect()
    }

    #[test]
    fn version_is_unknown_after_a_restart_until_the_member_responds() {
        let mut tracker = VersionTracker::new(VersionRange::exactly(OLD), &[A, B], RaftIndex(10));
        assert_eq!(of(&mut tracker, 11), exactly(OLD));
        assert_eq!(pending(&tracker), []);
        tracker.note_start(A, RaftIndex(15));
        assert_eq!(of(&mut tracker, 16), None);
        assert_eq!(pending(&tracker), [(A, 15)]);
        respond(&mut tracker, A, NEW, 14);
        respond(&mut tracker, B, OLD, 15);
        assert_eq!(of(&mut tracker, 16), None, "asked before it started");
        respond(&mut tracker, A, OLD, 15);
        assert_eq!(of(&mut tracker, 16), exactly(OLD), "it runs what it ran");
        assert_eq!((pending(&tracker), tracker.span()), (vec![], VersionRange::exactly(OLD)));
    }

    /// All members run the newest version, and one is downgraded while the instance shuts down.
    #[test]
    fn next_instance_queries_members_after_an_unresolved_restart() {
        let before = NEWEST;
        let after = Version::new(3, 6, 14);
        let mut last = VersionTracker::new(VersionRange::exactly(before), &[A, B], RaftIndex(10));
        last.note_start(A, RaftIndex(12));
        let mut next = VersionTracker::new(last.span(), &[A, B], RaftIndex(12));
        assert_eq!(of(&mut next, 13), None);
        assert_eq!(pending(&next), [(A, 12), (B, 12)]);
        respond(&mut next, A, after, 13);
        respond(&mut next, B, before, 13);
        let now = VersionRange { lowest: after, highest: before };
        assert_eq!((of(&mut next, 14), next.span()), (Some(now), now));
    }

    #[test]
    fn version_found_at_join_is_kept_at_the_start_of_the_log() {
        let mut tracker = VersionTracker::new(VersionRange::exactly(NEW), &[], RaftIndex(0));
        tracker.set_voters(&[A.0]);
        tracker.note_start(A, RaftIndex(3));
        assert_eq!(tracker.span(), VersionRange::exactly(NEW));
        assert_eq!(tracker.unknown()[&A].before, exactly(NEW));
    }

    #[test]
    fn log_from_before_an_upgrade_also_uses_the_older_version() {
        let mut tracker = VersionTracker::new(VersionRange::exactly(NEW), &[], RaftIndex(0));
        tracker.set_voters(&[A.0]);
        tracker.note_start(A, RaftIndex(3));
        respond(&mut tracker, A, NEW, 20);
        tracker.note_cluster_version(Version::new(3, 0, 0));
        assert_eq!(of(&mut tracker, 4), exactly(NEW));
        tracker.note_cluster_version(OLD);
        assert_eq!(of(&mut tracker, 5), Some(BOTH));
        tracker.note_start(A, RaftIndex(10));
        assert_eq!(of(&mut tracker, 20), exactly(NEW));
    }

    #[test]
    fn new_version_applies_from_the_restart_unless_another_follows() {
        let mut tracker = VersionTracker::new(VersionRange::exactly(OLD), &[A], RaftIndex(10));
        tracker.note_start(A, RaftIndex(12));
        respond(&mut tracker, A, NEW, 20);
        assert_eq!(of(&mut tracker, 13), Some(BOTH));
        assert_eq!(tracker.unconfirmed(), BTreeMap::from([(A, RaftIndex(20))]));
        let mut again = tracker.clone();
        assert_eq!(of(&mut tracker, 20), exactly(NEW));
        assert_eq!(tracker.unconfirmed(), BTreeMap::new());

        again.note_start(A, RaftIndex(14));
        assert_eq!(of(&mut again, 15), Some(BOTH));
        respond(&mut again, A, NEW, 21);
        assert_eq!(of(&mut again, 21), exactly(NEW));
    }

    /// While the stream lags, a member's response may reflect restarts that have not been read from
    /// the log yet.
    #[test]
    fn response_does_not_apply_to_entries_before_the_restart() {
        let mut tracker = VersionTracker::new(VersionRange::exactly(OLD), &[A], RaftIndex(10));
        respond(&mut tracker, A, NEW, 40);
        assert_eq!(of(&mut tracker, 20), exactly(OLD));
        tracker.note_start(A, RaftIndex(30));
        assert_eq!(of(&mut tracker, 41), exactly(NEW));
    }

    #[test]
    fn versions_stay_mixed_until_the_last_member_is_upgraded() {
        let mut tracker = VersionTracker::new(BOTH, &[A, B], RaftIndex(10));
        assert_eq!(of(&mut tracker, 11), None);
        assert_eq!(pending(&tracker), [(A, 10), (B, 10)]);
        respond(&mut tracker, A, OLD, 15);
        respond(&mut tracker, B, NEW, 15);
        assert_eq!(of(&mut tracker, 16), Some(BOTH));
        tracker.note_start(A, RaftIndex(20));
        respond(&mut tracker, A, NEW, 21);
        assert_eq!(of(&mut tracker, 21), exactly(NEW));
    }

    #[test]
    fn unresponsive_members_and_learners_are_ignored() {
        let mut tracker = VersionTracker::new(BOTH, &[A, B], RaftIndex(10));
        respond(&mut tracker, A, NEW, 15);
        tracker.responses.push(VersionResponse {
            member: B,
            runs: None,
            queried_at: RaftIndex(15),
        });
        assert_eq!(of(&mut tracker, 16), exactly(NEW));
        tracker.note_start(MemberId(3), RaftIndex(17));
        assert_eq!(of(&mut tracker, 18), exactly(NEW), "a learner");
        assert_eq!(pending(&tracker), [(MemberId(3), 17)]);
        respond(&mut tracker, MemberId(3), OLD, 18);
        tracker.set_voters(&[1, 3]);
        assert_eq!(of(&mut tracker, 19), Some(BOTH));
    }
}
