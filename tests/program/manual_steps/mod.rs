//! Keeps the manual true: runs the commands of its pages verbatim, each scenario in its own network
//! namespace, and compares their output with the output that the pages show.

use std::process::Command;

use anyhow::{Result, ensure};
use etcd_syncer_harness::manual::page::{self, Step};
use etcd_syncer_harness::manual::{OMISSION, Scenario, is_shown};
use etcd_syncer_harness::{CaptureBlocking as _, repository};

use super::commands::collect;

/// Defines a test for each script. A scenario has no network, so its tools are installed first.
macro_rules! scenarios {
    ($($name:ident $(needs $installer:literal)*,)*) => {
        const SCENARIOS: &[&str] = &[$(stringify!($name)),*];
        $(
            #[tokio::test]
            async fn $name() -> Result<()> {
                $(install($installer)?;)*
                Scenario::read("program", stringify!($name))?.follow().await
            }
        )*
    };
}

scenarios! {
    tutorial,
    production,
    production_alternatives,
    production_backup,
    migrate needs "tests/tools/etcd/install.sh 3.4 3.7",
    migrate_back needs "tests/tools/etcd/install.sh 3.4 3.7",
    router needs "tests/tools/monitoring/install.sh",
    backup,
    etcdctl_names,
    add_learner,
    flags,
    operations,
    streams,
    sources needs "tests/tools/zookeeper/install.sh 3.9",
    service_registry needs "tests/tools/zookeeper/install.sh 3.9",
    runbooks_moves,
    runbooks_losses,
    runbooks_kubernetes needs "tests/kubernetes/control-plane.sh",
    runbooks_alerts,
    damaged_member,
    damaged_member_with_standby,
    runbooks_link needs "tests/tools/monitoring/install.sh",
    returned_primary needs "tests/tools/monitoring/install.sh",
    rebuild_site,
    runbooks_zookeeper needs "tests/tools/zookeeper/install.sh 3.9",
}

fn install(installer: &str) -> Result<()> {
    let output = Command::new("bash")
        .args(["-c", installer])
        .current_dir(repository())
        .capture_blocking()?;
    output.assert_success()
}

fn steps_run() -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    for name in SCENARIOS {
        steps.extend(Scenario::read("program", name)?.steps);
    }
    Ok(steps)
}

/// The command lines of etcd-syncer, etcdctl and etcdutl that the scenarios take from the pages.
pub(super) fn commands_run() -> Result<Vec<String>> {
    let steps = steps_run()?;
    let commands = steps.iter().flat_map(|step| collect::on_lines(&step.commands));
    Ok(commands.collect())
}

/// Whether the steps contain the lines of `transcript` in the same order. `$ ` marks a command.
fn is_excerpt(transcript: &str, steps: &[Step]) -> bool {
    let mut known = steps.iter().flat_map(|step| {
        let commands = step.commands.lines().map(|line| format!("$ {line}"));
        let output = step.shown.as_deref().unwrap_or_default();
        commands.chain(output.lines().map(str::to_owned))
    });
    transcript
        .lines()
        .filter(|line| !["", OMISSION].contains(line))
        .all(|line| known.any(|candidate| candidate == line))
}

/// Output that follows no block of commands, such as the README's transcript, may be an excerpt.
#[test]
fn a_scenario_checks_all_output_in_the_manual() -> Result<()> {
    let checked = steps_run()?;
    let mut unchecked = Vec::new();
    for (path, text) in collect::pages()? {
        for step in page::steps(&path, &text) {
            let Some(shown) = &step.shown else { continue };
            let is_quoted = step.commands.is_empty() && is_excerpt(shown, &checked);
            if !is_quoted && !checked.contains(&step) {
                unchecked.push(step.place);
            }
        }
    }
    ensure!(unchecked.is_empty(), "no scenario checks {unchecked:#?}");
    Ok(())
}

/// The runbooks that change the sites' roles.
const RUNBOOKS: [&str; 7] =
    ["promote", "rebuild-site", "rejoin", "remove", "restore", "roles-undecided", "switch"];

#[test]
fn a_scenario_runs_every_block_of_the_runbooks_that_change_roles() -> Result<()> {
    let run = steps_run()?;
    // That scenario of `make soak-kubernetes` selects blocks by their first comment.
    let kubeadm = page::read("tests/kubernetes/scenarios/kubeadm.sh")?;
    let is_run_on_kubeadm = |step: &Step| {
        let comment = step.commands.lines().next().and_then(|line| line.strip_prefix("# "));
        comment.is_some_and(|name| kubeadm.contains(&format!("follow \"{name}\"")))
    };
    for name in RUNBOOKS {
        let path = format!("deploy/runbooks/{name}.md");
        for step in page::steps(&path, &page::read(&path)?) {
            let is_run =
                step.commands.is_empty() || run.contains(&step) || is_run_on_kubeadm(&step);
            ensure!(is_run, "no scenario runs {}", step.place);
        }
    }
    Ok(())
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
    let printed = "id=b71f at 2026-03-01T14:05:00Z: 5,010 keys in 40 ms.";
    assert!(is_shown(printed, "id=1c at 2027-01-01T00:00:00Z: 7 keys in 1.2 s."));
    assert!(!is_shown("at http://a:2379", "at http://a:2380"));
    assert!(!is_shown(printed, "... 7 leases in 1.2 s."));
}

#[test]
fn output_belongs_to_the_preceding_commands_of_its_section() {
    let text = "# A\n  ```sh\n  # one\n  ```\n```text\n1\n```\n```sh\ntwo\n```\n\
                # B\n```yaml\na: b\n```\n```text\n3\n```\n";
    let found = page::steps("page.md", text);
    let found = found.iter().map(|step| (step.commands.as_str(), step.shown.as_deref()));
    let expected = [("# one\n", Some("1\n")), ("two\n", None), ("", Some("3\n"))];
    assert_eq!(Vec::from_iter(found), expected);
}
