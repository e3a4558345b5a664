//! Measures how fast a standby gets the revisions of a snapshot, and decides whether the rest is
//! written as a difference instead. That is faster, but gives keys other revisions and versions.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{RaftIndex, Revision};
use etcd_syncer_model::pipeline::Alignment;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::progress::Stage;
use crate::align::missing_revisions::FIRST_GAP_MAX;
use crate::align::replay_rate::ReplayRate;
use crate::standby::{Leases, Standby};
use crate::{HURRIED_REPLAY_MAX, ReplayLimit, Replica};

/// A sample spans several writes, because padding and links differ in speed.
const SAMPLE_MIN: Duration = Duration::from_millis(70);
/// Checking for a promotion costs a round trip.
const SIGNAL_EVERY: Duration = Duration::from_secs(1);
/// How often a command, which has no status page, logs its progress.
const LOG_EVERY: Duration = Duration::from_secs(4);
/// A shorter installation says nothing about whether the standby can keep up.
const OUTPACED_AFTER: Duration = Duration::from_secs(30);

pub(super) struct Pace {
    given_up: CancellationToken,
    limit: ReplayLimit,
    since_previous: Option<Duration>,
    /// The snapshot's revision.
    target: Revision,
    rate: ReplayRate,
    /// The time and the standby's revision at the last sample.
    sampled: Instant,
    sampled_revision: i64,
    signal_checked: Option<Instant>,
    logged: Instant,
}

impl Pace {
    /// `since_previous` is the time since this process began its previous installation.
    pub(super) fn new(since_previous: Option<Duration>) -> Self {
        Self {
            given_up: CancellationToken::new(),
            limit: ReplayLimit::Auto,
            since_previous,
            target: Revision(0),
            rate: ReplayRate::default(),
            sampled: Instant::now(),
            sampled_revision: 0,
            signal_checked: None,
            logged: Instant::now(),
        }
    }

    pub(super) fn given_up(&self) -> CancellationToken {
        self.given_up.clone()
    }

    pub(super) fn is_exact(&self) -> bool {
        !self.given_up.is_cancelled()
    }

    pub(super) fn give_up(&self, reason: &str) {
        if self.is_exact() {
            tracing::warn!("merging the rest of the snapshot: writing each revision {reason}");
            self.given_up.cancel();
        }
    }

    /// Why a standby that needs this much longer is too slow.
    fn objection(&self, left: Duration) -> Option<&'static str> {
        match self.limit {
            ReplayLimit::Fixed(limit) => {
                (left > limit).then_some("would take longer than --exact-replay-max")
            }
            // Each snapshot would be further away than the one before.
            ReplayLimit::Auto => (left > self.since_previous?.max(OUTPACED_AFTER))
                .then_some("would take longer than the primary took since the previous snapshot"),
        }
    }
}

impl<S: Standby + Leases> Replica<S> {
    pub(super) fn begin_pace(&self, target: Revision, pace: &mut Pace) {
        // The limit is on lag, and an instance's first copy has no lag to keep low.
        let is_first = self.checkpoint.index == RaftIndex(0) && self.checkpoint.holder.is_some();
        if !is_first {
            pace.limit = self.options.exact_replay_max;
        }
        pace.target = target;
        pace.sampled = Instant::now();
        pace.sampled_revision = self.aligner.standby_revision();
        // A standby that owes much padding has inexact keys anyway, and should stay promotable.
        let is_near = matches!(
            self.aligner.alignment(&self.checkpoint),
            Some(Alignment::Next(_) | Alignment::Behind)
        );
        if !is_near || pace.limit == ReplayLimit::Fixed(Duration::ZERO) {
            pace.given_up.cancel();
        } else if target.0 - pace.sampled_revision > FIRST_GAP_MAX {
            pace.give_up("would take hours");
        }
    }

    /// Publishes the progress, and gives up if the rest would take too long.
    pub(super) async fn review_pace(&mut self, pace: &mut Pace) {
        let now = Instant::now();
        let revision = self.aligner.standby_revision();
        let count = |from: i64, to: i64| usize::try_from(to - from).unwrap_or(0);
        if now - pace.sampled >= SAMPLE_MIN {
            pace.rate.note(now, count(pace.sampled_revision, revision), now - pace.sampled);
            (pace.sampled, pace.sampled_revision) = (now, revision);
        }
        let revisions = count(revision, pace.target.0);
        let left = pace.rate.time_for(now, revisions);
        let stage =
            if self.checkpoint.is_consistent() { Stage::Replaying } else { Stage::Reconstructing };
        self.status.install.send_modify(|progress| {
            if let Some(progress) = progress {
                progress.stage = stage;
                progress.revisions_left = revisions;
                progress.revisions_time = left;
            }
        });
        if self.checkpoint.holder.is_none() && now - pace.logged >= LOG_EVERY {
            pace.logged = now;
            tracing::info!(revisions_left = revisions, "writing the revisions of the snapshot");
        }
        if !self.checkpoint.is_aligned() {
            pace.given_up.cancel();
        }
        let Some(left) = left.filter(|_| pace.is_exact()) else {
            return;
        };
        if let Some(reason) = pace.objection(left) {
            pace.give_up(reason);
        } else if left > HURRIED_REPLAY_MAX
            && pace.signal_checked.is_none_or(|checked| now - checked >= SIGNAL_EVERY)
        {
            pace.signal_checked = Some(now);
            // A shutdown does not count, because the next instance resumes the installation.
            if self.is_promotion_waiting().await {
                pace.give_up("would delay a promotion");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn by_default_only_a_standby_that_cannot_keep_up_is_too_slow() {
        let seconds = Duration::from_secs;
        for (limit, since_previous, left, is_too_slow) in [
            (ReplayLimit::Auto, None, 86_400, false),
            (ReplayLimit::Auto, Some(1), 30, false),
            (ReplayLimit::Auto, Some(1), 31, true),
            (ReplayLimit::Auto, Some(600), 600, false),
            (ReplayLimit::Auto, Some(600), 601, true),
            (ReplayLimit::Fixed(seconds(5)), None, 5, false),
            (ReplayLimit::Fixed(seconds(5)), None, 6, true),
        ] {
            let pace = Pace { limit, ..Pace::new(since_previous.map(seconds)) };
            assert_eq!(pace.objection(seconds(left)).is_some(), is_too_slow, "{limit:?}, {left}");
        }
    }
}
