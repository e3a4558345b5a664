//! Describes the histories of an archive that has several, so that the operator can choose one. A
//! member that has lost its disk restarts empty, and is then archived as a second history.

use etcd_syncer_archive::read::{ArchivedState, Reader};
use etcd_syncer_archive::{Target, Timeline};
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, message};

use crate::cli::options::ReaderArgs;
use crate::cli::progress::with_progress;
use crate::restore::count_keys;

/// `restore` is the operator's command, which is repeated for each history.
pub(in crate::cli) async fn refuse_if_several(
    args: &ReaderArgs,
    reader: &Reader,
    restore: &Command,
) -> Result<(), Fatal> {
    let ranges = reader.catalog.ranges();
    let mut ends = reader.catalog.ends(&ranges);
    if ends.len() < 2 {
        return Ok(());
    }
    ends.sort_by_key(|end| end.until);
    let mut text = message![format!(
        "the archive has {} histories that do not continue each other, so choose one; a cluster \
         that has lost its data starts a new history with few keys",
        ends.len()
    )];
    for end in ends {
        let timeline = end.timeline();
        let contents = describe(args, timeline).await;
        let contents =
            contents.unwrap_or_else(|error| format!("unreadable ({})", error.message.cause()));
        text = text.with_hint(message![
            format!("until {}, {contents}: ", end.until),
            restore.clone().option("timeline", timeline)
        ]);
    }
    Err(Fatal::new(Cause::Failed, text).with_id("timeline-ambiguous"))
}

async fn describe(args: &ReaderArgs, timeline: Timeline) -> Result<String, Fatal> {
    let reader = args.open_timeline(Some(timeline), Target::Latest).await?;
    let ArchivedState { past, reached } =
        with_progress(&reader, reader.state_at(Target::Latest)).await?;
    let keys = pluralize(count_keys(&past), "key");
    Ok(format!("{keys} at revision {}", reached.revision))
}
