//! Runs the quick start verbatim in its own network namespace, and compares the output of its
//! commands with the output that the page shows.

use std::fmt::Write;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::Version;

const QUICK_START: &str = include_str!("../../docs/tutorial.md");
const WITHIN: Duration = Duration::from_secs(120);

/// Sets up what the quick start assumes: a network with both addresses, and the registry's etcd.
const BEFORE: &str = "\
set -e
ip link set lo up
ip addr add 10.0.0.1/32 dev lo
ip addr add 10.1.0.1/32 dev lo
etcd --name registry --data-dir registry \\
  --listen-client-urls http://10.0.0.1:2379 --advertise-client-urls http://10.0.0.1:2379 \\
  --listen-peer-urls http://10.0.0.1:2380 --initial-advertise-peer-urls http://10.0.0.1:2380 \\
  --initial-cluster registry=http://10.0.0.1:2380 > registry.log 2>&1 &
until etcdctl --endpoints http://10.0.0.1:2379 put services/db/1 10.0.2.4:5432; do sleep 0.1; done
";

/// A block of commands, and the output that the page shows for it.
struct Step {
    commands: String,
    shown: Option<String>,
}

fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        let Some(kind) = line.strip_prefix("```") else {
            continue;
        };
        let block = lines.by_ref().take_while(|line| *line != "```");
        let block: String = block.flat_map(|line| [line, "\n"]).collect();
        match (kind, steps.last_mut()) {
            ("text", Some(step)) => step.shown = Some(block),
            _ => steps.push(Step {
                commands: block,
                shown: None,
            }),
        }
    }
    steps
}

/// Replaces numbers and ids, which differ between runs, with `#`.
fn without_numbers(text: &str) -> String {
    let words = text.split_whitespace().map(|word| {
        let is_number = |c: char| c.is_ascii_hexdigit() || ".,".contains(c);
        match word.chars().all(is_number) && word.contains(|c: char| c.is_ascii_digit()) {
            true => "#",
            false => word,
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

async fn follow(steps: &[Step], folder: &Path) -> Result<()> {
    let mut script = BEFORE.to_owned();
    for (number, step) in steps.iter().enumerate() {
        write!(script, "{{\n{}}} > {number}.out\n", step.commands)?;
    }
    let binaries = tokio::task::spawn_blocking(|| Version::V3_6.binaries()).await??;
    let program = Path::new(env!("CARGO_BIN_EXE_etcd-syncer")).parent();
    let folders = [binaries.etcd.parent(), program].into_iter().flatten();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path = folders
        .map(Path::to_path_buf)
        .chain(std::env::split_paths(&path));
    let log = std::fs::File::create(folder.join("errors.log"))?;
    // In a new PID namespace, all background processes are killed when the script exits.
    let mut command = tokio::process::Command::new("unshare");
    command
        .args([
            "--net",
            "--pid",
            "--fork",
            "--kill-child",
            "bash",
            "-c",
            &script,
        ])
        .current_dir(folder)
        .env("PATH", std::env::join_paths(path)?)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .kill_on_drop(true);
    let ended = tokio::time::timeout(WITHIN, command.status()).await;
    let errors = std::fs::read_to_string(folder.join("errors.log"))?;
    let status = ended.with_context(|| format!("it takes too long: {errors}"))??;
    ensure!(status.success(), "it ends with {status}: {errors}");
    Ok(())
}

#[tokio::test]
async fn the_quick_start_leads_to_a_standby_in_sync() -> Result<()> {
    let mut may = std::process::Command::new("unshare");
    let may = may.args(["--net", "true"]).stderr(Stdio::null()).status();
    let is_allowed = may.is_ok_and(|status| status.success());
    ensure!(
        is_allowed,
        "this test needs `unshare --net`: run it as root"
    );
    let steps = steps(QUICK_START);
    ensure!(steps.iter().any(|step| step.shown.is_some()));
    let folder = tempfile::tempdir()?;
    follow(&steps, folder.path()).await?;
    for (number, step) in steps.iter().enumerate() {
        let Some(shown) = &step.shown else { continue };
        let printed = std::fs::read_to_string(folder.path().join(format!("{number}.out")))?;
        ensure!(
            without_numbers(&printed) == without_numbers(shown),
            "the page shows\n{shown}\nand the commands print\n{printed}"
        );
    }
    Ok(())
}
