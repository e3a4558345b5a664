//! A snapshot file that a command reads in place of an archive. IO.

use std::path::PathBuf;
use std::sync::OnceLock;

use etcd_syncer_archive::read::{PastState, Selection, SnapshotFile, read_snapshot};
use etcd_syncer_archive::{SnapshotKey, Target};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;

use crate::past_position::PastPosition;
use crate::summary::{Removals, by_revision};

/// Reading the file blocks.
#[derive(Debug)]
pub struct SnapshotSource {
    pub path: PathBuf,
    pub key: SnapshotKey,
    /// A pipe can be read only once.
    opened: OnceLock<SnapshotFile>,
}

impl SnapshotSource {
    pub fn new(path: PathBuf, key: SnapshotKey) -> Self {
        Self { path, key, opened: OnceLock::new() }
    }

    pub fn open(&self) -> Result<&SnapshotFile, Fatal> {
        if let Some(opened) = self.opened.get() {
            return Ok(opened);
        }
        let file = read_snapshot(&self.path, &self.key)?;
        Ok(self.opened.get_or_init(|| file))
    }

    /// The state has only the `wanted` keys.
    pub fn state_at(
        &self,
        target: Target,
        wanted: &dyn Fn(&[u8]) -> bool,
    ) -> Result<PastState, Fatal> {
        let revision = match target {
            Target::Latest => self.open()?.states().last,
            Target::Revision(revision) => revision,
            Target::Time(_) => return Err(has_no_times()),
        };
        self.open()?.state_at(revision, wanted)
    }

    /// For an undo that finds nothing to restore at the file's end.
    pub fn check_has_no_deletion(&self, selection: &Selection) -> Result<(), Fatal> {
        let mut removals = Removals::default();
        self.open()?.history(selection, &mut removals)?;
        let missing: usize = by_revision(&removals).iter().map(|deletion| deletion.missing).sum();
        if missing == 0 {
            return Ok(());
        }
        Err(fatal![
            Cause::Failed,
            format!(
                "the snapshot's last state restores nothing, but it was taken after the deletion \
                 of {}",
                pluralize(missing, "selected key")
            ),
            hint = "`etcd-syncer history --snapshot=FILE --prefix=P` prints the command that \
                    undoes a deletion"
        ]
        .with_id("nothing-selected"))
    }

    pub fn position(&self, revision: Revision) -> PastPosition {
        PastPosition::Snapshot { snapshot: self.path.display().to_string(), revision }
    }
}

fn has_no_times() -> Fatal {
    fatal![
        Cause::Usage,
        "--until-time does not apply to --snapshot, because a snapshot has no times",
        hint = "`etcd-syncer history --snapshot=FILE` lists its changes by revision"
    ]
}
