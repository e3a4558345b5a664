//! Recovers the writes that only the archive has, because it kept recording while the standby was
//! away: first the log's entries, then the revisions of a watch, then any later state that those do
//! not lead to, and then the users.
//!
//! What is not recovered is reported, and stays restorable. It is also a shortfall, which the
//! operator must accept, unless it belongs to another history or its key is missing.

mod report;
mod users;

use etcd_syncer_archive::read::{IntactState, LastState, LaterWrites, Reached, Remainder};
use etcd_syncer_archive::{ArchivedUsers, KEY_MISSING, Timeline};
use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, Phase};
use etcd_syncer_model::pipeline::history::History;

use super::compare_history::compare_history;
use super::open_archive::{
    OpenArchive, Purpose, await_upload, open, spool_warning, successor_warning, unchecked_warning,
};
use super::recover_state::{self, Candidate, accepts_state, candidates, index_in};
use super::write_archived::{OTHER_HISTORY, write_entries, write_revisions};
use crate::context::clusters::Clusters;
use crate::report::promotion::ArchiveEnd;
use crate::report::step_timings::StepLog;

const GAP: &str = "the archive has a gap before them";

/// What a failover has recovered of the primary's last writes.
#[derive(Debug, Default)]
pub(crate) struct Recovered {
    pub(crate) entries: u64,
    /// The primary is known to have reached this revision.
    pub(crate) revision: Revision,
    /// How many entries or revisions of the standby's history were not recovered.
    pub(crate) missing: u64,
    /// Set if the archive or the spool has writes that the standby should have received.
    pub(crate) shortfall: Option<Message>,
}

struct Recovery<'a> {
    clusters: &'a Clusters,
    archive: LaterWrites,
    checkpoint: Checkpoint,
    result: Recovered,
    missing: Option<Missing>,
    /// The revision that the standby should reach.
    expected: Revision,
    /// True if a log continues after the standby's present position, to an unknown revision.
    lacks_entries: bool,
    /// The last intact states of the timelines that cannot be read to their end.
    intact: Vec<Reached>,
    /// A restored cluster has the primary's keys, so they are no evidence of its history.
    was_restored: bool,
    /// What has stopped the recovery at the standby's present position. Later attempts fail too,
    /// but only as a consequence.
    obstacle: Option<Message>,
    /// The preflight checks have warned of a missing key, which does not stop a failover.
    lacks_key: bool,
    /// The preflight checks have warned that the archive's last state may be wrong.
    has_shown_doubt: bool,
    /// Why the last state that was installed may be wrong.
    doubt: Option<String>,
    /// The watches that reach the revision at which the log has ended.
    watches: Vec<Remainder>,
    /// The users of the last state that was installed.
    installed_users: Option<ArchivedUsers>,
    /// The standby has every change of users from before this time.
    users_as_of: Timestamp,
    /// The revision up to which the standby was compacted to make room.
    compacted: Option<i64>,
}

/// Writes of a timeline that the standby still lacks.
#[derive(Clone, Copy)]
struct Missing {
    timeline: Timeline,
    /// The timeline from which the most can be restored, if one is known.
    restorable: Option<Timeline>,
    count: u64,
    is_same_history: bool,
}

/// What is known of a candidate, even if its installation fails.
struct Attempt {
    history: History,
    /// The standby's position in the candidate's timeline.
    index: RaftIndex,
    /// The candidate reaches at least this revision.
    revision: Revision,
}

/// `forecast` is what the preflight checks have found, which counts if the store has failed since.
pub(crate) async fn recover_from_archive(
    clusters: &Clusters,
    forecast: Option<ArchiveEnd>,
    steps: &mut StepLog<'_>,
) -> Result<Recovered, Fatal> {
    if clusters.recovery.archive.is_none() {
        return Ok(Recovered::default());
    }
    // The spool comes first, so that an upload during the recovery does not go unnoticed.
    let spooled = await_upload(clusters, &read_checkpoint(clusters).await?).await;
    let spooled = spooled.unwrap_or_else(|warning| {
        steps.warning("spool-not-checked", warning);
        Vec::new()
    });
    let before = read_checkpoint(clusters).await?;
    let mut result = Recovered::default();
    let checked = match open(clusters, &before, Purpose::Recovery).await {
        Ok(Some(opened)) => {
            if let Some(successor) = opened.successor {
                steps.warning("primary-was-restored", successor_warning(clusters, successor));
            }
            if opened.is_abandoned() {
                return Ok(result);
            }
            let mut recovery = Box::new(Recovery::new(clusters, opened, &before, forecast));
            let checked = recovery.run().await;
            recovery.report(steps);
            let users = recovery.recover_users().await;
            recovery.report_users(users, steps);
            recovery.report_missing(steps);
            result = recovery.result;
            checked
        }
        other => other.map(drop),
    };
    let reached = read_checkpoint(clusters).await?;
    if let Err(error) = checked {
        steps.warning("archive-not-checked", unchecked_warning(clusters, &before, &error));
        if forecast.is_some_and(|end| end.last > index_in(end.timeline, &reached)) {
            result.shortfall = Some(shortfall(&reached, &error.message.cause().into()));
        }
    }
    // A standby that cannot be promoted at all has a more important error.
    result.shortfall =
        spool_warning(&spooled, &reached).or(result.shortfall).filter(|_| reached.is_promotable());
    Ok(result)
}

fn shortfall(reached: &Checkpoint, obstacle: &Message) -> Message {
    let revision = reached.revision;
    message![
        "the archive's writes after revision {revision} were not recovered: ",
        obstacle,
        hint = "if you can remove the cause, run this command again"
    ]
}

/// Keeps only the hints that name a limit of the standby. The others are meant for replication.
fn obstacle_of(error: &Fatal) -> Message {
    let limits = error.message.hints().filter(|hint| hint.contains("--max-"));
    limits.fold(error.message.cause().into(), Message::with_hint)
}

async fn read_checkpoint(clusters: &Clusters) -> Result<Checkpoint, Fatal> {
    let mut standby = clusters.standby().await?;
    clusters.checkpoint(&mut standby).await
}

impl<'a> Recovery<'a> {
    fn new(
        clusters: &'a Clusters,
        opened: OpenArchive,
        checkpoint: &Checkpoint,
        forecast: Option<ArchiveEnd>,
    ) -> Self {
        Self {
            clusters,
            archive: opened.writes,
            users_as_of: Timestamp(checkpoint.time.saturating_mul(1000)),
            checkpoint: checkpoint.clone(),
            result: Recovered::default(),
            missing: None,
            expected: checkpoint.revision,
            lacks_entries: false,
            intact: Vec::new(),
            was_restored: opened.successor.is_some(),
            obstacle: None,
            lacks_key: false,
            has_shown_doubt: forecast.is_some_and(|end| end.has_shown_doubt),
            doubt: None,
            watches: Vec::new(),
            installed_users: None,
            compacted: None,
        }
    }

    async fn run(&mut self) -> Result<(), Fatal> {
        self.missing = self.replay_log().await?;
        self.lacks_entries = self.missing.is_some();
        self.replay_watches().await?;
        for candidate in candidates(&self.archive, &self.checkpoint).await? {
            let before = self.checkpoint.revision;
            let rest = self.install_later_state(&candidate).await?;
            if self.checkpoint.revision == before {
                self.missing = self.missing.or(rest);
            } else {
                self.missing = rest;
                self.watches.clear();
                self.replay_watches().await?;
            }
        }
        Ok(())
    }

    async fn replay_log(&mut self) -> Result<Option<Missing>, Fatal> {
        let before = self.checkpoint.index;
        // While a snapshot's revisions are replayed, the keys advance and the index does not.
        if !self.checkpoint.source.traits().has_raft_index
            || self.checkpoint.phase != Phase::Streaming
        {
            return Ok(None);
        }
        let Some(log) = self.archive.log_after(before).await? else {
            return Ok(None);
        };
        if self.may_write(&log) {
            let written =
                write_entries(self.clusters, &self.archive, &log, &mut self.compacted).await;
            self.record_attempt(written).await?;
        }
        self.result.entries += before.distance_to(self.checkpoint.index);
        Ok((self.checkpoint.index < log.last).then(|| Missing {
            timeline: log.timeline,
            restorable: Some(log.timeline),
            count: self.checkpoint.index.distance_to(log.last),
            is_same_history: true,
        }))
    }

    /// Returns what the standby still lacks of a log. `replay_watches` counts the rest of a watch.
    async fn install_later_state(
        &mut self,
        candidate: &Candidate,
    ) -> Result<Option<Missing>, Fatal> {
        let before = self.checkpoint.revision;
        let Remainder { timeline, last, .. } = candidate.remainder;
        let may_install = !self.clusters.recovery.accepts_loss && accepts_state(&self.checkpoint);
        let may_compare = may_install && candidate.state.is_some() && !self.was_restored;
        let mut attempt = Attempt {
            history: if candidate.is_related { History::Same } else { History::Unknown },
            index: index_in(timeline, &self.checkpoint),
            revision: candidate.certain_revision(),
        };
        match candidate.state {
            Some(state) if state.revision_bound <= before => return Ok(None),
            Some(state) if may_install && candidate.is_related || may_compare => {
                let installed = self.install(state, last, &mut attempt).await;
                // The later failure is the better explanation, unless the first has a remedy.
                self.obstacle.take_if(|first| installed.is_err() && first.hints().next().is_none());
                self.record_attempt(installed).await?;
                self.result.entries += self.checkpoint.revision.0.abs_diff(before.0);
            }
            Some(_) | None => {
                let why = if candidate.state.is_some() { OTHER_HISTORY } else { GAP };
                let why = self.why_not_writable().unwrap_or(why);
                self.obstacle.get_or_insert_with(|| why.into());
            }
        }
        let lacks_entries = !timeline.is_watch() && attempt.index < last;
        let is_same_history = attempt.history == History::Same;
        if is_same_history {
            self.result.revision = self.result.revision.max(attempt.revision);
        }
        if is_same_history || may_compare && attempt.history == History::Unknown {
            self.expected = self.expected.max(attempt.revision);
            // Without a base, only the standby's own log is of use, which `replay_log` has tried.
            self.lacks_entries |= lacks_entries && candidate.state.is_some();
        }
        Ok(lacks_entries.then(|| Missing {
            timeline,
            restorable: candidate.state.and(Some(timeline)),
            count: attempt.index.distance_to(last),
            is_same_history,
        }))
    }

    /// `last` is the end of the state's timeline.
    async fn install(
        &mut self,
        state: LastState,
        last: RaftIndex,
        attempt: &mut Attempt,
    ) -> Result<(), Fatal> {
        let archived = self.archive.restore(state).await?;
        let is_later = archived.reached.revision > self.checkpoint.revision;
        attempt.revision = attempt.revision.max(archived.reached.revision);
        // A damaged state could pass for another history, so its standing is checked first.
        let doubt = if is_later { self.check_standing(state)? } else { None };
        if is_later && attempt.history == History::Unknown {
            attempt.history = compare_history(self.clusters, &self.archive, &archived).await?;
        }
        let IntactState { past, reached, end } = archived;
        if reached.index < last {
            self.intact.push(reached);
        }
        if is_later {
            if attempt.history != History::Same {
                return Err(Fatal::new(Cause::Failed, OTHER_HISTORY));
            }
            let users = recover_state::users_of(&past, &reached, state);
            recover_state::install(self.clusters, &self.checkpoint, past, &mut self.compacted)
                .await?;
            self.archive.confirm(reached.timeline);
            self.installed_users = Some(users);
            self.doubt = doubt;
        }
        attempt.index = attempt.index.max(reached.index);
        end
    }

    /// Also fails for a doubt that the operator cannot have seen before the prompt.
    fn check_standing(&self, state: LastState) -> Result<Option<String>, Fatal> {
        match state.check_standing()? {
            Some(doubt) if !self.has_shown_doubt => Err(fatal![
                Cause::Failed,
                "the preflight checks could not warn that its last state may be wrong: {doubt}"
            ]),
            doubt => Ok(doubt),
        }
    }

    async fn write_revisions(&mut self, watched: &Remainder) -> Result<(), Fatal> {
        write_revisions(self.clusters, &self.archive, watched, &mut self.compacted).await
    }

    async fn replay_watches(&mut self) -> Result<(), Fatal> {
        // One watch may continue another.
        loop {
            let before = self.checkpoint.revision;
            let watches = self.archive.watches_after(before).await?;
            if self.watches.is_empty() {
                self.watches.clone_from(&watches);
            }
            let has_more = |watched: &Remainder| watched.last.0 > before.0.unsigned_abs();
            let Some(furthest) = watches.first().filter(|watched| has_more(watched)) else {
                return Ok(());
            };
            let mut has_learned = false;
            // A watch that ends at the standby's revision may vouch for one that continues it.
            let is_useful = |watched: &&Remainder| {
                has_more(watched) || !watched.is_same_history && !furthest.is_same_history
            };
            for watched in watches.iter().filter(is_useful) {
                if self.checkpoint.revision == before && self.may_write(watched) {
                    let written = self.write_revisions(watched).await;
                    if written.is_ok() && !watched.is_same_history {
                        self.archive.confirm(watched.timeline);
                        has_learned = true;
                    }
                    self.record_attempt(written).await?;
                    // Even an attempt that fails writes only what has the standby's history.
                    if self.checkpoint.revision != before {
                        self.archive.confirm(watched.timeline);
                    }
                }
            }
            self.result.entries += self.checkpoint.revision.0.abs_diff(before.0);
            if self.checkpoint.revision != before {
                self.missing = None;
            } else if !has_learned {
                let restorable = match self.archive.last_state(furthest).await {
                    Ok(None) => self.missing.and_then(|of_log| of_log.restorable),
                    // The search for a later state reports a store that has failed.
                    Ok(Some(_)) | Err(_) => Some(furthest.timeline),
                };
                self.missing = Some(self.missing_of(furthest, restorable));
                return Ok(());
            }
        }
    }

    fn missing_of(&mut self, watched: &Remainder, restorable: Option<Timeline>) -> Missing {
        let revision = Revision(watched.last.0.cast_signed());
        // Clients have seen this revision, whichever history it belongs to.
        self.result.revision = self.result.revision.max(revision);
        if watched.is_same_history {
            self.expected = self.expected.max(revision);
        }
        Missing {
            timeline: watched.timeline,
            restorable,
            count: revision.0.abs_diff(self.checkpoint.revision.0),
            is_same_history: watched.is_same_history,
        }
    }

    fn why_not_writable(&self) -> Option<&'static str> {
        if self.clusters.recovery.accepts_loss {
            Some("--accept-loss is set")
        } else if self.checkpoint.is_rejoining() {
            Some("its rejoin is not finished")
        } else if !self.checkpoint.is_consistent() {
            Some("a snapshot is half installed")
        } else {
            None
        }
    }

    fn may_write(&mut self, remainder: &Remainder) -> bool {
        let gap = remainder.segments.is_empty().then_some(GAP);
        let Some(obstacle) = self.why_not_writable().or(gap) else {
            return true;
        };
        self.obstacle.get_or_insert_with(|| obstacle.into());
        false
    }

    /// Reads the checkpoint again, because even a failed attempt may have advanced the standby.
    async fn record_attempt(&mut self, written: Result<(), Fatal>) -> Result<(), Fatal> {
        let reached = read_checkpoint(self.clusters).await?;
        if reached.revision != self.checkpoint.revision {
            self.obstacle = None;
            self.lacks_entries = false;
        }
        self.checkpoint = reached;
        if let Err(error) = written {
            self.lacks_key |= error.message.id() == Some(KEY_MISSING);
            self.obstacle.get_or_insert_with(|| obstacle_of(&error));
        }
        Ok(())
    }
}
