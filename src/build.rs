//! The build script of the binary. Determines the git commit, including under `cargo install
//! --git`.

use std::path::Path;
use std::process::Command;

const NAME: &str = "ETCD_SYNCER_COMMIT";
/// The paths that affect the binary.
const SOURCES: [&str; 4] = ["src", "proto", "Cargo.toml", "Cargo.lock"];
/// The minimum length of an abbreviated commit id in git.
const SHORT: usize = 7;

/// Sets the variable for the compiler. A value from the environment takes precedence; outside a
/// checkout the value is empty.
fn main() {
    println!("cargo:rerun-if-env-changed={NAME}");
    // A later commit that leaves these paths unchanged needs no rebuild.
    for path in SOURCES {
        println!("cargo:rerun-if-changed={path}");
    }
    let told = std::env::var(NAME).ok().filter(|told| !told.is_empty());
    let commit = told.or_else(checked_out).or_else(cloned);
    let commit = commit.unwrap_or_default();
    println!("cargo:rustc-env={NAME}={commit}");
}

/// The abbreviated commit id, with a suffix if the sources have uncommitted changes.
fn checked_out() -> Option<String> {
    let commit = git(&["rev-parse", "--short", "HEAD"])?;
    let changes = git(&[&["status", "--porcelain", "--"], &SOURCES[..]].concat())?;
    Some(if changes.is_empty() { commit } else { commit + "-changed" })
}

/// Reads the commit id from `.git` directly, as cargo can clone without git being installed.
fn cloned() -> Option<String> {
    let directory = Path::new(".git");
    let head = std::fs::read_to_string(directory.join("HEAD")).ok()?;
    let commit = match head.trim().strip_prefix("ref: ") {
        Some(branch) => std::fs::read_to_string(directory.join(branch)).ok()?,
        None => head,
    };
    commit.get(..SHORT).map(str::to_owned)
}

/// Runs git on this directory's repository, never on that of an enclosing project.
fn git(arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    git.args(["--no-optional-locks", "--git-dir=.git", "--work-tree=."]);
    git.args(arguments);
    let output = git.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
