//! The rows of the metrics table that describe the archive. Pure.

use super::row::Samples::Path;
use super::row::{Family, metric};

pub(super) const FAMILIES: &[Family] = &[
    metric("archive_enabled", "1 with an archive.", Path("/archive")),
    metric(
        "archive_restorable_timestamp_seconds",
        "Newest restorable time; 0 if unknown.",
        Path("/archive/restorable_until"),
    ),
    metric(
        "archive_failing",
        "1 while the status reports a problem.",
        Path("/archive/problem"),
    ),
    metric(
        "archive_other_history",
        "1 while the archive has a history that the primary does not continue.",
        Path("/archive/warning"),
    ),
    metric(
        "archive_spool_bytes",
        "Size of the pending uploads.",
        Path("/archive/spool_bytes"),
    ),
];
