//! Splits a page of the manual into steps: blocks of commands, with the output that they show.

use anyhow::{Context, Result};

use crate::repository;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Step {
    /// The page's path and the block's line.
    pub place: String,
    pub heading: String,
    /// An `sh` block. Empty for output that follows no commands in its section.
    pub commands: String,
    /// The `text` block that follows the commands.
    pub shown: Option<String>,
}

/// Reads a file of the repository at run time, so that editing it needs no compilation.
pub fn read(path: &str) -> Result<String> {
    let root = repository();
    std::fs::read_to_string(root.join(path)).with_context(|| format!("cannot read {path}"))
}

pub fn steps(path: &str, text: &str) -> Vec<Step> {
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
            ("sh", _) => steps.push(Step { commands: block, ..step }),
            ("text", Some(last)) if last.heading == heading && last.shown.is_none() => {
                last.shown = Some(block);
            }
            ("text" | "console", _) => steps.push(Step { shown: Some(block), ..step }),
            _ => {}
        }
    }
    steps
}
