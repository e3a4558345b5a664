//! Tests `src/name_service.rs` in a small static program, because a static etcd-syncer takes too
//! long to build. `tests/gate/hosts.sh` runs the shipped binary with other distributions' modules.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use etcd_syncer_harness::{CaptureBlocking as _, CommandOutput, repository, tools};

/// A name service module that ends the process as soon as it is loaded.
const MODULE: &str = r"
#include <unistd.h>
__attribute__((constructor)) static void loaded(void) { _exit(99); }
";

const PROGRAM: &str = r#"
mod name_service;
use std::net::ToSocketAddrs;

fn main() {
    let has = |word: &str| std::env::args().any(|argument| argument == word);
    if has("built-in") {
        name_service::use_built_in_services().unwrap();
    }
    if has("hosts") {
        assert!("lost.test:1".to_socket_addrs().is_err());
        print!("{}", "known.test:1".to_socket_addrs().unwrap().next().unwrap());
    } else {
        print!("{}", std::env::home_dir().unwrap().display());
    }
}
"#;

fn shell(directory: &Path, script: &str) -> Result<CommandOutput> {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(directory).capture_blocking()
}

#[test]
fn a_static_program_loads_no_module_of_its_host() -> Result<()> {
    tools::require(&["root", "glibc"])?;
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    let tested = fs::read_to_string(repository().join("src/name_service.rs"))?;
    for (name, content) in [
        ("name_service.rs", tested.as_str()),
        ("program.rs", PROGRAM),
        ("module.c", MODULE),
        ("nsswitch.conf", "hosts: fatal files\npasswd: fatal files\n"),
        ("hosts", "127.0.0.7 known.test\n"),
        ("passwd", "root:x:0:0::/from-the-file:/bin/sh\n"),
    ] {
        fs::write(directory.join(name), content)?;
    }
    let build = "cc -shared -fPIC -o libnss_fatal.so.2 module.c
        rustc --edition 2024 -C target-feature=+crt-static program.rs";
    let built = shell(directory, build)?;
    built.assert_success()?;

    // Without the host's /run, a running nscd cannot respond in place of the modules.
    let look_up = |arguments: &str| {
        let script = format!(
            "unshare --net --mount sh -ec 'mount -t tmpfs tmpfs /run; mount --bind . /etc
             env -i LD_LIBRARY_PATH=/etc ./program {arguments}'"
        );
        shell(directory, &script)
    };
    for (database, expected) in [("hosts", "127.0.0.7:1"), ("passwd", "/from-the-file")] {
        let control = look_up(database)?;
        control.assert_code(99)?;
        let found = look_up(&format!("{database} built-in"))?;
        ensure!(found.stdout == expected, "{found:?}");
    }
    Ok(())
}
