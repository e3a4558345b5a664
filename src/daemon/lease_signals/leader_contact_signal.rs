//! Signals in the standby that the primary is alive, so that `promote` refuses even if it does not
//! know the primary's current URLs. Once the primary is lost, signals how far it may have got, and
//! that nothing is left to write, so that `promote` need not wait. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_replica::LeaseSignal;
use etcd_syncer_replica::standby::Standby as _;

use crate::instance::ActiveInstance;

const CHECK_EVERY: Duration = Duration::from_millis(100);
/// A quarter of the signal's TTL.
const RENEW_EVERY: Duration = Duration::from_millis(500);

impl ActiveInstance {
    /// Keeps the signals raised that describe the contact with the primary's leader.
    pub(crate) async fn signal_leader_contact(&self, silence_max: Duration) -> Infallible {
        let mut standby = self.standby.open_without_retries();
        let stream = &self.context.config.replica.stream;
        let mut raised: Vec<LeaseSignal> = Vec::new();
        let mut renewed = tokio::time::Instant::now();
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let wanted = self.leader_signals(silence_max);
            if wanted == raised && renewed.elapsed() < RENEW_EVERY {
                continue;
            }
            // `Drained` lets `promote` skip its wait, so it ends before the contact is signalled.
            let mut result = Ok(());
            if raised.contains(&LeaseSignal::Drained) && !wanted.contains(&LeaseSignal::Drained) {
                result = LeaseSignal::Drained.lower(&mut standby, stream).await;
                raised.retain(|signal| *signal != LeaseSignal::Drained);
            }
            // A command that sees any other signal disappear also finds those that replace it.
            let kept = async {
                for signal in &wanted {
                    // A promotion revokes these, and they must not reappear among clients' leases.
                    if raised == wanted && !wanted.contains(&LeaseSignal::LeaderContact) {
                        signal.renew(&mut standby, stream).await?;
                    } else {
                        signal.keep(&mut standby, stream).await?;
                    }
                }
                Ok(())
            };
            result = result.and(kept.await);
            for outdated in raised.iter().filter(|signal| !wanted.contains(signal)) {
                result = result.and(outdated.lower(&mut standby, stream).await);
            }
            // After a failure a signal expires by itself, and the contact is granted again.
            raised = wanted;
            renewed = tokio::time::Instant::now();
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

    fn leader_signals(&self, silence_max: Duration) -> Vec<LeaseSignal> {
        let facts = self.context.facts();
        let Some(heard) = facts.last_heard() else {
            return Vec::new();
        };
        if heard.elapsed() > silence_max {
            return self.signals_of_lost_primary();
        }
        if facts.replica.follow.borrow().frozen_by.is_some()
            || facts.source.borrow().frozen_by.is_some()
        {
            return Vec::new();
        }
        let joined = facts.joined.borrow();
        let identity = joined.as_ref().and_then(|joined| joined.transport.identity());
        let learner = identity.map(|identity| LeaseSignal::Learner(identity.us));
        // A command that sees the contact also finds the learner.
        learner.into_iter().chain([LeaseSignal::LeaderContact]).collect()
    }

    /// A command that sees `Drained` also finds the other signals.
    #[allow(clippy::cast_possible_truncation, reason = "a signal has room for the lower half")]
    fn signals_of_lost_primary(&self) -> Vec<LeaseSignal> {
        let facts = self.context.facts();
        let control = &self.context.control.replica;
        let in_sync_at = control.in_sync_at.borrow().and_then(|time| u32::try_from(time).ok());
        let revision = *control.primary_revision.borrow();
        let is_missing = revision > facts.replica.follow.borrow().primary_revision;
        let signals = [
            in_sync_at.map(LeaseSignal::LastInSync),
            is_missing.then(|| LeaseSignal::PrimaryRevision(revision.0.cast_unsigned() as u32)),
            facts.is_drained().then_some(LeaseSignal::Drained),
        ];
        signals.into_iter().flatten().collect()
    }
}
