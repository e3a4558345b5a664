//! The temporary file in `--data-dir` into which a source downloads the primary's database.

use std::path::Path;

use tempfile::NamedTempFile;

/// The name is fixed, so killed processes leave at most one such file.
const NAME: &str = "primary.db";

pub(super) fn create(data_dir: &Path) -> std::io::Result<NamedTempFile> {
    if data_dir.join(NAME).exists() {
        std::fs::remove_file(data_dir.join(NAME))?;
    }
    tempfile::Builder::new().prefix(NAME).rand_bytes(0).tempfile_in(data_dir)
}
