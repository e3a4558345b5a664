//! Brings entries over that the standby lacks and a lost primary still has. IO.
//!
//! ```text
//! data directories of stopped members --+
//!                                       +--replay--> standby
//! snapshot of a member that answers ----+
//! ```
//!
//! A member without a quorum still gives a snapshot of its database, from etcd 3.5 on. It does not
//! let anybody log in with a password, but a certificate will do.

use std::time::Duration;

use tempfile::NamedTempFile;
use tokio_util::sync::CancellationToken;

use super::clusters::Clusters;
use super::known::Known;
use super::steps::Steps;
use super::stream;
use super::survey::Status;
use crate::client::Role;
use crate::config::Client;
use crate::etcd::ids::RaftIndex;
use crate::etcd::plural::counted;
use crate::exit::{Exit, Fatal};
use crate::ledger::checkpoint::Checkpoint;
use crate::{replay, replica};

/// What to do about entries that cannot be had.
const REMEDY: &str = "stop that member and name its disk with --data-dir, or promote without these \
                      entries with --accept-loss";

/// Writes everything to the standby that it lacks and that can be had; the index that it is at
/// then.
///
/// # Errors
/// If entries are missing that a member has and does not give, or files cannot be read.
pub(super) async fn drain(
    clusters: &Clusters,
    known: &Known,
    steps: &mut Steps<'_>,
) -> Result<RaftIndex, Fatal> {
    let (mut standby, _) = clusters.standby().await?;
    let (mut held, _) = clusters.checkpoint(&mut standby).await?;
    if !clusters.remains.data_dirs.is_empty() {
        let from = replay::ReplayFrom::DataDirs(clusters.remains.data_dirs.clone());
        let report = Box::pin(replay(clusters, from, &held)).await?;
        steps.done(describe("the disks", &held, &report));
        held = clusters.checkpoint(&mut standby).await?.0;
    }
    let Some((endpoint, status)) = survivor(clusters, known, &held) else {
        return Ok(held.index);
    };
    let (primary, missing) = (clusters.primary.as_ref(), status.index.0 - held.index.0);
    let Some(primary) = primary else {
        return Ok(held.index);
    };
    let fetched = Box::pin(fetch(primary, endpoint)).await.map_err(|error| {
        let message = format!(
            "entries are missing that {endpoint} has ({missing}), and it does not give them \
             ({error}): {REMEDY}"
        );
        Fatal::new(error.exit, message)
    })?;
    let from = replay::ReplayFrom::Snapshot {
        file: fetched.path().to_owned(),
        wal: None,
    };
    let report = Box::pin(replay(clusters, from, &held)).await?;
    steps.done(describe(endpoint, &held, &report));
    Ok(report.to)
}

/// The member to take entries from that the standby lacks, if there is one.
fn survivor<'a>(
    clusters: &Clusters,
    known: &'a Known,
    held: &Checkpoint,
) -> Option<(&'a str, &'a Status)> {
    // One that takes writes is ahead all the time, and whoever forces a promotion knows it.
    if clusters.remains.accepts_loss || known.primary.takes_writes() {
        return None;
    }
    let (endpoint, status) = known.primary.furthest()?;
    let completes = !held.is_whole() && status.index >= held.index;
    // After the freeze there are only writes that were refused.
    let has_more = known.checkpoint.frozen.is_none() && status.index > held.index;
    (completes || has_more).then_some((endpoint, status))
}

/// Whether a standby between two states of the primary can be made whole.
pub(super) fn can_complete(clusters: &Clusters, known: &Known) -> bool {
    !clusters.remains.data_dirs.is_empty() || survivor(clusters, known, &known.checkpoint).is_some()
}

/// Refuses at once what would fail after the question.
pub(super) fn check_survivor(clusters: &Clusters, known: &Known) -> Result<(), Fatal> {
    match survivor(clusters, known, &known.checkpoint) {
        Some((endpoint, status))
            if clusters.remains.data_dirs.is_empty() && status.version.starts_with("3.4.") =>
        {
            let missing = status.index.0.saturating_sub(known.checkpoint.index.0);
            let message = format!(
                "entries are missing that {endpoint} has ({missing}), and etcd 3.4 gives them to \
                 nobody: {REMEDY}"
            );
            Err(Fatal::new(Exit::Failed, message))
        }
        Some(_) | None => Ok(()),
    }
}

async fn replay(
    clusters: &Clusters,
    from: replay::ReplayFrom,
    held: &Checkpoint,
) -> Result<replay::ReplayReport, Fatal> {
    let releases = held.releases.filter(|span| span.lowest == span.highest);
    let options = replay::ReplayOptions {
        from,
        primary_version: releases.map(|span| span.lowest),
        primary_cluster: Some(held.primary),
        include_undetermined: false,
        until_index: None,
        until_revision: None,
        replica: replica::Options {
            // Clients are waiting.
            exact_replay_max: replica::HURRIED_REPLAY_MAX,
            ..stream::options(&clusters.standby, &clusters.stream, held)?
        },
        dump_state: None,
    };
    Box::pin(replay::run(
        clusters.standby.open(),
        options,
        CancellationToken::new(),
    ))
    .await
}

/// Saves the database of a member that may have no quorum.
async fn fetch(primary: &Client, endpoint: &str) -> Result<NamedTempFile, Fatal> {
    let failed = |error: std::io::Error| {
        let folder = std::env::temp_dir();
        let message = format!("cannot write to {} (see TMPDIR): {error}", folder.display());
        Fatal::new(Exit::Failed, message)
    };
    let file = NamedTempFile::with_prefix("etcd-syncer-").map_err(failed)?;
    let member = primary.cluster(Role::PRIMARY, Duration::ZERO);
    let member = member.member(endpoint);
    let out = file.as_file().try_clone().map_err(failed)?;
    member.save(out).await?;
    Ok(file)
}

fn describe(source: &str, held: &Checkpoint, report: &replay::ReplayReport) -> String {
    let (to, revision) = (report.to, report.revision);
    let entries = to.0.saturating_sub(held.index.0);
    let doubtful: u64 = report.undetermined.iter().map(|tail| tail.count).sum();
    let left = match doubtful {
        0 => String::new(),
        _ => format!(
            "; left out {doubtful} that may never have been committed, see `etcd-syncer dump wal`"
        ),
    };
    let entries = counted(entries, "entry");
    format!("brought {entries} over from {source}, up to revision {revision}{left}")
}
