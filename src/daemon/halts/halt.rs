//! Logs and publishes a halt, and keeps the process running meanwhile. IO.

use etcd_syncer_base::exit::{Cause, Halt};
use etcd_syncer_source::{Context, Event};
use tokio_util::sync::CancellationToken;

/// Waits until `quit` is cancelled, unless the halt ends the process by itself.
pub(crate) async fn halt(context: &Context, quit: &CancellationToken, mut halt: Halt) -> Cause {
    let event = halt.reason.id();
    if halt.cause == Cause::TakenOver {
        tracing::warn!(event, "{}", halt.reason);
        return halt.cause;
    }
    halt.reason = context.facts().connections.complete(&halt.reason);
    // The guard finds out whether the cause is a promotion, which is not an error.
    if halt.cause.is_fenced() {
        tracing::info!(event, reason = %halt.reason, "replication has stopped");
        return halt.cause;
    }
    tracing::error!(event, reason = %halt.reason, "replication has halted");
    let cause = halt.cause;
    let waits = !halt.ends_process();
    context.control.report(Event::Halted(halt));
    if waits {
        quit.cancelled().await;
    }
    cause
}
