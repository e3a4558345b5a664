//! The location of the repository's files, for the tests of every package.

use std::path::Path;

/// The repository's top directory.
pub fn repository() -> &'static Path {
    let harness = Path::new(env!("CARGO_MANIFEST_DIR"));
    harness.ancestors().nth(2).unwrap()
}
