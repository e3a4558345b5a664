//! Displays the checkpoint's record of which instance writes the stream, and since when. Pure.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

pub use crate::etcd::pb::checkpointpb::Holder;

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // An out-of-range time is shown as the Unix epoch.
        let since = UNIX_EPOCH.checked_add(Duration::from_secs(self.since));
        let since = humantime::format_rfc3339_seconds(since.unwrap_or(UNIX_EPOCH));
        write!(f, "since {since} by {}", self.url)
    }
}
