//! Runs the tutorial and the production setup verbatim, each in its own network namespace, and
//! compares the output of their commands with the output that the pages show.

use std::fmt::Write;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};

use crate::harness::{PATIENCE, Version, binary};

/// A line that stands for omitted lines in the output that a page shows.
const OMISSION: &str = "...\n";
/// System directories that the test replaces with directories of its own.
const RELOCATED: [&str; 2] = ["/etc/", "/var/lib/"];

struct Page {
    path: &'static str,
    text: &'static str,
    /// Shell commands that set up what the page assumes.
    before: &'static str,
    /// Shell commands that verify what the page only describes.
    after: &'static str,
}

const TUTORIAL: Page = Page {
    path: "docs/start/tutorial.md",
    text: include_str!("../../../docs/start/tutorial.md"),
    before: "",
    after: "",
};

const PRODUCTION: Page = Page {
    path: "docs/start/production.md",
    text: include_str!("../../../docs/start/production.md"),
    before: include_str!("production.sh"),
    after: "after_page",
};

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

/// Whether these tests run `command`, which the file at `path` contains. They run the code blocks
/// of their pages, but not the commands in the prose.
pub(super) fn runs(path: &str, command: &str) -> bool {
    let has_command = |step: &Step| {
        let joined = step.commands.replace("\\\n", " ");
        joined
            .lines()
            .any(|line| line.split_whitespace().eq(command.split_whitespace()))
    };
    [TUTORIAL, PRODUCTION]
        .iter()
        .any(|page| page.path == path && steps(page.text).iter().any(has_command))
}

/// Replaces numbers and ids, which differ between runs, with `#`.
fn without_numbers(text: &str) -> String {
    let words = text.split_whitespace().map(|word| {
        let is_number = |c: char| c.is_ascii_hexdigit() || ".,:;()%".contains(c);
        match word.chars().all(is_number) && word.contains(|c: char| c.is_ascii_digit()) {
            true => "#",
            false => word,
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Whether the printed text equals the shown text, apart from numbers and omitted lines.
fn is_shown(printed: &str, shown: &str) -> bool {
    let printed = without_numbers(printed);
    let parts: Vec<String> = shown.split(OMISSION).map(without_numbers).collect();
    let [first, middle @ .., last] = parts.as_slice() else {
        return parts == [printed];
    };
    let mut rest = printed.strip_prefix(first.as_str());
    for part in middle {
        rest = rest.and_then(|rest| Some(rest.split_once(part.as_str())?.1));
    }
    rest.is_some_and(|rest| rest.ends_with(last.as_str()))
}

fn script(page: &Page, directory: &Path) -> Result<String> {
    let mut script = format!("set -e\nip link set lo up\n{}", page.before);
    for (number, step) in steps(page.text).into_iter().enumerate() {
        let mut commands = step.commands;
        for path in RELOCATED {
            commands = commands.replace(path, &format!("{}{path}", directory.display()));
        }
        write!(script, "{{\n{commands}}} > {number}.out\n")?;
    }
    script.push_str(page.after);
    Ok(script)
}

async fn run_script(script: &str, directory: &Path) -> Result<()> {
    let binaries = tokio::task::spawn_blocking(|| Version::V3_6.binaries()).await??;
    let program = Path::new(binary()).parent();
    let directories = [binaries.etcd.parent(), program].into_iter().flatten();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path = directories
        .map(Path::to_path_buf)
        .chain(std::env::split_paths(&path));
    let log = std::fs::File::create(directory.join("errors.log"))?;
    // In a new PID namespace, all background processes are killed when the script exits.
    let mut command = tokio::process::Command::new("unshare");
    command
        .args(["--net", "--pid", "--fork", "--kill-child"])
        .args(["bash", "-c", script])
        .current_dir(directory)
        .env("PATH", std::env::join_paths(path)?)
        .env("TMPDIR", directory)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .kill_on_drop(true);
    let exited = tokio::time::timeout(5 * PATIENCE, command.status()).await;
    let errors = std::fs::read_to_string(directory.join("errors.log"))?;
    let status = exited.with_context(|| format!("the steps timed out: {errors}"))??;
    ensure!(status.success(), "a step failed with {status}: {errors}");
    Ok(())
}

async fn follow(page: &Page) -> Result<()> {
    let mut probe = std::process::Command::new("unshare");
    let probe = probe.args(["--net", "true"]).stderr(Stdio::null()).status();
    ensure!(
        probe.is_ok_and(|status| status.success()),
        "this test needs `unshare --net`: run it as root"
    );
    let directory = tempfile::tempdir()?;
    let directory = directory.path();
    run_script(&script(page, directory)?, directory).await?;
    for (number, step) in steps(page.text).iter().enumerate() {
        let Some(shown) = &step.shown else { continue };
        let printed = std::fs::read_to_string(directory.join(format!("{number}.out")))?;
        ensure!(
            is_shown(&printed, shown),
            "the page shows\n{shown}\nand the commands print\n{printed}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn the_tutorial_leads_to_a_failover_and_back() -> Result<()> {
    ensure!(steps(TUTORIAL.text).iter().any(|step| step.shown.is_some()));
    follow(&TUTORIAL).await
}

#[tokio::test]
async fn the_production_setup_works_with_tls_and_auth() -> Result<()> {
    follow(&PRODUCTION).await
}

#[test]
fn shown_output_may_omit_lines_and_differ_in_numbers() {
    let printed = "one 12\ntwo\nthree\n";
    for shown in ["one 7\ntwo\nthree\n", "one 7\n...\n", "...\ntwo\n...\n"] {
        assert!(is_shown(printed, shown), "{shown}");
    }
    for shown in ["one 7\n", "two\n...\n", "...\ntwo\n", "...\nfour\n...\n"] {
        assert!(!is_shown(printed, shown), "{shown}");
    }
}
