//! Builds the two forms of help: `-h` fits on one screen, and `--help` lists everything. The
//! submodule contains the short texts for `-h`.

mod summaries;

use clap::{Arg, ArgAction, Command};

use super::PROCESS;
use summaries::Summary;

/// `docs/guides/exit-codes.md` has the same table.
pub(super) const EXIT_CODES: [(u8, &str); 17] = [
    (0, "success, or stopped by SIGTERM or SIGINT"),
    (
        1,
        "failure; not in sync; or the comparison found a difference",
    ),
    (
        2,
        "unknown result: no response, or the data to compare cannot be read",
    ),
    (10, "the primary's peer URLs respond, but not as etcd peers"),
    (
        11,
        "the primary's URLs, or the standby's, belong to different clusters",
    ),
    (12, "the advertised peer URL belongs to a voter"),
    (13, "the primary and the standby are the same cluster"),
    (
        14,
        "the standby has keys in scope not owned by this stream, or is promoted",
    ),
    (
        15,
        "the checkpoint is unreadable, or for another primary, scope or history",
    ),
    (
        16,
        "cannot resume from the checkpoint with this version or these files",
    ),
    (17, "the learner was removed from the primary"),
    (
        18,
        "another instance or command took over, or the standby was promoted",
    ),
    (19, "replication had halted before the instance was stopped"),
    (20, "a listen address is in use or unusable"),
    (21, "a data directory is unusable or in use"),
    (22, "the standby rejects etcd-syncer's login or requests"),
    (64, "invalid usage or configuration"),
];

/// Adds the full help, including the exit codes, to the top-level command.
pub(super) fn added_to(program: Command) -> Command {
    let codes = EXIT_CODES.map(|(code, meaning)| format!("{code:>4}  {meaning}"));
    full(program).after_help(format!("Exit codes:\n{}", codes.join("\n")))
}

/// The main example of a command.
pub(super) fn example(command: &Command) -> &'static str {
    Summary::of(command).example
}

/// Orders the help: a command's own options first, then those shared with `run`, and `--help` last.
fn full(command: Command) -> Command {
    let summary = Summary::of(&command);
    let has_optional_standby = ["status", "undo"].contains(&command.get_name());
    let heading = command
        .get_arguments()
        .filter_map(Arg::get_help_heading)
        .any(|heading| heading == PROCESS)
        .then_some(PROCESS);
    let help = Arg::new("help")
        .short('h')
        .long("help")
        .action(ArgAction::Help)
        .help("Print help (-h prints a summary)")
        .help_heading(heading);
    command
        .mut_args(|option| {
            let is_own = option.get_env().is_none() && !option.is_global_set()
                || has_optional_standby && option.get_id() == "standby_endpoints";
            let option = if is_own {
                option.help_heading(None)
            } else {
                option
            };
            // An environment variable may contain a password by mistake.
            option.hide_env_values(true)
        })
        .after_help(format!("Example:\n  {}", summary.example))
        .disable_help_flag(true)
        .arg(help)
        .mut_subcommands(full)
}

/// Replaces the help of `command` and its subcommands with the one-screen summary.
pub(super) fn summarised(command: Command) -> Command {
    let Summary {
        about,
        options,
        example,
        ..
    } = Summary::of(&command);
    let is_minor = [
        "allow-deletions",
        "completions",
        "dump",
        "man-pages",
        "resync",
        "version",
    ]
    .contains(&command.get_name());
    command
        .mut_args(|option| {
            let has_value = option.get_action().takes_values() || option.get_env().is_some();
            let mut listed = options.iter().enumerate();
            match listed.find(|(_, (name, _))| option.get_long() == Some(name)) {
                Some((place, (_, help))) => option
                    .help(help)
                    .help_heading(None)
                    .display_order(place)
                    .hide_env(true)
                    .hide_default_value(has_value),
                None if option.is_positional() => option,
                None => option.hide(true),
            }
        })
        .about(about)
        .hide(is_minor)
        .after_help(format!("Example:\n  {example}\nMore with --help."))
        .help_template("{about}\n{usage-heading} {usage}\n\n{all-args}{after-help}")
        .disable_version_flag(true)
        .disable_help_subcommand(true)
        .mut_subcommands(summarised)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(command: &mut Command) {
        let (name, summary) = (command.get_name().to_owned(), Summary::of(command));
        assert_eq!(summary.command, name, "it has no summary");
        let text = command.render_help().to_string();
        assert!(text.lines().count() <= 24, "{text}");
        assert!(text.lines().all(|line| line.len() <= 80), "{text}");
        assert!(text.contains(summary.example), "{text}");
        for (option, _) in summary.options {
            assert!(text.contains(&format!("  --{option}")), "{name} --{option}");
        }
        command.get_subcommands_mut().for_each(check);
    }

    #[test]
    fn each_summary_is_one_screen_with_an_example() {
        let mut program = summarised(crate::cli::command()).term_width(80);
        program.build();
        check(&mut program);
    }

    #[test]
    fn own_options_come_first() {
        for mut program in [crate::cli::command(), summarised(crate::cli::command())] {
            let promote = program.find_subcommand_mut("promote").unwrap();
            let text = promote.render_help().to_string();
            let places =
                ["--accept-loss", "--standby-endpoints <"].map(|it| text.find(it).unwrap());
            assert!(places.is_sorted(), "{text}");
        }
    }
}
