//! Temporary directories for the data and logs of test processes, which can be kept for debugging.

use std::path::Path;

use anyhow::{Context, Result};
use tempfile::TempDir;

/// A temporary directory that is deleted on drop. With `ETCD_SYNCER_KEEP=1` it is kept and its path
/// is printed.
#[derive(Debug)]
pub(crate) struct TestDir(TempDir);

impl TestDir {
    /// Creates an empty directory whose name starts with `etcd-syncer-<kind>-`.
    #[allow(clippy::print_stderr, reason = "the developer needs the path")]
    pub(crate) fn new(kind: &str) -> Result<Self> {
        let mut dir = tempfile::Builder::new()
            .prefix(&format!("etcd-syncer-{kind}-"))
            .tempdir()
            .with_context(|| format!("cannot create a temporary directory for {kind}"))?;
        if std::env::var_os("ETCD_SYNCER_KEEP").is_some_and(|value| value == "1") {
            dir.disable_cleanup(true);
            eprintln!("keeping {}", dir.path().display());
        }
        Ok(Self(dir))
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }
}
