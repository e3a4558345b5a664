//! The rows of the metrics table that describe the source in general, and the watch source. Pure.

use super::row::Samples::{Computed, Figure, Series};
use super::row::{Family, metric, sample};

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
        Figure("interruptions"),
    ),
    metric(
        "watch_gaps_total",
        "Times that the primary skipped revisions in a watch.",
        Figure("gaps"),
    ),
    metric(
        "watch_comparisons_total",
        "Full comparisons with the primary because the watch could not catch up.",
        Figure("comparisons"),
    ),
];
