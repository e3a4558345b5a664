//! A snapshot file that a command reads in place of an archive. IO.

use std::path::PathBuf;

use etcd_syncer_archive::read::{PastState, Selection, SnapshotFile, read_snapshot};
use etcd_syncer_archive::{SnapshotKey, Target};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};

use crate::past_position::PastPosition;

/// Reading the file blocks.
#[derive(Clone, Debug)]
pub struct SnapshotSource {
    pub path: PathBuf,
    pub key: SnapshotKey,
}

impl SnapshotSource {
    pub fn open(&self) -> Result<SnapshotFile, Fatal> {
        read_snapshot(&self.path, &self.key)
    }

    pub fn state_at(&self, target: Target, selection: &Selection) -> Result<PastState, Fatal> {
        let revision = match target {
            Target::Latest => None,
            Target::Revision(revision) => Some(revision),
            Target::Time(_) => return Err(has_no_times()),
        };
        let file = self.open()?;
        let last = file.states().last;
        file.state_at(revision.unwrap_or(last), selection)
    }

    pub fn position(&self, revision: Revision) -> PastPosition {
        PastPosition::of_snapshot(&self.path, revision)
    }
}

fn has_no_times() -> Fatal {
    fatal![
        Cause::Usage,
        "--until-time does not apply to --snapshot, because a snapshot has no times",
        hint = "`etcd-syncer history --snapshot=FILE` lists its changes by revision"
    ]
}
