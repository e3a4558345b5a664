//! The option that decrypts a snapshot file, for the commands that read no archive.

use std::path::PathBuf;

use etcd_syncer_archive::SnapshotKey;

use super::archive::ArchiveUrl;

/// Has the name of the archive's option, so that one setting serves every command.
#[derive(Clone, Debug, clap::Args)]
pub struct SnapshotKeyArgs {
    /// Decrypt a snapshot that is encrypted with age, with any key in this file from age-keygen.
    #[arg(long, env = "ETCD_SYNCER_ARCHIVE_KEY_FILE", value_name = "FILE")]
    archive_key_file: Option<PathBuf>,
}

impl SnapshotKeyArgs {
    pub fn is_given(&self) -> bool {
        self.archive_key_file.is_some()
    }

    pub fn read(&self) -> SnapshotKey {
        ArchiveUrl::of_key_file(self.archive_key_file.clone()).snapshot_key()
    }
}
