//! Points in wall-clock time, as etcd-syncer records, prints and parses them.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, FixedOffset, SecondsFormat};

use crate::text::Message;

/// Milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp(pub u64);

/// The instance's wall clock, which may be wrong and may be stepped at any moment.
#[derive(Clone)]
pub struct Clock(pub Arc<dyn Fn() -> Timestamp + Send + Sync>);

impl Clock {
    pub fn unix_seconds(&self) -> u64 {
        self.now().since(Timestamp(0)).as_secs()
    }

    pub fn system() -> Self {
        Self(Arc::new(Timestamp::now))
    }

    pub fn now(&self) -> Timestamp {
        (self.0)()
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}

/// The clocks of two instances may differ by this much without counting as a step.
const SKEW_MAX: Duration = Duration::from_secs(1);

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Accepts ISO 8601, and what `date`, kubectl and Go print. Other names of zones are ambiguous.
fn parse_with_zone(text: &str) -> Option<DateTime<FixedOffset>> {
    const FORMATS: [&str; 9] = [
        "%FT%T%.f %#z",
        "%F %T%.f %#z",
        "%FT%R %#z",
        "%F %R %#z",
        "%F %T%.f %z %Z",
        "%a %b %e %T %#z %Y",
        "%a %b %e %r %#z %Y",
        "%a %F %T %#z",
        "%a, %d %b %Y %T %#z",
    ];
    let text = text.to_ascii_uppercase().replace("UTC", "Z").replace("GMT", "Z");
    FORMATS.iter().find_map(|format| DateTime::parse_from_str(&text, format).ok())
}

const EXPECTED: &str = "expected a time with its offset from UTC, such as 2026-03-01T14:05:00Z or \
                        2026-03-01T15:05:00+01:00, or an age, such as 10m";

impl Timestamp {
    pub fn now() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        Self(milliseconds(since.unwrap_or_default()))
    }

    /// Parses a time, or a duration before now. A time without a zone is rejected, because a
    /// wrong guess would restore another hour.
    pub fn parse(text: &str) -> Result<Self, Message> {
        let text = text.trim();
        if let Ok(ago) = crate::text::parse_duration(text.trim_end_matches("ago")) {
            return Ok(Self::now().minus(ago));
        }
        let time = parse_with_zone(text);
        let time = time.and_then(|time| u64::try_from(time.timestamp_millis()).ok());
        time.map(Self).ok_or_else(|| EXPECTED.into())
    }

    #[must_use]
    pub fn minus(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(milliseconds(duration)))
    }

    /// Zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// True if the clock must have been set back to show this time after `previous`.
    pub fn is_step_back_from(self, previous: Self) -> bool {
        previous.since(self) > SKEW_MAX
    }

    pub fn unix_seconds(self) -> f64 {
        self.since(Self(0)).as_secs_f64()
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match DateTime::from_timestamp_millis(self.0.cast_signed()) {
            Some(time) => f.write_str(&time.to_rfc3339_opts(SecondsFormat::Millis, true)),
            None => write!(f, "{} ms after 1970", self.0),
        }
    }
}

impl serde::Serialize for Timestamp {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
