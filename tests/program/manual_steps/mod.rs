//! Keeps the manual true: runs the commands of its pages verbatim, each scenario in its own network
//! namespace, and compares their output with the output that the pages show.

mod output;
mod page;
mod scenario;

use std::process::Command;

use anyhow::{Result, ensure};
use etcd_syncer_harness::repository;

use self::output::OMISSION;
use self::page::Step;
use self::scenario::Scenario;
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
    production_backup,
    backup,
    add_learner,
    operations,
    streams,
    sources needs "tests/zookeeper/install.sh 3.9",
    service_registry needs "tests/zookeeper/install.sh 3.9",
    runbooks_moves,
    runbooks_losses,
    runbooks_alerts,
    runbooks_link needs "tests/monitoring/install.sh",
    runbooks_zookeeper needs "tests/zookeeper/install.sh 3.9",
}

fn install(installer: &str) -> Result<()> {
    let output = Command::new("bash")
        .args(["-c", installer])
        .current_dir(repository())
        .output()?;
    ensure!(output.status.success(), "{installer}: {output:?}");
    Ok(())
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
    let commands = steps
        .iter()
        .flat_map(|step| collect::on_lines(&step.commands));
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
