//! Logs when the standby becomes in sync, when it falls out of sync, and each new risk to a
//! failover. The status server's sampling task calls it.

use std::time::Duration;

use tokio::time::Instant;

use crate::page::json_schema::{Page, RiskPage};
use crate::page::phase::PhaseName;

/// Being out of sync for a shorter time is not logged.
const LOG_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct SyncLog {
    in_sync: bool,
    /// When the standby fell out of sync.
    lost_at: Option<Instant>,
}

#[derive(Debug, Default)]
pub(crate) struct RiskLog {
    /// The checks that had failed at the last sample.
    failed_checks: Vec<String>,
}

impl RiskLog {
    pub(crate) fn note(&mut self, page: &Page) {
        // These risks are logged where they are found.
        let is_logged = |check: &str| ["certificate", "space", "hook"].contains(&check);
        for RiskPage { check, text } in &page.failover_risks {
            if !self.failed_checks.contains(check) && !is_logged(check) {
                tracing::warn!(event = "failover-at-risk", check, "{text}");
            }
        }
        let risks = page.failover_risks.iter();
        self.failed_checks = risks.map(|risk| risk.check.clone()).collect();
    }
}

#[derive(Debug, PartialEq, Eq)]
enum SyncChange {
    InSync,
    NotInSync(String),
}

impl SyncLog {
    /// Must be called once a second.
    pub(crate) fn note(&mut self, now: Instant, page: &Page) {
        // An archive logs its own failures.
        match self.detect_change(now, page).filter(|_| page.only_archive().is_none()) {
            None => {}
            Some(SyncChange::InSync) => {
                let index = page.raft.durable;
                let revision = page.revision.primary;
                tracing::info!(index, revision, "the standby is in sync");
                if let Some(warning) = page.empty_scope_warning() {
                    tracing::warn!("{warning}");
                }
            }
            Some(SyncChange::NotInSync(reason)) => {
                tracing::warn!(%reason, "the standby is no longer in sync");
            }
        }
    }

    fn detect_change(&mut self, now: Instant, page: &Page) -> Option<SyncChange> {
        if page.phase == PhaseName::Waiting || page.halted.is_some() || page.promotion.is_some() {
            // Logged elsewhere: by the active instance, or by the halt or promotion itself.
            *self = Self::default();
            return None;
        }
        let Some(why) = &page.not_in_sync else {
            self.lost_at = None;
            let was_in_sync = std::mem::replace(&mut self.in_sync, true);
            return (!was_in_sync).then_some(SyncChange::InSync);
        };
        let lost_at = *self.lost_at.get_or_insert(now);
        if !self.in_sync || now.saturating_duration_since(lost_at) < LOG_AFTER {
            return None;
        }
        *self = Self::default();
        Some(SyncChange::NotInSync(why.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::RaftIndex;
    use etcd_syncer_base::text::Message;

    use super::*;
    use crate::{Board, Phase};

    #[test]
    fn brief_losses_of_sync_are_not_logged() {
        let start = Instant::now();
        let mut board = Board::new("test", String::new(), Vec::new());
        board.facts.set_phase(Phase::Streaming);
        board.facts.replica.follow.send_modify(|view| view.durable = RaftIndex(7));
        let mut log = SyncLog::default();
        let mut sample = |second, write_error: Option<&str>| {
            let now = start + Duration::from_secs(second);
            board.facts.learner.send_modify(|view| view.last_heard = Some(now));
            board
                .facts
                .replica
                .write_error
                .send_replace(write_error.map(|text| Message::plain(text).into()));
            log.detect_change(now, &Page::of(&board, now))
        };
        assert_eq!(sample(0, Some("full")), None, "it never was");
        assert_eq!(sample(1, None), Some(SyncChange::InSync));
        assert_eq!(sample(2, Some("slow")), None);
        assert_eq!(sample(8, None), None, "it did not last");
        assert_eq!(sample(9, Some("full")), None);
        assert_eq!(sample(19, Some("full")), Some(SyncChange::NotInSync("full".into())));
        assert_eq!(sample(40, Some("full")), None);
        assert_eq!(sample(41, None), Some(SyncChange::InSync));
    }
}
