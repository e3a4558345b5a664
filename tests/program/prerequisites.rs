//! Tests what the Makefile reports on a machine that has only the basic system tools.

use std::process::Command;

use anyhow::{Result, ensure};
use etcd_syncer_harness::program::assert_contains_all;
use etcd_syncer_harness::{CaptureBlocking as _, repository};

/// Returns the error of `make`, which must fail before it starts any work.
fn refusal(target: &str) -> Result<String> {
    let directory = tempfile::tempdir()?;
    let script = r#"
        ln -s $(type -P bash cat dirname flock make mkdir mktemp realpath rm sed sort uname) .
        env -i PATH="$PWD" HOME="$PWD" make --no-print-directory -C "$0" "$1""#;
    let output = Command::new("bash")
        .args(["-ec", script])
        .arg(repository())
        .arg(target)
        .current_dir(&directory)
        .capture_blocking()?;
    ensure!(!output.is_success() && output.stdout.is_empty(), "{output:?}");
    let error = output.stderr;
    ensure!(error.matches("are missing").count() == 1, "{error}");
    Ok(error)
}

#[test]
fn make_test_needs_only_the_compilers_and_any_etcd() -> Result<()> {
    let error = refusal("test")?;
    let install = "sudo apt-get install gcc libc6-dev protobuf-compiler libprotobuf-dev bsdutils\n";
    let rust = concat!("Rust ", env!("CARGO_PKG_RUST_VERSION"));
    assert_contains_all(&error, &[rust, "etcd 3.4 to 3.7", install])?;
    ensure!(error.matches("\n  - ").count() == 5, "{error}");
    Ok(())
}

#[test]
fn a_target_reports_the_prerequisites_of_all_its_steps_at_once() -> Result<()> {
    let facts = [
        "rustup component add clippy",
        "Go 1.",
        "Node.js 20",
        "ETCD_SYNCER_ETCD_3_4=",
        "root",
        "maven",
        "systemd-container",
    ];
    assert_contains_all(&refusal("gate")?, &facts)?;
    assert_contains_all(&refusal("soak")?, &["python3-venv", "micromamba"])
}
