//! Lists the subcommands by their purpose, which clap cannot do. Pure.

use clap::Command;

use super::summaries::Summary;

struct Group {
    title: &'static str,
    commands: &'static [&'static str],
    /// The commands that `-h` has no room for.
    minor: &'static [&'static str],
}

const GROUPS: [Group; 5] = [
    Group {
        title: "Set up",
        commands: &["seed", "attach", "run", "config", "detach"],
        minor: &["remove"],
    },
    Group {
        title: "Observe",
        commands: &["status", "check", "archive", "history", "show"],
        minor: &["dump"],
    },
    Group { title: "Move", commands: &["switch", "promote", "rejoin", "drill"], minor: &[] },
    Group { title: "Recover", commands: &["undo", "restore", "replay"], minor: &["resync"] },
    Group { title: "Other", commands: &[], minor: &["version", "completions"] },
];

/// The list for `-h`, with the titles in a column of their own to fit one screen.
pub(super) fn compact() -> String {
    let mut lines = Vec::new();
    for group in GROUPS {
        for (position, name) in group.commands.iter().enumerate() {
            let title = if position == 0 { group.title } else { "" };
            lines.push(format!("{title:9}{name:9}{}", Summary::named(name).about));
        }
    }
    lines.join("\n")
}

/// The list for `--help`.
pub(super) fn with_headings(program: &Command) -> String {
    let style = program.get_styles().get_header();
    let sections = GROUPS.map(|group| {
        let mut lines = vec![format!("{style}{}:{style:#}", group.title)];
        for name in group.commands.iter().chain(group.minor) {
            lines.push(format!("  {name:13}{}", Summary::named(name).about));
            let aliases =
                program.find_subcommand(name).into_iter().flat_map(Command::get_visible_aliases);
            lines.extend(aliases.map(|alias| format!("  {:13}[alias: {alias}]", "")));
        }
        lines.join("\n")
    });
    sections.join("\n\n")
}

#[cfg(test)]
mod tests {
    use itertools::Itertools as _;

    use super::*;

    #[test]
    fn every_command_is_in_one_group_unless_it_is_rarely_needed() {
        let program = crate::cli::command();
        let listed = GROUPS
            .iter()
            .flat_map(|group| [group.commands, group.minor].concat())
            .chain(["adopt-keys", "allow-deletions", "confirm-retention", "man-pages"]);
        let defined = program.get_subcommands().map(Command::get_name);
        assert_eq!(listed.sorted().collect_vec(), defined.sorted().collect_vec());
    }
}
