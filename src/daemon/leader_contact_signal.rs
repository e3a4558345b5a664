//! Signals in the standby that the primary is alive, so that `promote` refuses even if it does not
//! know the primary's current URLs; or that the primary is lost and nothing is left to write, so
//! that `promote` need not wait. IO.

use std::convert::Infallible;
use std::time::Duration;

use super::instance::ActiveInstance;
use crate::replica::Signal;
use crate::standby::Standby as _;

const CHECK_EVERY: Duration = Duration::from_millis(100);
/// A quarter of the signal's TTL.
const RENEW_EVERY: Duration = Duration::from_millis(500);

impl ActiveInstance {
    /// Keeps the signal raised that describes the primary's leader, if there is one.
    pub(super) async fn signal_leader_contact(&self, silence_max: Duration) -> Infallible {
        let mut standby = self.standby.open_without_retries();
        let stream = &self.context.config.replica.stream;
        let mut raised = None;
        let mut renewed = tokio::time::Instant::now();
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let wanted = self.leader_signal(silence_max);
            if wanted == raised && renewed.elapsed() < RENEW_EVERY {
                continue;
            }
            let mut result = Ok(());
            if let Some(outdated) = raised.filter(|_| raised != wanted) {
                result = outdated.lower(&mut standby, stream).await;
            }
            let kept = match wanted {
                // A promotion revokes this signal, which must not reappear among clients' leases.
                Some(signal @ Signal::Drained) if raised == wanted => {
                    signal.renew(&mut standby, stream).await.map(drop)
                }
                Some(signal) => signal.keep(&mut standby, stream).await,
                None => Ok(()),
            };
            // After a failure a signal expires by itself, and the contact is granted again.
            raised = wanted;
            renewed = tokio::time::Instant::now();
            if let Err(failure) = result.and(kept) {
                // The replica reports a failing standby.
                tracing::debug!(
                    %failure,
                    "cannot record the leader contact in the standby, retrying"
                );
                standby.try_another_endpoint();
            }
        }
    }

    fn leader_signal(&self, silence_max: Duration) -> Option<Signal> {
        let board = self.context.board();
        if board.last_heard()?.elapsed() > silence_max {
            return board.is_drained().then_some(Signal::Drained);
        }
        let is_frozen = board.replica.follow.borrow().is_frozen || board.source.borrow().is_frozen;
        (!is_frozen).then_some(Signal::LeaderContact)
    }
}
