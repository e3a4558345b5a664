//! The location of the repository's files, for the tests of every package.

use std::path::{Path, PathBuf};

/// The repository's top directory.
pub fn repository() -> &'static Path {
    let harness = Path::new(env!("CARGO_MANIFEST_DIR"));
    harness.ancestors().nth(2).unwrap()
}

/// The fixture directory of each earlier release.
pub fn released_fixtures() -> Vec<PathBuf> {
    let all = repository().join("fixtures/released");
    let all: Vec<PathBuf> = std::fs::read_dir(all)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_dir())
        .collect();
    assert!(all.len() >= 2, "{all:?}");
    all
}
