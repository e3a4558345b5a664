//! Replays a primary's data directories, a saved snapshot or a captured log through the same path
//! as entries from a running primary. IO.
//!
//! ```text
//! data directories --+
//! saved snapshot ----+--check---plan--> database, if need be --install--+--> standby
//! captured log ------+             `--> entries after it -----apply-----+
//! ```
//!
//! Everything that can be checked is checked before the first write. A process that follows the
//! primary for the same stream is fenced by the first write, as by any other process.

pub mod capture;
mod feed;
pub mod offline;
mod plan;
mod release;
mod report;
mod source;

use std::path::PathBuf;
use std::time::Instant;

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::etcd::ids::{ClusterId, RaftIndex, Revision};
use crate::etcd::version::Version;
use crate::exit::{Exit, Fatal};
use crate::ledger::checkpoint::Checkpoint;
use crate::pipeline;
use crate::pipeline::Judge;
use crate::pipeline::resolve::Rules;
use crate::replica::install::Target;
use crate::replica::standby::Etcd;
use crate::replica::{self, Claimable, Replica, Shown, state_file};
use feed::FileFeed;
use plan::ReplayPlan;
use source::ReplayFiles;

pub use report::{ReplayReport, Tail, TailEntry};
pub use source::check_data_dirs;

/// Where entries come from.
#[derive(Clone, Debug)]
pub enum ReplayFrom {
    /// Data directories of stopped members of one primary, and captured logs.
    DataDirs(Vec<PathBuf>),
    /// A saved snapshot, and the log after it.
    Snapshot { file: PathBuf, wal: Option<PathBuf> },
}

#[derive(Clone, Debug)]
pub struct ReplayOptions {
    pub from: ReplayFrom,
    /// Overrides the release that the files indicate.
    pub primary_version: Option<Version>,
    /// For files that do not name their cluster.
    pub primary_cluster: Option<ClusterId>,
    /// Also apply entries that may not have been committed.
    pub include_undetermined: bool,
    /// The last entry to apply.
    pub until_index: Option<RaftIndex>,
    /// The last revision to apply.
    pub until_revision: Option<Revision>,
    pub replica: replica::ReplicaOptions,
    /// Where to write the primary's state at the end.
    pub dump_state: Option<PathBuf>,
}

/// After an error the standby is at its checkpoint, and the same command continues from there.
pub async fn run(
    standby: Etcd,
    options: ReplayOptions,
    stop: CancellationToken,
) -> Result<ReplayReport, Fatal> {
    let started = Instant::now();
    let source = tokio::task::block_in_place(|| ReplayFiles::open(&options))?;
    let primary = source.cluster(options.primary_cluster)?;
    let rules = release::rules(&source)?;
    let replica = options.replica.clone();
    let searching = Claimable::search(standby, replica, (primary, rules), &stop, |_| {});
    let found = Box::pin(searching).await?.ok_or_else(stopped)?;
    let planned = || ReplayPlan::of(&source, found.checkpoint(), found.is_first(), &options);
    let plan = tokio::task::block_in_place(planned)?;
    let tails = tokio::task::block_in_place(|| source.undetermined(&plan.checkpoint))
        .map_err(|error| source::fatal(&error))?;
    let mut report = ReplayReport::new(found.checkpoint(), &options.replica.stream, tails);
    let shown = Shown::default();
    let taking = found.take(shown.clone(), &stop);
    let replica = Box::pin(taking).await?.ok_or_else(stopped)?;
    let replay = Replay {
        options,
        rules,
        stop,
        shown,
    };
    let held = Box::pin(replay.run(source, replica, plan.install, &mut report)).await?;
    report.finish(&held, started.elapsed());
    Ok(report)
}

fn stopped() -> Fatal {
    let message = "stopped before the end; the same command goes on where this one was";
    Fatal::new(Exit::Failed, message)
}

struct Replay {
    options: ReplayOptions,
    rules: Rules,
    stop: CancellationToken,
    shown: Shown,
}

impl Replay {
    /// Installs the database, if there is one, and applies the entries after it.
    async fn run(
        self,
        source: ReplayFiles,
        mut replica: Replica<Etcd>,
        install: Option<Target>,
        report: &mut ReplayReport,
    ) -> Result<Checkpoint, Fatal> {
        if let Some(target) = install {
            report.installed = Some(target.index);
            tracing::info!(index = %target.index, "installing {}", target.path.display());
            let installing = Box::pin(replica.install(target, self.rules));
            let installed = self.stop.run_until_cancelled(installing).await;
            installed.ok_or_else(stopped)?.map_err(|error| {
                let halt = error.halt();
                Fatal::new(halt.exit, halt.reason)
            })?;
        }
        replica.until(self.options.until_revision);
        Box::pin(self.entries(source, replica, report)).await
    }

    /// Applies the entries after the replica's checkpoint.
    async fn entries(
        self,
        source: ReplayFiles,
        mut replica: Replica<Etcd>,
        report: &mut ReplayReport,
    ) -> Result<Checkpoint, Fatal> {
        let checkpoint = replica.checkpoint().clone();
        let (entries_in, entries) = mpsc::unbounded_channel();
        let (durable_in, durable) = watch::channel(checkpoint.index);
        let (judge_in, judge) = watch::channel(Ok(Judge::Rules(self.rules)));
        let feed = FileFeed::new(entries_in, durable, judge_in, self.options.until_index);
        let feeding = tokio::task::spawn_blocking(move || feed.run(&source, &checkpoint));
        let input = replica::Input {
            entries,
            durable: durable_in,
            primary: None,
            judge,
            hurry: None,
        };
        let end = Box::pin(replica.follow(input, &self.stop)).await;
        let fed = feeding.await;
        let fed = fed.map_err(|_| Fatal::new(Exit::Failed, "reading ended in a panic"))?;
        report.note(&self.shown.follow.borrow());
        let at = replica.checkpoint();
        let failed = |exit, reason: &dyn std::fmt::Display| {
            let (index, revision) = (at.index, at.revision);
            let place = format!("the standby is at index {index}, revision {revision}");
            Fatal::new(exit, format!("{reason}; {place}"))
        };
        match &end {
            replica::End::Closed => fed.map_err(|fatal| failed(fatal.exit, &fatal))?,
            replica::End::Pipeline(beyond @ pipeline::PipelineError::Beyond { .. }) => {
                report.stopped_by = Some(beyond.to_string());
            }
            replica::End::Stopped
            | replica::End::StoppedInFlight
            | replica::End::Pipeline(_)
            | replica::End::Version(_)
            | replica::End::Write(_)
            | replica::End::TooLarge { .. } => {
                let halt = end.halt();
                let halt = halt.ok_or_else(|| failed(Exit::Failed, &stopped()))?;
                return Err(failed(halt.exit, &halt.reason));
            }
        }
        if let Some(path) = &self.options.dump_state {
            state_file::write(path, replica.state())?;
        }
        Ok(at.clone())
    }
}
