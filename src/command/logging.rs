//! Sets up signal handling and logging for the subcommands.

use std::fmt;
use std::io::IsTerminal;
use std::sync::OnceLock;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing::field::{Field, Visit as _};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::{RecordFields, VisitOutput as _};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::{DefaultVisitor, FormatFields, Writer};
use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use super::version::{VERSION, commit};
use crate::config::{LogFormat, Retired};
use crate::exit::{Cause, Fatal};
use crate::status::Events;

/// Returns a token that SIGTERM or SIGINT cancels. After the signal, the cancellation waits until
/// `safe_to_stop` completes or a second signal arrives.
pub(super) fn stop_on_signals(
    safe_to_stop: impl Future<Output = ()> + Send + 'static,
) -> Result<CancellationToken, Fatal> {
    let stop = CancellationToken::new();
    let mut terminate = listen_for(SignalKind::terminate())?;
    let mut interrupt = listen_for(SignalKind::interrupt())?;
    let trigger = stop.clone();
    let mut next_signal = async move || {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    tokio::spawn(async move {
        next_signal().await;
        tracing::info!("received a signal: shutting down");
        tokio::select! {
            () = safe_to_stop => {}
            () = next_signal() => tracing::warn!("received a second signal: exiting immediately"),
        }
        trigger.cancel();
    });
    Ok(stop)
}

/// Keeps SIGHUP from ending the process, for the rest of its life. Logs `explanation` instead.
pub(super) fn survive_hangups(explanation: &'static str) -> Result<(), Fatal> {
    let mut hangups = listen_for(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            tracing::info!("ignored SIGHUP: {explanation}");
        }
    });
    Ok(())
}

fn listen_for(kind: SignalKind) -> Result<Signal, Fatal> {
    signal(kind).map_err(|error| {
        Fatal::new(
            Cause::Failed,
            format!("cannot install signal handlers: {error}"),
        )
    })
}

/// Sets up minimal logging to standard error, without timestamps, so that an interactive command
/// can report what it is waiting for. Does nothing if logging is already set up.
pub(super) fn start_minimal_log() {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("warn"));
    let log = tracing_subscriber::fmt::layer()
        .fmt_fields(WithoutEventId)
        .with_ansi(false)
        .with_level(false)
        .with_target(false)
        .without_time()
        .with_writer(std::io::stderr);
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
pub(super) fn note_retired(given: Vec<&'static Retired>) {
    let _is_first = RETIRED.set(given);
}

/// Starts logging to standard error, filtered by `RUST_LOG` or else by `level`. Every line of level
/// info or above is also recorded in `events`, for the status page.
pub(super) fn start_log(format: LogFormat, level: tracing::Level, events: Events) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| {
        EnvFilter::new(format!(
            "{},etcd_syncer={level},object_store=error",
            level.min(tracing::Level::INFO)
        ))
    });
    let log = tracing_subscriber::fmt::layer()
        .with_ansi(std::io::stderr().is_terminal())
        .with_writer(std::io::stderr);
    let registry = tracing_subscriber::registry().with(events.with_filter(LevelFilter::INFO));
    match format {
        LogFormat::Text => registry
            .with(log.with_target(false).with_filter(filter))
            .init(),
        LogFormat::Json => registry.with(log.json().with_filter(filter)).init(),
    }
    let commit = commit().unwrap_or("unknown");
    tracing::info!(version = VERSION, commit, "etcd-syncer");
    warn_of_retired();
}

pub(super) fn warn_of_retired() {
    for Retired { name, reason, .. } in RETIRED.get().into_iter().flatten() {
        tracing::warn!(option = name, reason, "the option no longer has any effect");
    }
}
