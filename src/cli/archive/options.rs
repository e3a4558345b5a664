//! The options that select an archive, a past state and keys.

use std::io::{self, Write};

use tokio_util::task::AbortOnDropHandle;

use crate::archive::read::{Reached, Reader, Selection};
use crate::archive::{Target, Timeline, Timestamp};
use crate::client::log_if_slow;
use crate::config::{ArchiveUrl, StreamName};
use crate::etcd::ids::Revision;
use crate::etcd::version::Version;
use crate::exit::{Cause, Fatal};

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct ReaderArgs {
    /// Use only this timeline.
    #[arg(long, value_name = "ID", value_parser = Timeline::parse)]
    pub(super) timeline: Option<Timeline>,
    /// Evaluate entries as this etcd version does. [default: the recorded versions]
    #[arg(long, value_name = "VERSION", value_parser = crate::cli::replay::version)]
    pub(super) primary_version: Option<Version>,
    /// Print JSON.
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    url: ArchiveUrl,
    #[command(flatten)]
    pub(super) stream: StreamName,
}

impl ReaderArgs {
    pub(super) async fn open(&self) -> Result<Reader, Fatal> {
        let store = self.url.clone().open(&self.stream.name)?;
        let opening = Box::pin(Reader::open(store, self.timeline, self.primary_version));
        log_if_slow("listing the archive", opening).await
    }
}

/// Reports the wait from another task, because `work` computes for long without yielding.
pub(super) async fn with_progress<T>(work: impl Future<Output = T>) -> T {
    let reporting = log_if_slow("reading the archive", std::future::pending::<()>());
    let _reporter = AbortOnDropHandle::new(tokio::spawn(reporting));
    work.await
}

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct TargetArgs {
    /// Use the state at this time (2026-03-01T14:05:00Z) or age (10m).
    #[arg(long, value_name = "TIME", value_parser = Timestamp::parse)]
    until_time: Option<Timestamp>,
    /// Use the state at this revision.
    #[arg(long, value_name = "N", value_parser = 1.., conflicts_with = "until_time")]
    until_revision: Option<i64>,
}

impl TargetArgs {
    pub(super) fn target(&self) -> Option<Target> {
        let revision = self.until_revision.map(|it| Target::Revision(Revision(it)));
        revision.or(self.until_time.map(Target::Time))
    }
}

pub(super) fn warn_if_incomplete(at: &Reached, out: &mut impl Write) -> io::Result<()> {
    let Some(time) = at.complete_until else {
        return Ok(());
    };
    writeln!(
        out,
        "WARNING: etcd-syncer was stopped or behind then, so this state may lack writes after \
         {time}. --until-revision is exact."
    )
}

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct KeyArgs {
    /// Select the keys that start with P. May be repeated.
    #[arg(long, value_name = "P")]
    pub(super) prefix: Vec<String>,
    /// Select the keys that match P, in which * is any text, slashes included. May be repeated.
    #[arg(long, value_name = "P")]
    pub(super) pattern: Vec<String>,
}

impl KeyArgs {
    pub(super) fn selection(&self) -> Result<Selection, Fatal> {
        Selection::new(&self.prefix, &self.pattern).map_err(|why| Fatal::new(Cause::Usage, why))
    }
}
