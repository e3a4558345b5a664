//! A `tracing` layer that keeps etcd-syncer's latest log records of level info and above, for the
//! status page. Its only IO is reading the clock.

use std::collections::VecDeque;
use std::fmt::{self, Write as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

/// The latest events. Clones share the same buffer.
#[derive(Clone, Debug, Default)]
pub struct Events(Arc<Mutex<VecDeque<LoggedEvent>>>);

#[derive(Clone, Debug)]
struct LoggedEvent {
    at: Instant,
    time: SystemTime,
    level: Level,
    text: String,
    times: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EventPage {
    /// The time of the last occurrence, such as `2026-01-31T03:12:09Z`.
    pub time: String,
    pub seconds_ago: f64,
    /// `info`, `warn` or `error`.
    pub level: String,
    pub text: String,
    /// The number of consecutive occurrences.
    pub times: u32,
}

/// With `TEXT_CHARS_MAX`, an event takes about a kilobyte at most.
const EVENTS_MAX: usize = 100;
const TEXT_CHARS_MAX: usize = 1_000;

impl Events {
    fn lock(&self) -> MutexGuard<'_, VecDeque<LoggedEvent>> {
        // Code under this lock only adds or removes whole events.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, level: Level, text: String) {
        let (at, time) = (Instant::now(), SystemTime::now());
        let mut events = self.lock();
        match events.front_mut() {
            Some(last) if last.text == text && last.level == level => {
                (last.at, last.time) = (at, time);
                last.times = last.times.saturating_add(1);
            }
            _ => events.push_front(LoggedEvent {
                at,
                time,
                level,
                text,
                times: 1,
            }),
        }
        events.truncate(EVENTS_MAX);
    }

    /// Returns the events, newest first.
    pub(super) fn pages(&self, now: Instant) -> Vec<EventPage> {
        let events = self.lock();
        let shown = events.iter().map(|event| EventPage {
            time: humantime::format_rfc3339_seconds(event.time).to_string(),
            seconds_ago: now.saturating_duration_since(event.at).as_secs_f64(),
            level: event.level.as_str().to_lowercase(),
            text: event.text.clone(),
            times: event.times,
        });
        shown.collect()
    }
}

impl<S: Subscriber> Layer<S> for Events {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let metadata = event.metadata();
        let is_ours = metadata.target().starts_with(env!("CARGO_CRATE_NAME"));
        if is_ours && *metadata.level() <= Level::INFO {
            let mut line = Line::default();
            event.record(&mut line);
            let text = line.message + &line.fields;
            self.note(
                *metadata.level(),
                text.chars().take(TEXT_CHARS_MAX).collect(),
            );
        }
    }
}

/// A log line: the message, followed by its fields.
#[derive(Default)]
struct Line {
    message: String,
    fields: String,
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a `String` cannot fail.
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            // The identifier is for scripts that read the log.
            "event" => Ok(()),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing_subscriber::layer::SubscriberExt as _;

    #[test]
    fn log_records_become_events_newest_first() {
        let events = Events::default();
        let log = tracing_subscriber::registry().with(events.clone());
        tracing::subscriber::with_default(log, || {
            tracing::info!(event = "installed", index = 7, name = "a b", "installed");
            tracing::debug!("a detail");
            tracing::info!(target: "h2", "of a library");
            for _ in 0..3 {
                tracing::warn!("{} is slow", "the standby");
            }
        });
        let shown = events.pages(Instant::now());
        let shown = shown
            .iter()
            .map(|event| (event.level.as_str(), event.text.as_str(), event.times));
        assert_eq!(
            shown.collect::<Vec<_>>(),
            [
                ("warn", "the standby is slow", 3),
                ("info", "installed index=7 name=a b", 1)
            ]
        );
        for number in 0..EVENTS_MAX * 2 {
            events.note(Level::INFO, number.to_string());
        }
        assert_eq!(events.pages(Instant::now()).len(), EVENTS_MAX);
    }
}
