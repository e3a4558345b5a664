//! Signals in the standby that the primary is alive, so that `promote` refuses even if it does not
//! know the primary's current URLs. IO.

use std::convert::Infallible;
use std::time::Duration;

use super::instance::ActiveInstance;
use crate::replica::Signal;
use crate::standby::Standby as _;

const CHECK_EVERY: Duration = Duration::from_millis(100);
/// A quarter of the signal's TTL.
const RENEW_EVERY: Duration = Duration::from_millis(500);

impl ActiveInstance {
    /// Keeps [`Signal::LeaderContact`] raised while the primary can accept writes.
    pub(super) async fn signal_leader_contact(&self, silence_max: Duration) -> Infallible {
        let (mut standby, stream) = (self.cx.standby(), &self.cx.config.replica.stream);
        let mut is_raised = false;
        let mut renewed = tokio::time::Instant::now();
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let has_contact = self.has_leader_contact(silence_max);
            let result = match (has_contact, is_raised) {
                (false, false) => continue,
                (true, true) if renewed.elapsed() < RENEW_EVERY => continue,
                (true, _) => Signal::LeaderContact.keep(&mut standby, stream).await,
                (false, true) => Signal::LeaderContact.lower(&mut standby, stream).await,
            };
            // After a failure the signal expires by itself, or is granted by the next renewal.
            (is_raised, renewed) = (has_contact, tokio::time::Instant::now());
            if let Err(failure) = result {
                // The replica reports a failing standby.
                tracing::debug!(
                    %failure,
                    "cannot record the leader contact in the standby, retrying"
                );
                standby.try_another_endpoint();
            }
        }
    }

    fn has_leader_contact(&self, silence_max: Duration) -> bool {
        let board = &self.cx.board;
        let is_frozen = board.replica.follow.borrow().is_frozen || board.source.borrow().is_frozen;
        let heard = board.last_heard();
        !is_frozen && heard.is_some_and(|heard| heard.elapsed() <= silence_max)
    }
}
