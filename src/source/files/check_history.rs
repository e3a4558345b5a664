//! Applies the rule of `one_history` to every pair of inputs that a replay would join, before the
//! replay writes anything, and words the result. IO.
//!
//! A log has no keys, so the keys of a snapshot or the standby are compared with a state that is
//! known to belong to the log: a directory's own database, or the empty state before entry 1.

use std::path::Path;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::etcd::log_position::MemberIds;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::pipeline::resolve::{PrimaryState, ResolverSettings};
use etcd_syncer_model::snapshot::{self, Contents};
use itertools::Itertools as _;

use super::input::{ReplayFiles, SavedSnapshot, unreadable};
use super::observations::{self, StateInput};
use super::offline::{MemberDatabase, MemberDir, Recovery};
use super::one_history::{Agreement, Conflict, Observation, compare};

/// How many of their last common entries two logs are compared in. Some have no request id.
const COMMON_ENTRIES: u64 = 64;

pub(super) struct HistoryCheck<'a> {
    pub(super) files: &'a ReplayFiles,
    pub(super) checkpoint: &'a Checkpoint,
    /// The primary state at the checkpoint.
    pub(super) state: &'a PrimaryState,
    /// For evaluating entries. The digest key is that of `state`.
    pub(super) settings: ResolverSettings,
    /// The database that the replay installs first.
    pub(super) installed: Option<&'a Path>,
}

/// Two inputs, as a message names them.
struct Pair {
    names: String,
    /// Which inputs would work.
    remedy: Message,
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
enum CheckError {
    Conflict(#[from] Conflict),
    Unreadable(#[from] Fatal),
}

impl HistoryCheck<'_> {
    /// Fails if two inputs conflict. Returns a warning for each pair that is joined without proof.
    pub(super) fn run(&self) -> Result<Vec<Message>, Fatal> {
        let mut warnings = Vec::new();
        for (first, second) in self.files.dirs().iter().tuple_combinations() {
            let pair = Pair::of_directories(first, second);
            warnings.extend(pair.conclude(compare_directories(first, second))?);
        }
        let saved = self.files.saved.as_ref();
        let recovery = self.files.recovery.as_ref();
        if let (Some(saved), Some(recovery)) = (saved, recovery) {
            let pair = Pair::of_snapshot_and_log(saved, recovery);
            warnings.extend(pair.conclude(self.compare_with_log(saved.input(), recovery))?);
        }
        let Some(standby) = self.standby() else {
            return Ok(warnings);
        };
        // A database replaces the standby's keys, so the result needs no proof.
        if let Some(saved) = saved {
            let pair = Pair::of_standby_and(&saved.path.display().to_string());
            pair.conclude(self.compare_states(standby, saved.input()))?;
        }
        if let Some(recovery) = recovery {
            let pair = Pair::of_standby_and(&names(recovery));
            let warning = pair.conclude(self.compare_with_log(standby, recovery))?;
            let is_joined = self.installed.is_none() && self.checkpoint.index < recovery.bound();
            warnings.extend(warning.filter(|_| is_joined));
        }
        Ok(warnings)
    }

    /// `None` unless the standby has a position in the primary's log. After `resync`, it may be of
    /// any history. The plan checks a standby that a watch has written.
    fn standby(&self) -> Option<StateInput<'_>> {
        let Self { checkpoint, state, .. } = *self;
        let has_position = checkpoint.source.traits().has_raft_index
            && checkpoint.index > RaftIndex(0)
            && !checkpoint.is_by_content()
            && !checkpoint.is_rejoining();
        has_position.then_some(StateInput::Standby { checkpoint, state })
    }

    fn compare_with_log(
        &self,
        input: StateInput<'_>,
        recovery: &Recovery,
    ) -> Result<Agreement, CheckError> {
        let observed = input.observation();
        for dir in recovery.dirs() {
            let logged = observations::of_log(dir, observed.index)?;
            // An uncommitted entry may have been replaced, but not by one of the same term.
            let is_comparable =
                recovery.is_committed_in(dir, observed.index) || logged.term == observed.term;
            if is_comparable && compare(&observed, &logged)? == Agreement::Proven {
                return Ok(Agreement::Proven);
            }
        }
        let index = observed.index.min(recovery.bound());
        if let Some(membership) = recovery.membership_at(index)? {
            let members = MemberIds::from(&membership.conf_state());
            compare(&observed, &Observation { index, members, ..Observation::default() })?;
        }
        match recovery.database(RaftIndex(u64::MAX)) {
            Some(own) => {
                let MemberDatabase { path, file, .. } = own.database;
                let contents = &read(own.database)?;
                self.compare_states(input, StateInput::Database { path, file, contents })
            }
            None if recovery.starts_empty()? => self.compare_states(input, StateInput::Empty),
            None => Ok(Agreement::Unproven),
        }
    }

    fn compare_states(
        &self,
        input: StateInput<'_>,
        other: StateInput<'_>,
    ) -> Result<Agreement, CheckError> {
        compare(&input.observation(), &other.observation())?;
        if let StateInput::Standby { checkpoint, .. } = input {
            // An installation compares the keys itself, and a failover must not read them twice.
            let is_installed =
                matches!(other, StateInput::Database { path, .. } if Some(path) == self.installed);
            if is_installed || checkpoint.phase != Phase::Streaming {
                return Ok(Agreement::Unproven);
            }
        }
        tracing::info!("comparing the keys of the inputs, to check that they have one history");
        let rehearsal = self.files.rehearse([input, other], &self.settings)?;
        let [earlier, later] =
            [&rehearsal.earlier, &rehearsal.later].map(|side| Observation::of_state(side.state()));
        Ok(compare(&earlier, &later)?)
    }
}

fn compare_directories(first: &MemberDir, second: &MemberDir) -> Result<Agreement, CheckError> {
    let last = first.commit().min(second.commit());
    let start = RaftIndex(last.0.saturating_sub(COMMON_ENTRIES))
        .max(first.wal().first())
        .max(second.wal().first());
    let mut agreement = Agreement::Unproven;
    for (one, other) in first.entries(start, last)?.zip(second.entries(start, last)?) {
        let [one, other] = [one?, other?].map(|entry| observations::of_entry(&entry));
        agreement = agreement.max(compare(&one, &other)?);
    }
    if agreement == Agreement::Unproven
        && let (Some(one), Some(other)) = (first.database(), second.database())
    {
        let [one, other] =
            [read(one)?, read(other)?].map(|contents| observations::of_database(&contents));
        // Index 0 means that the database has no position yet.
        if one.index.min(other.index) > RaftIndex(0) {
            compare(&one, &other)?;
        }
    }
    Ok(agreement)
}

fn read(database: &MemberDatabase) -> Result<Contents, Fatal> {
    snapshot::read(&database.file).map_err(|error| unreadable(&database.path, &error))
}

fn names(recovery: &Recovery) -> String {
    recovery.dirs().iter().map(MemberDir::name).join(", ")
}

impl SavedSnapshot {
    fn input(&self) -> StateInput<'_> {
        let Self { path, file, contents } = self;
        StateInput::Database { path, file, contents }
    }
}

impl Pair {
    fn of_directories(first: &MemberDir, second: &MemberDir) -> Self {
        Self {
            names: format!("{} and {}", first.name(), second.name()),
            remedy: "pass only one of them".into(),
        }
    }

    fn of_snapshot_and_log(saved: &SavedSnapshot, recovery: &Recovery) -> Self {
        let log = names(recovery);
        let remedy = match recovery.database(RaftIndex(u64::MAX)) {
            Some(_) => {
                message!["omit --wal, or pass only {log} with --data-dir: it has its own database"]
            }
            None => "omit --wal, or pass the data directory of a member with its database".into(),
        };
        Self { names: format!("{} and {log}", saved.path.display()), remedy }
    }

    fn of_standby_and(files: &str) -> Self {
        Self {
            names: format!("the standby and {files}"),
            remedy: message![
                "continue without these files, or replay them into an empty cluster",
                hint = "to discard the standby's history instead, run ",
                Command::syncer("resync"),
                ", and replay files that include a database"
            ],
        }
    }

    /// Returns the warning for a pair that is unproven.
    fn conclude(&self, result: Result<Agreement, CheckError>) -> Result<Option<Message>, Fatal> {
        let names = &self.names;
        let conflict = match result {
            Ok(Agreement::Proven) => return Ok(None),
            Ok(Agreement::Unproven) => {
                let warning = message![
                    "the result is unproven: nothing shows whether {names} belong to one history",
                    hint = "if the primary was restored or rebuilt between them, the result lacks \
                            writes or mixes two histories"
                ];
                return Ok(Some(warning.with_id("history-unproven")));
            }
            Err(CheckError::Unreadable(fatal)) => return Err(fatal),
            Err(CheckError::Conflict(conflict)) => conflict,
        };
        let cause =
            if conflict == Conflict::Voters { Cause::ClusterMismatch } else { Cause::CannotResume };
        Err(fatal![
            cause,
            "{names} belong to different histories, as after a restore from a backup: {conflict}",
            hint = self.remedy
        ]
        .with_id("inputs-of-two-histories"))
    }
}
