//! The steps of `switch` before the freeze: checks that the primary can be frozen, waits until the
//! standby follows closely, and does all the slow work while clients can still write.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use etcd_client::AlarmType;

use super::assessment::{Assessment, other_history};
use super::client_impact::Advice;
use super::clusters::Clusters;
use super::promote::raise_index;
use super::steps::Steps;
use super::{quiesce, stray_writes, watch_steps};
use crate::client::{Cluster, aloud};
use crate::command::stream;
use crate::command::stream::Goal;
use crate::etcd::ids::{MemberId, RaftIndex};
use crate::etcd::plural::counted;
use crate::exit::{Exit, Fatal};
use crate::pipeline::{freeze, liveness_probe, reserved};
use crate::replica::{Kept, Watermark, leases_of, shortfall};
use crate::standby::{Etcd, Standby as _};
use crate::text::{Command, Side, message};

/// The maximum lag of the standby at the freeze. `CLOSE_WITHIN` is the time allowed to get there.
const CLOSE: Duration = Duration::from_secs(2);
/// While the lag is above this and still falling fast, the freeze is delayed to shorten the
/// downtime.
const CLOSEST: Duration = Duration::from_millis(100);
const CLOSE_WITHIN: Duration = Duration::from_secs(60);
const ASK_EVERY: Duration = Duration::from_secs(1);
/// The most padding revisions that may be left to write during the freeze: one or two seconds.
const OWED_MAX: i64 = 5_000;
/// The looser limits for a standby that stops catching up. Clients then wait about ten seconds.
const BEHIND_LIMIT: Duration = Duration::from_secs(5);
const OWED_LIMIT: i64 = 50_000;
/// An aligned standby starts merging if it is more than this many revisions behind, and the gap has
/// not shrunk since the previous comparison or persists after `EXACT_WITHIN`.
const GAP_MIN: i64 = 500;
const COMPARE_EVERY: Duration = Duration::from_secs(3);
const EXACT_WITHIN: Duration = Duration::from_secs(45);
/// Allowance for client writes to the primary between the preparation and the freeze.
const MARGIN: i64 = 20_000;
/// The preparation is repeated if the primary wrote more entries than this (half of `MARGIN`) in
/// the meantime. A busy primary may always do so, hence the limit `PREPARED_MAX`.
const FRESH_ENTRIES: u64 = 10_000;
const PREPARED_MAX: usize = 3;
/// The most entries that are written to raise the raft index, at about 10,000 entries per second.
pub(super) const INDEX_RAISED_MAX: u64 = 500_000;
/// Raising the revision by more than this would take longer than ten minutes.
const RAISED_MAX: i64 = 2_000_000;

/// How the standby catches up with the primary before a switchover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Course {
    /// By normal replication, without forcing revisions to be merged.
    Exact,
    /// By merging revisions, because the primary creates them faster than the standby can replay
    /// them one by one.
    Merging,
}

/// Verifies that the primary can be frozen and that the standby follows it.
pub async fn ready_to_switch(clusters: &Clusters, known: &Assessment) -> Result<Course, Fatal> {
    if known.promotion.is_some() {
        return Ok(Course::Exact);
    }
    if known.checkpoint.is_disowned() {
        return Err(Fatal::new(Exit::Failed, other_history()));
    }
    let primary = clusters.connect().await?;
    primary.must_be_root().await.map_err(|error| {
        let message = message![error, "; --primary-user must have role root to freeze it"];
        Fatal::new(error.exit, message)
    })?;
    // The checkpoint was read first, so the primary can be behind it only after a restore.
    let about = primary.about().await;
    let about = about.map_err(|failure| primary.fatal("read", &failure))?;
    if about.revision < known.checkpoint.revision.0 {
        return Err(Fatal::new(Exit::Failed, other_history()));
    }
    if !clusters
        .frozen_for(&primary, known.cluster)
        .await?
        .is_empty()
    {
        return Ok(Course::Exact);
    }
    let (mut standby, _) = clusters.standby().await?;
    if watch_steps::is_watched(&mut standby, &clusters.stream).await?
        && let Some(why) = watch_steps::ask_to_poll(&mut standby, &clusters.stream).await?
    {
        return Err(Fatal::new(Exit::Failed, why));
    }
    let course = wait_for_standby(clusters, &primary, Course::Exact).await?;
    Box::pin(stray_writes::wait_for_repair(clusters)).await?;
    Ok(course)
}

/// Waits until the standby's lag is short, because the primary stays frozen for that long. If
/// `course` is `Exact` and only merging can close the gap, returns `Merging` early.
async fn wait_for_standby(
    clusters: &Clusters,
    primary: &Cluster,
    course: Course,
) -> Result<Course, Fatal> {
    let (mut standby, _) = clusters.standby().await?;
    let is_aligned = clusters.checkpoint(&mut standby).await?.0.is_aligned();
    let steering = async {
        match course {
            Course::Exact if is_aligned => falls_behind(clusters, primary, &mut standby).await,
            Course::Exact => std::future::pending().await,
            Course::Merging => loop {
                quiesce::hurry(&mut standby, &clusters.stream).await;
                tokio::time::sleep(ASK_EVERY).await;
            },
        }
    };
    tokio::select! {
        close = Box::pin(until_close(clusters, primary)) => close.map(|()| course),
        behind = Box::pin(steering) => behind.map(|()| Course::Merging),
    }
}

/// Returns once the standby is making progress, but too slowly to catch up in time.
async fn falls_behind(
    clusters: &Clusters,
    primary: &Cluster,
    standby: &mut Etcd,
) -> Result<(), Fatal> {
    let (began, mut before) = (Instant::now(), None);
    loop {
        let held = clusters.checkpoint(standby).await?.0.revision.0;
        let about = primary.about().await;
        let gap = about
            .map_err(|failure| primary.fatal("ask", &failure))?
            .revision
            - held;
        let is_late = began.elapsed() > EXACT_WITHIN;
        if before.is_some_and(|(then, was)| held > then && gap > GAP_MIN && (gap >= was || is_late))
        {
            return Ok(());
        }
        before = Some((held, gap));
        tokio::time::sleep(COMPARE_EVERY).await;
    }
}

async fn until_close(clusters: &Clusters, primary: &Cluster) -> Result<(), Fatal> {
    let (mut standby, _) = clusters.standby().await?;
    let (began, mut owed_before) = (Instant::now(), i64::MAX);
    let mut behind_before = 2 * CLOSE;
    loop {
        let asked = Instant::now();
        // The alarm query is itself a log entry, so it marks the point that the standby must reach.
        let question = liveness_probe::member(fastrand::u32(..));
        check_alarms(&primary.alarms_asked_as(question).await?)?;
        let goal = match watch_steps::is_watched(&mut standby, &clusters.stream).await? {
            true => Goal::revision_of(primary).await?,
            false => Goal::Entry(question, primary.index().await?),
        };
        let late = stream::follows(&mut standby, &clusters.stream, goal).await?;
        if let Some(why) = late {
            return Err(Fatal::new(Exit::Failed, why));
        }
        let behind = asked.elapsed();
        let (checkpoint, _) = clusters.checkpoint(&mut standby).await?;
        let behind_by = checkpoint.revision.0 - standby.about().await?.revision;
        // Clients would have to wait until an aligned standby has written these padding revisions.
        let owed = if checkpoint.is_aligned() {
            behind_by
        } else {
            0
        };
        let is_late = began.elapsed() > CLOSE_WITHIN;
        // Waiting longer does not help. The standby catches up once the primary is frozen.
        let is_closest = is_late || owed > OWED_MAX && owed >= owed_before;
        let (behind_max, owed_max) = match is_closest {
            true => (BEHIND_LIMIT, OWED_LIMIT),
            false => (CLOSE, OWED_MAX),
        };
        if behind <= behind_max && owed <= owed_max {
            if behind > CLOSEST && behind < behind_before * 9 / 10 {
                behind_before = behind;
                continue;
            }
            return Ok(());
        }
        if is_late {
            let padding = (owed > 0).then(|| format!(" and lacks {}", counted(owed, "revision")));
            let message = format!(
                "the standby is {behind:.0?} behind{}, and comes no closer: \
                 switch when the primary has less to do",
                padding.unwrap_or_default()
            );
            return Err(Fatal::new(Exit::Failed, message));
        }
        owed_before = owed;
        tokio::time::sleep(ASK_EVERY).await;
    }
}

/// Like `wait_for_standby`, but switches `course` to merging if necessary, and waits again.
async fn bring_close(
    clusters: &Clusters,
    primary: &Cluster,
    course: &mut Course,
) -> Result<(), Fatal> {
    loop {
        let waiting = Box::pin(wait_for_standby(clusters, primary, *course));
        let needed = aloud("waiting until the standby follows closely", waiting).await?;
        if std::mem::replace(course, needed) == needed {
            return Ok(());
        }
    }
}

/// How a switchover would affect clients now, and which users could not log in.
pub async fn clients(
    clusters: &Clusters,
    course: Course,
) -> Result<(Advice, BTreeSet<String>), Fatal> {
    let (mut standby, _) = clusters.standby().await?;
    let found = shortfall(&mut standby, &clusters.stream).await?;
    let advice = match found.strayed {
        Some(strayed) => Advice::of_whole(found.is_merged || course == Course::Merging, strayed),
        None => Advice::Ahead,
    };
    Ok((advice, found.locked_out))
}

/// Does the slow work that does not disturb clients, and returns with the standby following
/// closely. The result is the point up to which the standby is verified to have no stray writes.
pub(super) async fn prepare(
    clusters: &Clusters,
    primary: &Cluster,
    mut course: Course,
    kept: &Kept,
    steps: &mut Steps<'_>,
) -> Result<Option<Watermark>, Fatal> {
    bring_close(clusters, primary, &mut course).await?;
    let mut verified = None;
    for _ in 0..PREPARED_MAX {
        let began_at = primary.index().await?;
        Box::pin(prepare_at(clusters, began_at, primary, kept, steps)).await?;
        // A merging instance does not repair stray writes; this command does so after the fence.
        if course == Course::Exact {
            let waiting = Box::pin(stray_writes::wait_for_repair(clusters));
            verified = aloud("checking for stray writes", waiting).await?;
        }
        bring_close(clusters, primary, &mut course).await?;
        let now = primary.index().await?;
        if now.0.saturating_sub(began_at.0) <= FRESH_ENTRIES {
            break;
        }
    }
    Ok(verified)
}

async fn prepare_at(
    clusters: &Clusters,
    index: RaftIndex,
    primary: &Cluster,
    kept: &Kept,
    steps: &mut Steps<'_>,
) -> Result<(), Fatal> {
    let (mut standby, _) = clusters.standby().await?;
    let leases = leases_of(&mut standby, &clusters.stream).await?;
    let granting = kept.grant(&mut standby, &leases);
    aloud("granting leases", granting).await?;
    steps.done(format!(
        "granted {}, without keys",
        counted(leases.len(), "lease")
    ));
    steps.done("began to raise revision and raft index: clients still write".to_owned());
    let raising = raise_index(clusters, index, INDEX_RAISED_MAX);
    let revision = Box::pin(raise_revision(clusters, primary, &mut standby));
    let (raised, revision) = aloud(
        "raising revision and raft index",
        futures_util::future::join(raising, revision),
    )
    .await;
    steps.done(raised);
    if let Some(revision) = revision? {
        steps.done(revision);
    }
    Ok(())
}

/// Raises the revision of an unaligned standby beyond the primary's.
async fn raise_revision(
    clusters: &Clusters,
    primary: &Cluster,
    standby: &mut Etcd,
) -> Result<Option<String>, Fatal> {
    if clusters.checkpoint(standby).await?.0.is_aligned() {
        return Ok(None);
    }
    let (revision, _) = primary.size().await?;
    let padding = reserved::padding_key(&clusters.stream);
    let now = standby.about().await?.revision;
    if revision - now > RAISED_MAX {
        let what = format!("left the standby's revision at {now}, far below {revision}");
        return Ok(Some(what));
    }
    let raised = standby.raise_revision(&padding, None, revision + MARGIN);
    let raised = raised.await?;
    Ok(Some(format!("raised the standby's revision to {raised}")))
}

/// Fails if the primary has an alarm, because it cannot be frozen then.
fn check_alarms(alarms: &[(MemberId, AlarmType)]) -> Result<(), Fatal> {
    let Some((member, alarm)) = alarms.first() else {
        return Ok(());
    };
    if alarms.iter().any(|(member, _)| freeze::is_member(*member)) {
        let message = message![
            "somebody else freezes the primary right now, or did not finish that: DO NOT CLEAR ITS \
             ALARMS. Run this again to see what came of it, or take it back with ",
            Command::syncer("switch --abort")
        ];
        return Err(Fatal::new(Exit::Fenced, message));
    }
    let message = message![
        "the primary has an alarm ({alarm:?} on member {member}): clear it first, with ",
        Command::etcdctl(Side::Primary, "alarm disarm")
    ];
    Err(Fatal::new(Exit::Failed, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::ids::ClusterId;

    #[test]
    fn error_never_suggests_clearing_the_alarms_of_a_switchover() {
        let freezing = (freeze::member(ClusterId(1), "s", 1), AlarmType::Nospace);
        let full = (MemberId(7), AlarmType::Nospace);
        assert!(check_alarms(&[]).is_ok());
        for (alarms, exit, clears) in [
            (vec![full], Exit::Failed, true),
            (vec![freezing], Exit::Fenced, false),
            (vec![full, freezing], Exit::Fenced, false),
        ] {
            let error = check_alarms(&alarms).unwrap_err();
            let said = error.message.contains("=PRIMARY alarm disarm");
            assert_eq!((error.exit, said), (exit, clears), "{error}");
        }
    }
}
