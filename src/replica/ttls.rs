//! The TTLs that the primary really gave its leases. IO, but for [`Doubts`].
//!
//! A member raises a short TTL to a minimum that follows from its election timeout, of which the
//! log says nothing. So the primary is asked about one lease, the shortest: its TTL tells that of
//! all others.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::standby::{Auth, Leases, Standby};
use super::{End, Replica};
use crate::client::Members;
use crate::etcd::backoff::Backoff;
use crate::etcd::ids::LeaseId;
use crate::ledger::checkpoint::RecordedSource;
use crate::pipeline::plan::{Update, UpdateOrigin};
use crate::pipeline::resolve::{Change, DEFAULT_LEASE_TTL_MIN};

/// No member raises a TTL further, in seconds: with the longest election timeout of 50 s.
pub(super) const RAISED_MAX: i64 = 75;
/// How long the stream waits for an answer.
const PATIENCE: Duration = Duration::from_secs(1);
/// Between two questions; longer where there is no answer.
const FIRST_WAIT: Duration = Duration::from_secs(1);
const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// Leases whose TTL the primary may have raised.
#[derive(Debug)]
pub(super) struct Doubts {
    /// Each with the TTL that the ledger has, the shortest first.
    leases: BTreeSet<(i64, LeaseId)>,
    due: Option<Instant>,
    backoff: Backoff,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Told {
    /// That lease is gone, or another one has its id.
    Nothing,
    /// The ledger is right about all.
    Right,
    /// No lease has less than this.
    Least(i64),
    /// This one has less than the ledger says; nothing is known of the others.
    Less(i64),
}

impl Default for Doubts {
    fn default() -> Self {
        Self {
            leases: BTreeSet::new(),
            due: None,
            backoff: Backoff::new(FIRST_WAIT, LONGEST_WAIT),
        }
    }
}

impl Doubts {
    pub(super) fn add(&mut self, leases: impl IntoIterator<Item = (LeaseId, i64)>) {
        let short = leases.into_iter().filter(|(_, ttl)| *ttl < RAISED_MAX);
        self.leases.extend(short.map(|(id, ttl)| (ttl, id)));
    }

    /// When to ask about one; none if there is none.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due.filter(|_| !self.leases.is_empty())
    }

    /// Takes the answer about the shortest one, by the TTL that it was granted.
    fn take(&mut self, granted: Option<i64>) -> Told {
        let Some((known, _)) = self.leases.pop_first() else {
            return Told::Nothing;
        };
        let told = tell(known, granted);
        if matches!(told, Told::Right | Told::Least(_)) {
            self.leases.clear();
        }
        told
    }
}

fn tell(known: i64, granted: Option<i64>) -> Told {
    match granted {
        Some(granted) if granted == known => Told::Right,
        Some(granted) if granted < known => Told::Less(granted),
        Some(granted) if granted <= RAISED_MAX => Told::Least(granted),
        Some(_) | None => Told::Nothing,
    }
}

impl<S: Standby + Auth + Leases> Replica<S> {
    /// Entries that are not written yet would undo a correction, and the checkpoint of a frozen
    /// primary stays as it is.
    pub(super) fn can_correct_ttls(&self) -> bool {
        self.pipeline.is_settled() && self.checkpoint.frozen.is_none()
    }

    /// Asks the primary about a lease, if one is in doubt, and corrects the ledger.
    pub(super) async fn check_ttls(
        &mut self,
        primary: Option<&Members>,
        stop: &CancellationToken,
    ) -> Result<(), End> {
        // Only the raft log leaves TTLs in doubt.
        if self.checkpoint.source != RecordedSource::Raft {
            self.doubts.leases.clear();
        }
        let Some(primary) = primary else {
            return Ok(());
        };
        let is_due = self.doubts.due.is_none_or(|due| due <= Instant::now());
        if !is_due || !self.can_correct_ttls() {
            return Ok(());
        }
        let Some((_, lease)) = self.doubts.leases.first().copied() else {
            return Ok(());
        };
        let asked = tokio::time::timeout(PATIENCE, primary.granted_ttl(lease)).await;
        let Ok(Ok(granted)) = asked else {
            self.doubts.due = Some(Instant::now() + self.doubts.backoff.next_wait());
            return Ok(());
        };
        self.doubts.backoff.reset();
        self.doubts.due = Some(Instant::now() + FIRST_WAIT);
        let state = self.pipeline.state_mut();
        let ttls = match self.doubts.take(granted) {
            Told::Nothing | Told::Right => return Ok(()),
            Told::Least(least) => {
                tracing::info!(seconds = least, "the primary grants no lease a shorter TTL");
                state.set_lease_ttl_min(least)
            }
            Told::Less(ttl) => {
                // The members have another election timeout now.
                state.set_lease_ttl_min(DEFAULT_LEASE_TTL_MIN);
                state.set_lease_ttl(lease, ttl)
            }
        };
        if !ttls.is_empty() {
            let update = Update::new(
                UpdateOrigin::Correction,
                state.position(),
                Change::granting(ttls),
            );
            self.unless_stuck(vec![self.batch([update])], stop).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_lease_tells_of_all() {
        for (granted, told, left) in [
            (Some(5), Told::Right, 0),
            (Some(8), Told::Least(8), 0),
            (Some(75), Told::Least(75), 0),
            (Some(3), Told::Less(3), 2),
            // It was granted anew, with a TTL that no member would raise to.
            (Some(76), Told::Nothing, 2),
            (None, Told::Nothing, 2),
        ] {
            let mut doubts = Doubts::default();
            doubts.add(
                [(1, 60), (2, 5), (3, 6), (4, 75), (5, 3600)].map(|(id, ttl)| (LeaseId(id), ttl)),
            );
            assert_eq!(
                (doubts.take(granted), doubts.leases.len()),
                (told, left),
                "{granted:?}"
            );
        }
        assert_eq!(Doubts::default().take(Some(5)), Told::Nothing);
    }
}
