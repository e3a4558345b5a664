//! Locates the `etcd-syncer` binary that the tests run.

use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};

use super::repository::repository;
use super::sources::sources;

/// The path of the binary under test.
pub fn binary() -> &'static str {
    static BINARY: LazyLock<Result<String>> = LazyLock::new(|| {
        // Cargo sets the second variable only for the tests of the binary's own package.
        std::env::var("ETCD_SYNCER_TEST_BINARY")
            .or_else(|_| std::env::var("CARGO_BIN_EXE_etcd-syncer"))
            .or_else(|_| built_beside_this_test())
    });
    BINARY.as_ref().unwrap_or_else(|error| {
        panic!("{error:#}; run `cargo test NAME` without -p and --test, which builds the binary")
    })
}

/// Cargo puts a test into the profile's subdirectory `deps`. It builds the binary only if a test of
/// the root package is selected too, so the file may be outdated.
fn built_beside_this_test() -> Result<String> {
    let test = std::env::current_exe()?;
    let profile = test.ancestors().nth(2).context("no target directory")?;
    let binary = profile.join("etcd-syncer").display().to_string();
    let metadata = std::fs::metadata(&binary).with_context(|| format!("cannot find {binary}"))?;
    for source in sources("src") {
        let edited = repository().join(&source.path).metadata()?.modified()?;
        ensure!(edited <= metadata.modified()?, "{binary} is older than {}", source.path.display());
    }
    Ok(binary)
}
