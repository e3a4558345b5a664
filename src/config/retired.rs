//! Options of earlier releases that have no effect any more. Command lines, variables and files
//! with them still work: the subcommands accept them as before, and the log names each once.

use clap::{Arg, ArgAction, ArgMatches, Command};

use super::values::variable;

/// An option that its subcommands accept and ignore.
#[derive(Debug)]
pub struct Retired {
    pub name: &'static str,
    /// The subcommands that had it.
    subcommands: &'static [&'static str],
    /// Why it is not needed any more.
    pub reason: &'static str,
}

/// An option that is removed from the program moves here, and stays.
const ALL: &[Retired] = &[Retired {
    name: "standby-lease-ttl",
    subcommands: &["run", "replay", "config"],
    reason: "the standby has no leases until it is promoted",
}];

const HEADING: &str = "Retired";

impl Retired {
    /// Adds all of them to the subcommands that had them.
    #[must_use]
    pub fn added_to(command: Command) -> Command {
        command.mut_subcommands(|subcommand| {
            let name = subcommand.get_name().to_owned();
            let had = ALL
                .iter()
                .filter(|it| it.subcommands.contains(&name.as_str()));
            had.fold(subcommand, |subcommand, it| subcommand.arg(it.option()))
        })
    }

    /// Those that the command line, the environment or the file still sets.
    pub fn given(matches: &ArgMatches) -> impl Iterator<Item = &'static Self> {
        let given = matches.subcommand();
        ALL.iter().filter(move |retired| {
            given.is_some_and(|(name, options)| {
                retired.subcommands.contains(&name) && options.contains_id(retired.name)
            })
        })
    }

    fn option(&self) -> Arg {
        Arg::new(self.name)
            .long(self.name)
            .env(variable(self.name))
            .action(ArgAction::Append)
            .value_name("VALUE")
            .help(format!("Has no effect any more: {}", self.reason))
            .help_heading(HEADING)
    }
}
