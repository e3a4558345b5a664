//! How far apart in time the segments of a running archive can be. Pure.

use std::time::Duration;

/// While an instance records, its segments are closer together than this. A larger step between two
/// segments is downtime, or a step of the clock.
pub(crate) const RECORDED_STEP_MAX: Duration = Duration::from_secs(90);
/// A recording instance stores a segment within this time, even if the primary is idle.
pub(crate) const SEGMENT_STEP_MAX: Duration = Duration::from_secs(45);
/// Two feeds that run side by side store the same write within this time of each other.
pub(crate) const UPLOAD_DELAY_MAX: Duration = Duration::from_secs(5);
