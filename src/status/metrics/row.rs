//! Defines one row of the metrics table, and reads its samples from the status page. Pure.
//!
//! A path is a JSON pointer into the status page. A boolean reads as 0 or 1, an array as its
//! length, and a string or object as 1. Null, at the path or above it, reads as 0.

use serde_json::Value;

use crate::page::json_schema::Page;

/// A metric. It is a counter if its name ends in `_total`, and a gauge otherwise.
#[derive(Debug)]
pub(crate) struct Family {
    /// Without the prefix `etcd_syncer_`.
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    pub(crate) samples: Samples,
}

pub(crate) struct Sample<'a> {
    /// The value of each of the family's labels.
    pub(super) labels: Vec<&'a str>,
    pub(super) value: f64,
}

pub(super) fn sample(labels: Vec<&str>, value: f64) -> Sample<'_> {
    Sample { labels, value }
}

#[derive(Debug)]
pub(crate) enum Samples {
    Path(&'static str),
    /// A label, and a path for each of its values.
    Paths(&'static str, &'static [(&'static str, &'static str)]),
    /// A figure of the source, or 0 if the source has no figure of this name.
    Figure(&'static str),
    Computed(fn(&Page) -> f64),
    /// Labels, and a function that computes the series.
    Series(&'static [&'static str], fn(&Page) -> Vec<Sample<'_>>),
}

pub(crate) const fn metric(name: &'static str, help: &'static str, samples: Samples) -> Family {
    Family { name, help, samples }
}

impl Family {
    pub(crate) fn is_counter(&self) -> bool {
        self.name.ends_with("_total")
    }

    pub(crate) fn labels(&self) -> &[&'static str] {
        match &self.samples {
            Samples::Path(_) | Samples::Figure(_) | Samples::Computed(_) => &[],
            Samples::Paths(label, _) => std::slice::from_ref(label),
            Samples::Series(labels, _) => labels,
        }
    }

    /// `json` is `page`, serialised.
    pub(crate) fn read<'a>(&self, page: &'a Page, json: &Value) -> Vec<Sample<'a>> {
        match self.samples {
            Samples::Path(path) => vec![sample(Vec::new(), number(json, path))],
            Samples::Paths(_, paths) => {
                paths.iter().map(|(label, path)| sample(vec![*label], number(json, path))).collect()
            }
            Samples::Figure(name) => {
                vec![sample(Vec::new(), number(json, &format!("/source/figures/{name}")))]
            }
            Samples::Computed(value) => vec![sample(Vec::new(), value(page))],
            Samples::Series(_, series) => series(page),
        }
    }
}

fn number(json: &Value, path: &str) -> f64 {
    match json.pointer(path) {
        None | Some(Value::Null | Value::Bool(false)) => 0.0,
        Some(Value::Bool(true) | Value::String(_) | Value::Object(_)) => 1.0,
        // etcd uses the revision -1 for "none".
        Some(Value::Number(number)) => number.as_f64().unwrap_or_default().max(0.0),
        Some(Value::Array(list)) => list.len() as f64,
    }
}
