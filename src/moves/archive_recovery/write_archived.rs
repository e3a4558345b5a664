//! Replays an archived log, or an archived watch, to the standby of a failover.

use etcd_syncer_archive::read::{LaterWrites, Remainder};
use etcd_syncer_archive::{Object, Segment};
use etcd_syncer_base::etcd::membership::Membership;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::pipeline::entry::Committed;
use etcd_syncer_model::pipeline::resolve::Rules;
use etcd_syncer_model::pipeline::{ApplyRules, Feed};
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::{FollowEnd, Input, Replica};
use etcd_syncer_source::files::offline::with_members;
use etcd_syncer_source::watch::{ArchivedUpdates, adopt_checkpoint};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::recovery_room::{Room, bytes_of, bytes_of_entry};
use crate::context::clusters::Clusters;

/// The segments that are in memory at once.
const SEGMENTS_AT_ONCE: usize = 32;
pub(super) const OTHER_HISTORY: &str = "they are not known to continue the standby's history";

/// Sets `compacted` if the standby had to be compacted.
pub(super) async fn write_entries(
    clusters: &Clusters,
    archive: &LaterWrites,
    log: &Remainder,
    compacted: &mut Option<i64>,
) -> Result<(), Fatal> {
    let mut replica = clusters.continue_stream().await?;
    let mut membership = Membership::new([], &replica.checkpoint().conf_state());
    let scope = replica.checkpoint().checked_scope()?;
    let standby = clusters.standby().await?;
    let mut room = Room::measure(standby, &scope).await?;
    let by_version =
        log.segments.chunk_by(|previous, next| previous.content.versions == next.content.versions);
    for segments in by_version.flat_map(|same| same.chunks(SEGMENTS_AT_ONCE)) {
        let rules = rules_of(&segments[0])?;
        let mut reached = replica.checkpoint().index.0;
        let readable = archive.read_until_failure(segments).await;
        let entries =
            readable.records.into_iter().flat_map(|record| record.entries).filter(|entry| {
                let is_next = entry.index == reached + 1;
                reached += u64::from(is_next);
                is_next
            });
        let mut committed = entries
            .map(|entry| with_members(&mut membership, Committed::from(entry)))
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| Fatal::new(Cause::Failed, error.to_string()))?;
        let sizes = Vec::from_iter(committed.iter().map(|next| bytes_of_entry(&next.entry)));
        let mut done = 0;
        while done < sizes.len() {
            let count = room.make_for(&sizes[done..], compacted).await?;
            done += count;
            let fitting = Vec::from_iter(committed.drain(..count));
            write(&mut replica, fitting, rules).await?;
        }
        readable.end?;
    }
    Ok(())
}

/// Sets `compacted` if the standby had to be compacted.
pub(super) async fn write_revisions(
    clusters: &Clusters,
    archive: &LaterWrites,
    watched: &Remainder,
    compacted: &mut Option<i64>,
) -> Result<(), Fatal> {
    let mut replica = clusters.continue_stream().await?;
    let scope = replica.checkpoint().checked_scope()?;
    let is_same_history =
        watched.is_same_history || archive.starts_with(watched, replica.state(), &scope).await?;
    let mut archived = ArchivedUpdates::new(replica.state(), is_same_history);
    let standby = clusters.standby().await?;
    let mut room = Room::measure(standby, &scope).await?;
    let mut end = Ok(());
    for segments in watched.segments.chunks(SEGMENTS_AT_ONCE) {
        let readable = archive.read_until_failure(segments).await;
        let records = readable.records;
        end = readable.end;
        let sizes = Vec::from_iter(records.iter().map(bytes_of));
        let mut done = 0;
        while done < records.len() {
            // Only writes that are known to belong here are worth a compaction.
            let count = if archived.is_same_history {
                room.make_for(&sizes[done..], compacted).await?
            } else {
                1
            };
            let updates = archived.of(&records[done..done + count], &scope);
            done += count;
            if !updates.is_empty() {
                adopt_checkpoint(&mut replica);
                write(&mut replica, updates, Rules::newest()).await?;
            }
        }
        if !archived.is_same_history || end.is_err() {
            break;
        }
    }
    if !archived.is_same_history {
        end?;
        return Err(Fatal::new(Cause::Failed, OTHER_HISTORY));
    }
    for update in archived.finish() {
        adopt_checkpoint(&mut replica);
        replica.apply(update).await.map_err(|error| Fatal::new(error.cause(), error))?;
    }
    end
}

fn rules_of(segment: &Object<Segment>) -> Result<Rules, Fatal> {
    let versions = segment.content.versions.iter().flat_map(|range| range.candidates());
    let mut rules = versions.map(|version| Rules::of(version).ok());
    let first = rules.next().flatten();
    first
        .filter(|_| rules.all(|other| other == first))
        .ok_or_else(|| fatal![Cause::Failed, "the etcd version that applied them is unknown"])
}

async fn write(
    replica: &mut Replica<EtcdStandby>,
    changes: Vec<impl Feed>,
    rules: Rules,
) -> Result<(), Fatal> {
    let (sender, entries) = mpsc::unbounded_channel();
    sender.send(changes).map_err(|_| Fatal::panicked())?;
    drop(sender);
    let (_rules_sender, apply_rules) = watch::channel(Ok(ApplyRules::Fixed(rules)));
    let input = Input {
        entries,
        durable: watch::Sender::default(),
        primary: None,
        apply_rules,
        hurry: None,
        interrupted: CancellationToken::new(),
    };
    let end: FollowEnd = replica.follow(input, &CancellationToken::new()).await;
    end.halt().map_or(Ok(()), |halt| Err(Fatal::new(halt.cause, halt.reason)))
}
