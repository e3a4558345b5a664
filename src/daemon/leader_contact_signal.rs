//! Shows in the standby that the primary is alive, so that `promote` refuses even if it does not
//! know the primary's current URLs. IO.

use std::convert::Infallible;
use std::time::Duration;

use super::turn::Turn;
use crate::replica::Signal;
use crate::standby::Standby as _;

const CHECK_EVERY: Duration = Duration::from_millis(100);
/// A quarter of the signal's TTL.
const RENEW_EVERY: Duration = Duration::from_millis(500);
/// Seven heartbeats, at etcd's default interval.
const LEARNER_SILENCE_MAX: Duration = Duration::from_millis(700);
/// An idle watch source reads from the primary every 1.5 s.
const WATCH_SILENCE_MAX: Duration = Duration::from_millis(2_500);

impl Turn {
    /// Keeps [`Signal::LeaderContact`] raised while the primary can accept writes.
    pub(super) async fn signal_leader_contact(&self) -> Infallible {
        let (mut standby, stream) = (self.standby(), &self.config.replica.stream);
        let mut is_raised = false;
        let mut renewed = tokio::time::Instant::now();
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let has_contact = self.has_leader_contact();
            let result = match (has_contact, is_raised) {
                (false, false) => continue,
                (true, true) if renewed.elapsed() < RENEW_EVERY => continue,
                (true, _) => Signal::LeaderContact.keep(&mut standby, stream).await,
                (false, true) => Signal::LeaderContact.lower(&mut standby, stream).await,
            };
            // After a failure the signal expires by itself, or is granted by the next renewal.
            (is_raised, renewed) = (has_contact, tokio::time::Instant::now());
            if let Err(failure) = result {
                // The replica reports a standby that is in trouble.
                tracing::debug!(%failure, "cannot signal the contact with the leader, retrying");
                standby.try_another_endpoint();
            }
        }
    }

    fn has_leader_contact(&self) -> bool {
        let silence_max = match self.config.source.peers() {
            Some(_) => LEARNER_SILENCE_MAX,
            None => WATCH_SILENCE_MAX,
        };
        let is_frozen =
            self.board.replica.follow.borrow().is_frozen || self.board.source.borrow().is_frozen;
        let heard = self.board.last_heard();
        !is_frozen && heard.is_some_and(|heard| heard.elapsed() <= silence_max)
    }
}
