//! Parses the command line for `cli::main`, and merges in options from the environment and the
//! configuration file.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, FromArgMatches as _};
use etcd_syncer_base::command_hints::ConfigFile;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_command::arguments::option_sources::{Sources, file_error, usage_error, with_file};
use etcd_syncer_command::console::output;
use etcd_syncer_config::{ENDPOINTS_VARIABLE, File, OnlyCluster, Retired, is_unset};

use super::etcdctl_names::{self, Invocation, is_described};
use super::etcdctl_variables::{self, notify};
use super::{Cli, default_file, help};

/// The options from the command line, the environment and the file.
pub(super) struct Parsed {
    pub(super) command: super::Command,
    pub(super) retired: Vec<&'static Retired>,
    pub(super) sources: Sources,
}

/// Returns the options for each direction: two for named sites, and otherwise one. Returns none if
/// only the help or the version was requested.
pub(super) fn parse(
    command: Command,
    arguments: impl Iterator<Item = OsString>,
) -> Result<Vec<Parsed>, Fatal> {
    let typed: Vec<OsString> = arguments.collect();
    let arguments = without_empty_options(&command, typed.iter().cloned());
    let command = help::as_requested(command, &arguments);
    let has_empty_options = arguments.len() < typed.len();
    let variable = &|name: &str| std::env::var_os(name);
    let invocation = Invocation { arguments: &arguments, has_empty_options, variable };
    let matches = match invocation.read(command.clone()) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() => {
            let explained = etcdctl_names::explain(&error, &command, &arguments);
            return Err(explained.unwrap_or_else(|| usage_error(&error)));
        }
        Err(help) => return output::ignore_broken_pipe(help.print()).map(|()| Vec::new()),
    };
    etcd_syncer_config::check_variables(&command, &matches)?;
    if let Some(path) = matches.get_one::<PathBuf>("config") {
        let parsed = with_options_of(path, &command, &matches, &invocation)?;
        if matches.value_source("config") == Some(ValueSource::EnvVariable) {
            require_one_cluster(&parsed, path, &matches, &invocation)?;
        }
        return Ok(parsed);
    }
    let mut sources =
        Sources { data_dir: data_dir_variable().map(PathBuf::from), ..Sources::default() };
    let path = default_file::PATH;
    let has_variable = |name: &str| variable(name).is_some();
    let needs_file =
        !has_empty_options && default_file::is_needed(&command, &matches, has_variable);
    if needs_file && Path::new(path).exists() {
        let parsed = with_options_of(Path::new(path), &command, &matches, &invocation);
        match parsed {
            Err(error) if default_file::is_optional(&matches) => {
                notify(&format!("Not using {path}: {}", error.message.cause()));
            }
            parsed => {
                notify(&format!("Using {path}."));
                let parsed = parsed?;
                require_one_cluster(&parsed, Path::new(path), &matches, &invocation)?;
                return Ok(parsed);
            }
        }
    } else if needs_file {
        let hint = message!["{path} does not exist, so pass your configuration file with --config"];
        sources.hints_if_missing.push(hint);
    }
    Ok(vec![Parsed::new(&command, matches, sources, &invocation)?])
}

/// Fails if a file that the command line does not name has selected the command's cluster, and
/// etcdctl's variable names another. `config` only reports that.
fn require_one_cluster(
    parsed: &[Parsed],
    path: &Path,
    matches: &ArgMatches,
    invocation: &Invocation<'_>,
) -> Result<(), Fatal> {
    let verb = matches.subcommand_name().unwrap_or_default();
    let cluster = OnlyCluster::of(if verb == "config" { "undo" } else { verb });
    let Some(cluster) = cluster.filter(|_| invocation.has_endpoints_variable()) else {
        return Ok(());
    };
    let endpoints = (invocation.variable)(ENDPOINTS_VARIABLE).unwrap_or_default();
    let directions = || parsed.iter().map(|parsed| &parsed.sources);
    let is_selected = directions().any(|sources| {
        // `--from` replaces the cluster, and `--to` names one of the file's sites.
        let is_named =
            verb == "seed" && ["from", "to"].iter().any(|id| sources.matches.contains_id(id));
        sources.file.value(&cluster.own_name("endpoints")).is_some() && !is_named
    });
    let agrees = directions()
        .any(|sources| is_described(cluster, &sources.whole_file, &endpoints.to_string_lossy()));
    if !is_selected || agrees {
        return Ok(());
    }
    let path = path.display();
    let conflict = format!("{ENDPOINTS_VARIABLE} and {path} may name different clusters");
    if verb == "config" {
        notify(&format!("{conflict}, so undo and similar commands need --config or --endpoints."));
        return Ok(());
    }
    let unset = if matches.contains_id("config") { "unset ETCD_SYNCER_CONFIG, and " } else { "" };
    Err(fatal![
        Cause::Usage,
        conflict,
        hint = "for the file's cluster, pass --config={path}",
        hint = "for the variable's, {unset}pass --endpoints=\"${ENDPOINTS_VARIABLE}\""
    ])
}

fn data_dir_variable() -> Option<OsString> {
    std::env::var_os("ETCD_SYNCER_DATA_DIR").filter(|path| !path.is_empty())
}

/// `config` has every option that the file may set.
pub(super) fn file_options(program: &Command) -> Command {
    program.find_subcommand("config").cloned().unwrap_or_default()
}

/// Parses the arguments again, with the file's values as defaults.
fn with_options_of(
    path: &Path,
    command: &Command,
    matches: &ArgMatches,
    invocation: &Invocation<'_>,
) -> Result<Vec<Parsed>, Fatal> {
    let Some((verb, given)) = matches.subcommand() else {
        return Err(fatal![Cause::Usage, "a command is missing"]);
    };
    let find = |name| command.find_subcommand(name).cloned().unwrap_or_default();
    let file = File::read(path, &file_options(command))?;
    let as_written = file.clone();
    let data_dir = data_dir_variable().or_else(|| file.value("data-dir").map(OsString::from));
    let overridden = given_options(&find(verb), given);
    let directions = file.directions(&overridden)?.into_iter().map(|whole_file| {
        let config_file = ConfigFile {
            path: whole_file.absolute_path().unwrap_or_default(),
            overridden: overridden.clone(),
        };
        let file = whole_file.clone().in_effect(&find(verb), given);
        let command = command
            .clone()
            .mut_subcommand(verb, |subcommand| with_file(subcommand, &file, &config_file));
        // The flags and variables were valid, so any error now comes from the file.
        let matches = invocation.read(command.clone()).map_err(|error| file_error(&file, error))?;
        let sources = Sources {
            file,
            whole_file,
            as_written: as_written.clone(),
            config_file: Some(config_file),
            data_dir: data_dir.clone().map(PathBuf::from),
            ..Sources::default()
        };
        Parsed::new(&command, matches, sources, invocation)
    });
    directions.collect()
}

impl Parsed {
    /// `matches` is the result of `program`, and still lacks etcdctl's variables.
    fn new(
        program: &Command,
        mut matches: ArgMatches,
        mut sources: Sources,
        invocation: &Invocation<'_>,
    ) -> Result<Self, Fatal> {
        let verb = matches.subcommand_name().unwrap_or_default();
        sources.hints_if_missing.extend(invocation.hint_if_missing(verb));
        if let Some(extended) = etcdctl_variables::add(program, &matches, invocation)? {
            sources.named_as_for_etcdctl = OnlyCluster::of(verb);
            matches = extended;
        }
        let command = Cli::from_arg_matches(&matches).map_err(|error| usage_error(&error))?.command;
        let retired = Retired::given(&matches).collect();
        let (_, matches) = matches.remove_subcommand().unwrap_or_default();
        Ok(Self { command, retired, sources: Sources { matches, ..sources } })
    }
}

/// The names of the options that a flag or a variable sets.
fn given_options(command: &Command, given: &ArgMatches) -> Vec<String> {
    let options = command.get_arguments().filter(|option| {
        let source = given.value_source(option.get_id().as_str());
        source.is_some_and(|source| source != ValueSource::DefaultValue)
    });
    options.filter_map(|option| option.get_long().map(str::to_owned)).collect()
}

/// Reads the options `A` from a configuration file alone, without the environment.
pub(super) fn from_file<A: clap::Args>(path: &Path, program: &Command) -> Result<A, Fatal> {
    let file = File::read(path, &file_options(program))?;
    let Ok([whole_file]) = <[File; 1]>::try_from(file.directions(&[])?) else {
        return Err(fatal![
            Cause::Usage,
            format!("{} names sites", path.display()),
            hint = "pass it with --config"
        ]);
    };
    Sources { whole_file, ..Sources::default() }.read()
}

/// Removes options with an empty value, as produced by `--stream=$STREAM`. An option without an
/// environment variable specifies a file or directory to work on; it is kept, and rejected later.
fn without_empty_options(
    command: &Command,
    arguments: impl Iterator<Item = OsString>,
) -> Vec<OsString> {
    let mut command = command;
    let mut kept = Vec::new();
    let mut arguments = arguments.peekable();
    while let Some(argument) = arguments.next() {
        let text = argument.to_str().unwrap_or_default();
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (text, None),
        };
        let has_name = |option: &&Arg| {
            let names = option.get_long_and_visible_aliases().unwrap_or_default();
            name.strip_prefix("--").is_some_and(|name| names.contains(&name))
        };
        let option = command
            .get_arguments()
            .find(has_name)
            .filter(|option| option.get_env().is_some())
            .filter(|option| option.get_action().takes_values());
        let next = arguments.peek().and_then(|next| next.to_str());
        match (option, value.or(next)) {
            (Some(option), Some(given)) if is_unset(option, given) => {
                if value.is_none() {
                    arguments.next();
                }
            }
            _ => {
                command = command.find_subcommand(text).unwrap_or(command);
                kept.push(argument);
            }
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn parsed(line: &str) -> Result<Vec<Parsed>, Fatal> {
        parse(crate::cli::command(), line.split(' ').map(OsString::from))
    }

    #[test]
    fn the_hint_of_a_value_parser_stays_a_hint() {
        for (option, hint) in [
            ("--lock-ttl=5M", "write minutes"),
            ("--standby-endpoints=http://host", "the usual port"),
        ] {
            let error = parsed(&format!("program run {option}")).err().unwrap();
            let hints = Vec::from_iter(error.message.hints());
            assert!(hints.len() == 1 && hints[0].starts_with(hint), "{error}");
        }
    }

    #[test]
    fn failover_and_switchover_are_aliases_that_read_the_file() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        writeln!(file, "stream: orders").unwrap();
        for (alias, name) in [("failover", "promote"), ("switchover", "switch")] {
            let program = crate::cli::command();
            assert_eq!(program.find_subcommand(alias).unwrap().get_name(), name);
            let parsed =
                parsed(&format!("program {alias} --config={}", file.path().display())).unwrap();
            assert_eq!(parsed[0].sources.file.value("stream"), Some("orders"));
        }
    }

    #[test]
    fn option_with_an_empty_value_is_ignored() {
        let command = crate::cli::command();
        for (given, expected) in [
            (&["run", "--stream=", "--capture", "", "--json"][..], &["run", "--json"][..]),
            (&["undo", "--endpoints="], &["undo"]),
            (&["run", "--stream", "x"], &["run", "--stream", "x"]),
            (&["run", "--include-prefix="], &["run", "--include-prefix="]),
            // These options specify the data to write to the standby, so they are kept.
            (&["promote", "--data-dir", ""], &["promote", "--data-dir", ""]),
            (&["replay", "--data-dir="], &["replay", "--data-dir="]),
            (&["run", "--data-dir="], &["run"]),
        ] {
            let given = given.iter().map(OsString::from);
            assert_eq!(without_empty_options(&command, given), expected);
        }
    }
}
