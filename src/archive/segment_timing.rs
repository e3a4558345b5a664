//! How often segments are uploaded, and how far apart in time they can be. Pure.

use std::time::Duration;

/// Leaves a second for the upload, so that a write is stored within five.
pub(crate) const UPLOAD_EVERY: Duration = Duration::from_secs(4);
/// While an instance records, its segments are closer together than this. A larger step between two
/// segments is downtime, or a step of the clock.
pub(crate) const RECORDED_STEP_MAX: Duration = Duration::from_secs(90);
/// A recording instance stores a segment within this time, even if the primary is idle.
pub(crate) const SEGMENT_STEP_MAX: Duration = Duration::from_secs(45);
/// Two feeds that run side by side store the same write within this time of each other.
pub(crate) const UPLOAD_DELAY_MAX: Duration = UPLOAD_EVERY.saturating_add(Duration::from_secs(1));
