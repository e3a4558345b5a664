//! Parses the command line for `cli::main`, and merges in options from the environment and the
//! configuration file.

use std::error::Error as _;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};

use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, Parser};

use super::{default_file, help, output};
use crate::config::{self, Direction, File, Retired, is_unset};
use crate::etcd::command_hints::ConfigFile;
use crate::exit::{Cause, Fatal};
use crate::text::{Message, message};

/// The options from the command line, the environment and the file.
pub(super) struct Parsed<P> {
    pub(super) options: P,
    pub(super) retired: Vec<&'static Retired>,
    pub(super) sources: Sources,
}

/// Where the options of the subcommand came from.
#[derive(Default)]
pub(super) struct Sources {
    pub(super) matches: ArgMatches,
    /// Only the options that are in effect.
    pub(super) file: File,
    whole_file: File,
    /// The file, as suggested commands refer to it.
    pub(super) config_file: Option<ConfigFile>,
    /// The data directory of `run`, according to the environment or the file.
    pub(super) data_dir: Option<PathBuf>,
}

/// Returns the options for each direction: two for named sites, and otherwise one. Returns none if
/// only the help or the version was requested.
pub(super) fn parse<P: Parser>(
    command: Command,
    arguments: impl Iterator<Item = OsString>,
) -> Result<Vec<Parsed<P>>, Fatal> {
    let typed: Vec<OsString> = arguments.collect();
    let arguments = without_empty_options(&command, typed.iter().cloned());
    let command = help::as_requested(command, &arguments, io::stdout().is_terminal());
    let read = |command| without_empty_variables(command).try_get_matches_from(&arguments);
    let matches = match read(command.clone()) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() => return Err(usage_error(&error)),
        Err(help) => return output::ignore_broken_pipe(help.print()).map(|()| Vec::new()),
    };
    config::check_variables(&command, &matches)?;
    let is_reversed = matches.get_flag("reverse");
    let data_dir = std::env::var_os("ETCD_SYNCER_DATA_DIR").filter(|path| !path.is_empty());
    let has_empty_options = arguments.len() < typed.len();
    let path = file_to_read(&command, &matches, has_empty_options);
    let Some((path, (verb, given))) = path.zip(matches.subcommand()) else {
        if is_reversed {
            let message = message![
                "--reverse needs --config",
                hint = "without a file, exchange the values of the --primary-* and --standby-* \
                        options"
            ];
            return Err(Fatal::new(Cause::Usage, message));
        }
        let sources = Sources {
            data_dir: data_dir.map(PathBuf::from),
            ..Sources::default()
        };
        return Ok(vec![Parsed::new(matches, sources)?]);
    };
    let find = |name| command.find_subcommand(name).cloned().unwrap_or_default();
    // `config` has every option that the file may set.
    let file = File::read(path, &find("config"))?;
    let data_dir = data_dir.or_else(|| file.value("data-dir").map(OsString::from));
    let mut overridden = given_options(&find(verb), given);
    overridden.extend(is_reversed.then(|| "reverse".to_owned()));
    let directions = file.directions(&overridden)?.into_iter().map(|file| {
        let whole_file = if is_reversed {
            file.reversed(&overridden)
        } else {
            file
        };
        let config_file = ConfigFile {
            path: whole_file.absolute_path().unwrap_or_default(),
            is_reversed,
            overridden: overridden.clone(),
            decides_fencing: whole_file.value("fence-primary").is_some(),
        };
        let file = whole_file.clone().in_effect(&find(verb), given);
        let command = command.clone().mut_subcommand(verb, |subcommand| {
            with_file(subcommand, &file, &config_file)
        });
        // The flags and variables were valid, so any error now comes from the file.
        let matches = read(command).map_err(|error| file_error(&file, error))?;
        let sources = Sources {
            file,
            whole_file,
            config_file: Some(config_file),
            data_dir: data_dir.clone().map(PathBuf::from),
            ..Sources::default()
        };
        Parsed::new(matches, sources)
    });
    directions.collect()
}

/// An empty option, as in `--standby-endpoints=$UNSET`, was meant for some cluster, so the default
/// file must not select another.
fn file_to_read<'a>(
    program: &Command,
    matches: &'a ArgMatches,
    has_empty_options: bool,
) -> Option<&'a Path> {
    if let Some(path) = matches.get_one::<PathBuf>("config") {
        return Some(path);
    }
    let path = Path::new(default_file::PATH);
    let has_variable = |name: &str| std::env::var_os(name).is_some();
    if has_empty_options
        || !default_file::is_needed(program, matches, has_variable)
        || !path.exists()
    {
        return None;
    }
    let _ignored = writeln!(io::stderr(), "Using {}.", default_file::PATH);
    Some(path)
}

impl<P: Parser> Parsed<P> {
    fn new(mut matches: ArgMatches, sources: Sources) -> Result<Self, Fatal> {
        let options = P::from_arg_matches(&matches).map_err(|error| usage_error(&error))?;
        let retired = Retired::given(&matches).collect();
        let (_, matches) = matches.remove_subcommand().unwrap_or_default();
        Ok(Self {
            options,
            retired,
            sources: Sources { matches, ..sources },
        })
    }
}

impl Sources {
    /// The stream that the environment or the file sets, whether or not the subcommand has one.
    pub(super) fn stream(&self) -> Option<String> {
        let variable = std::env::var("ETCD_SYNCER_STREAM").ok();
        let in_file = self.whole_file.value("stream").map(str::to_owned);
        variable
            .into_iter()
            .chain(in_file)
            .find(|name| !name.is_empty())
    }

    /// Reads options from the file alone, whether or not the subcommand has them.
    pub(super) fn read<A: clap::Args>(&self) -> Result<A, Fatal> {
        let command = config::lenient(A::augment_args(Command::new("file")));
        let command = with_file(
            command,
            &self.whole_file,
            &self.config_file.clone().unwrap_or_default(),
        )
        .mut_args(|option| option.env(Resettable::Reset));
        let matches = command.try_get_matches_from(["file"]);
        let options = matches.and_then(|matches| A::from_arg_matches(&matches));
        options.map_err(|error| file_error(&self.whole_file, error))
    }

    /// The subcommand's options in this direction.
    pub(super) fn options<A: clap::Args>(&self) -> Result<A, Fatal> {
        A::from_arg_matches(&self.matches).map_err(|error| usage_error(&error))
    }

    /// Adds to a usage error where the file sets the option.
    pub(super) fn locate(&self, error: Fatal) -> Fatal {
        let Some(option) = error.option.as_deref() else {
            return error;
        };
        let file = if self.file.direction.is_some() {
            &self.whole_file
        } else {
            &self.file
        };
        match (file.locate(option), &file.direction) {
            (Some(place), _) => error.with_detail(&place),
            (None, Some(direction)) if direction.origin_of(option).is_some() => {
                let Direction { primary, standby } = direction;
                error.with_hint(message![
                    "in the file, the primary's options are those of {primary}, and the standby's \
                     those of {standby}"
                ])
            }
            (None, _) => error,
        }
    }
}

fn with_file(command: Command, file: &File, reference: &ConfigFile) -> Command {
    let command = file.applied_to(command);
    match &file.direction {
        Some(direction) => direction.applied_to(command, reference),
        None => command,
    }
}

/// The names of the options that a flag or a variable sets.
fn given_options(command: &Command, given: &ArgMatches) -> Vec<String> {
    let options = command.get_arguments().filter(|option| {
        let source = given.value_source(option.get_id().as_str());
        source.is_some_and(|source| source != ValueSource::DefaultValue)
    });
    options
        .filter_map(|option| option.get_long().map(str::to_owned))
        .collect()
}

/// Reads the options `A` from a configuration file alone, without the environment.
pub(super) fn from_file<A: clap::Args>(path: &Path, program: &Command) -> Result<A, Fatal> {
    let known = program.find_subcommand("config").cloned();
    let file = File::read(path, &known.unwrap_or_default())?;
    let Ok([whole_file]) = <[File; 1]>::try_from(file.directions(&[])?) else {
        let text = message![
            format!("{} names sites", path.display()),
            hint = "pass it with --config"
        ];
        return Err(Fatal::new(Cause::Usage, text));
    };
    Sources {
        whole_file,
        ..Sources::default()
    }
    .read()
}

fn usage_error(error: &clap::Error) -> Fatal {
    with_parser_hints(&error.render().to_string(), error)
}

/// Converts the `text` that clap has rendered for `error`. A value parser's hints are taken from
/// the error's source, or for a URL from its context.
fn with_parser_hints(text: &str, error: &clap::Error) -> Fatal {
    if text.contains("-----BEGIN") {
        let message = message![
            "an argument contains the text of a key or a certificate",
            hint = "pass the path of its file instead"
        ];
        return Fatal::new(Cause::Usage, message);
    }
    let text = text.trim_start_matches("error: ").trim_end();
    let source = error
        .source()
        .and_then(|source| source.downcast_ref::<Message>());
    if let Some(why) = source
        && let Some((before, after)) = text.rsplit_once(&**why)
    {
        return Fatal::new(Cause::Usage, message![before, why, after]);
    }
    let fatal = Fatal::new(Cause::Usage, text);
    if let Some(ContextValue::Strings(hints)) = error.get(ContextKind::Custom) {
        return hints.iter().fold(fatal, Fatal::with_hint);
    }
    fatal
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
    let text = error.render().to_string();
    let without_tips = text.split("\n\n").next().unwrap_or_default();
    let fatal = with_parser_hints(without_tips, &error);
    let place = invalid_option(&error).and_then(|option| file.locate(option));
    fatal.with_detail(&place.unwrap_or_default())
}

/// clap identifies an option by its usage, such as `--stream <NAME>` or `--yes[=<BOOL>]`.
fn invalid_option(error: &clap::Error) -> Option<&str> {
    let ContextValue::String(usage) = error.get(ContextKind::InvalidArg)? else {
        return None;
    };
    usage.strip_prefix("--")?.split([' ', '[', '=']).next()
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
            option
                .get_long()
                .is_some_and(|long| name.strip_prefix("--") == Some(long))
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
    use super::*;

    fn parsed(line: &str) -> Result<Vec<Parsed<crate::cli::Cli>>, Fatal> {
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
            let parsed = parsed(&format!(
                "program {alias} --config={}",
                file.path().display()
            ))
            .unwrap();
            assert_eq!(parsed[0].sources.file.value("stream"), Some("orders"));
        }
    }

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
