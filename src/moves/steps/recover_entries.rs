//! Recovers the entries that a lost primary still has and the standby is missing. `promote` calls
//! this before it fences the stream.
//!
//! ```text
//! data directories of stopped members --+
//!                                       +--replay--> standby
//! snapshot of a reachable member -------+
//! ```
//!
//! A member without a quorum still serves a snapshot, which can be replayed from etcd 3.5 on: a
//! database of 3.4 does not record the term. Such a member accepts no password login, but it does
//! accept a client certificate.

use std::time::Duration;

use etcd_syncer_archive::SnapshotKey;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_command::files::temporary_database::TemporaryDatabase;
use etcd_syncer_command::old_primary::primary_status::ReportedStatus;
use etcd_syncer_command::stream::wait_for_stream;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_net::client::Role;
use etcd_syncer_replica::ReplicaStatus;
use etcd_syncer_source::{files, watch};
use tokio_util::sync::CancellationToken;

use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::step_timings::StepLog;
use crate::step_order_and_deadlines::Start;

/// The remedy for entries that cannot be fetched.
const REMEDY: &str = "stop that member and pass its data directory with --data-dir, or pass \
                      --accept-loss to promote without these entries";

/// Writes all recoverable entries to the standby, and returns their number.
pub(crate) async fn recover_entries(
    clusters: &Clusters,
    assessment: &Assessment,
    steps: &mut StepLog<'_>,
) -> Result<u64, Fatal> {
    let mut standby = clusters.standby().await?;
    let mut checkpoint = clusters.checkpoint(&mut standby).await?;
    let mut recovered = 0;
    if !clusters.recovery.data_dirs.is_empty() {
        let from = files::ReplayFrom::DataDirs(clusters.recovery.data_dirs.clone());
        let report = replay(clusters, from, &checkpoint, steps).await?;
        steps.progress(
            "recovered-from-data-dirs",
            describe("the data directories", &checkpoint, &report),
        );
        recovered = entries(&checkpoint, &report);
        checkpoint = clusters.checkpoint(&mut standby).await?;
    }
    let survivor = survivor(clusters, assessment, &checkpoint).zip(clusters.primary.as_ref());
    let Some((ReportedStatus { endpoint, status }, primary)) = survivor else {
        return Ok(recovered);
    };
    let missing = status.ahead_of(&checkpoint).unwrap_or_default();
    let fetched = fetch(clusters, primary, endpoint, &checkpoint).await;
    if let Err(error) = &fetched
        && missing == 0
        && checkpoint.is_promotable()
    {
        steps.warning(
            "last-poll-failed",
            message!["users and leases without keys are as of the last poll: ", error],
        );
        return Ok(recovered);
    }
    let fetched = fetched.map_err(|error| {
        let missing = pluralize(missing, "entry");
        let cause = error.message.cause();
        fatal![error.cause, "cannot recover {missing} from {endpoint} ({cause})", hint = REMEDY]
    })?;
    // Without a raft index, there is no position from which to replay.
    if !checkpoint.source.traits().has_raft_index {
        let standby = clusters.standby().await?;
        let replica = clusters.take_over_stream(standby, ReplicaStatus::default());
        watch::install_saved(replica.await?, fetched.path()).await?;
        steps.progress(
            "recovered-by-watch",
            format!(
                "recovered users, leases and {} from {endpoint}",
                pluralize(missing, "revision")
            ),
        );
        return Ok(missing);
    }
    let from = files::ReplayFrom::Snapshot {
        file: fetched.path().to_owned(),
        key: SnapshotKey::NotSet,
        wal: None,
    };
    let report = replay(clusters, from, &checkpoint, steps).await?;
    steps.progress("recovered-from-member", describe(endpoint, &checkpoint, &report));
    Ok(recovered + entries(&checkpoint, &report))
}

/// The member from which to recover missing entries, if there is one.
fn survivor<'a>(
    clusters: &Clusters,
    assessment: &'a Assessment,
    checkpoint: &Checkpoint,
) -> Option<ReportedStatus<'a>> {
    let ReportedStatus { endpoint, status } = assessment.primary.furthest_intact()?;
    // Users and leases change without a revision, and a watch has them only as of its last poll.
    let may_lack_polls =
        checkpoint.source.traits().polls_users_and_leases && status.ahead_of(checkpoint) == Some(0);
    // A primary that accepts writes is always ahead, and the operator has accepted that by --force.
    if clusters.recovery.accepts_loss || (assessment.primary.accepts_writes() && !may_lack_polls) {
        return None;
    }
    let ahead = status.ahead_of(checkpoint)?;
    let completes = !checkpoint.is_promotable();
    // After the freeze, the log contains only rejected writes.
    let has_more = !assessment.are_survivors_frozen && (ahead > 0 || may_lack_polls);
    (completes || has_more).then_some(ReportedStatus { endpoint, status })
}

/// True if there is a source from which a half-installed snapshot can be completed.
pub(crate) fn can_complete(clusters: &Clusters, assessment: &Assessment) -> bool {
    !clusters.recovery.data_dirs.is_empty()
        || survivor(clusters, assessment, &assessment.checkpoint).is_some()
}

/// Fails before the confirmation prompt if the recovery would fail after it.
pub(crate) fn check_survivor(clusters: &Clusters, assessment: &Assessment) -> Result<(), Fatal> {
    match survivor(clusters, assessment, &assessment.checkpoint) {
        Some(ReportedStatus { endpoint, status })
            if clusters.recovery.data_dirs.is_empty()
                && assessment.checkpoint.source.traits().has_raft_index
                && status.version.starts_with("3.4.") =>
        {
            let missing = status.index.0.saturating_sub(assessment.checkpoint.index.0);
            let missing = pluralize(missing, "entry");
            Err(fatal![
                Cause::Failed,
                "cannot recover {missing} from {endpoint}, because a snapshot of etcd 3.4 cannot \
                 be replayed",
                hint = REMEDY
            ])
        }
        Some(_) | None => Ok(()),
    }
}

/// Fails if `--data-dir` has entries that the standby can no longer take, because it is fenced.
pub(crate) fn check_data_dirs_are_usable(
    clusters: &Clusters,
    assessment: &Assessment,
) -> Result<(), Fatal> {
    let dirs = &clusters.recovery.data_dirs;
    if dirs.is_empty()
        || assessment.start() == Start::Replicating
        || assessment.checkpoint.frozen.is_some()
        || !files::have_entries_after(dirs, &assessment.checkpoint)?
    {
        return Ok(());
    }
    let mut message =
        message!["an earlier command has ended replication without the entries in --data-dir"];
    if assessment.start() == Start::Fenced {
        message.push(&message![
            hint = "to recover them, run ",
            Command::syncer("promote --abort"),
            ", and then this command again"
        ]);
    }
    let error = Fatal::new(Cause::Failed, message).with_id("data-dir-too-late");
    Err(error.with_hint("to continue without them, omit --data-dir"))
}

async fn replay(
    clusters: &Clusters,
    from: files::ReplayFrom,
    checkpoint: &Checkpoint,
    steps: &mut StepLog<'_>,
) -> Result<files::ReplayReport, Fatal> {
    let versions = checkpoint.etcd_versions.filter(|span| span.lowest == span.highest);
    let options = files::ReplayOptions {
        from,
        primary_version: versions.map(|span| span.lowest),
        primary_cluster: Some(checkpoint.primary),
        include_undetermined: false,
        until_index: None,
        until_revision: None,
        replica: etcd_syncer_replica::ReplicaOptions {
            // Merge revisions early, because clients are waiting.
            exact_replay_max: etcd_syncer_replica::ReplayLimit::Fixed(
                etcd_syncer_replica::HURRIED_REPLAY_MAX,
            ),
            ..wait_for_stream::options(&clusters.standby, &clusters.stream, checkpoint)?
        },
        dump_state: None,
    };
    let mut warn = |warning| steps.warning("history-unproven", warning);
    let standby = clusters.standby.open();
    files::run(standby, options, CancellationToken::new(), &mut warn).await
}

/// Saves a snapshot from a member that may have no quorum, once for all streams.
async fn fetch<'a>(
    clusters: &'a Clusters,
    primary: &ClusterConfig,
    endpoint: &str,
    checkpoint: &Checkpoint,
) -> Result<&'a TemporaryDatabase, Fatal> {
    let failed = |error: std::io::Error| {
        let directory = tempfile::env::temp_dir();
        let message = format!(
            "cannot write to {} (set TMPDIR to another directory): {error}",
            directory.display()
        );
        Fatal::new(Cause::Failed, message)
    };
    let member = primary.cluster(Role::PRIMARY, Duration::ZERO).member(endpoint);
    let file = clusters
        .group
        .snapshot
        .get_or_try_init(async || {
            let file = TemporaryDatabase::create_in(&tempfile::env::temp_dir()).map_err(failed)?;
            member.save(file.as_file().try_clone().map_err(failed)?).await?;
            Ok::<_, Fatal>(file)
        })
        .await?;
    if checkpoint.source.traits().may_have_namespace {
        watch::verify_saved(&member, file.as_file()).await?;
    }
    Ok(file)
}

/// The number of recovered entries. Without a raft index, only entries with a revision can be
/// counted.
fn entries(checkpoint: &Checkpoint, report: &files::ReplayReport) -> u64 {
    if checkpoint.source.traits().has_raft_index {
        checkpoint.index.distance_to(report.to)
    } else {
        report.revision.0.abs_diff(checkpoint.revision.0)
    }
}

fn describe(source: &str, checkpoint: &Checkpoint, report: &files::ReplayReport) -> Message {
    let entries = entries(checkpoint, report);
    let revision = report.revision;
    let doubtful: u64 = report.undetermined.iter().map(|tail| tail.count).sum();
    let skipped = match doubtful {
        0 => Message::default(),
        _ => message![
            "; skipped {doubtful} that may never have been committed",
            hint = "inspect them with `etcd-syncer dump wal`"
        ],
    };
    let entries = pluralize(entries, "entry");
    message!["recovered {entries} from {source}, up to revision {revision}", skipped]
}
