//! Words a log record as a sentence for the status: what happened, its figures in parentheses, the
//! error, and then the hints. Pure.
//!
//! The wording depends only on the names and types of the fields, so a new log record needs no
//! entry here.

use std::fmt;

use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Escape as _, Message, printable};
use indicatif::{HumanBytes, HumanCount};
use itertools::Itertools as _;
use tracing::field::{Field, Visit};

/// The fields that say what happened, or why.
const CAUSES: [&str; 5] = ["change", "error", "failure", "reason", "what"];
/// The fields that only the log shows, because an operator does not act on them.
const INTERNAL: [&str; 3] = ["ledger_bytes", "same_value", "value_bytes"];

#[derive(Default)]
pub(crate) struct LogRecord {
    message: String,
    fields: Vec<LogField>,
}

struct LogField {
    name: &'static str,
    /// The value as the log prints it.
    text: String,
    /// The name and the value in words, if the value is a figure with a known unit.
    figure: Option<String>,
}

impl LogRecord {
    /// The message, followed by each field as `name=value`.
    pub(crate) fn line(&self) -> String {
        let fields = self.fields.iter().map(|field| format!(" {}={}", field.name, field.text));
        self.message.clone() + &String::from_iter(fields)
    }

    pub(crate) fn sentence(&self) -> Message {
        // `tracing` delivers a message in its one-line form.
        let mut sentence = Message::decode(&self.message);
        let (causes, details): (Vec<_>, Vec<_>) = self
            .fields
            .iter()
            .filter(|field| !field.text.is_empty() && !INTERNAL.contains(&field.name))
            .partition(|field| CAUSES.contains(&field.name));
        if !details.is_empty() {
            let details = details.into_iter().map(LogField::phrase).join(", ");
            sentence = sentence.with_detail(&format!(" ({details})"));
        }
        for field in causes {
            let error = Message::decode(&field.text);
            sentence = sentence.with_detail(&format!(": {}", error.cause()));
            sentence = error.hints().fold(sentence, Message::with_hint);
        }
        sentence
    }

    fn add(&mut self, field: &Field, text: String, figure: Option<String>) {
        match field.name() {
            "message" => self.message += &text,
            // The identifier is for scripts that read the log.
            "event" => {}
            name => self.fields.push(LogField { name, text, figure }),
        }
    }
}

impl LogField {
    fn phrase(&self) -> String {
        if let Some(figure) = &self.figure {
            return figure.clone();
        }
        // Keys and names are normally escaped already, and must not be escaped twice.
        let has_markup = self.text.contains('`') || Message::decode(&self.text).hints().count() > 0;
        let value = if has_markup { self.text.escaped() } else { printable(&self.text) };
        format!("{} {value}", self.name.replace('_', " "))
    }
}

impl Visit for LogRecord {
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value.to_string(), count_phrase(field.name(), value));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        match u64::try_from(value) {
            Ok(count) => self.record_u64(field, count),
            Err(_) => self.record_debug(field, &value),
        }
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, format!("{value:?}"), time_phrase(field.name(), value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        let name = field.name().replace('_', " ");
        let answer = if value { "yes" } else { "no" };
        self.add(field, value.to_string(), Some(format!("{name}: {answer}")));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value.to_owned(), None);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}"), None);
    }
}

/// Indexes and revisions are not counts: they keep their digits, so that they can be pasted.
fn count_phrase(name: &str, value: u64) -> Option<String> {
    let count = HumanCount(value);
    Some(match name {
        "keys" | "leases" | "nodes" | "revisions" | "puts" | "deletes" => {
            pluralize(count, name.strip_suffix('s')?)
        }
        "differed" | "missing" | "malformed" | "waiting" => format!("{count} {name}"),
        "left" => format!("{count} not repaired"),
        "count" => count.to_string(),
        "bytes" => HumanBytes(value).to_string(),
        "seconds" => format!("{count} s"),
        "retry_seconds" => format!("next attempt in {count} s"),
        _ => return None,
    })
}

fn time_phrase(name: &str, seconds: f64) -> Option<String> {
    let time = if seconds < 1.0 {
        format!("{:.0} ms", seconds * 1000.0)
    } else {
        format!("{seconds:.1} s")
    };
    Some(match name {
        "seconds" => format!("took {time}"),
        "retry_seconds" => format!("next attempt in {time}"),
        _ => format!("{} took {time}", name.strip_prefix("seconds_")?),
    })
}
