//! Adds etcdctl's environment variables to the options of a command with one cluster, and prompts
//! for a password where etcdctl would. IO.

use std::io::{self, Write as _};

use clap::{ArgMatches, Command};
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_command::arguments::option_sources::{Sources, usage_error};
use etcd_syncer_command::console::confirm::prompt_for_password;
use etcd_syncer_config::{EtcdctlEnvironment, OnlyCluster, PrimaryArgs, TlsArgs};

use super::etcdctl_names::{Invocation, Naming};

/// Says where the options come from. A closed standard error must not stop the command.
pub(super) fn notify(line: &str) {
    let _ignored = writeln!(io::stderr(), "{line}");
}

/// Parses the arguments again with the variables as defaults. `None` if they do not apply.
pub(super) fn add(
    program: &Command,
    matches: &ArgMatches,
    invocation: &Invocation<'_>,
) -> Result<Option<ArgMatches>, Fatal> {
    let Some((verb, given)) = matches.subcommand() else {
        return Ok(None);
    };
    let Some((cluster, command)) = OnlyCluster::of(verb).zip(program.find_subcommand(verb)) else {
        return Ok(None);
    };
    let naming = invocation.naming(command, given);
    if naming == Naming::Other {
        return Ok(None);
    }
    let with_etcdctl_names = |mut error: Fatal| {
        error.message = cluster.with_etcdctl_names(&error.message);
        error
    };
    let extended = environment(cluster, given).and_then(|environment| {
        let program =
            program.clone().mut_subcommand(verb, |command| environment.applied_to(command));
        invocation.read(program).map_err(|error| usage_error(&error))
    });
    if verb != "history" || naming == Naming::Flag {
        return extended.map(Some).map_err(with_etcdctl_names);
    }
    // `history` works without a cluster, so variables that only etcdctl accepts must not stop it.
    let checked = extended.and_then(check_primary).map_err(with_etcdctl_names);
    if let Err(error) = &checked {
        notify(&format!("Continuing without a cluster: {}", error.message.cause()));
    }
    Ok(checked.ok())
}

fn environment(cluster: OnlyCluster, given: &ArgMatches) -> Result<EtcdctlEnvironment, Fatal> {
    let mut environment = EtcdctlEnvironment::read(cluster, given)?;
    if let Some(names) = environment.describe() {
        notify(&format!("Using {names}."));
    }
    if environment.lacks_password()
        && let Some(password) = prompt_for_password()?
    {
        environment.set_password(password);
    }
    Ok(environment)
}

fn check_primary(matches: ArgMatches) -> Result<ArgMatches, Fatal> {
    let given = matches.subcommand().map(|(_, given)| given.clone()).unwrap_or_default();
    let sources = Sources { matches: given, ..Sources::default() };
    let min_version = sources.options::<TlsArgs>()?.min_version;
    sources.options::<PrimaryArgs>()?.check(min_version)?;
    Ok(matches)
}
