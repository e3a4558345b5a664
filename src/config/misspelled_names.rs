//! Detects misspelt names of options and environment variables, and suggests the intended name.
//!
//! Not every variable that starts with `ETCD_SYNCER_` is meant as an option: Kubernetes sets some
//! for each Service of that name, and scripts have their own. A variable is therefore rejected only
//! if it is close to an option's name and would have had an effect under that name.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};

use super::login::PASSWORDS;
use super::values::VARIABLE_PREFIX;

/// The known name that is closest to `name`, if the difference could be a typo.
pub(super) fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let plain = |name: &str| {
        let name = name.trim_start_matches(VARIABLE_PREFIX);
        name.to_lowercase().replace(['-', '_', ' '], "")
    };
    let name = plain(name);
    let errors_max = if name.len() < 8 { 1 } else { 2 };
    let errors = known.map(|known| {
        let other = plain(known);
        // etcd has --cert-file where etcdctl has --cert.
        let errors = if name.trim_end_matches("file") == other.trim_end_matches("file") {
            usize::from(name != other)
        } else {
            strsim::osa_distance(&name, &other)
        };
        (errors, known)
    });
    let (errors, nearest) = errors.min()?;
    (errors <= errors_max).then_some(nearest)
}

fn variable(option: &Arg) -> Option<&str> {
    option.get_env()?.to_str()
}

fn known_variables(program: &Command) -> impl Iterator<Item = &str> {
    let commands = program.get_subcommands().chain([program]);
    let options = commands.flat_map(Command::get_arguments);
    let passwords = PASSWORDS.map(|password| password.variable);
    options.filter_map(variable).chain(passwords)
}

/// True for the variables that Kubernetes sets for a Service: `NAME_SERVICE_HOST`, `NAME_PORT`,
/// `NAME_PORT_2390_TCP` and the like.
fn is_service_link(name: &str) -> bool {
    name.split('_').any(|word| ["SERVICE", "PORT"].contains(&word))
}

pub(super) fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty())
}

/// The environment variables with etcd-syncer's prefix that no subcommand reads.
pub fn unknown_variables(program: &Command) -> Vec<String> {
    let mut names: Vec<String> = std::env::vars_os()
        .filter_map(|(name, _)| name.into_string().ok())
        .filter(|name| name.starts_with(VARIABLE_PREFIX) && is_set(name) && !is_service_link(name))
        .filter(|name| known_variables(program).all(|known| known != name))
        .collect();
    names.sort();
    names
}

/// Rejects a misspelt environment variable that belongs to the chosen subcommand.
pub fn check_variables(program: &Command, matches: &ArgMatches) -> Result<(), Fatal> {
    let Some((verb, matches)) = matches.subcommand() else {
        return Ok(());
    };
    let has_effect = |name: &&str| {
        let commands = program.find_subcommand(verb).into_iter().chain([program]);
        let mut options = commands.flat_map(Command::get_arguments);
        // A password variable has no option of its own, and the password file overrides it.
        let names = [(*name).to_owned(), format!("{name}_FILE")];
        let option = options.find(|option| names.iter().any(|name| variable(option) == Some(name)));
        let source = option.map(|option| matches.value_source(option.get_id().as_str()));
        !is_set(name) && matches!(source, Some(None | Some(ValueSource::DefaultValue)))
    };
    for name in unknown_variables(program) {
        if let Some(meant) = nearest(&name, known_variables(program)).filter(has_effect) {
            return Err(fatal![
                Cause::Usage,
                "the variable {name} matches no option",
                hint = "did you mean {meant}? If not, unset it"
            ]);
        }
    }
    Ok(())
}
