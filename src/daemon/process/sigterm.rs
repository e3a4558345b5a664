//! Delays the exit after SIGTERM while exiting would lose data or stop the primary. IO.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_source::{Control, raft};
use tokio::time::Instant;

use crate::direction::follow_roles::Current;

const CHECK_EVERY: Duration = Duration::from_millis(50);
/// Every source hears from a healthy primary within this time.
const HEARD_WITHIN: Duration = Duration::from_secs(2);
/// Leaves time for the last batch before systemd or Kubernetes kill the process.
const WRITTEN_WITHIN: Duration = Duration::from_secs(15);

/// Returns once the process may stop.
pub async fn until_safe_to_stop(current: Current) {
    let control = Arc::clone(&current.borrow());
    until_backlog_is_safe(&control).await;
    raft::until_not_needed_for_quorum(control.facts()).await;
}

/// Returns once the backlog is written, the standby rejects writes, or the primary responds and so
/// can send the backlog again.
async fn until_backlog_is_safe(control: &Control) {
    let facts = control.facts();
    let signalled = Instant::now();
    while (facts.unwritten().is_some() || facts.has_deferred_changes())
        && facts.replica.write_error.borrow().is_none()
        && facts.last_heard() < Some(signalled)
    {
        if signalled.elapsed() > WRITTEN_WITHIN {
            tracing::warn!(
                "shutting down with unreplicated entries, which now exist only on the primary"
            );
            return;
        }
        if signalled.elapsed() > HEARD_WITHIN
            && !control.replica.is_shutting_down.send_replace(true)
        {
            tracing::warn!(
                event = "writing-backlog-before-shutdown",
                "no contact with the primary: writing the backlog before shutdown, for at most \
                 {WRITTEN_WITHIN:?}"
            );
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}
