//! Combines the data directories of one cluster, decides which entries are committed, and iterates
//! over them for a replay. Does no IO other than reading the logs. Pure.

use std::collections::BTreeSet;

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex};
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::pipeline::CommittedEntry;
use etcd_syncer_model::pipeline::entry::Committed;
use itertools::Itertools as _;

use super::choose_log::{Candidate, Election, VoterChange, decide};
use super::convert_entry::with_members;
use super::error::{ResumeError, USE_ANOTHER_MEMBER, failed, unfinished_installation};
use super::member_dir::{MemberDir, restored_at};
use super::snap_dir::MemberDatabase;
use crate::raft::learner::Membership;

/// Entries in one member's log whose commit only the missing members could confirm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Undetermined {
    pub member: MemberId,
    pub first: RaftIndex,
    pub last: RaftIndex,
}

type ReadEntry = Result<CommittedEntry, Fatal>;

/// Entries to read from one directory.
struct LogSpan<'a> {
    dir: &'a MemberDir,
    first: RaftIndex,
    last: RaftIndex,
}

#[derive(Debug)]
pub struct LocatedDatabase<'a> {
    pub dir: &'a MemberDir,
    pub database: &'a MemberDatabase,
}

/// The surviving data directories of a primary.
#[derive(Debug)]
pub struct Recovery {
    dirs: Vec<MemberDir>,
    /// Index of the directory with the authoritative log.
    source: usize,
    known: RaftIndex,
    bound: RaftIndex,
    is_elected: bool,
}

impl Recovery {
    /// Fails if the directories are unrelated or contradictory, or the voters are unknown.
    pub fn of(dirs: Vec<MemberDir>) -> Result<Self, Fatal> {
        check_identities(&dirs)?;
        // The most up-to-date log among those with the highest commit index.
        let best = dirs.iter().enumerate().max_by_key(|(_, dir)| (dir.commit(), dir.last()));
        let (reference, dir) = best.ok_or_else(no_directory)?;
        let known = dir.commit();
        let members = dir.membership_at(known)?.ok_or_else(|| {
            fatal![
                Cause::Failed,
                dir.name(),
                ": the cluster's membership as of entry {known} is unknown: the WAL does not go \
                 back far enough and no .snap file is readable",
                hint = "add the missing file, or {USE_ANOTHER_MEMBER}"
            ]
        })?;
        let candidates = dirs
            .iter()
            .map(|dir| candidate(dir, known, &members))
            .collect::<Result<Vec<_>, _>>()?;
        let Election { winner, bound } = decide(known, &voters(&members), &candidates);
        let source = winner.unwrap_or(reference);
        let recovery = Self { dirs, source, known, bound, is_elected: winner.is_some() };
        recovery.check_agreement()?;
        Ok(recovery)
    }

    fn source(&self) -> &MemberDir {
        &self.dirs[self.source]
    }

    /// The chosen log must agree with every directory at that directory's commit index.
    fn check_agreement(&self) -> Result<(), Fatal> {
        let source = self.source();
        for dir in &self.dirs {
            let index = dir.commit();
            let terms = source.wal().term_of(index).zip(dir.wal().term_of(index));
            if index > source.last().index || terms.is_some_and(|(chosen, other)| chosen != other) {
                let (first, second) = (source.name(), dir.name());
                return Err(fatal![
                    Cause::Failed,
                    "{first} and {second} disagree about committed entry {index}: one of them is \
                     damaged, or comes from another history of the cluster",
                    hint = "omit the directory that you do not trust"
                ]);
            }
        }
        Ok(())
    }

    pub fn cluster(&self) -> ClusterId {
        self.source().cluster()
    }

    pub fn dirs(&self) -> &[MemberDir] {
        &self.dirs
    }

    /// The last entry that some member knew to be committed.
    pub fn known(&self) -> RaftIndex {
        self.known
    }

    /// The last entry that is treated as committed.
    pub fn bound(&self) -> RaftIndex {
        self.bound
    }

    /// True if a majority of the voters is available, and the chosen log is the most up to date.
    /// Otherwise the bound rests on a member's commit index, and later entries are undetermined.
    pub fn is_elected(&self) -> bool {
        self.is_elected
    }

    /// Entries beyond the bound that may have been committed.
    pub fn undetermined(&self) -> Vec<Undetermined> {
        let dirs = self.dirs.iter().enumerate();
        // The uncommitted entries of the members that lose the election would be overwritten.
        let open = dirs.filter(|(at, _)| !self.is_elected || *at == self.source);
        open.map(|(_, dir)| Undetermined {
            member: dir.member(),
            first: self.bound.next(),
            last: dir.last().index,
        })
        .filter(|tail| tail.first <= tail.last)
        .collect()
    }

    /// Treats the undetermined entries of the best available log as committed.
    pub fn with_undetermined(mut self) -> Result<Self, Fatal> {
        if !self.is_elected {
            let dirs = self.dirs.iter().enumerate();
            let best = dirs.max_by_key(|(_, dir)| dir.last());
            self.source = best.map_or(self.source, |(at, _)| at);
        }
        self.bound = self.source().last().index;
        self.check_agreement()?;
        Ok(self)
    }

    /// Reads the undetermined entries of one member's log.
    pub fn tail(
        &self,
        tail: Undetermined,
    ) -> Result<impl Iterator<Item = Result<Committed, Fatal>>, Fatal> {
        let dir =
            self.dirs.iter().find(|dir| dir.member() == tail.member).ok_or_else(no_directory)?;
        dir.entries(tail.first, tail.last)
    }

    /// Returns the newest database whose index is at most `until`, with its directory.
    pub fn database(&self, until: RaftIndex) -> Option<LocatedDatabase<'_>> {
        // Index 0 means that the member has applied nothing.
        let usable = RaftIndex(1)..=until.min(self.bound);
        self.dirs
            .iter()
            .filter_map(|dir| Some(LocatedDatabase { dir, database: dir.database()? }))
            .filter(|found| usable.contains(&found.database.position.index))
            .max_by_key(|found| found.database.position.index)
    }

    /// Fails if a directory belongs to a member that was removed from the cluster.
    pub fn check_members(&self) -> Result<(), Fatal> {
        let source = self.source();
        let index = self.known;
        let known = source.membership_at(index)?;
        let latest = source.membership_at(self.bound)?;
        let (Some(known), Some(latest)) = (known, latest) else {
            return Ok(());
        };
        // A captured log contains only committed entries, so its member does not matter.
        for dir in self.dirs.iter().filter(|dir| !dir.wal().is_captured()) {
            let member = dir.member();
            let mut members = known.members().chain(latest.members());
            if members.all(|listed| listed.id != member) {
                let dir = dir.name();
                return Err(fatal![
                    Cause::Failed,
                    "{dir}: member {member} is not a member of the cluster as of entry {index}: it \
                     was removed, so its log may be missing later entries",
                    hint = USE_ANOTHER_MEMBER
                ]
                .with_id("data-dir-of-removed-member"));
            }
        }
        Ok(())
    }

    /// The member with the authoritative log.
    pub fn source_member(&self) -> MemberId {
        self.source().member()
    }

    /// The etcd version that applied an entry, if a captured log records it.
    pub fn version_at(&self, index: RaftIndex) -> Option<Version> {
        let last = |dir: &&MemberDir| dir.last().index;
        let captured = self.dirs.iter().filter(|dir| dir.wal().is_captured());
        let reaching = captured.clone().filter(|dir| last(dir) >= index);
        let log = reaching.min_by_key(last).or(captured.max_by_key(last))?;
        log.wal().etcd_version_at(index)
    }

    /// Returns the committed entries after a checkpoint, in order and without gaps. Does not check
    /// that the checkpoint belongs to the history of these logs.
    pub fn entries_after(
        &self,
        checkpoint: &Checkpoint,
    ) -> Result<impl Iterator<Item = ReadEntry> + use<'_>, ResumeError> {
        let dir = self.source();
        let index = checkpoint.index;
        if checkpoint.primary != self.cluster() {
            return Err(other_cluster(dir, checkpoint.primary).into());
        }
        match checkpoint.phase {
            Phase::Streaming => {}
            Phase::Installing { .. } => return Err(unfinished_installation().into()),
        }
        self.check_not_restored_after(index)?;
        if index > self.bound {
            return Err(ResumeError::NothingNew { checkpoint: index, bound: self.bound });
        }
        let spans = self.spans(index.next())?;
        // The files also have the members' URLs.
        let membership = self.membership_at(index)?;
        let membership =
            membership.unwrap_or_else(|| Membership::new([], &checkpoint.conf_state()));
        Ok(read(spans, membership))
    }

    /// Returns the committed entries after `from` and up to `to`, or none if the logs do not
    /// continue from `from`.
    pub(in crate::files) fn entries_between(
        &self,
        from: RaftIndex,
        to: RaftIndex,
    ) -> Result<impl Iterator<Item = ReadEntry> + use<'_>, Fatal> {
        let continued = self.check_not_restored_after(from);
        let mut spans = match continued.and_then(|()| self.spans(from.next())) {
            Err(ResumeError::NeedsDatabase(_)) => Vec::new(),
            spans => spans?,
        };
        for span in &mut spans {
            span.last = span.last.min(to);
        }
        Ok(read(spans, self.membership_at(from)?.unwrap_or_default()))
    }

    /// True if the logs contain every write since the cluster was created.
    pub(in crate::files) fn starts_empty(&self) -> Result<bool, Fatal> {
        let mut first = self.entries_between(RaftIndex(0), RaftIndex(1))?;
        Ok(first.next().is_some())
    }

    fn check_not_restored_after(&self, index: RaftIndex) -> Result<(), ResumeError> {
        for dir in &self.dirs {
            let restored = restored_at(dir.wal()).map_err(|error| dir.wal_error(error))?;
            if let Some(restored) = restored.filter(|restored| index < *restored) {
                let dir = dir.name();
                return Err(ResumeError::NeedsDatabase(message![
                    "{dir}: the member was restored from a snapshot, so its log does not contain \
                     the keys written before entry {restored}",
                    hint = "install its database first"
                ]));
            }
        }
        Ok(())
    }

    /// True if the entry that `dir` has at `index` counts as committed. Beyond its commit index,
    /// only the chosen log is free of overwritten entries.
    pub(in crate::files) fn is_committed_in(&self, dir: &MemberDir, index: RaftIndex) -> bool {
        index <= dir.commit() || (std::ptr::eq(dir, self.source()) && index <= self.bound)
    }

    /// Assigns index ranges to directories. Entries before the start of the chosen log come from
    /// any log in which they are committed.
    fn spans(&self, first: RaftIndex) -> Result<Vec<LogSpan<'_>>, ResumeError> {
        let mut spans = Vec::new();
        let mut next = first;
        let log_start = self.source().wal().first();
        while next < log_start && next <= self.bound {
            let holders = self.dirs.iter().filter(|dir| dir.wal().first() <= next);
            let farthest = holders.max_by_key(|dir| dir.commit());
            let Some(dir) = farthest.filter(|dir| dir.commit() >= next) else {
                let firsts = self.dirs.iter().map(|dir| dir.wal().first());
                let first = firsts.filter(|first| *first > next).min().unwrap_or(log_start);
                let why = message![
                    "entry {next} is in none of the data directories, whose logs start at {first}",
                    hint = "install a snapshot or a member's database first"
                ];
                return Err(ResumeError::NeedsDatabase(why.with_id("entry-not-in-logs")));
            };
            let last = dir.commit().min(RaftIndex(log_start.0 - 1));
            spans.push(LogSpan { dir, first: next, last });
            next = last.next();
        }
        if next <= self.bound {
            spans.push(LogSpan { dir: self.source(), first: next, last: self.bound });
        }
        Ok(spans)
    }

    /// The membership at a committed entry, if a directory reaches back that far.
    pub(in crate::files) fn membership_at(
        &self,
        index: RaftIndex,
    ) -> Result<Option<Membership>, Fatal> {
        for dir in &self.dirs {
            if self.is_committed_in(dir, index)
                && let Some(membership) = dir.membership_at(index)?
            {
                return Ok(Some(membership));
            }
        }
        Ok(None)
    }
}

/// Reads the spans in order. The iterator ends after the first error.
fn read(spans: Vec<LogSpan<'_>>, mut membership: Membership) -> impl Iterator<Item = ReadEntry> {
    spans
        .into_iter()
        .map(|span| span.dir.entries(span.first, span.last))
        .flatten_ok()
        .map(move |entry| with_members(&mut membership, entry??).map_err(failed))
        .take_while_inclusive(Result::is_ok)
}

fn check_identities(dirs: &[MemberDir]) -> Result<(), Fatal> {
    let first = dirs.first().ok_or_else(no_directory)?;
    for (at, dir) in (1..).zip(dirs) {
        if dir.cluster() != first.cluster() {
            return Err(other_cluster(dir, first.cluster()));
        }
        let others = dirs.get(at..).unwrap_or_default();
        // A member has several captured logs if `--capture` was changed.
        let is_second = |other: &&MemberDir| {
            other.member() == dir.member()
                && !(other.wal().is_captured() && dir.wal().is_captured())
        };
        if let Some(same) = others.iter().find(is_second) {
            let (first, second, member) = (dir.name(), same.name(), dir.member());
            return Err(fatal![
                Cause::Failed,
                "{first} and {second} both belong to member {member}",
                hint = "pass only the newer one"
            ]
            .with_id("same-member-twice"));
        }
    }
    Ok(())
}

fn no_directory() -> Fatal {
    fatal![
        Cause::Usage,
        "no data directory was specified",
        hint = "pass at least one data directory of the primary"
    ]
}

fn other_cluster(dir: &MemberDir, wanted: ClusterId) -> Fatal {
    let (dir, found) = (dir.name(), dir.cluster());
    fatal![
        Cause::ClusterMismatch,
        "{dir} belongs to cluster {found}, but cluster {wanted} is expected",
        hint = "omit this directory, or select its cluster's stream with --stream"
    ]
    .with_id("data-dir-of-another-cluster")
}

fn voters(members: &Membership) -> BTreeSet<MemberId> {
    let voters = members.members().filter(|member| !member.is_learner);
    voters.map(|member| member.id).collect()
}

/// Describes a directory for the election: its last entry, and how the voters change after `known`.
fn candidate(dir: &MemberDir, known: RaftIndex, members: &Membership) -> Result<Candidate, Fatal> {
    let last = dir.last();
    let mut changes = Vec::new();
    if last.index > known {
        let mut members = members.clone();
        let mut before = voters(&members);
        dir.conf_changes(known.next(), last.index, |index, change| {
            members.apply(index, change)?;
            let after = voters(&members);
            if after != before {
                changes.push(VoterChange { index, voters: after.clone() });
                before = after;
            }
            Ok(())
        })?;
    }
    Ok(Candidate { member: dir.member(), last, changes })
}
