//! Estimates the data loss if the primary failed now, and how long this instance could be down
//! without needing a snapshot (the headroom). Pure.

use std::time::Duration;

use etcd_syncer_base::text::{Command, Message, message};
use etcd_syncer_net::peer::member_flags::Flags;

use super::Health;
use crate::facts::readings::Readings;
use crate::facts::write_rate::WriteRate;
use crate::page::json_schema::{HeadroomPage, LossPage, Page};
use crate::page::phase::PhaseName;

/// How old a write can be that was missing in the standby while a passive instance read "in sync":
/// the tolerated silence and lag, plus the lifetime of the report.
const REPORT_AGE_MAX: Duration = Duration::from_secs(11);

impl Page {
    /// Sets `loss` and `headroom`, once `lag` is set.
    pub(crate) fn estimate_loss_and_headroom(
        &mut self,
        readings: &Readings,
        health: &Health,
        rate: &WriteRate,
    ) {
        let in_sync = health.current_until.or(readings.last_in_sync);
        let seconds = in_sync.map(|time| readings.age(time).as_secs_f64());
        self.loss = self.estimate_loss(readings, seconds, rate);
        if readings.traits.has_learner && readings.promotion.is_none() && readings.durable > 0 {
            self.headroom = self
                .unreplicated_entries(readings)
                .map(|unreplicated| headroom(unreplicated, rate));
        }
    }

    /// `seconds` is the time since the standby was in sync.
    fn estimate_loss(
        &self,
        readings: &Readings,
        seconds: Option<f64>,
        rate: &WriteRate,
    ) -> LossPage {
        let mut loss = LossPage::default();
        if readings.phase.is_passive()
            && let Some(at) = readings.checks.others.last_in_sync
        {
            loss.seconds = Some((readings.age(at) + REPORT_AGE_MAX).as_secs_f64());
        } else if let Some(archive) = readings.only_archive() {
            loss.seconds =
                archive.restorable_until.map(|until| (readings.unix_time - until).max(0.0));
        } else if readings.promotion.is_some() {
            loss.unknown.clone_from(&self.lag.unknown);
        } else if readings.traits.has_learner {
            return self.loss_of_learner(readings, seconds, rate);
        } else if matches!(self.phase, PhaseName::Streaming | PhaseName::Halted) {
            loss.entries = self.known_lag().map(|lag| lag.entries);
            loss.seconds = if loss.entries == Some(0) { Some(0.0) } else { seconds };
        } else {
            loss.unknown = Some("unknown until replication resumes".into());
        }
        loss
    }

    fn loss_of_learner(
        &self,
        readings: &Readings,
        seconds: Option<f64>,
        rate: &WriteRate,
    ) -> LossPage {
        if let Some(why) = self.why_loss_unknown() {
            return LossPage {
                unknown: Some(why),
                is_everything: self.is_inconsistent(),
                ..LossPage::default()
            };
        }
        let entries = self.unreplicated_entries(readings);
        if entries == Some(0) {
            return LossPage { entries, bytes: Some(0), seconds: Some(0.0), ..LossPage::default() };
        }
        LossPage {
            entries,
            bytes: entries.and_then(|entries| Some(entries.saturating_mul(rate.entry_bytes?))),
            seconds,
            ..LossPage::default()
        }
    }

    /// `None` if the primary's current commit index is unknown.
    fn unreplicated_entries(&self, readings: &Readings) -> Option<u64> {
        // While the standby rejects writes, the learner stops responding, so the leader's commit
        // index is not kept up to date here.
        let has_contact = self.known_lag().is_some() && readings.write_error.is_none();
        (self.raft.primary_index.is_some() || has_contact).then(|| readings.unreplicated())
    }

    fn is_inconsistent(&self) -> bool {
        let snapshot = self.snapshot.as_ref();
        self.phase == PhaseName::Installing
            && self.waiting_for.is_none()
            && !snapshot.is_some_and(crate::SnapshotPage::is_replayed)
    }

    fn why_loss_unknown(&self) -> Option<Message> {
        Some(match self.phase {
            _ if self.is_inconsistent() => message![
                "everything: the standby is inconsistent and cannot be promoted until the \
                 snapshot is installed"
            ],
            // After `resync`, the standby is still consistent until the snapshot arrives.
            PhaseName::Installing if self.waiting_for.is_some() => message![
                "unknown until the snapshot arrives",
                hint = "run ",
                Command::syncer("promote --dry-run --force"),
                " to see whether the standby can be promoted now"
            ],
            PhaseName::Installing => {
                message![
                    "the writes after the snapshot: the standby can be promoted, which finishes \
                     the installation first"
                ]
            }
            PhaseName::Waiting => {
                message!["unknown on a passive instance", hint = "query the active instance"]
            }
            PhaseName::Streaming | PhaseName::Halted if self.raft.durable > 0 => return None,
            PhaseName::Joining
            | PhaseName::Contacting
            | PhaseName::Streaming
            | PhaseName::Halted
            | PhaseName::Promoting
            | PhaseName::Promoted
            | PhaseName::Other(_) => "unknown until replication resumes".into(),
        })
    }
}

fn headroom(unreplicated: u64, rate: &WriteRate) -> HeadroomPage {
    let retained = rate.retained_entries.unwrap_or_else(|| Flags::default().catch_up_entries());
    let entries = retained.saturating_sub(unreplicated);
    let remaining = f64::from(u32::try_from(entries).unwrap_or(u32::MAX));
    let entries_per_second = rate.entries_per_second();
    HeadroomPage {
        entries,
        seconds: entries_per_second.filter(|rate| *rate > 0.0).map(|rate| remaining / rate),
        entries_per_second,
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::RaftIndex;
    use etcd_syncer_base::exit::{Cause, Halt};
    use tokio::time::Instant;

    use super::*;
    use crate::{Board, Phase};

    /// A primary that writes 10 entries a second, and a standby that is 50 entries behind.
    fn board(now: Instant) -> Board {
        let mut board = Board::new("test", String::new(), Vec::new());
        let earlier = |seconds| now.checked_sub(Duration::from_secs(seconds)).unwrap();
        board.facts.set_phase(Phase::Streaming);
        board.facts.last_in_sync.send_replace(Some(earlier(5)));
        for (seconds, index) in [(20, 800), (0, 1_000)] {
            board.facts.learner.send_modify(|view| {
                view.last_heard = Some(now);
                view.behind_since = Some(earlier(5));
                view.leader_commit = RaftIndex(index);
            });
            board.sample(earlier(seconds));
        }
        let follow = &board.facts.replica.follow;
        follow.send_modify(|view| view.durable = RaftIndex(950));
        board
    }

    #[test]
    fn loss_and_headroom_follow_from_the_unreplicated_entries() {
        let now = Instant::now();
        let mut board = board(now);
        let page = Page::of(&board, now);
        assert_eq!((page.loss.entries, page.loss.seconds), (Some(50), Some(5.0)));
        let headroom = page.headroom.unwrap();
        assert_eq!((headroom.entries, headroom.seconds), (4_950, Some(495.0)));

        // No member reports the primary's new writes, but the missing entries keep getting older.
        let halted = Halt::new(Cause::Halted, &"x");
        board.facts.set_phase(Phase::Halted(halted));
        let page = Page::of(&board, now + Duration::from_secs(60));
        assert_eq!((page.loss.entries, page.loss.seconds), (None, Some(65.0)));
        assert!(page.headroom.is_none() && page.loss.unknown.is_none());
    }

    #[test]
    fn loss_is_everything_during_an_installation() {
        let now = Instant::now();
        let mut board = board(now);
        board.facts.set_phase(Phase::Installing(None));
        let loss = Page::of(&board, now).loss;
        let why = loss.unknown.unwrap();
        assert!(loss.entries.is_none() && loss.is_everything && why.starts_with("everything"));
    }
}
