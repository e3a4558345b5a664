//! The rows of the metrics table that describe the source in general, and the watch source. Pure.

use super::row::Samples::{Computed, Series};
use super::row::{Family, metric, sample};
use crate::page::json_schema::Page;

pub(crate) const SOURCE: &[Family] = &[
    metric(
        "source_info",
        "The kind of source that the stream replicates from.",
        Series(&["source"], |page| vec![sample(vec![page.source.name.as_str()], 1.0)]),
    ),
    metric(
        "source_warnings",
        "Guarantees that the source cannot provide now; `status` lists them.",
        Computed(|page| page.source.rows.iter().filter(|row| row.is_warning).count() as f64),
    ),
    metric(
        "watch_interruptions_total",
        "Times that the watch on the primary was interrupted.",
        Computed(|page| of_watch(page, "interruptions")),
    ),
    metric(
        "watch_gaps_total",
        "Times that the primary skipped revisions in a watch.",
        Computed(|page| of_watch(page, "gaps")),
    ),
    metric(
        "watch_comparisons_total",
        "Full comparisons with the primary because the watch could not catch up.",
        Computed(|page| of_watch(page, "comparisons")),
    ),
];

fn of_watch(page: &Page, name: &str) -> f64 {
    if page.source.traits().has_watch_metrics { page.source.figure(name) } else { 0.0 }
}
