//! Builds the forms of help: `-h` and `--help` fit on one screen, and `--help-all` lists
//! everything, as the manual pages do.

mod everyday;
mod groups;
mod summaries;

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command};

use super::PROCESS;
use summaries::Summary;

/// `docs/reference/errors.md` has the same table.
pub(super) const EXIT_CODES: [(u8, &str); 17] = [
    (0, "success; or `run` was stopped by SIGTERM or SIGINT"),
    (1, "failure; not in sync; or the comparison found a difference"),
    (2, "unknown result: no response, or the data to compare cannot be read"),
    (10, "the primary's peer URLs respond, but not as etcd peers"),
    (11, "the primary's URLs, or the standby's, belong to different clusters"),
    (12, "the advertised peer URL belongs to a voter"),
    (13, "the primary and the standby are the same cluster"),
    (14, "the standby has keys in scope not owned by this stream, or is promoted"),
    (15, "the checkpoint is unreadable, or for another primary, scope or history"),
    (16, "cannot resume from the checkpoint with this version or these files"),
    (17, "the learner was removed from the primary"),
    (18, "another instance or command took over, or the standby was promoted"),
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

/// Shortens the full help to the form that the arguments ask for.
pub(super) fn as_requested(program: Command, arguments: &[OsString]) -> Command {
    let has = |word: &str| arguments.iter().any(|argument| argument == word);
    if arguments.len() < 2 || has("-h") {
        return everyday::short(program);
    }
    let asks_for_help = has("--help") || arguments.get(1).is_some_and(|word| word == "help");
    if asks_for_help && !has("--help-all") {
        return everyday::long(program);
    }
    program
}

/// The main example of a command.
pub(super) fn example(command: &Command) -> &'static str {
    Summary::of(command).example
}

/// `rejoin` accepts every option of `run`, but needs a file with sites, which has their settings.
fn applies_to_rejoin(option: &Arg) -> bool {
    let name = option.get_long().unwrap_or_default();
    option.get_env().is_none()
        || ["stream", "advertise-peer-url", "replica-peer-urls"].contains(&name)
}

/// Orders the help: a command's own options first, then those shared with `run`, and `--help` last.
fn full(command: Command) -> Command {
    let summary = Summary::of(&command);
    let has_optional_standby = ["status", "undo"].contains(&command.get_name());
    let is_rejoin = command.get_name() == "rejoin";
    let heading = command
        .get_arguments()
        .filter_map(Arg::get_help_heading)
        .any(|heading| heading == PROCESS)
        .then_some(PROCESS);
    let help = Arg::new("help")
        .short('h')
        .long("help")
        .action(ArgAction::Help)
        .help("Print a summary")
        .help_heading(heading);
    let help_all = Arg::new("help-all")
        .long("help-all")
        .action(ArgAction::Help)
        .help("Print the complete help, including tuning and rarely needed options")
        .help_heading(heading);
    command
        .mut_args(|option| {
            let is_own = option.get_env().is_none() && !option.is_global_set()
                || has_optional_standby && option.get_id() == "standby_endpoints";
            let option = if is_own { option.help_heading(None) } else { option };
            let is_hidden = option.is_hide_set() || is_rejoin && !applies_to_rejoin(&option);
            let option = option.hide(is_hidden);
            // An environment variable may contain a password by mistake.
            option.hide_env_values(true)
        })
        .after_help(format!("Example:\n  {}", summary.example))
        .disable_help_flag(true)
        .args([help, help_all])
        .mut_subcommands(full)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(command: &mut Command) {
        let name = command.get_name().to_owned();
        let summary = Summary::of(command);
        assert_eq!(summary.command, name, "it has no summary");
        let text = command.render_help().to_string();
        assert!(text.lines().count() <= 25, "{text}");
        assert!(text.lines().all(|line| line.len() <= 80), "{text}");
        assert!(text.contains(summary.example), "{text}");
        for (option, _) in summary.options {
            let etcdctl_name = option.replace("primary-", "").replace("standby-", "");
            assert!(text.contains(&format!("  --{etcdctl_name}")), "{name} --{option}");
        }
        command.get_subcommands_mut().for_each(check);
    }

    #[test]
    fn each_summary_is_one_screen_with_an_example() {
        let mut program = everyday::short(crate::cli::command()).term_width(80);
        program.build();
        check(&mut program);
    }

    fn printed(line: &str) -> String {
        let arguments: Vec<OsString> =
            ["etcd-syncer"].into_iter().chain(line.split(' ')).map(OsString::from).collect();
        let program = as_requested(crate::cli::command().term_width(80), &arguments);
        let help = program.try_get_matches_from(arguments).unwrap_err();
        assert!(!help.use_stderr(), "{help}");
        let text = help.to_string();
        assert!(text.lines().all(|line| line.len() <= 80), "{text}");
        text
    }

    #[test]
    fn commands_are_grouped_and_exit_codes_are_in_the_complete_help() {
        for line in ["-h", "--help", "help"] {
            let text = printed(line);
            let places = ["\nSet up", "\nObserve", "\nMove", "\nRecover"]
                .map(|title| text.find(title).expect(&text));
            assert!(places.is_sorted(), "{text}");
            assert!(!text.contains("Exit codes:") && !text.contains("ZooKeeper"), "{text}");
        }
        assert!(printed("--help-all").contains("Exit codes:"));
    }

    #[test]
    fn everyday_help_leaves_out_what_is_rare_or_does_not_apply() {
        for (command, shown, left_out) in [
            ("run", "sites:", "--standby-endpoints"),
            ("promote", "--to=berlin", "--standby-endpoints"),
            ("attach", "--to=berlin", "--standby-endpoints"),
            ("replay", "--snapshot", "--dump-state"),
            ("attach", "--dry-run", "--log-level"),
            ("undo", " --endpoints", "--primary-endpoints"),
            ("status", "--json", "--standby-peer-urls"),
            ("dump wal", "--json", "--config"),
        ] {
            let text = printed(&format!("{command} --help"));
            assert!(text.contains(shown) && !text.contains(left_out), "{text}");
            assert!(printed(&format!("{command} --help-all")).contains(left_out));
        }
    }

    #[test]
    fn no_help_shows_what_does_not_apply() {
        assert!(!printed("dump --help").contains("Replicates"));
        let rejoin = printed("rejoin --help-all");
        assert!(
            !rejoin.contains("--zookeeper") && !rejoin.contains("--primary-cacert"),
            "{rejoin}"
        );
    }

    #[test]
    fn the_help_of_each_command_fits_on_one_screen() {
        for command in crate::cli::command().get_subcommands() {
            let text = printed(&format!("{} --help", command.get_name()));
            assert!(text.lines().count() <= 25, "{text}");
        }
    }

    #[test]
    fn own_options_come_first() {
        let mut program = crate::cli::command();
        let promote = program.find_subcommand_mut("promote").unwrap();
        let text = promote.render_help().to_string();
        let places =
            ["--accept-loss", "--standby-endpoints <"].map(|option| text.find(option).unwrap());
        assert!(places.is_sorted(), "{text}");
    }
}
