//! Where a subcommand's options came from: flags, the environment or the file. Reads options from
//! these sources, and adds the place of a wrong one to its error.

use std::error::Error as _;
use std::ffi::OsStr;
use std::path::PathBuf;

use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use etcd_syncer_base::command_hints::ConfigFile;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_config::{
    Direction, File, NOTHING_SELECTED, OnlyCluster, OptionOrigin, Setting, is_unset, lenient,
    settings,
};
use itertools::Itertools as _;

/// Where the options of the subcommand came from.
#[derive(Default)]
pub struct Sources {
    pub matches: ArgMatches,
    /// Only the options that are in effect.
    pub file: File,
    /// All options of the file, whether or not the subcommand has them.
    pub whole_file: File,
    /// The file before its sites were translated into a direction.
    pub as_written: File,
    /// The file, as suggested commands refer to it.
    pub config_file: Option<ConfigFile>,
    /// The data directory of `run`, according to the environment or the file.
    pub data_dir: Option<PathBuf>,
    /// Set if the operator has named the subcommand's cluster as for etcdctl.
    pub named_as_for_etcdctl: Option<OnlyCluster>,
    /// What the operator should know if an option that selects a cluster or an archive is missing.
    pub hints_if_missing: Vec<Message>,
}

impl Sources {
    /// The stream that the environment or the file sets, whether or not the subcommand has one.
    pub fn stream(&self) -> Option<String> {
        let variable = std::env::var("ETCD_SYNCER_STREAM").ok();
        let in_file = self.whole_file.value("stream").map(str::to_owned);
        variable.into_iter().chain(in_file).find(|name| !name.is_empty())
    }

    /// True if the environment or the file sets an option, whether or not the subcommand has it.
    pub fn sets(&self, option: &str) -> bool {
        let variable = std::env::var_os(etcd_syncer_config::variable(option));
        variable.is_some_and(|value| !value.is_empty()) || self.whole_file.value(option).is_some()
    }

    /// Reads options from the file alone, whether or not the subcommand has them.
    pub fn read<A: clap::Args>(&self) -> Result<A, Fatal> {
        let command = self.reading_file::<A>();
        self.defaults(command.mut_args(|option| option.env(Resettable::Reset)))
    }

    /// Reads the options of another subcommand from the file, the environment, and the flags that
    /// the two subcommands share.
    pub fn shared_options<A: clap::Args>(&self) -> Result<A, Fatal> {
        let command = self.reading_file::<A>().mut_args(|option| {
            let id = option.get_id().as_str();
            let values = self.matches.try_get_raw(id).ok().flatten();
            let is_flag = || self.matches.value_source(id) == Some(ValueSource::CommandLine);
            match values.filter(|_| is_flag()) {
                Some(values) => {
                    option.env(Resettable::Reset).default_values(values.map(OsStr::to_owned))
                }
                None => option,
            }
        });
        self.defaults(without_empty_variables(command))
    }

    /// The options that the operator has set: those of the subcommand, which are `Own`, and then
    /// those of `Other` in the environment or the file.
    pub fn settings<Own: clap::Args, Other: clap::Args>(&self) -> Result<Vec<Setting>, Fatal> {
        let own =
            settings(&Own::augment_args(Command::new("own")), &self.matches, &self.file, None);
        let command = without_empty_variables(self.reading_file::<Other>());
        let matches = command.clone().try_get_matches_from(["file"]);
        let matches = matches.map_err(|error| file_error(&self.whole_file, error))?;
        let other = settings(&command, &matches, &self.whole_file, None);
        let is_set = |setting: &Setting| !matches!(setting.source, OptionOrigin::Default);
        let set = own.into_iter().chain(other).filter(is_set);
        Ok(set.unique_by(|setting| setting.name.clone()).collect())
    }

    /// A command with the options `A`, whose defaults are the values of the whole file.
    fn reading_file<A: clap::Args>(&self) -> Command {
        let command = lenient(A::augment_args(Command::new("file")));
        let reference = self.config_file.clone().unwrap_or_default();
        with_file(command, &self.whole_file, &reference)
    }

    fn defaults<A: clap::Args>(&self, command: Command) -> Result<A, Fatal> {
        let matches = command.try_get_matches_from(["file"]);
        let options = matches.and_then(|matches| A::from_arg_matches(&matches));
        options.map_err(|error| file_error(&self.whole_file, error))
    }

    /// The subcommand's options in this direction.
    pub fn options<A: clap::Args>(&self) -> Result<A, Fatal> {
        A::from_arg_matches(&self.matches).map_err(|error| usage_error(&error))
    }

    /// Relates an error to the place where the operator has set its option, or could set it.
    pub fn locate(&self, error: Fatal) -> Fatal {
        let mut error = self.locate_in_file(error);
        if let Some(cluster) = self.named_as_for_etcdctl {
            error.message = cluster.with_etcdctl_names(&error.message);
        }
        if error.message.id() == Some(NOTHING_SELECTED) && error.cause == Cause::Usage {
            error = self.hints_if_missing.iter().cloned().fold(error, Fatal::with_hint);
        }
        error
    }

    fn locate_in_file(&self, error: Fatal) -> Fatal {
        let Some(option) = error.option.as_deref() else {
            return error;
        };
        let file = if self.file.direction.is_some() { &self.whole_file } else { &self.file };
        match (file.locate(option), &file.direction) {
            (Some(place), _) => error.with_detail(&place),
            (None, Some(direction)) if direction.origin_of(option).is_some() => {
                let Direction { primary, standby, .. } = direction;
                error.with_hint(message![
                    "in the file, the primary's options are those of {primary}, and the standby's \
                     those of {standby}"
                ])
            }
            (None, _) => error,
        }
    }
}

pub fn with_file(command: Command, file: &File, reference: &ConfigFile) -> Command {
    let command = file.applied_to(command);
    match &file.direction {
        Some(direction) => direction.applied_to(command, reference),
        None => command,
    }
}

pub fn usage_error(error: &clap::Error) -> Fatal {
    with_parser_hints(&error.render().to_string(), error)
}

/// Converts the `text` that clap has rendered for `error`. A value parser's hints are taken from
/// the error's source, or for a URL from its context.
fn with_parser_hints(text: &str, error: &clap::Error) -> Fatal {
    if text.contains("-----BEGIN") {
        return fatal![
            Cause::Usage,
            "an argument contains the text of a key or a certificate",
            hint = "pass the path of its file instead"
        ];
    }
    let text = text.trim_start_matches("error: ").trim_end();
    let source = error.source().and_then(|source| source.downcast_ref::<Message>());
    if let Some(why) = source
        && let Some((before, after)) = text.rsplit_once(&**why)
    {
        return fatal![Cause::Usage, before, why, after];
    }
    let fatal = Fatal::new(Cause::Usage, text);
    if let Some(ContextValue::Strings(hints)) = error.get(ContextKind::Custom) {
        return hints.iter().fold(fatal, Fatal::with_hint);
    }
    fatal
}

/// Converts an error about a value in the file. The file may contain a misplaced password, so the
/// value is shown only if it is a number with an optional unit.
pub fn file_error(file: &File, mut error: clap::Error) -> Fatal {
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
pub fn without_empty_variables(command: Command) -> Command {
    let is_empty = |arg: &Arg| {
        let value = arg.get_env().and_then(std::env::var_os);
        value.is_some_and(|value| is_unset(arg, &value.to_string_lossy()))
    };
    let command =
        command.mut_args(|arg| if is_empty(&arg) { arg.env(Resettable::Reset) } else { arg });
    command.mut_subcommands(without_empty_variables)
}
