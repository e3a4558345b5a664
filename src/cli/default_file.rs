//! Decides whether a command without `--config` reads the installed configuration file. It does so
//! only if nothing else selects its clusters, its archive or its instance. Pure.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use etcd_syncer_config::variable;

pub(super) const PATH: &str = "/etc/etcd-syncer.yaml";

/// The options that select a cluster, or something in its place.
pub(super) const CLUSTER_SELECTORS: [&str; 6] = [
    "primary-endpoints",
    "primary-peer-urls",
    "standby-endpoints",
    "standby-peer-urls",
    "zookeeper-servers",
    "from",
];

/// The options that select what a command works on.
fn selectors() -> impl Iterator<Item = &'static str> {
    CLUSTER_SELECTORS.into_iter().chain(["config", "archive"])
}

fn is_selector(option: &Arg) -> bool {
    selectors().any(|name| option.get_long() == Some(name))
}

/// True for a plain `status`, which can query the local instance without any file.
pub(super) fn is_optional(matches: &ArgMatches) -> bool {
    let status = matches.subcommand_matches("status");
    status.is_some_and(|given| !given.get_flag("all_streams"))
}

/// True if the subcommand needs a cluster or an archive, and nothing selects one. `has_variable`
/// is true for an empty variable too, so `ETCD_SYNCER_CONFIG=` turns the default off.
pub(super) fn is_needed(
    program: &Command,
    matches: &ArgMatches,
    has_variable: impl Fn(&str) -> bool,
) -> bool {
    let Some((name, given)) = matches.subcommand() else {
        return false;
    };
    if is_optional(matches) {
        let is_given =
            |id| given.value_source(id).is_some_and(|source| source != ValueSource::DefaultValue);
        if is_given("listen_status") || is_given("files") {
            return false;
        }
    }
    if name == "show" && given.contains_id("snapshot") {
        return false;
    }
    let options: Vec<&Arg> = program
        .find_subcommand(name)
        .into_iter()
        .flat_map(Command::get_arguments)
        .filter(|option| is_selector(option))
        .collect();
    let is_passed = |option: &&Arg| {
        given.value_source(option.get_id().as_str()) == Some(ValueSource::CommandLine)
    };
    !options.is_empty()
        && !options.iter().any(is_passed)
        && !selectors().any(|name| has_variable(&variable(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reads_default(line: &str, variable: &str) -> bool {
        let program = crate::cli::command();
        let words = ["program"].into_iter().chain(line.split(' '));
        let matches = program.clone().try_get_matches_from(words).unwrap();
        is_needed(&program, &matches, |name| name == variable)
    }

    #[test]
    fn a_command_that_selects_nothing_reads_the_file() {
        for line in
            ["run", "failover --to=berlin", "restore out.db", "status", "status --all-streams"]
        {
            assert!(reads_default(line, "ETCD_SYNCER_STREAM"), "{line}");
        }
    }

    #[test]
    fn a_command_that_selects_its_data_or_needs_none_does_not() {
        for line in [
            "status --listen-status=127.0.0.1:1",
            "status a.yaml",
            "version",
            "show key --snapshot=saved.db",
            "dump wal dir",
            "seed --from=saved.db out.db",
            "archive --archive=file:///a",
            "promote --standby-endpoints=host:1",
            "promote --primary-endpoints=host:1",
        ] {
            assert!(!reads_default(line, ""), "{line}");
        }
        for variable in ["ETCD_SYNCER_CONFIG", "ETCD_SYNCER_STANDBY_ENDPOINTS"] {
            assert!(!reads_default("promote", variable), "{variable}");
        }
    }
}
