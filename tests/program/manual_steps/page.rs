//! Splits a page of the manual into steps: blocks of commands, with the output that they show.

use anyhow::{Context, Result};
use etcd_syncer_harness::repository;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Step {
    /// The page's path and the block's line.
    pub(super) place: String,
    pub(super) heading: String,
    /// An `sh` block. Empty for output that follows no commands in its section.
    pub(super) commands: String,
    /// The `text` block that follows the commands.
    pub(super) shown: Option<String>,
}

/// Reads a file of the repository at run time, so that editing it needs no compilation.
pub(super) fn read(path: &str) -> Result<String> {
    let root = repository();
    std::fs::read_to_string(root.join(path)).with_context(|| format!("cannot read {path}"))
}

pub(super) fn steps(path: &str, text: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut heading = "";
    let mut lines = text.lines().zip(1..);
    while let Some((line, number)) = lines.next() {
        if line.starts_with('#') {
            heading = line.trim_start_matches(['#', ' ']);
        }
        let Some(language) = line.trim_start().strip_prefix("```") else {
            continue;
        };
        let indent = &line[..line.len() - line.trim_start().len()];
        let block: String = lines
            .by_ref()
            .take_while(|(line, _)| line.trim() != "```")
            .flat_map(|(line, _)| [line.strip_prefix(indent).unwrap_or(line), "\n"])
            .collect();
        let step = Step {
            place: format!("{path}:{number}"),
            heading: heading.to_owned(),
            ..Step::default()
        };
        match (language, steps.last_mut()) {
            ("sh", _) => steps.push(Step {
                commands: block,
                ..step
            }),
            ("text", Some(last)) if last.heading == heading && last.shown.is_none() => {
                last.shown = Some(block);
            }
            ("text" | "console", _) => steps.push(Step {
                shown: Some(block),
                ..step
            }),
            _ => {}
        }
    }
    steps
}

#[test]
fn output_belongs_to_the_preceding_commands_of_its_section() {
    let text = "# A\n  ```sh\n  # one\n  ```\n```text\n1\n```\n```sh\ntwo\n```\n\
                # B\n```yaml\na: b\n```\n```text\n3\n```\n";
    let found = steps("page.md", text);
    let found = found
        .iter()
        .map(|step| (step.commands.as_str(), step.shown.as_deref()));
    let expected = [("# one\n", Some("1\n")), ("two\n", None), ("", Some("3\n"))];
    assert_eq!(Vec::from_iter(found), expected);
}
