//! Reads what `undo` is to write, from an archive or from a snapshot file.

use etcd_syncer_archive::Target;
use etcd_syncer_archive::read::{Reader, Selection};
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use etcd_syncer_net::client::Cluster;

use crate::SnapshotSource;
use crate::cli::catch_up::{self, Coverage, Opened};
use crate::cli::options::ReaderArgs;
use crate::cli::progress::{while_reading_snapshot, with_progress};
use crate::undo::{Evidence, Extent, Undo};

pub(super) struct Reading {
    pub(super) undo: Undo,
    /// `None` for a snapshot file.
    pub(super) reader: Option<Reader>,
    /// `None` if the undo does not depend on the latest writes.
    pub(super) coverage: Option<Coverage>,
}

pub(super) async fn of_snapshot(
    source: &SnapshotSource,
    selection: &Selection,
    extent: Extent,
    lists_created: bool,
) -> Result<Reading, Fatal> {
    let mut undo = while_reading_snapshot(|| Undo::of_snapshot(source, selection, extent)).await?;
    if lists_created && undo.has_objects() && !matches!(extent, Extent::Until(Target::Latest)) {
        let read = || source.state_at(Target::Latest, &|key| selection.may_contain(key));
        let latest = while_reading_snapshot(read).await?;
        undo.add_created_keys(&latest, selection)?;
    }
    Ok(Reading { undo, reader: None, coverage: None })
}

/// Only a range and locks depend on what happened later.
pub(super) async fn of_archive(
    args: &ReaderArgs,
    cluster: &Cluster,
    selection: &Selection,
    extent: Extent,
) -> Result<Reading, Fatal> {
    let since = extent.start();
    let open_latest = async || {
        let opened = catch_up::open(args, since, Some(cluster)).await?;
        if let Some(doubt) = opened.coverage.doubt() {
            tracing::warn!(
                "WARNING: a later deletion of these keys may go unnoticed, because {doubt}"
            );
        }
        Ok::<_, Fatal>(opened)
    };
    let mut undo;
    let Opened { reader, coverage, .. } = if let Extent::Until(target) = extent {
        let mut reader = args.open_for(since).await?;
        if reader.catalog.choose(target).is_err() {
            reader = open_latest().await?.reader;
        }
        undo = with_progress(&reader, Undo::of_archive(&reader, selection, extent, None)).await?;
        if !undo.items.iter().any(Evidence::may_be_lock) {
            return Ok(Reading { undo, reader: Some(reader), coverage: None });
        }
        let latest = open_latest().await?;
        let releases = undo.find_releases(&latest.reader, selection, target, latest.timeline);
        with_progress(&latest.reader, releases).await?;
        latest
    } else {
        let latest = open_latest().await?;
        undo = with_progress(
            &latest.reader,
            Undo::of_archive(&latest.reader, selection, extent, latest.timeline),
        )
        .await?;
        undo.unseen.extend(latest.coverage.doubt().map(|doubt| message!["{doubt}"]));
        if let Coverage::OtherHistory(_) = latest.coverage {
            undo.include_lost_repairs();
        }
        latest
    };
    if coverage.doubt().is_some() {
        undo.assume_releases();
    }
    Ok(Reading { undo, reader: Some(reader), coverage: Some(coverage) })
}

/// These keys are only listed, so a latest state that cannot be read does not prevent the undo.
pub(super) async fn add_created_keys(
    undo: &mut Undo,
    args: &ReaderArgs,
    cluster: &Cluster,
    selection: &Selection,
) {
    let adding = async {
        let latest = catch_up::open(args, Target::Latest, Some(cluster)).await?;
        if let Some(doubt) = latest.coverage.doubt() {
            tracing::warn!("WARNING: the latest created keys may not be listed, because {doubt}");
        }
        let state = with_progress(&latest.reader, latest.reader.state_at(Target::Latest)).await?;
        undo.add_created_keys(&state.past, selection)
    };
    if let Err(error) = Box::pin(adding).await {
        let why = error.message.cause();
        tracing::warn!("WARNING: the keys that were created later are not listed: {why}");
    }
}
