//! Sets up logging for the subcommands.

use std::fmt;
use std::io::IsTerminal;
use std::sync::OnceLock;

use etcd_syncer_config::{LogFormat, Retired};
use etcd_syncer_status::Events;
use tracing::field::{Field, Visit as _};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::{RecordFields, VisitOutput as _};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::{DefaultVisitor, FormatFields, Writer};
use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use super::standard_error::StandardError;

/// Sets up minimal logging to standard error, without timestamps, so that an interactive command
/// can report what it is waiting for. Does nothing if logging is already set up.
pub fn start_minimal_log() {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("warn"));
    let log = tracing_subscriber::fmt::layer()
        .fmt_fields(WithoutEventId)
        .with_ansi(false)
        .with_level(false)
        .with_target(false)
        .without_time()
        .with_writer(StandardError);
    let registry = tracing_subscriber::registry().with(log.with_filter(filter));
    let _has_log = registry.try_init();
}

/// The default format of fields, without the event's identifier, which is for scripts.
struct WithoutEventId;

impl<'w> FormatFields<'w> for WithoutEventId {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut visitor = DefaultVisitor::new(writer, true);
        fields.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if field.name() != "event" {
                visitor.record_debug(field, value);
            }
        });
        visitor.finish()
    }
}

/// The retired options that were passed. They are logged later, because logging starts only after
/// the options are validated.
static RETIRED: OnceLock<Vec<&'static Retired>> = OnceLock::new();

/// Stores the retired options that were passed, until logging has started.
pub fn note_retired(given: Vec<&'static Retired>) {
    let _is_first = RETIRED.set(given);
}

/// Starts logging to standard error, filtered by `RUST_LOG` or else by `level`. Every line of level
/// info or above is also recorded in `events`, for the status page.
pub fn start_log(format: LogFormat, level: tracing::Level, events: Events, commit: Option<&str>) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| {
        EnvFilter::new(format!(
            "{},etcd_syncer={level},object_store=error",
            level.min(tracing::Level::INFO)
        ))
    });
    let log = tracing_subscriber::fmt::layer()
        .with_ansi(std::io::stderr().is_terminal())
        .with_writer(StandardError);
    let registry = tracing_subscriber::registry().with(events.with_filter(LevelFilter::INFO));
    match format {
        LogFormat::Text => registry.with(log.with_target(false).with_filter(filter)).init(),
        LogFormat::Json => registry.with(log.json().with_filter(filter)).init(),
    }
    let commit = commit.unwrap_or("unknown");
    tracing::info!(version = env!("CARGO_PKG_VERSION"), commit, "etcd-syncer");
    warn_of_retired();
}

pub fn warn_of_retired() {
    for Retired { name, reason, .. } in RETIRED.get().into_iter().flatten() {
        tracing::warn!(option = name, reason, "the option no longer has any effect");
    }
}
