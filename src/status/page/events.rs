//! A `tracing` layer that keeps etcd-syncer's latest log records of level info and above, for the
//! status page. Its only IO is reading the clock.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::SystemTime;

use etcd_syncer_base::text::Message;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use super::event_sentence::LogRecord;

/// The latest events. Clones share the same buffer.
#[derive(Clone, Debug, Default)]
pub struct Events(Arc<Mutex<VecDeque<LoggedEvent>>>);

#[derive(Clone, Debug)]
struct LoggedEvent {
    at: Instant,
    /// Its age is filled in when it is read.
    page: EventPage,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EventPage {
    /// The time of the last occurrence, such as `2026-01-31T03:12:09Z`.
    pub time: String,
    pub seconds_ago: f64,
    /// `info`, `warn` or `error`.
    pub level: String,
    /// The log line: the message, followed by its fields.
    pub text: Message,
    /// The same event, worded for an operator.
    pub sentence: Message,
    /// The number of consecutive occurrences.
    pub times: u32,
}

/// With `TEXT_CHARS_MAX`, an event takes about two kilobytes at most.
const EVENTS_MAX: usize = 100;
const TEXT_CHARS_MAX: usize = 1_000;

impl Events {
    fn note(&self, level: Level, record: &LogRecord) {
        let mut page = EventPage {
            time: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
            seconds_ago: 0.0,
            level: level.as_str().to_lowercase(),
            text: truncated(&record.line()),
            sentence: truncated(&record.sentence()),
            times: 1,
        };
        let mut events = self.0.lock();
        let is_repeated =
            |last: &mut LoggedEvent| last.page.text == page.text && last.page.level == page.level;
        if let Some(last) = events.pop_front_if(is_repeated) {
            page.times = last.page.times.saturating_add(1);
        }
        events.push_front(LoggedEvent { at: Instant::now(), page });
        events.truncate(EVENTS_MAX);
    }

    /// Returns the events, newest first.
    pub(crate) fn pages(&self, now: Instant) -> Vec<EventPage> {
        let events = self.0.lock();
        events
            .iter()
            .map(|event| EventPage {
                seconds_ago: now.saturating_duration_since(event.at).as_secs_f64(),
                ..event.page.clone()
            })
            .collect()
    }
}

/// The start of the name of each of etcd-syncer's crates.
const CRATE_PREFIX: &str = "etcd_syncer";

impl<S: Subscriber> Layer<S> for Events {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let metadata = event.metadata();
        let is_ours = metadata.target().starts_with(CRATE_PREFIX);
        if is_ours && *metadata.level() <= Level::INFO {
            let mut record = LogRecord::default();
            event.record(&mut record);
            self.note(*metadata.level(), &record);
        }
    }
}

fn truncated(line: &str) -> Message {
    Message::decode(&String::from_iter(line.chars().take(TEXT_CHARS_MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing_subscriber::layer::SubscriberExt as _;

    fn capture(events: &Events, log: impl FnOnce()) {
        let subscriber = tracing_subscriber::registry().with(events.clone());
        tracing::subscriber::with_default(subscriber, log);
    }

    fn event_of(log: impl FnOnce()) -> EventPage {
        let events = Events::default();
        capture(&events, log);
        events.pages(Instant::now()).remove(0)
    }

    #[test]
    fn figures_get_units_and_the_log_line_is_kept() {
        let event = event_of(|| {
            tracing::info!(
                index = 45,
                keys = 1,
                leases = 1200,
                ledger_bytes = 9,
                seconds = 0.010_493_325,
                "resuming"
            );
        });
        assert_eq!(&*event.sentence, "resuming (index 45, 1 key, 1,200 leases, took 10 ms)");
        assert_eq!(
            &*event.text,
            "resuming index=45 keys=1 leases=1200 ledger_bytes=9 seconds=0.010493325"
        );
        let event = event_of(|| tracing::info!(bytes = 2048, retry_seconds = 4, "failed"));
        assert_eq!(&*event.sentence, "failed (2.00 KiB, next attempt in 4 s)");
    }

    #[test]
    fn the_error_and_the_details_precede_all_hints() {
        let event = event_of(|| {
            tracing::warn!(error = "full; hint: b", member = "0123", "failed; hint: a");
        });
        assert_eq!(
            event.sentence.with_hint_lines(),
            "failed (member 0123): full\n  hint: a\n  hint: b"
        );
    }

    #[test]
    fn a_key_stays_text() {
        let event = event_of(|| tracing::warn!(keys = "007", user = "a; hint: `b`\n", "changed"));
        assert_eq!(
            event.sentence.with_hint_lines(),
            r"changed (keys 007, user a\x3b hint: \x60b\x60\n)"
        );
    }

    #[test]
    fn events_of_the_other_crates_are_shown() {
        let of_net = event_of(|| tracing::info!(target: "etcd_syncer_net::peer", "connected"));
        assert_eq!(&*of_net.text, "connected");
        let of_root = event_of(|| tracing::info!(target: "etcd_syncer::cli", "started"));
        assert_eq!(&*of_root.text, "started");
    }

    #[test]
    fn log_records_become_events_newest_first() {
        let events = Events::default();
        capture(&events, || {
            tracing::info!(event = "installed", index = 7, name = "a b", "installed");
            tracing::debug!("a detail");
            tracing::info!(target: "h2", "of a library");
            for _ in 0..3 {
                tracing::warn!("{} is slow", "the standby");
            }
        });
        let shown = events.pages(Instant::now());
        let shown = shown.iter().map(|event| (event.level.as_str(), &*event.text, event.times));
        assert_eq!(
            shown.collect::<Vec<_>>(),
            [("warn", "the standby is slow", 3), ("info", "installed index=7 name=a b", 1)]
        );
        capture(&events, || {
            for number in 0..EVENTS_MAX * 2 {
                tracing::info!("{number}");
            }
        });
        assert_eq!(events.pages(Instant::now()).len(), EVENTS_MAX);
    }
}
