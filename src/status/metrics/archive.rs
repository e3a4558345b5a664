//! The rows of the metrics table that describe the archive. Pure.

use super::row::Samples::{Computed, Path};
use super::row::{Family, metric};
use crate::page::archive::ArchivePage;

pub(super) const FAMILIES: &[Family] = &[
    metric("archive_enabled", "1 with an archive.", Path("/archive")),
    metric(
        "archive_restorable_timestamp_seconds",
        "Newest restorable time; 0 if unknown.",
        Path("/archive/restorable_until"),
    ),
    metric(
        "archive_oldest_restorable_timestamp_seconds",
        "Oldest time to which the log can restore; 0 if unknown.",
        Path("/archive/oldest_restorable"),
    ),
    metric(
        "archive_retention_seconds",
        "The retention that is in force; 0 if it is off or unknown.",
        Path("/archive/retention_seconds"),
    ),
    metric(
        "archive_history_lost",
        "1 while states within the retention can no longer be restored.",
        Path("/archive/lost_history"),
    ),
    metric(
        "archive_notices",
        "Number of other warnings, such as a shortened retention or a failed expiry.",
        Path("/archive/notices"),
    ),
    metric(
        "archive_failing",
        "1 while the status reports a problem, other than waiting for the first verification.",
        Computed(|page| page.archive.as_ref().is_some_and(ArchivePage::is_failing).into()),
    ),
    metric(
        "archive_other_history",
        "1 while the archive has a history that the primary does not continue.",
        Path("/archive/warning"),
    ),
    metric("archive_spool_bytes", "Size of the pending uploads.", Path("/archive/spool_bytes")),
];
