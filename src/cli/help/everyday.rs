//! Builds `--help`, which leaves out the options that are rarely needed or do not apply to the
//! command. They are still accepted, and `--help-all` describes them. Pure.

use clap::{Arg, Command};
use itertools::Itertools as _;

use super::groups;
use super::summaries::Summary;
use crate::cli::PROCESS;

const RARE_HEADINGS: [&str; 3] = ["Limits", "Retired", "ZooKeeper"];
const RARE_OPTIONS: [&str; 11] = [
    "archive-spool-bytes-max",
    "capture",
    "check-every",
    "compaction",
    "dump-state",
    "history",
    "lock-ttl",
    "ordered-writes",
    "revisions",
    "standby-timeout",
    "take",
];

pub(super) fn of(mut program: Command, is_terminal: bool) -> Command {
    // Building copies the global options to the subcommands, where they can then be hidden.
    program.build();
    let commands = groups::with_headings(&program);
    let style = program.get_styles().get_header();
    let sections = [
        "{about}",
        "{usage-heading} {usage}",
        &commands,
        &format!("{style}Options:{style:#}\n{{options}}{{after-help}}"),
    ]
    .join("\n\n");
    program
        .help_template(sections)
        .after_help("Each command has its own --help. For the exit codes, use --help-all.")
        .mut_subcommands(|command| shortened(command, is_terminal))
}

fn shortened(command: Command, is_terminal: bool) -> Command {
    let name = command.get_name().to_owned();
    let is_left_out = |option: &Arg| is_rare(option) || !applies(option, &name);
    let index = command
        .get_arguments()
        .filter(|option| !option.is_hide_set() && is_left_out(option))
        .map(index_line)
        .join("\n");
    let mut footer = format!("Example:\n  {}", Summary::of(&command).example);
    // Scripts search the help to find out whether a version accepts an option or a variable.
    if !is_terminal && !index.is_empty() {
        footer += &format!("\n\nAlso accepted, and described by --help-all:\n{index}");
    }
    command
        .mut_args(|option| {
            if is_left_out(&option) {
                option.hide(true)
            } else if is_central(&option, &name) {
                option.help_heading(None)
            } else {
                option
            }
        })
        .after_help(footer)
        .mut_subcommands(|command| shortened(command, is_terminal))
}

fn is_rare(option: &Arg) -> bool {
    RARE_HEADINGS.contains(&option.get_help_heading().unwrap_or_default())
        || RARE_OPTIONS.contains(&option.get_long().unwrap_or_default())
}

/// False for an option that `command` accepts only because it shares a group of options.
fn applies(option: &Arg, command: &str) -> bool {
    let name = option.get_long().unwrap_or_default();
    let is_setting = option.get_env().is_some() && !option.is_global_set();
    match command {
        "attach" if is_setting && option.get_help_heading() == Some(PROCESS) => name == "data-dir",
        "attach" => !["archive-retention", "archive-keep"].contains(&name),
        // `rejoin` needs a file with sites, which has the settings.
        "rejoin" => !is_setting && name != "reverse",
        "allow-deletions" | "drill" | "resync" | "status" | "undo" => {
            !name.starts_with("standby-peer-")
        }
        "completions" | "diff" | "dump" | "man-pages" | "snapshot" | "version" | "wal" => {
            !option.is_global_set()
        }
        _ => true,
    }
}

/// True for a shared option that is listed among the command's own.
fn is_central(option: &Arg, command: &str) -> bool {
    let heading = match command {
        "promote" | "switch" => "Moving clients",
        "archive" | "history" | "restore" | "undo" => "Archive",
        _ => return false,
    };
    option.get_help_heading() == Some(heading)
}

/// An option's name and its variables. A password has a variable beside that of its file.
fn index_line(option: &Arg) -> String {
    let mut line = format!("  --{}", option.get_long().unwrap_or_default());
    if let Some(variable) = option.get_env().and_then(|name| name.to_str()) {
        line += &format!(", {variable}");
        if let Some(prefix) = variable.strip_suffix("PASSWORD_FILE") {
            line += &format!(", {prefix}PASSWORD");
        }
    }
    line
}
