//! How a metric is described. Pure.

use super::page::Page;

/// A metric. Its type follows from its name: what ends in `_total` is a counter.
#[derive(Debug)]
pub(super) struct Family {
    /// Without `etcd_syncer_`.
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) labels: &'static [&'static str],
    pub(super) samples: Samples,
}

/// The values of the labels, and that of the metric.
pub(super) type Labelled<'a> = (Vec<&'a str>, f64);

/// Where its values stand.
#[derive(Debug)]
pub(super) enum Samples {
    One(fn(&Page) -> f64),
    Many(fn(&Page) -> Vec<Labelled<'_>>),
}

impl Family {
    pub(super) fn is_counter(&self) -> bool {
        self.name.ends_with("_total")
    }
}

pub(super) const fn one(name: &'static str, help: &'static str, value: fn(&Page) -> f64) -> Family {
    Family {
        name,
        help,
        labels: &[],
        samples: Samples::One(value),
    }
}

pub(super) const fn many(
    name: &'static str,
    help: &'static str,
    labels: &'static [&'static str],
    values: fn(&Page) -> Vec<Labelled<'_>>,
) -> Family {
    Family {
        name,
        help,
        labels,
        samples: Samples::Many(values),
    }
}
