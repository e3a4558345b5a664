//! A process that is told to end first writes the backlog of a primary that may be lost. IO.

use std::time::{Duration, Instant};

use crate::status::{Board, Phase};

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Every source hears a living primary within this time.
const HEARD_WITHIN: Duration = Duration::from_secs(2);
/// Leaves time for the last batch before systemd or Kubernetes kill the process.
const WRITTEN_WITHIN: Duration = Duration::from_secs(15);

/// True while the standby takes entries or a snapshot that this process holds.
pub(super) fn is_writing(board: &Board) -> bool {
    let (phase, replica) = (board.phase.borrow().clone(), &board.replica);
    let installs = phase == Phase::Installing(None)
        && replica
            .install
            .borrow()
            .as_ref()
            .is_some_and(|install| install.finished.is_none());
    let follows = phase == Phase::Streaming && *replica.is_busy.borrow();
    (installs || follows) && replica.trouble.borrow().is_none()
}

/// Returns once the backlog is written, or the primary is heard: it can send the backlog again.
pub async fn until_written(board: &Board) {
    let told = Instant::now();
    while is_writing(board) && board.last_heard() < Some(told) {
        if told.elapsed() > WRITTEN_WITHIN {
            tracing::warn!("stopping with a backlog that only the primary has from now on");
            return;
        }
        if told.elapsed() > HEARD_WITHIN && !board.replica.is_ending.send_replace(true) {
            tracing::warn!(
                "the primary is silent: writing its backlog first, for {WRITTEN_WITHIN:?} at most"
            );
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
