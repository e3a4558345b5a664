//! Recovers the writes that only the archive has, because it kept recording while the standby was
//! away: first the log's entries, then the revisions of a watch, and then that watch's users.
//!
//! No failure here stops a failover. What is not recovered is reported, and stays restorable.

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::recover_users::MissingUsers;
use super::recovery_room::Room;
use crate::archive::read::{LaterWrites, Remainder};
use crate::archive::{Object, Segment, Timeline, Timestamp};
use crate::command::switchover::context::clusters::Clusters;
use crate::command::switchover::report::step_timings::Steps;
use crate::etcd::ids::Revision;
use crate::etcd::membership::Membership;
use crate::etcd::plural::pluralize;
use crate::exit::{Cause, Fatal};
use crate::ledger::checkpoint::Checkpoint;
use crate::pipeline::entry::Committed;
use crate::pipeline::resolve::Rules;
use crate::pipeline::{ApplyRules, Feed};
use crate::replica::{FollowEnd, Input, Replica, ReplicaStatus};
use crate::source::files::offline::with_members;
use crate::source::watch::{ArchivedUpdates, adopt_checkpoint};
use crate::standby::EtcdStandby;
use crate::text::{Command, message, without_hints};

/// The segments that are in memory at once.
const SEGMENTS_AT_ONCE: usize = 32;
const GAP: &str = "the archive has a gap before them";

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FromArchive {
    pub(crate) recovered: u64,
    /// The primary is known to have reached this revision.
    pub(crate) revision: Revision,
    /// How many entries or revisions of the standby's history were not recovered.
    pub(crate) missing: u64,
}

struct Recovery<'a> {
    clusters: &'a Clusters,
    archive: LaterWrites,
    checkpoint: Checkpoint,
    result: FromArchive,
    /// What has stopped the recovery at the standby's present position. Later attempts fail too,
    /// but only as a consequence.
    obstacle: Option<String>,
    /// The watches that reach the revision at which the log has ended.
    watches: Vec<Remainder>,
    /// The standby has every change of users from before this time.
    users_as_of: Timestamp,
    /// The revision up to which the standby was compacted to make room.
    compacted: Option<i64>,
}

/// Writes of a timeline that the standby still lacks.
struct Missing {
    timeline: Timeline,
    count: u64,
    is_same_history: bool,
}

pub(crate) async fn recover_from_archive(
    clusters: &Clusters,
    steps: &mut Steps<'_>,
) -> Result<FromArchive, Fatal> {
    let Some(url) = clusters.recovery.archive.clone() else {
        return Ok(FromArchive::default());
    };
    let checkpoint = read_checkpoint(clusters).await?;
    let opening = async {
        let store = url.open(&clusters.stream)?;
        let location = store.location.to_string();
        Ok::<_, Fatal>((LaterWrites::open(store, &checkpoint).await?, location))
    };
    let (archive, location) = match Box::pin(opening).await {
        Ok(opened) => opened,
        Err(error) => {
            warn_unchecked(&error, steps);
            return Ok(FromArchive::default());
        }
    };
    let mut recovery = Box::new(Recovery {
        clusters,
        archive,
        users_as_of: Timestamp(checkpoint.time.saturating_mul(1000)),
        checkpoint,
        result: FromArchive::default(),
        obstacle: None,
        watches: Vec::new(),
        compacted: None,
    });
    let missing = Box::pin(recovery.run()).await;
    recovery.report(steps);
    let users = Box::pin(recovery.recover_users()).await;
    recovery.report_users(users, steps);
    match missing {
        Ok(None) => {}
        Ok(Some(Missing {
            timeline,
            count,
            is_same_history,
        })) => {
            recovery.result.missing = if is_same_history { count } else { 0 };
            let amount = pluralize(
                count,
                if timeline.is_watch() {
                    "revision"
                } else {
                    "entry"
                },
            );
            let restore = Command::syncer("restore").arg("archived.db");
            let restore = restore
                .option("archive", &location)
                .option("stream", &clusters.stream);
            let obstacle = recovery.obstacle.as_deref().unwrap_or(GAP);
            let text = message![
                "THE STANDBY LACKS {amount} that the archive has, because {obstacle}; hint: get \
                 the primary's last state with ",
                restore.option("timeline", timeline)
            ];
            steps.warning("archived-writes-missing", text.to_string());
        }
        Err(error) => warn_unchecked(&error, steps),
    }
    Ok(recovery.result)
}

fn warn_unchecked(error: &Fatal, steps: &mut Steps<'_>) {
    let why = without_hints(&error.message);
    let text = format!("cannot tell whether the archive has writes that the standby lacks: {why}");
    steps.warning("archive-not-checked", text);
}

async fn read_checkpoint(clusters: &Clusters) -> Result<Checkpoint, Fatal> {
    let (mut standby, _) = clusters.standby().await?;
    Ok(clusters.checkpoint(&mut standby).await?.0)
}

impl Recovery<'_> {
    async fn run(&mut self) -> Result<Option<Missing>, Fatal> {
        let mut missing = None;
        if self.checkpoint.source.traits().has_raft_index
            && let Some(log) = self.archive.log_after(self.checkpoint.index).await?
        {
            let before = self.checkpoint.index;
            if self.may_write(&log) {
                let written = Box::pin(self.write_entries(&log)).await;
                self.note(written).await?;
            }
            self.result.recovered += before.distance_to(self.checkpoint.index);
            missing = (self.checkpoint.index < log.last).then(|| Missing {
                timeline: log.timeline,
                count: self.checkpoint.index.distance_to(log.last),
                is_same_history: true,
            });
        }
        // One watch may continue another.
        loop {
            let before = self.checkpoint.revision;
            let watches = self.archive.watches_after(before).await?;
            if self.watches.is_empty() {
                self.watches.clone_from(&watches);
            }
            let has_more = |watched: &Remainder| watched.last.0 > before.0.unsigned_abs();
            let Some(furthest) = watches.first().filter(|watched| has_more(watched)) else {
                return Ok(missing);
            };
            let mut has_learned = false;
            // A watch that ends at the standby's revision may vouch for one that continues it.
            let is_useful = |watched: &&Remainder| {
                has_more(watched) || !watched.is_same_history && !furthest.is_same_history
            };
            for watched in watches.iter().filter(is_useful) {
                if self.checkpoint.revision == before && self.may_write(watched) {
                    let written = Box::pin(self.write_revisions(watched)).await;
                    if written.is_ok() && !watched.is_same_history {
                        self.archive.confirm(watched.timeline);
                        has_learned = true;
                    }
                    self.note(written).await?;
                }
            }
            self.result.recovered += self.checkpoint.revision.0.abs_diff(before.0);
            if self.checkpoint.revision != before {
                missing = None;
            } else if !has_learned {
                return Ok(Some(self.missing_of(furthest)));
            }
        }
    }

    fn missing_of(&mut self, watched: &Remainder) -> Missing {
        let revision = Revision(watched.last.0.cast_signed());
        // Clients have seen this revision, whichever history it belongs to.
        self.result.revision = revision;
        Missing {
            timeline: watched.timeline,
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
        self.obstacle.get_or_insert_with(|| obstacle.to_owned());
        false
    }

    /// Even a failed attempt may have advanced the standby.
    async fn note(&mut self, written: Result<(), Fatal>) -> Result<(), Fatal> {
        let reached = read_checkpoint(self.clusters).await?;
        if reached.revision != self.checkpoint.revision {
            self.obstacle = None;
        }
        self.checkpoint = reached;
        if let Err(error) = written {
            self.obstacle
                .get_or_insert_with(|| without_hints(&error.message).to_string());
        }
        Ok(())
    }

    async fn take_stream(&self) -> Result<Box<Replica<EtcdStandby>>, Fatal> {
        let (standby, _) = self.clusters.standby().await?;
        let taking = self
            .clusters
            .take_over_stream(standby, ReplicaStatus::default());
        Ok(Box::new(Box::pin(taking).await?))
    }

    async fn write_entries(&self, log: &Remainder) -> Result<(), Fatal> {
        let mut replica = self.take_stream().await?;
        let mut membership = Membership::new([], &replica.checkpoint().conf_state());
        let by_version = log
            .segments
            .chunk_by(|one, next| one.content.versions == next.content.versions);
        for segments in by_version.flat_map(|same| same.chunks(SEGMENTS_AT_ONCE)) {
            let rules = rules_of(&segments[0])?;
            let mut reached = replica.checkpoint().index.0;
            let records = self.archive.read(segments).await?;
            let entries = records
                .into_iter()
                .flat_map(|record| record.entries)
                .filter(|entry| {
                    let is_next = entry.index == reached + 1;
                    reached += u64::from(is_next);
                    is_next
                });
            let committed = entries
                .map(|entry| with_members(&mut membership, Committed::from(entry)))
                .collect::<Result<Vec<_>, _>>()
                .map_err(|error| Fatal::new(Cause::Failed, error.to_string()))?;
            Box::pin(write(&mut replica, committed, rules)).await?;
        }
        Ok(())
    }

    async fn write_revisions(&mut self, watched: &Remainder) -> Result<(), Fatal> {
        let mut replica = self.take_stream().await?;
        let scope = self.checkpoint.checked_scope()?;
        let is_same_history = watched.is_same_history
            || Box::pin(self.archive.starts_with(watched, replica.state(), &scope)).await?;
        let mut archived = ArchivedUpdates::new(replica.state(), is_same_history);
        let (standby, _) = self.clusters.standby().await?;
        let mut room = Box::pin(Room::measure(standby, &scope)).await?;
        for segments in watched.segments.chunks(SEGMENTS_AT_ONCE) {
            let records = self.archive.read(segments).await?;
            let mut rest = &records[..];
            while !rest.is_empty() {
                // Only writes that are known to belong here are worth a compaction.
                let count = match archived.is_same_history {
                    true => Box::pin(room.make_for(rest, &mut self.compacted)).await?,
                    false => 1,
                };
                let updates = archived.of(&rest[..count], &scope);
                rest = &rest[count..];
                if !updates.is_empty() {
                    adopt_checkpoint(&mut replica);
                    Box::pin(write(&mut replica, updates, Rules::newest())).await?;
                }
            }
            if !archived.is_same_history {
                break;
            }
        }
        if !archived.is_same_history {
            let text = "they are not known to continue the standby's history";
            return Err(Fatal::new(Cause::Failed, text));
        }
        Ok(())
    }

    fn report(&self, steps: &mut Steps<'_>) {
        if let Some(revision) = self.compacted {
            let text = format!(
                "compacted the standby to make room for the archive's writes: a watch that \
                 resumes before revision {revision} is cancelled"
            );
            steps.warning("standby-compacted", text);
        }
        if self.result.recovered > 0 {
            let entries = pluralize(self.result.recovered, "entry");
            let revision = self.checkpoint.revision;
            steps.progress(
                "recovered-from-archive",
                format!("recovered {entries} from the archive, up to revision {revision}"),
            );
        }
    }

    /// Returns how many users and roles were changed.
    async fn recover_users(&mut self) -> Result<usize, Fatal> {
        let revision = self.checkpoint.revision.0.unsigned_abs();
        let mut changed = 0;
        for mut watched in std::mem::take(&mut self.watches) {
            watched.is_same_history = self.archive.is_same_history(watched.timeline);
            // The users must not be ahead of the keys.
            let is_usable =
                watched.last.0 == revision || watched.last.0 < revision && watched.is_same_history;
            if !is_usable {
                continue;
            }
            let Some(archived) = self.archive.last_users(&watched).await? else {
                continue;
            };
            let finding = MissingUsers::find(self.clusters, &archived, self.users_as_of);
            let Some(missing) = Box::pin(finding).await? else {
                continue;
            };
            if missing.count() > 0 {
                if let Some(obstacle) = self.why_not_writable() {
                    return Err(Fatal::new(Cause::Failed, obstacle));
                }
                if !watched.is_same_history {
                    // No revision is left to write, so this only compares the histories.
                    Box::pin(self.write_revisions(&watched)).await?;
                }
                let mut replica = self.take_stream().await?;
                missing.write(&mut replica).await?;
                changed += missing.count();
            }
            self.users_as_of = self.users_as_of.max(missing.complete_at);
        }
        Ok(changed)
    }

    fn report_users(&self, changed: Result<usize, Fatal>, steps: &mut Steps<'_>) {
        let since = self.users_as_of;
        let changed = match changed {
            Ok(changed) => changed,
            Err(error) => {
                let text = format!(
                    "USERS, ROLES AND THE AUTH SETTING MAY BE OUTDATED, because those in the \
                     archive were not recovered: {}; hint: repeat any change of them since {since}",
                    without_hints(&error.message)
                );
                steps.warning("archived-users-missing", text);
                return;
            }
        };
        if changed > 0 {
            let changes = pluralize(changed, "change");
            let text = format!("recovered {changes} of users, roles and auth from the archive");
            steps.progress("users-recovered-from-archive", text);
        }
        let is_from_watch = !self.checkpoint.source.traits().has_raft_index;
        if changed > 0 || self.result.recovered > 0 && is_from_watch {
            let text = format!(
                "users, roles and the auth setting are known only up to {since}; hint: repeat any \
                 later change of them"
            );
            steps.warning("archived-users-unknown", text);
        }
    }
}

fn rules_of(segment: &Object<Segment>) -> Result<Rules, Fatal> {
    let versions = segment
        .content
        .versions
        .iter()
        .flat_map(|range| range.candidates());
    let mut rules = versions.map(|version| Rules::of(version).ok());
    let first = rules.next().flatten();
    first
        .filter(|_| rules.all(|other| other == first))
        .ok_or_else(|| {
            Fatal::new(
                Cause::Failed,
                "the etcd version that applied them is unknown",
            )
        })
}

async fn write(
    replica: &mut Replica<EtcdStandby>,
    changes: Vec<impl Feed>,
    rules: Rules,
) -> Result<(), Fatal> {
    let (sender, entries) = mpsc::unbounded_channel();
    sender.send(changes).map_err(|_| Fatal::panicked())?;
    drop(sender);
    let (_judging, judge) = watch::channel(Ok(ApplyRules::Fixed(rules)));
    let input = Input {
        entries,
        durable: watch::Sender::default(),
        primary: None,
        judge,
        hurry: None,
    };
    let end: FollowEnd = Box::pin(replica.follow(input, &CancellationToken::new())).await;
    end.halt()
        .map_or(Ok(()), |halt| Err(Fatal::new(halt.cause, halt.reason)))
}
