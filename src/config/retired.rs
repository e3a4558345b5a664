//! Options of zk2etcd that have no effect here. The subcommands accept them as flags, variables and
//! file keys, and log one warning for each.

use clap::{Arg, ArgAction, ArgMatches, Command};

use super::values::variable;

/// An option that its subcommands accept and ignore.
#[derive(Debug)]
pub struct Retired {
    pub name: &'static str,
    /// The subcommands that had the option.
    subcommands: &'static [&'static str],
    /// The reason why the option is no longer needed.
    pub reason: &'static str,
}

const ALL: &[Retired] = &[
    Retired::of_zk2etcd("redis-server", NO_REDIS),
    Retired::of_zk2etcd("redis-username", NO_REDIS),
    Retired::of_zk2etcd("redis-password", NO_REDIS),
    Retired::of_zk2etcd("concurrent", "nodes are read in batches, on one connection"),
    Retired::of_zk2etcd("leader-elect", "instances always share a lock in etcd"),
    Retired::of_diff("max-round", READ_AGAIN),
    Retired::of_diff("round-interval", READ_AGAIN),
    Retired::of_diff("fullsync-interval", "`check` compares only once"),
    Retired::of_diff("log-level", NO_LOG),
    Retired::of_diff("enable-event-log", NO_LOG),
];

const NO_REDIS: &str = "the list of the stream's keys is stored in etcd";
const READ_AGAIN: &str = "each difference is read again before it is reported";
const NO_LOG: &str = "a comparison prints a report";
/// The retired options that need no value.
const SWITCHES: [&str; 2] = ["leader-elect", "enable-event-log"];

const HEADING: &str = "Retired";

impl Retired {
    const fn of_zk2etcd(name: &'static str, reason: &'static str) -> Self {
        Self { name, subcommands: &["run", "check", "config"], reason }
    }

    /// An option of `zk2etcd diff`.
    const fn of_diff(name: &'static str, reason: &'static str) -> Self {
        Self { name, subcommands: &["check"], reason }
    }

    /// Adds each retired option to the subcommands that had it.
    pub fn added_to(command: Command) -> Command {
        command.mut_subcommands(|subcommand| {
            let name = subcommand.get_name().to_owned();
            let retired = ALL.iter().filter(|retired| retired.subcommands.contains(&name.as_str()));
            subcommand.args(retired.map(Self::option))
        })
    }

    /// The retired options that the command line, the environment or the file sets.
    pub fn given(matches: &ArgMatches) -> impl Iterator<Item = &'static Self> {
        let given = matches.subcommand();
        ALL.iter().filter(move |retired| {
            given.is_some_and(|(name, options)| {
                retired.subcommands.contains(&name) && options.contains_id(retired.name)
            })
        })
    }

    fn option(&self) -> Arg {
        let option = Arg::new(self.name)
            .long(self.name)
            .action(ArgAction::Append)
            .value_name("VALUE")
            .help(format!("No longer has any effect: {}", self.reason))
            .help_heading(HEADING);
        // Variables and files are shared with `run`, where an option of this name may be in use.
        let option = if self.subcommands.contains(&"run") {
            option.env(variable(self.name))
        } else {
            option.hide(true)
        };
        if SWITCHES.contains(&self.name) {
            option.num_args(0..=1).require_equals(true)
        } else {
            option
        }
    }
}
