//! What the listing and the advice of `history` say differently for an archive and for a snapshot.

use std::path::Path;

use etcd_syncer_archive::read::Reader;
use etcd_syncer_archive::{SnapshotKey, Target, Timeline};
use etcd_syncer_base::command_hints::ConfigFile;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::text::Command;
use etcd_syncer_base::time::Timestamp;

use crate::SnapshotSource;
use crate::cli::options::ReaderArgs;
use crate::summary::Deletion;

#[derive(Clone, Copy)]
pub(super) enum HistorySource<'a> {
    Archive {
        reader: &'a Reader,
        /// The primary may have writes that the archive lacks.
        is_behind: bool,
    },
    Snapshot {
        file: &'a SnapshotSource,
        /// The first state is the compacted one, whose own changes are lost.
        states: RevisionRange,
    },
}

impl HistorySource<'_> {
    /// Completes a sentence such as "Listed 5 revisions ...".
    pub(super) fn describe_span(self, since: Timestamp, until: Option<Timestamp>) -> String {
        match self {
            Self::Archive { reader, .. } => {
                let starts = reader.catalog.ranges().into_iter().map(|range| range.from());
                let from = starts.min().unwrap_or_default().max(since);
                let end = end_of(reader);
                format!("from {from} to {}", until.map_or(end, |until| until.min(end)))
            }
            Self::Snapshot { file, states } => {
                format!("in {}, which ends at revision {}", file.path.display(), states.last)
            }
        }
    }

    /// Completes "To list each change, ...".
    pub(super) fn ways_to_list_less(self) -> &'static str {
        match self {
            Self::Archive { .. } => {
                "select fewer keys, or a shorter time with --since and --until, or pass --json"
            }
            Self::Snapshot { .. } => "select fewer keys, or pass --json",
        }
    }

    /// Says which changes are not listed, and what is unknown about the others.
    pub(super) fn describe_reach(self, since: Timestamp) -> String {
        match self {
            Self::Archive { reader, .. } => describe_archive_reach(reader, since),
            Self::Snapshot { states, .. } => {
                let compaction = match states.first {
                    Revision(1) => "etcd had not compacted its history.".to_owned(),
                    compacted => format!(
                        "etcd had COMPACTED its history at revision {compacted}, so a key that was \
                         deleted by then is only in an earlier snapshot."
                    ),
                };
                format!(
                    "{compaction} A snapshot has no times and no users, and a deleted key whose \
                     lease has ended is listed as expired."
                )
            }
        }
    }

    /// Completes "This deletion may have continued ...". `None` if the deletion has ended.
    pub(super) fn continuation_of(self, deletion: &Deletion) -> Option<String> {
        let Self::Archive { reader, is_behind } = self else {
            return None;
        };
        let end = end_of(reader);
        let may_continue = deletion.may_continue_after(end, is_behind);
        may_continue.then(|| format!("after {end}, where the archive ends"))
    }

    /// The timeline, unless the revision leads to it anyway.
    pub(super) fn if_ambiguous(self, timeline: Timeline, revision: Revision) -> Option<Timeline> {
        let Self::Archive { reader, .. } = self else {
            return None;
        };
        let catalog = &reader.catalog;
        let choice = catalog.choose(Target::Revision(revision));
        let is_implied =
            choice.is_ok_and(|choice| catalog.are_joined(choice.range.timeline(), timeline));
        (!is_implied).then_some(timeline)
    }

    /// Adds the options with which another command reads the same source.
    pub(super) fn repeat_in(
        self,
        command: Command,
        args: &ReaderArgs,
        config: Option<&ConfigFile>,
    ) -> Command {
        let file = match self {
            Self::Archive { reader, .. } => return args.repeat_in(command, reader, config),
            Self::Snapshot { file, .. } => file,
        };
        // The path of a pipe means nothing to the next command.
        let path = if file.path.is_file() { &file.path } else { Path::new("FILE") };
        let command = command.option("snapshot", path.display());
        match &file.key {
            SnapshotKey::File(keys) => command.option("archive-key-file", keys.path.display()),
            SnapshotKey::NotSet | SnapshotKey::Unusable(_) => command,
        }
    }
}

fn end_of(reader: &Reader) -> Timestamp {
    let ranges = reader.catalog.ranges();
    let ends = reader.catalog.ends(&ranges);
    ends.last().map(|range| range.until).unwrap_or_default()
}

fn describe_archive_reach(reader: &Reader, since: Timestamp) -> String {
    let begins = reader.log_begins.unwrap_or_default();
    if begins < since {
        format!("The archive's log reaches back to {begins}. For earlier changes, pass --since.")
    } else if reader.catalog.long_term.iter().any(|base| base.content.time < begins) {
        "The archive has no earlier changes, only the states of its long-term bases.".to_owned()
    } else {
        "The archive has no earlier changes.".to_owned()
    }
}
