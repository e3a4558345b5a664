//! Estimates the data loss if the primary failed now, and how long this instance could be down
//! without needing a snapshot (the headroom). Pure.

use super::json_schema::{HeadroomPage, LossPage, Page};
use super::phase_name::PhaseName;
use super::write_rate::WriteRate;
use crate::peer::member_flags::Flags;
use crate::text::{Command, Message, message};

impl Page {
    /// Sets `loss` and `headroom`. `missing` is the number of unreplicated entries, if known;
    /// `seconds` is how long the standby may have been behind.
    pub(super) fn estimate_loss_and_headroom(
        &mut self,
        pace: &WriteRate,
        missing: Option<u64>,
        seconds: Option<f64>,
    ) {
        self.loss = match self.why_loss_unknown() {
            Some(why) => LossPage {
                unknown: Some(why),
                is_everything: self.is_inconsistent(),
                ..LossPage::default()
            },
            None => LossPage {
                entries: missing,
                bytes: missing.and_then(|missing| match missing {
                    0 => Some(0),
                    _ => Some(missing.saturating_mul(pace.entry_bytes()?)),
                }),
                seconds: if missing == Some(0) {
                    Some(0.0)
                } else {
                    seconds
                },
                ..LossPage::default()
            },
        };
        let missing = missing.filter(|_| self.raft.durable > 0);
        self.headroom = missing.map(|missing| {
            let kept = pace
                .retained_entries
                .unwrap_or_else(|| Flags::default().catch_up_entries());
            let entries = kept.saturating_sub(missing);
            let rate = pace.entries_per_second();
            let left = f64::from(u32::try_from(entries).unwrap_or(u32::MAX));
            HeadroomPage {
                entries,
                seconds: rate.filter(|rate| *rate > 0.0).map(|rate| left / rate),
                entries_per_second: rate,
            }
        });
    }

    fn is_inconsistent(&self) -> bool {
        let snapshot = self.snapshot.as_ref();
        self.phase == PhaseName::Installing
            && self.waiting_for.is_none()
            && !snapshot.is_some_and(super::SnapshotPage::is_replayed)
    }

    fn why_loss_unknown(&self) -> Option<Message> {
        Some(match self.phase {
            _ if self.is_inconsistent() => message![
                "everything: the standby is inconsistent and cannot be promoted until the \
                 snapshot is installed"
            ],
            // After `resync`, the standby is still consistent until the snapshot arrives.
            PhaseName::Installing if self.waiting_for.is_some() => message![
                "unknown until the snapshot arrives; hint: run ",
                Command::syncer("promote --dry-run --force"),
                " to see whether the standby can be promoted now"
            ],
            PhaseName::Installing => {
                message![
                    "the writes after the snapshot: the standby can be promoted, which finishes \
                     the installation first"
                ]
            }
            PhaseName::Waiting => "unknown on a passive instance; hint: query the active \
                instance"
                .into(),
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;

    use super::*;
    use crate::etcd::ids::RaftIndex;
    use crate::exit::{Cause, Halt};
    use crate::status::{Board, Phase};

    /// A primary that writes 10 entries a second, and a standby that is 50 entries behind.
    fn board(now: Instant) -> Board {
        let mut board = Board::new("test", String::new(), Vec::new());
        let earlier = |seconds| now.checked_sub(Duration::from_secs(seconds)).unwrap();
        board.set_phase(Phase::Streaming);
        for (seconds, index) in [(20, 800), (0, 1_000)] {
            board.learner.send_modify(|view| {
                view.last_heard = Some(now);
                view.behind_since = Some(earlier(5));
                view.leader_commit = RaftIndex(index);
            });
            board.sample(earlier(seconds));
        }
        let follow = &board.replica.follow;
        follow.send_modify(|view| view.durable = RaftIndex(950));
        board
    }

    #[test]
    fn loss_and_headroom_follow_from_the_unreplicated_entries() {
        let now = Instant::now();
        let mut board = board(now);
        let page = Page::of(&board, now);
        assert_eq!(
            (page.loss.entries, page.loss.seconds),
            (Some(50), Some(5.0))
        );
        let headroom = page.headroom.unwrap();
        assert_eq!((headroom.entries, headroom.seconds), (4_950, Some(495.0)));

        // No member reports the primary's new writes, but the missing entries keep getting older.
        let halted = Halt::new(Cause::Halted, &"x");
        board.set_phase(Phase::Halted(halted));
        let page = Page::of(&board, now + Duration::from_secs(60));
        assert_eq!((page.loss.entries, page.loss.seconds), (None, Some(65.0)));
        assert!(page.headroom.is_none() && page.loss.unknown.is_none());
    }

    #[test]
    fn loss_is_everything_during_an_installation() {
        let now = Instant::now();
        let mut board = board(now);
        board.set_phase(Phase::Installing(None));
        let loss = Page::of(&board, now).loss;
        let why = loss.unknown.unwrap();
        assert!(loss.entries.is_none() && loss.is_everything && why.starts_with("everything"));
    }
}
