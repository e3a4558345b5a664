//! General helpers for option values: required options, empty values, choices, stream names,
//! booleans and paths.

use std::any::TypeId;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use clap::builder::{
    BoolishValueParser, PathBufValueParser, PossibleValuesParser, TypedValueParser,
};
use clap::{Arg, Command};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_net::tls::MinVersion;

use super::NOTHING_SELECTED;

/// A path for a suggested command, which may run in another directory. It stays relative only if
/// the working directory is gone.
pub(super) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// `None` if the file is larger: a path may mistakenly refer to a database or an endless device.
pub(super) fn read_at_most(path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?;
    Ok((bytes.len() as u64 <= bytes_max).then_some(bytes))
}

pub(super) fn required<T>(option: &'static str, given: Option<T>) -> Result<T, Fatal> {
    given.ok_or_else(|| {
        let variable = variable(option);
        let error = fatal![
            Cause::Usage,
            "--{option} is missing",
            hint = "set it as a flag, as {variable} in the environment, or in the --config file"
        ]
        .about_option(option);
        let selects = ["primary-endpoints", "standby-endpoints", "archive"].contains(&option);
        if selects { error.with_id(NOTHING_SELECTED) } else { error }
    })
}

/// The items of a comma-separated list, without the empty ones.
pub(super) fn listed(texts: &[String]) -> impl Iterator<Item = &str> {
    texts.iter().map(|text| text.trim()).filter(|text| !text.is_empty())
}

pub(super) const VARIABLE_PREFIX: &str = "ETCD_SYNCER_";

/// The name of an option's environment variable.
pub fn variable(option: &str) -> String {
    let name = option.replace('-', "_").to_uppercase();
    format!("{VARIABLE_PREFIX}{name}")
}

/// True if the value is empty, so that the option counts as not set. Prefix options are the
/// exception: an empty prefix may come from an unset variable, and is rejected later.
pub fn is_unset(option: &Arg, value: &str) -> bool {
    value.trim().is_empty() && !option.get_id().as_str().ends_with("prefix")
}

/// Restricts a stream's name, because it becomes part of a key and of a directory name.
pub(super) fn stream(name: &str) -> Result<String, &'static str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || ['-', '_', '.'].contains(&c);
    if name.is_empty() || name.len() > 64 || name.starts_with('.') || !name.chars().all(is_plain) {
        return Err(
            "expected 1 to 64 letters, digits, dots, dashes and underscores, not starting with a \
             dot",
        );
    }
    Ok(name.to_owned())
}

/// A parser that maps one of several words to its value.
pub(super) fn choice<T: Copy + Send + Sync + 'static>(
    words: &'static [(&'static str, T)],
) -> impl TypedValueParser<Value = T> {
    let known = words.iter().map(|(word, _)| *word);
    PossibleValuesParser::new(known).try_map(move |given| {
        let found = words.iter().find(|(word, _)| word.eq_ignore_ascii_case(&given));
        found.map(|(_, value)| *value).ok_or("unknown value")
    })
}

pub(super) fn min_version() -> impl TypedValueParser<Value = MinVersion> {
    choice(&[("TLS1.2", MinVersion::Tls12), ("TLS1.3", MinVersion::Tls13)])
}

/// Makes all options of a command accept common variations: `~/` in a path, `yes` or `True` for a
/// boolean, a choice in upper case, and `-y`.
pub fn lenient(command: Command) -> Command {
    let command = command.mut_args(|option| {
        if option.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            option.value_parser(PathBufValueParser::new().try_map(expand_home))
        } else if option.get_env().is_some() && !option.get_action().takes_values() {
            let option = option.num_args(0..=1).require_equals(true);
            option
                .value_name("BOOL")
                .value_parser(BoolishValueParser::new())
                .hide_possible_values(true)
        } else if option.get_long() == Some("yes") {
            option.short_alias('y')
        } else {
            let has_choices = option.get_action().takes_values()
                && option.get_value_parser().possible_values().is_some();
            option.ignore_case(has_choices)
        }
    });
    command.mut_subcommands(lenient)
}

/// A shell expands `~` neither in a configuration file nor after `--option=`.
fn expand_home(path: PathBuf) -> Result<PathBuf, Message> {
    let Ok(rest) = path.strip_prefix("~") else {
        return Ok(path);
    };
    let home = std::env::home_dir().ok_or_else(|| {
        message!["this user has no home directory", hint = "specify the full path"]
    })?;
    Ok(home.join(rest))
}
