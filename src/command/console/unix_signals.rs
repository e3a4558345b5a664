//! Handles the Unix signals of a subcommand.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Returns a token that SIGTERM or SIGINT cancels. After the signal, the cancellation waits until
/// `safe_to_stop` completes or a second signal arrives.
pub fn stop_on_signals(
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
pub fn survive_hangups(explanation: &'static str) -> Result<(), Fatal> {
    let mut hangups = listen_for(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            tracing::info!("ignored SIGHUP: {explanation}");
        }
    });
    Ok(())
}

fn listen_for(kind: SignalKind) -> Result<Signal, Fatal> {
    signal(kind).map_err(|error| fatal![Cause::Failed, "cannot install signal handlers: {error}"])
}
