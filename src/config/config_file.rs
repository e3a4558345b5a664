//! Reads the `--config` file: YAML whose keys are the names of the flags, as in etcd's own
//! configuration file.
//!
//! The file's values replace clap's defaults, so flags and environment variables override them, and
//! they are parsed like flag values. The file may contain a misplaced password, so no error quotes
//! a value from it.

use std::any::TypeId;
use std::cell::Cell;
use std::fmt;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;

use super::misspelled_names::{is_set, nearest};
use super::values::is_unset;
use super::{ConfigError, Urls, encoding, reverse};
use crate::tls::shown_path as shown;

/// The options in a configuration file. The default value stands for no file.
#[derive(Debug, Default)]
pub struct File {
    path: PathBuf,
    entries: Vec<Entry>,
}

#[derive(Debug)]
struct Entry {
    name: String,
    /// 0 for a default of `--reverse`.
    line: u64,
    /// Empty for an option without a value, as templates often produce. Such an option keeps its
    /// default.
    values: Vec<String>,
}

/// A path for a suggested command, which may run in another directory. It stays relative only if
/// the working directory is gone.
pub(super) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

impl File {
    /// `None` if there is no file.
    #[must_use]
    pub fn absolute_path(&self) -> Option<PathBuf> {
        (self.path != Path::new("")).then(|| absolute(&self.path))
    }

    /// Reads a configuration file.
    ///
    /// # Errors
    /// [`ConfigError::Read`], or [`ConfigError::Parse`], which includes a key that is not an option
    /// of `known`.
    pub fn read(path: &Path, known: &Command) -> Result<Self, ConfigError> {
        let bytes = read_bounded(path).map_err(|source| ConfigError::Read {
            place: shown(path),
            source,
        })?;
        let text = encoding::decode(&bytes).map_err(|error| error.to_string());
        let path = path.to_owned();
        match text.and_then(|text| parse(&text, known)) {
            Ok(entries) => Ok(Self { path, entries }),
            Err(why) => Err(ConfigError::Parse { path, why }),
        }
    }

    /// The options for replicating from the standby to the primary. `overridden` has the names of
    /// the options that a flag or a variable sets.
    #[must_use]
    pub fn reversed(mut self, overridden: &[String]) -> Self {
        // A command without the standby's options does not list this variable as an override.
        let has_other_login = is_set("ETCD_SYNCER_STANDBY_USER")
            || overridden
                .iter()
                .any(|it| reverse::LOGIN_OPTIONS.contains(&it.as_str()));
        let exchanges_passwords =
            !has_other_login && reverse::has_one_user_name(|name| self.value(name));
        let defaults = reverse::defaults(|name| self.value(name));
        self.entries.retain(|entry| !entry.values.is_empty());
        for Entry { name, values, .. } in &mut self.entries {
            *values = values.iter().map(|it| reverse::value(name, it)).collect();
            *name = reverse::name(name, exchanges_passwords).to_owned();
        }
        for (name, value) in defaults {
            if self.value(name).is_none() {
                let (name, values) = (name.to_owned(), vec![value]);
                self.entries.push(Entry {
                    name,
                    line: 0,
                    values,
                });
            }
        }
        self
    }

    /// The value of a single-valued option.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<&str> {
        let entry = self.entries.iter().find(|entry| entry.name == name)?;
        entry.values.first().map(String::as_str)
    }

    /// Drops the options that `command` does not have, or that a flag or variable overrides.
    #[must_use]
    pub fn in_effect(mut self, command: &Command, given: &ArgMatches) -> Self {
        self.entries.retain(|entry| {
            let option = option(command, &entry.name);
            let source = option.map(|option| given.value_source(option.get_id().as_str()));
            matches!(source, Some(None | Some(ValueSource::DefaultValue)))
        });
        self
    }

    /// Sets the file's values as the defaults of the matching options of `command`.
    #[must_use]
    pub fn applied_to(&self, command: Command) -> Command {
        command.mut_args(|option| match self.entry(&option) {
            Some(entry) => option.default_values(entry.values.clone()),
            None => option,
        })
    }

    fn entry(&self, option: &Arg) -> Option<&Entry> {
        let mut entries = self.entries.iter();
        entries.find(|entry| is_named(option, &entry.name) && !entry.values.is_empty())
    }

    /// The file and the line that set an option.
    pub(super) fn place_of(&self, option: &Arg) -> Option<(&Path, u64)> {
        let entry = self.entry(option).filter(|entry| entry.line > 0)?;
        Some((&*self.path, entry.line))
    }

    /// Returns a line for an error message, with the file and line of the first option that the
    /// message mentions. `None` if the file does not contain that option.
    #[must_use]
    pub fn locate(&self, message: &str) -> Option<String> {
        let mut words = message.split(|c: char| !c.is_ascii_lowercase() && c != '-');
        let named = words.find_map(|word| word.strip_prefix("--"));
        let mut entries = self.entries.iter();
        let Entry { name, line, values } =
            entries.find(|it| named == Some(&it.name) && it.line > 0)?;
        let state = if values.is_empty() {
            "has no value"
        } else {
            "is set here"
        };
        let path = self.path.display();
        Some(format!("\n  {path}: line {line}: {name} {state}"))
    }
}

/// Limits the size, because the path may mistakenly refer to a database or an endless device.
fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    const BYTES_MAX: u64 = 1 << 20;
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path)?;
    if file.take(BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > BYTES_MAX {
        let why = "the file is larger than 1 MiB, so it is not a configuration file";
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// An option without an environment variable is a different option with the same name, such as
/// `replay --data-dir`, and does not match.
fn is_named(option: &Arg, name: &str) -> bool {
    option.get_long() == Some(name) && option.get_env().is_some()
}

fn option<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    let mut options = command.get_arguments();
    options.find(|option| is_named(option, name))
}

fn parse(text: &str, options: &Command) -> Result<Vec<Entry>, String> {
    let refusal = &Cell::new(None);
    let read = serde_saphyr::with_deserializer_from_str(text, |yaml| {
        yaml.deserialize_map(Entries { options, refusal })
    });
    read.map_err(|error| {
        let at = error.location().map_or(1, |location| location.line());
        let (number, why) = refusal
            .take()
            .or_else(|| Some((at, repetition(&error)?)))
            .unwrap_or_else(|| {
                // The parser reports a tab at the value on the previous line.
                let mut near = (1..)
                    .zip(text.lines())
                    .filter(|(number, _)| (at..=at + 1).contains(number));
                let found = near.find_map(|(number, line)| Some((number, typing_error(line)?)));
                let (number, why) = found.unwrap_or((at, EXPECTED));
                (number, why.to_owned())
            });
        format!("line {number}: {why}")
    })
}

/// Replaces the parser's own message, which would quote the file.
const EXPECTED: &str = "expected a line of the form `name-of-option: value`; hint: do not indent \
     the line, put a space after the colon, and write the value as a comma-separated string or \
     a list of strings";
const TYPE_AGAIN: &str =
    "found a no-break space or an invisible character; hint: type the line again";

fn repetition(error: &serde_saphyr::Error) -> Option<String> {
    use serde_saphyr::Error::{DuplicateMappingKey, MultipleDocuments};
    let error = error.without_snippet();
    // The key is safe to print: if it were not an option, its first use would have been rejected.
    if let DuplicateMappingKey { key, .. } = error {
        return Some(format!(
            "{} is set twice; hint: remove one of the lines",
            key.as_ref()?
        ));
    }
    matches!(error, MultipleDocuments { .. })
        .then(|| "found a second YAML document; hint: remove the `---` before it".to_owned())
}

/// Explains the causes of syntax errors that are hard to see.
fn typing_error(line: &str) -> Option<&'static str> {
    if line.trim_start_matches(' ').starts_with('\t') {
        Some("the line is indented with a tab; hint: indent with spaces")
    } else if line.contains(INVISIBLE) {
        Some(TYPE_AGAIN)
    } else if line.starts_with('`') {
        Some("found the fence of a Markdown code block; hint: remove the line")
    } else if line.contains(" [") && line.contains("]:") {
        Some("YAML reads a value that starts with [ as a list; hint: put the value in quotes")
    } else {
        None
    }
}

/// Characters that text copied from web pages and word processors may contain.
const INVISIBLE: [char; 4] = ['\u{a0}', '\u{202f}', '\u{200b}', '\u{feff}'];
const CURLY_QUOTES: [char; 5] = ['\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}'];

struct Entries<'a> {
    options: &'a Command,
    /// The line and the reason, if the YAML is well-formed but an entry is invalid.
    refusal: &'a Cell<Option<(u64, String)>>,
}

impl<'de> Visitor<'de> for Entries<'_> {
    type Value = Vec<Entry>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("options with their values")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut entries = Vec::new();
        while let Some(key) = map.next_key::<Spanned<String>>()? {
            let (name, line) = (key.value, key.referenced.line());
            let refuse = |why| {
                self.refusal.set(Some((line, why)));
                de::Error::custom("refused")
            };
            let Some(option) = option(self.options, &name) else {
                return Err(refuse(no_option(self.options, &name)));
            };
            let mut values = map.next_value_seed(Values(option))?;
            if values.iter().any(|value| value.starts_with(CURLY_QUOTES)) {
                return Err(refuse(format!(
                    "{name} has curly quotes; hint: use straight quotes"
                )));
            }
            if values.iter().all(|value| is_unset(option, value)) {
                values.clear();
            }
            entries.push(Entry { name, line, values });
        }
        Ok(entries)
    }
}

/// The error for an unknown key. The key is quoted only if it resembles an option, because anything
/// else may be a password.
fn no_option(options: &Command, name: &str) -> String {
    if name.contains(INVISIBLE) {
        return TYPE_AGAIN.to_owned();
    }
    let ours = || options.get_arguments().filter_map(Arg::get_long);
    if let Some(meant) = nearest(name, ours()) {
        return format!("unknown option {name}; hint: did you mean {meant}?");
    }
    let is_like_ours = ours().any(|option| option.split('-').next() == name.split('-').next())
        && name.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    if is_like_ours {
        format!("unknown option {name}")
    } else {
        "unknown option (name not shown)".to_owned()
    }
}

/// Deserializes an option's value. A list is either a comma-separated string, as in etcd's
/// configuration file, or a YAML list.
struct Values<'a>(&'a Arg);

impl<'de> DeserializeSeed<'de> for Values<'_> {
    type Value = Vec<String>;

    fn deserialize<D: Deserializer<'de>>(self, yaml: D) -> Result<Self::Value, D::Error> {
        yaml.deserialize_option(self)
    }
}

impl<'de> Visitor<'de> for Values<'_> {
    type Value = Vec<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a comma-separated string, or a list of strings")
    }

    /// Null is treated like an empty string.
    fn visit_none<E>(self) -> Result<Self::Value, E> {
        Ok(vec![String::new()])
    }

    fn visit_some<D: Deserializer<'de>>(self, yaml: D) -> Result<Self::Value, D::Error> {
        if self.0.get_value_delimiter().is_some() {
            yaml.deserialize_any(self)
        } else {
            // Keep the text as written, even if it looks like a number.
            yaml.deserialize_str(self)
        }
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        if self.0.get_value_delimiter().is_none() {
            return Ok(vec![text.trim_matches(INVISIBLE).to_owned()]);
        }
        Ok(text.split(',').map(|part| part.trim().to_owned()).collect())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        let mut texts = Vec::new();
        while let Some(text) = seq.next_element::<String>()? {
            // A comma inside a list element is literal, unless the elements are URLs.
            let is_url = self.0.get_value_parser().type_id() == TypeId::of::<Urls>();
            texts.push(if is_url {
                text
            } else {
                text.replace(',', "\\x2c")
            });
        }
        Ok(texts)
    }
}
