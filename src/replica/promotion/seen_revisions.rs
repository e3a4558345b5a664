//! The revisions that clients have seen on the primary, and how a cluster is raised above them.
//! Every way of opening a cluster follows this rule: a revision that is known must be reached,
//! unless the clients are stopped, and an estimate beyond it is pursued for a limited time.

use std::time::Duration;

use tokio::time::Instant;

use crate::align::missing_revisions::{PADDING_RATE, QUICK_MAX, RAISED_MAX};

/// How long the margin may delay a failover.
const MARGIN_SECONDS: u32 = 60;
/// The time is checked after this many revisions, so no margin is cut below them.
const STEP: i64 = 16_384;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeenRevisions {
    /// The primary is known to have reached this revision.
    pub known: i64,
    /// An estimate of the further revisions that a lost primary may have created.
    pub margin: i64,
    /// The operator has confirmed that no client runs.
    pub are_clients_stopped: bool,
    /// The cluster is not compacted, because others use it. Padding would stay in its database.
    pub keeps_history: bool,
}

/// Whether a cluster can be raised above the revisions that clients have seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    Whole,
    /// The time limit may end the margin early.
    PartOfMargin,
    /// The clients are stopped, so the revision is not worth the wait or the space.
    Skipped,
    /// The move must refuse.
    TooFar,
}

impl SeenRevisions {
    /// The revisions of a primary that was frozen at `revision`.
    pub const fn up_to(revision: i64) -> Self {
        Self { known: revision, margin: 0, are_clients_stopped: false, keeps_history: false }
    }

    pub fn highest(self) -> i64 {
        self.known + self.margin
    }

    /// The outlook for a cluster that is at revision `current`.
    pub fn reach_from(self, current: i64) -> Reach {
        let missing = self.known - current;
        let estimated = self.highest() - self.known.max(current);
        let affordable = if self.keeps_history { 0 } else { QUICK_MAX };
        if self.are_clients_stopped && missing > affordable {
            Reach::Skipped
        } else if missing > RAISED_MAX {
            Reach::TooFar
        } else if estimated > PADDING_RATE * i64::from(MARGIN_SECONDS) {
            Reach::PartOfMargin
        } else {
            Reach::Whole
        }
    }

    /// Raises a cluster that is at `current` or above, and returns the highest of these revisions
    /// that it has then. `pad` raises the cluster to a revision, and returns the one reached.
    pub async fn raise<E>(
        self,
        current: i64,
        mut pad: impl AsyncFnMut(i64) -> Result<i64, E>,
    ) -> Result<i64, E> {
        if self.reach_from(current) == Reach::Skipped {
            return Ok(current);
        }
        let mut reached = if current < self.known { pad(self.known).await? } else { current };
        let deadline = Instant::now() + Duration::from_secs(MARGIN_SECONDS.into());
        while reached < self.highest() && Instant::now() < deadline {
            reached = pad(self.highest().min(reached + STEP)).await?;
        }
        Ok(reached.min(self.highest()))
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    /// Raises a cluster at revision 1 that pads 1,000 revisions a second.
    async fn raise_slowly(seen: SeenRevisions) -> i64 {
        let mut revision = 1;
        let pad = async |to: i64| {
            tokio::time::sleep(Duration::from_millis((to - revision) as u64)).await;
            revision = to;
            Ok::<_, Infallible>(to)
        };
        seen.raise(1, pad).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_margin_is_limited_by_time() {
        let known = SeenRevisions::up_to(500_000);
        assert_eq!(raise_slowly(known).await, 500_000);
        assert_eq!(raise_slowly(SeenRevisions { margin: 50_000, ..known }).await, 550_000);
        let late = SeenRevisions { margin: 2_000_000, ..known };
        assert_eq!(raise_slowly(late).await, 500_000 + 4 * STEP);
    }

    #[tokio::test(start_paused = true)]
    async fn a_distant_revision_is_refused_until_the_clients_are_stopped() {
        let far = SeenRevisions { margin: 5_000, ..SeenRevisions::up_to(RAISED_MAX + 2) };
        assert_eq!(far.reach_from(1), Reach::TooFar);
        assert_eq!(far.reach_from(2), Reach::Whole);
        let stopped = SeenRevisions { are_clients_stopped: true, ..far };
        assert_eq!(stopped.reach_from(1), Reach::Skipped);
        assert_eq!(raise_slowly(stopped).await, 1);
        assert_eq!(raise_slowly(SeenRevisions { known: 100, ..stopped }).await, 5_100);
    }
}
