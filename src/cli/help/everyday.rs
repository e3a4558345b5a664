//! Builds `-h` and `--help`, which fit on one screen. The options that they leave out are still
//! accepted, and `--help-all` describes them. Pure.

use clap::{Arg, Command};
use etcd_syncer_config::OnlyCluster;

use super::groups;
use super::summaries::{SAMPLE_FILE, Summary};
use crate::cli::default_file;

/// `-h` lists the main commands in one block.
pub(super) fn short(program: Command) -> Command {
    let commands = groups::compact();
    summarised(program).help_template(format!(
        "{{about}}\n{{usage-heading}} {{usage}}\n\n{commands}{{after-help}}"
    ))
}

/// `--help` lists every command.
pub(super) fn long(mut program: Command) -> Command {
    // Building copies the global options to the subcommands, whose summaries hide them.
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
        .mut_subcommands(summarised)
}

/// Replaces the help of `command` and its subcommands with their summaries.
fn summarised(command: Command) -> Command {
    let summary = Summary::of(&command);
    let footer = footer(&command);
    let cluster = OnlyCluster::of(command.get_name());
    if command.get_name() == "help" {
        return command.hide(true);
    }
    command
        .mut_args(|option| {
            let etcdctl_name = cluster.and_then(|cluster| cluster.etcdctl_name(&option));
            let has_value = option.get_action().takes_values() || option.get_env().is_some();
            let mut listed = summary.options.iter().enumerate();
            match listed.find(|(_, (name, _))| option.get_long() == Some(name)) {
                Some((place, (_, help))) => with_name(option, etcdctl_name)
                    .help(help)
                    .long_help(None)
                    .help_heading(None)
                    .display_order(place)
                    .hide_env(true)
                    .hide_default_value(has_value),
                None if option.is_positional() => option,
                None => option.hide(true),
            }
        })
        .about(summary.about)
        .after_help(footer)
        .help_template("{about}\n{usage-heading} {usage}\n\n{all-args}{after-help}")
        .disable_version_flag(true)
        .disable_help_subcommand(true)
        .mut_subcommands(summarised)
}

/// Shows an option under another of its names, and still accepts the usual one.
fn with_name(option: Arg, name: Option<&'static str>) -> Arg {
    match name.zip(option.get_long().map(str::to_owned)) {
        Some((name, usual)) => option.visible_alias(None).long(name).alias(usual),
        None => option,
    }
}

fn footer(command: &Command) -> String {
    let mut lines = vec![format!("Example:\n  {}", Summary::of(command).example)];
    if command.get_name() == "run" {
        lines.push(SAMPLE_FILE.to_owned());
    }
    // Every command accepts --config, but those that inspect files take at most a key from it.
    let own_options = command.get_arguments().filter(|option| !option.is_global_set());
    let mut settings = own_options.filter(|option| option.get_env().is_some());
    if settings.any(|option| option.get_long() != Some("archive-key-file")) {
        let path = default_file::PATH;
        lines.push(format!("Settings come from {path} or --config. More: --help-all."));
    }
    if OnlyCluster::of(command.get_name()).is_some() {
        lines.push("Without a file, connect with etcdctl's options or variables.".to_owned());
    }
    lines.join("\n")
}
