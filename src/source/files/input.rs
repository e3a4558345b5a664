//! Opens and validates the input of a replay (data directories, captured logs, a saved snapshot),
//! and provides its entries. IO.

use std::path::{Path, PathBuf};

use etcd_syncer_archive::{SnapshotKey, open_snapshot};
use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex};
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_model::pipeline::CommittedEntry;
use etcd_syncer_model::snapshot::{self, Contents, DbFile};

use super::report::PendingTail;
use super::{ReplayFrom, ReplayOptions};
use crate::files::offline::{MemberDir, Recovery, ResumeError, Undetermined};

/// The input files of a replay, all from one primary.
#[derive(Debug, Default)]
pub(super) struct ReplayFiles {
    pub(super) recovery: Option<Recovery>,
    pub(super) saved: Option<SavedSnapshot>,
    /// Overrides the etcd version in the files.
    version_override: Option<Version>,
    tails: Vec<Undetermined>,
    /// The member whose undetermined entries are applied.
    applied_tail: Option<MemberId>,
}

#[derive(Debug)]
pub(super) struct SavedSnapshot {
    pub(super) path: PathBuf,
    pub(super) file: DbFile,
    pub(super) contents: Contents,
}

impl ReplayFiles {
    /// Opens and validates all files.
    pub(super) fn open(options: &ReplayOptions) -> Result<Self, Fatal> {
        let (saved, dirs) = match &options.from {
            ReplayFrom::DataDirs(paths) => (None, paths.as_slice()),
            ReplayFrom::Snapshot { file, key, wal } => {
                (Some(SavedSnapshot::read(file, key)?), wal.as_slice())
            }
        };
        let mut source =
            Self { saved, version_override: options.primary_version, ..Self::default() };
        if !dirs.is_empty() {
            let dirs = dirs.iter().map(|path| MemberDir::open(path));
            let mut recovery = Recovery::of(dirs.collect::<Result<_, _>>()?)?;
            recovery.check_members()?;
            source.tails = recovery.undetermined();
            if options.include_undetermined && !source.tails.is_empty() {
                recovery = recovery.with_undetermined()?;
                source.applied_tail = Some(recovery.source_member());
            }
            source.recovery = Some(recovery);
        }
        Ok(source)
    }

    /// The primary's cluster id; `given` is from the command line. A saved snapshot records none.
    pub(super) fn cluster(&self, given: Option<ClusterId>) -> Result<ClusterId, Fatal> {
        match (self.recovery.as_ref().map(Recovery::cluster), given) {
            (Some(found), Some(given)) if found != given => Err(fatal![
                Cause::ClusterMismatch,
                "the files belong to cluster {found}, but --primary-cluster-id is {given}"
            ]),
            (Some(cluster), _) | (None, Some(cluster)) => Ok(cluster),
            (None, None) => Ok(ClusterId::UNKNOWN),
        }
    }

    /// Returns the committed entries after a checkpoint; none if the standby is ahead of the files.
    pub(super) fn entries(
        &self,
        checkpoint: &Checkpoint,
    ) -> Result<impl Iterator<Item = Result<CommittedEntry, Fatal>>, Fatal> {
        let after = self.recovery.as_ref().map(|files| files.entries_after(checkpoint));
        let entries = match after.transpose() {
            Ok(entries) => entries,
            Err(ResumeError::NothingNew { checkpoint, bound }) => {
                tracing::info!(%checkpoint, %bound, "the standby is already ahead of these files");
                None
            }
            Err(error) => return Err(error.into()),
        };
        Ok(entries.into_iter().flatten())
    }

    /// The etcd version that applied an entry, if it was specified or captured.
    pub(super) fn version_at(&self, index: RaftIndex) -> Option<Version> {
        let captured = || self.recovery.as_ref()?.version_at(index);
        self.version_override.or_else(captured)
    }

    /// The etcd version of the last entry, if it was specified or captured.
    pub(super) fn last_version(&self) -> Option<Version> {
        self.version_at(RaftIndex(u64::MAX))
    }

    /// The data directories and captured logs.
    pub(super) fn dirs(&self) -> &[MemberDir] {
        self.recovery.as_ref().map_or(&[], Recovery::dirs)
    }

    /// The cluster version that the newest database records: the lowest minor version among the
    /// members.
    pub(super) fn cluster_version(&self) -> Result<Option<String>, Fatal> {
        if let Some(saved) = &self.saved {
            return Ok(saved.contents.cluster.version.clone());
        }
        let newest = self
            .dirs()
            .iter()
            .filter_map(MemberDir::database)
            .max_by_key(|database| database.position.index);
        let Some(database) = newest else {
            return Ok(None);
        };
        let cluster = snapshot::cluster(&database.file)
            .map_err(|error| unreadable(&database.path, &error))?;
        Ok(cluster.version)
    }

    /// The undetermined entries beyond the standby's checkpoint.
    pub(super) fn undetermined(&self, checkpoint: &Checkpoint) -> Result<Vec<PendingTail>, Fatal> {
        let Some(recovery) = &self.recovery else {
            return Ok(Vec::new());
        };
        let selected = self.dirs().iter().find(|dir| Some(dir.member()) == self.applied_tail);
        let mut tails = Vec::new();
        for tail in &self.tails {
            let first = tail.first.max(checkpoint.index.next());
            if tail.last < first {
                continue;
            }
            let mut pending = PendingTail::new(tail.member);
            for entry in recovery.tail(Undetermined { first, ..*tail })? {
                let entry = entry?;
                // An entry of an earlier term cannot follow the checkpoint.
                if entry.term >= checkpoint.term {
                    // Other members' logs may share a prefix with the selected one.
                    let term = selected.and_then(|dir| dir.wal().term_of(entry.index));
                    pending.push(&entry, term == Some(entry.term));
                }
            }
            tails.push(pending);
        }
        Ok(tails)
    }
}

impl SavedSnapshot {
    fn read(path: &Path, key: &SnapshotKey) -> Result<Self, Fatal> {
        let file = open_snapshot(path, key).map_err(|why| Fatal::new(Cause::DataDir, why))?;
        // Check the structure first: its error for a truncated file is more useful.
        let contents = snapshot::read(&file).map_err(|error| unreadable(path, &error))?;
        snapshot::check_hash(&file).map_err(|error| unreadable(path, &error))?;
        if contents.raft.index == RaftIndex(0) {
            let message =
                format!("{}: the database does not record its last applied index", path.display());
            return Err(Fatal::new(Cause::Failed, message));
        }
        let path = path.to_owned();
        Ok(Self { path, file, contents })
    }
}

/// Fails unless each path is the data directory of a stopped member.
pub fn check_data_dirs(dirs: &[PathBuf]) -> Result<(), Fatal> {
    for dir in dirs {
        MemberDir::open(dir)?;
    }
    Ok(())
}

/// True unless a replay of these data directories is certain to add nothing to `checkpoint`.
pub fn have_entries_after(dirs: &[PathBuf], checkpoint: &Checkpoint) -> Result<bool, Fatal> {
    let dirs = dirs.iter().map(|path| MemberDir::open(path));
    let recovery = Recovery::of(dirs.collect::<Result<_, _>>()?)?;
    if checkpoint.source.is_watch() {
        return Ok(true);
    }
    Ok(match recovery.entries_after(checkpoint) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => !matches!(error, ResumeError::NothingNew { .. }),
    })
}

pub(super) fn unreadable(path: &Path, error: &snapshot::DatabaseError) -> Fatal {
    fatal![Cause::Failed, format!("{}: ", path.display()), error]
}
