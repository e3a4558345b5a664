//! Parses the command line for `cli::main`, and merges in options from the environment and the
//! configuration file.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, Parser};

use super::{help, output};
use crate::config::{self, File, Retired, is_unset};
use crate::etcd::command_hints::ConfigFile;
use crate::exit::{Cause, Fatal};

/// The options from the command line, the environment and the file.
pub(super) struct Parsed<P> {
    pub(super) options: P,
    pub(super) retired: Vec<&'static Retired>,
    pub(super) sources: Sources,
}

/// Where the options of the subcommand came from.
pub(super) struct Sources {
    pub(super) matches: ArgMatches,
    pub(super) file: File,
    /// The file, as suggested commands refer to it.
    pub(super) config_file: Option<ConfigFile>,
    /// The data directory of `run`, according to the environment or the file.
    pub(super) data_dir: Option<PathBuf>,
}

/// Returns `None` if only the help or the version was requested.
pub(super) fn parse<P: Parser>(
    mut command: Command,
    arguments: impl Iterator<Item = OsString>,
) -> Result<Option<Parsed<P>>, Fatal> {
    let arguments = without_empty_options(&command, arguments);
    if arguments.len() < 2 || arguments.iter().any(|argument| argument == "-h") {
        command = help::summarised(command);
    }
    let read = |command| without_empty_variables(command).try_get_matches_from(&arguments);
    let mut matches = match read(command.clone()) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() => return Err(usage_error(&error)),
        Err(help) => return output::ignore_broken_pipe(help.print()).map(|()| None),
    };
    config::check_variables(&command, &matches)?;
    let (mut file, mut config_file) = (File::default(), None);
    let is_reversed = matches.get_flag("reverse");
    let mut data_dir = std::env::var_os("ETCD_SYNCER_DATA_DIR").filter(|it| !it.is_empty());
    if let Some(path) = matches.get_one::<PathBuf>("config")
        && let Some((verb, given)) = matches.subcommand()
    {
        let find = |name| command.find_subcommand(name).cloned().unwrap_or_default();
        // `config` has every option that the file may set.
        file = File::read(path, &find("config"))?;
        data_dir = data_dir.or_else(|| file.value("data-dir").map(OsString::from));
        let overridden = given_options(&find(verb), given);
        if is_reversed {
            file = file.reversed(&overridden);
        }
        config_file = file.absolute_path().map(|path| ConfigFile {
            path,
            is_reversed,
            overridden,
            decides_fencing: file.value("fence-primary").is_some(),
        });
        file = file.in_effect(&find(verb), given);
        let command = command.mut_subcommand(verb, |subcommand| file.applied_to(subcommand));
        // The flags and variables were valid, so any error now comes from the file.
        matches = read(command).map_err(|error| file_error(&file, error))?;
    }
    if is_reversed && config_file.is_none() {
        let message = "--reverse needs --config; hint: without a file, exchange the values of the \
                       --primary-* and --standby-* options";
        return Err(Fatal::new(Cause::Usage, message));
    }
    let options = P::from_arg_matches(&matches).map_err(|error| usage_error(&error))?;
    let retired = Retired::given(&matches).collect();
    let (_, matches) = matches.remove_subcommand().unwrap_or_default();
    let sources = Sources {
        matches,
        file,
        config_file,
        data_dir: data_dir.map(PathBuf::from),
    };
    Ok(Some(Parsed {
        options,
        retired,
        sources,
    }))
}

/// The names of the options that a flag or a variable sets.
fn given_options(command: &Command, given: &ArgMatches) -> Vec<String> {
    let options = command.get_arguments().filter(|option| {
        let source = given.value_source(option.get_id().as_str());
        source.is_some_and(|source| source != ValueSource::DefaultValue)
    });
    options
        .filter_map(|it| it.get_long().map(str::to_owned))
        .collect()
}

/// Reads the options `A` from a configuration file alone, without the environment.
pub(super) fn from_file<A: clap::Args>(path: &Path, program: &Command) -> Result<A, Fatal> {
    let known = program.find_subcommand("config").cloned();
    let file = File::read(path, &known.unwrap_or_default())?;
    let command = config::lenient(A::augment_args(Command::new("file")));
    let command = file.applied_to(command);
    let command = command.mut_args(|option| option.env(Resettable::Reset));
    let matches = command.try_get_matches_from(["file"]);
    let options = matches.and_then(|matches| A::from_arg_matches(&matches));
    options.map_err(|error| file_error(&file, error))
}

fn usage_error(error: &clap::Error) -> Fatal {
    let text = error.render().to_string();
    if text.contains("-----BEGIN") {
        let message = "an argument contains the text of a key or a certificate; hint: pass the \
                       path of its file instead";
        return Fatal::new(Cause::Usage, message);
    }
    Fatal::new(Cause::Usage, text.trim_start_matches("error: ").trim_end())
}

/// Converts an error about a value in the file. The file may contain a misplaced password, so the
/// value is shown only if it is a number with an optional unit.
fn file_error(file: &File, mut error: clap::Error) -> Fatal {
    let is_number = |text: &str| {
        let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
        unit.len() < text.len() && unit.len() <= 3
    };
    let value = error.get(ContextKind::InvalidValue);
    if value.is_some_and(|value| !is_number(&value.to_string())) {
        let hidden = ContextValue::String("(not shown)".to_owned());
        error.insert(ContextKind::InvalidValue, hidden);
    }
    let message = usage_error(&error).message;
    let without_tips = message.split("\n\n").next().unwrap_or_default();
    let place = file.locate(without_tips).unwrap_or_default();
    Fatal::new(Cause::Usage, without_tips).with_detail(&place)
}

/// Makes clap ignore environment variables that are set to an empty value.
fn without_empty_variables(command: Command) -> Command {
    let is_empty = |arg: &Arg| {
        let value = arg.get_env().and_then(std::env::var_os);
        value.is_some_and(|value| is_unset(arg, &value.to_string_lossy()))
    };
    let command = command.mut_args(|arg| {
        if is_empty(&arg) {
            arg.env(Resettable::Reset)
        } else {
            arg
        }
    });
    command.mut_subcommands(without_empty_variables)
}

/// Removes options with an empty value, as produced by `--stream=$STREAM`. An option without an
/// environment variable specifies a file or directory to work on; it is kept, and rejected later.
fn without_empty_options(
    command: &Command,
    arguments: impl Iterator<Item = OsString>,
) -> Vec<OsString> {
    let (mut command, mut kept) = (command, Vec::new());
    let mut arguments = arguments.peekable();
    while let Some(argument) = arguments.next() {
        let text = argument.to_str().unwrap_or_default();
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (text, None),
        };
        let is_it = |option: &&Arg| {
            option
                .get_long()
                .is_some_and(|long| name.strip_prefix("--") == Some(long))
        };
        let option = command.get_arguments().find(is_it);
        let option = option.filter(|option| option.get_env().is_some());
        let option = option.filter(|option| option.get_action().takes_values());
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
    use super::*;

    #[test]
    fn option_with_an_empty_value_is_ignored() {
        let command = crate::cli::command();
        for (given, expected) in [
            (
                &["run", "--stream=", "--capture", "", "--json"][..],
                &["run", "--json"][..],
            ),
            (&["run", "--stream", "x"], &["run", "--stream", "x"]),
            (&["run", "--include-prefix="], &["run", "--include-prefix="]),
            // These options specify the data to write to the standby, so they are kept.
            (
                &["promote", "--data-dir", ""],
                &["promote", "--data-dir", ""],
            ),
            (&["replay", "--data-dir="], &["replay", "--data-dir="]),
            (&["run", "--data-dir="], &["run"]),
        ] {
            let given = given.iter().map(OsString::from);
            assert_eq!(without_empty_options(&command, given), expected);
        }
    }
}
