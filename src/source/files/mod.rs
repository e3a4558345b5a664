//! Replays a primary's data directories, a saved snapshot or a captured log into the standby,
//! through the same path as entries from a running primary. This directory opens the files, plans
//! the replay, checks that its inputs have one history, feeds the entries to the replica and builds
//! the report. IO.
//!
//! ```text
//! data directories --+
//! saved snapshot ----+--check---plan--> database, if needed  --install--+--> standby
//! captured log ------+             `--> entries after it -----apply-----+
//! ```
//!
//! All possible checks run before the first write. That write fences any instance that is
//! replicating the same stream, as a write by any other instance would.

mod check_history;
mod etcd_version;
mod feed;
mod input;
mod later_auth;
mod observations;
pub mod offline;
mod one_history;
mod plan;
mod report;

use std::path::PathBuf;

use etcd_syncer_archive::SnapshotKey;
use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Revision};
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, ToMessage, message};
use etcd_syncer_model::pipeline::resolve::{ResolverSettings, Rules};
use etcd_syncer_model::pipeline::{ApplyRules, PipelineError};
use etcd_syncer_replica::progress::dump_state;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_replica::{Claimable, ClaimedPrimary, FollowEnd, Replica, ReplicaStatus};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::blocking::block_in_place;
use check_history::HistoryCheck;
use feed::FileFeed;
use input::ReplayFiles;
use later_auth::LaterAuth;
use plan::{Installation, ReplayPlan};

pub use input::{check_data_dirs, have_entries_after};
pub use report::{ReplayReport, Tail, TailEntry};

/// The files to replay.
#[derive(Clone, Debug)]
pub enum ReplayFrom {
    /// Data directories of stopped members of one primary, and captured logs.
    DataDirs(Vec<PathBuf>),
    /// A saved snapshot, and the log after it.
    Snapshot { file: PathBuf, key: SnapshotKey, wal: Option<PathBuf> },
}

#[derive(Clone, Debug)]
pub struct ReplayOptions {
    pub from: ReplayFrom,
    /// Overrides the etcd version that the files indicate.
    pub primary_version: Option<Version>,
    /// For files that do not record their cluster id.
    pub primary_cluster: Option<ClusterId>,
    /// Also apply entries that may not have been committed.
    pub include_undetermined: bool,
    /// The last entry to apply.
    pub until_index: Option<RaftIndex>,
    /// The last revision to apply.
    pub until_revision: Option<Revision>,
    pub replica: etcd_syncer_replica::ReplicaOptions,
    /// Where to write the primary's state at the end.
    pub dump_state: Option<PathBuf>,
}

const NAMESPACE_HINT: &str = "if the watch went through grpc-proxy --namespace, DO NOT RESYNC: \
                              these files contain the keys of all tenants, so continue without \
                              them";

const NO_CLUSTER_ID: &str = "a saved snapshot does not record its cluster ID";
const CLUSTER_ID_HINT: &str = "pass a member's WAL with --wal, or set --primary-cluster-id to the \
                               cluster_id in the header of `etcdctl endpoint status -w json`, in \
                               hexadecimal";

/// Runs a replay. After an error the standby is at its checkpoint, and the same command resumes
/// from there. `warn` is called only before the first write.
pub async fn run(
    standby: EtcdStandby,
    options: ReplayOptions,
    stop: CancellationToken,
    warn: &mut impl FnMut(Message),
) -> Result<ReplayReport, Fatal> {
    let started = Instant::now();
    if let Some(path) = &options.dump_state {
        dump_state::check(path)?;
    }
    let source = block_in_place(|| ReplayFiles::open(&options))?;
    let primary = source.cluster(options.primary_cluster)?;
    let rules = etcd_version::rules(&source)?;
    let claimed = ClaimedPrimary { cluster: primary, rules };
    let found = inspect(standby, &options, claimed, &stop).await?;
    let plan =
        block_in_place(|| ReplayPlan::of(&source, found.checkpoint(), found.is_first(), &options))?;
    let check = HistoryCheck {
        files: &source,
        checkpoint: found.checkpoint(),
        state: found.state(),
        settings: ResolverSettings { rules, ..found.state().settings().clone() },
        installed: plan.install.as_ref().map(|install| install.name.as_path()),
    };
    for warning in block_in_place(|| check.run())? {
        warn(warning);
    }
    if primary == ClusterId::UNKNOWN {
        warn(message![
            "{NO_CLUSTER_ID}, so neither `run` nor a log can continue from the result",
            hint = "for a standby that must continue, {CLUSTER_ID_HINT}"
        ]);
    }
    let tails = block_in_place(|| source.undetermined(&plan.checkpoint))?;
    let from = found.checkpoint().index;
    let later_auth = block_in_place(|| LaterAuth::find(&source, &plan, from, &options))?;
    let status = ReplicaStatus::default();
    let mut replica = found.take(status.clone(), &stop).await?.ok_or_else(stopped)?;
    if let Some(auth) = later_auth {
        stop.run_until_cancelled(auth.enable(&mut replica)).await.ok_or_else(stopped)??;
    }
    let installed = plan.install.as_ref().map(|install| install.target.index);
    if let Some(Installation { name, target, .. }) = plan.install {
        tracing::info!(index = %target.index, "installing {}", name.display());
        let is_watched = replica.checkpoint().source.is_watch();
        let installation = replica.install(target, rules);
        let done = stop.run_until_cancelled(installation).await;
        done.ok_or_else(stopped)?.map_err(|error| {
            let fatal = Fatal::new(error.halt().cause, &error);
            if is_watched && error.is_new_history() {
                fatal.with_hint(NAMESPACE_HINT)
            } else {
                fatal
            }
        })?;
    }
    replica.stop_after_revision(options.until_revision);
    let stopped_by = apply_entries(source, &mut replica, rules, options.until_index, &stop).await?;
    if let Some(path) = &options.dump_state {
        dump_state::write(path, replica.state())?;
    }
    let checkpoint = replica.checkpoint();
    let view = status.follow.borrow();
    let undetermined = tails.into_iter().flat_map(|tail| tail.split_at(checkpoint.index));
    Ok(ReplayReport {
        stream: options.replica.stream,
        primary,
        from,
        installed,
        to: checkpoint.index,
        term: checkpoint.term,
        revision: checkpoint.revision,
        tallies: view.tallies.iter().copied().collect(),
        batches: view.batches,
        disagreements: view.disagreements.clone(),
        undetermined: undetermined.collect(),
        stopped_by,
        seconds: started.elapsed().as_secs_f64(),
    })
}

/// Without a cluster id, nothing shows that a snapshot comes from an existing stream's primary.
async fn inspect(
    standby: EtcdStandby,
    options: &ReplayOptions,
    primary: ClaimedPrimary,
    stop: &CancellationToken,
) -> Result<Claimable<EtcdStandby>, Fatal> {
    match Claimable::inspect(standby, options.replica.clone(), primary, stop, |_| {}).await {
        Err(fatal)
            if primary.cluster == ClusterId::UNKNOWN
                && fatal.message.id() == Some("checkpoint-of-another-primary") =>
        {
            Err(fatal![
                Cause::Usage,
                "{NO_CLUSTER_ID}, and the standby already follows a primary",
                hint = CLUSTER_ID_HINT
            ]
            .with_id("cluster-id-unknown"))
        }
        found => found?.ok_or_else(stopped),
    }
}

/// The error of a replay that a signal has stopped.
pub fn stopped() -> Fatal {
    fatal![Cause::Failed, "replay was interrupted", hint = "run the same command again to resume"]
}

/// Applies the entries after the replica's checkpoint. Returns a description of the first entry
/// beyond `--until-revision`, if there is one.
async fn apply_entries(
    source: ReplayFiles,
    replica: &mut Replica<EtcdStandby>,
    rules: Rules,
    until: Option<RaftIndex>,
    stop: &CancellationToken,
) -> Result<Option<String>, Fatal> {
    let checkpoint = replica.checkpoint().clone();
    let (entries_in, entries) = mpsc::unbounded_channel();
    let (durable_in, durable) = watch::channel(checkpoint.index);
    let (rules_sender, apply_rules) = watch::channel(Ok(ApplyRules::Fixed(rules)));
    let feed = FileFeed::new(entries_in, durable, rules_sender, until);
    let feed_task = tokio::task::spawn_blocking(move || feed.run(&source, &checkpoint));
    let input = etcd_syncer_replica::Input {
        entries,
        durable: durable_in,
        primary: None,
        apply_rules,
        hurry: None,
        interrupted: CancellationToken::new(),
    };
    let end = replica.follow(input, stop).await;
    let feed_result = feed_task
        .await
        .map_err(|_| fatal![Cause::Failed, "the task that reads the files panicked"])?;
    let checkpoint = replica.checkpoint();
    let failed = |cause, reason: &dyn ToMessage| {
        let index = checkpoint.index;
        let revision = checkpoint.revision;
        let place = format!("the standby is at index {index}, revision {revision}");
        Fatal::new(cause, message!["replay stopped ({place}): ", reason].without_id())
    };
    if let FollowEnd::Closed = end {
        return feed_result.map(|()| None).map_err(|fatal| failed(fatal.cause, &fatal));
    }
    if let FollowEnd::Pipeline(beyond @ PipelineError::BeyondLastRevision { .. }) = &end {
        return Ok(Some(beyond.to_string()));
    }
    let halt = end.halt().ok_or_else(|| failed(Cause::Failed, &stopped()))?;
    let error = failed(halt.cause, &halt.reason);
    Err(if end.needs_later_snapshot() {
        error.with_hint("to get past the entry, replay a database that was saved after it")
    } else {
        error
    })
}
