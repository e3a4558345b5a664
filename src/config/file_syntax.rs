//! Parses the YAML of a configuration file, and explains its mistakes. The file may contain a
//! misplaced password, so no error quotes a value from it. Pure.

use std::any::TypeId;
use std::cell::Cell;
use std::fmt;

use clap::{Arg, Command};
use etcd_syncer_base::text::{Message, message};
use itertools::Itertools as _;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;

use super::misspelled_names::nearest;
use super::sites;
use super::url::Urls;
use super::values::is_unset;

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) name: String,
    /// 0 for a default that `sites` adds.
    pub(super) line: u64,
    /// Empty for an option without a value, as templates often produce. Such an option keeps its
    /// default.
    pub(super) values: Vec<String>,
    /// The sites of the entry `sites`, or the options of a site.
    pub(super) children: Vec<Entry>,
}

/// What the keys of a mapping are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Options,
    Sites,
    SiteOptions,
}

/// An option without an environment variable is a different option with the same name, such as
/// `replay --data-dir`, and does not match.
pub(super) fn is_named(option: &Arg, name: &str) -> bool {
    option.get_long() == Some(name) && option.get_env().is_some()
}

pub(super) fn option<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    let mut options = command.get_arguments();
    options.find(|option| is_named(option, name))
}

pub(super) fn parse(text: &str, options: &Command) -> Result<Vec<Entry>, Message> {
    let refusal = &Cell::new(None);
    let shape = &Cell::new(wrong_syntax());
    let read = serde_saphyr::with_deserializer_from_str(text, |yaml| {
        yaml.deserialize_map(Entries { options, refusal, shape, level: Level::Options })
    });
    read.map_err(|error| {
        let Mistake { line, why } =
            refusal.take().unwrap_or_else(|| explain(&error, text, shape.take()));
        message!["line {line}: ", why]
    })
}

struct Mistake {
    line: u64,
    why: Message,
}

/// Explains a syntax error. `expected_shape` is the explanation if no other is found.
fn explain(error: &serde_saphyr::Error, text: &str, expected_shape: Message) -> Mistake {
    let line = error.location().map_or(1, |location| location.line());
    if let Some(why) = repetition(error) {
        return Mistake { line, why };
    }
    // The parser reports a tab at the value on the previous line.
    (1..)
        .zip(text.lines())
        .filter(|(number, _)| (line..=line + 1).contains(number))
        .find_map(|(line, text)| typing_error(text).map(|why| Mistake { line, why }))
        .unwrap_or(Mistake { line, why: expected_shape })
}

/// Replaces the parser's own message, which would quote the file.
fn wrong_syntax() -> Message {
    message![
        "expected a line of the form `name-of-option: value`",
        hint = "do not indent the line, put a space after the colon, and write the value as a \
                comma-separated string or a list of strings"
    ]
}

fn invisible_character() -> Message {
    message!["found a no-break space or an invisible character", hint = "type the line again"]
}

fn repetition(error: &serde_saphyr::Error) -> Option<Message> {
    use serde_saphyr::Error::{DuplicateMappingKey, MultipleDocuments};
    let error = error.without_snippet();
    // The key is safe to print: if it were not an option, its first use would have been rejected.
    if let DuplicateMappingKey { key, .. } = error {
        return Some(message![
            format!("{} is set twice", key.as_ref()?),
            hint = "remove one of the lines"
        ]);
    }
    matches!(error, MultipleDocuments { .. })
        .then(|| message!["found a second YAML document", hint = "remove the `---` before it"])
}

/// Explains the causes of syntax errors that are hard to see.
fn typing_error(line: &str) -> Option<Message> {
    if line.trim_start_matches(' ').starts_with('\t') {
        Some(message!["the line is indented with a tab", hint = "indent with spaces"])
    } else if line.contains(INVISIBLE) {
        Some(invisible_character())
    } else if line.starts_with('`') {
        Some(message!["found the fence of a Markdown code block", hint = "remove the line"])
    } else if line.contains(" [") && line.contains("]:") {
        Some(message![
            "YAML reads a value that starts with [ as a list",
            hint = "put the value in quotes"
        ])
    } else {
        None
    }
}

/// Characters that text copied from web pages and word processors may contain.
const INVISIBLE: [char; 4] = ['\u{a0}', '\u{202f}', '\u{200b}', '\u{feff}'];
const CURLY_QUOTES: [char; 5] = ['\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}'];

#[derive(Clone, Copy)]
struct Entries<'a> {
    level: Level,
    /// The explanation of a syntax error at the current position.
    shape: &'a Cell<Message>,
    options: &'a Command,
    /// The line and the reason, if the YAML is well-formed but an entry is invalid.
    refusal: &'a Cell<Option<Mistake>>,
}

impl<'de> DeserializeSeed<'de> for Entries<'_> {
    type Value = Vec<Entry>;

    fn deserialize<D: Deserializer<'de>>(self, yaml: D) -> Result<Self::Value, D::Error> {
        yaml.deserialize_map(self)
    }
}

impl Entries<'_> {
    fn level_below(&self, name: &str) -> Option<Level> {
        match self.level {
            Level::Options => (name == sites::KEY).then_some(Level::Sites),
            Level::Sites => Some(Level::SiteOptions),
            Level::SiteOptions => None,
        }
    }

    fn option(&self, name: &str) -> Result<&Arg, Message> {
        if self.level == Level::Options {
            return option(self.options, name).ok_or_else(|| no_option(self.options, name));
        }
        let is_general = option(self.options, name).is_some();
        let flat = sites::flat_names(name).next();
        flat.and_then(|flat| option(self.options, &flat))
            .ok_or_else(|| sites::no_option(name, is_general))
    }
}

impl<'de> Visitor<'de> for Entries<'_> {
    type Value = Vec<Entry>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("options with their values")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut entries = Vec::new();
        while let Some(key) = map.next_key::<Spanned<String>>()? {
            let name = key.value;
            let line = key.referenced.line();
            let refuse = |why| {
                self.refusal.set(Some(Mistake { line, why }));
                de::Error::custom("refused")
            };
            if let Some(level) = self.level_below(&name) {
                sites::check_name(&name).map_err(refuse)?;
                self.shape.set(sites::wrong_syntax());
                let children = map.next_value_seed(Self { level, ..self })?;
                if self.level == Level::Options {
                    self.shape.set(wrong_syntax());
                }
                entries.push(Entry { name, line, values: Vec::new(), children });
                continue;
            }
            let follows_one_site =
                entries.last().is_some_and(|last: &Entry| last.children.len() == 1);
            let option = self.option(&name).map_err(|why| {
                if follows_one_site {
                    refuse(why.with_hint("indent both sites' names alike"))
                } else {
                    refuse(why)
                }
            })?;
            let mut values = map.next_value_seed(Values(option))?;
            if values.iter().any(|value| value.starts_with(CURLY_QUOTES)) {
                return Err(refuse(message![
                    "{name} has curly quotes",
                    hint = "use straight quotes"
                ]));
            }
            if values.iter().all(|value| is_unset(option, value)) {
                values.clear();
            }
            entries.push(Entry { name, line, values, children: Vec::new() });
        }
        Ok(entries)
    }
}

/// The error for an unknown key. The key is quoted only if it resembles an option, because anything
/// else may be a password.
fn no_option(options: &Command, name: &str) -> Message {
    if name.contains(INVISIBLE) {
        return invisible_character();
    }
    if sites::flat_names(name).next().is_some() {
        return message!["unknown option {name}", hint = "indent it below a site's name"];
    }
    let known_names = || {
        let settable = options.get_arguments().filter(|option| option.get_env().is_some());
        settable.filter_map(Arg::get_long).chain([sites::KEY])
    };
    let suffix = format!("-{name}");
    let longer_name = || known_names().filter(|known| known.ends_with(&suffix)).exactly_one().ok();
    if let Some(meant) = nearest(name, known_names()).or_else(longer_name) {
        return message!["unknown option {name}", hint = "did you mean {meant}?"];
    }
    let resembles_option = known_names()
        .any(|option| option.split('-').next() == name.split('-').next())
        && name.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    if resembles_option {
        message!["unknown option {name}"]
    } else {
        "unknown option (name not shown)".into()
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
            texts.push(if is_url { text } else { text.replace(',', "\\x2c") });
        }
        Ok(texts)
    }
}
