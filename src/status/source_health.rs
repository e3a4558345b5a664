//! Derives readiness, sync state, lag and loss for a source that has no learner. Pure.

use std::time::Duration;

use tokio::time::Instant;

use super::json_schema::{LossPage, Page};
use super::phase_name::PhaseName;
use super::ready_and_in_sync::{LAG_MAX, lag_message};
use super::source::SourceView;
use super::state::State;
use super::verdict::Finding;
use crate::text::{Message, message};

/// After this long without contact with the primary, the standby is not in sync.
const IN_SYNC_WITHIN: Duration = Duration::from_secs(5);

impl Page {
    /// Derives readiness, sync state, lag and loss from a source's status.
    pub(super) fn derive_source_health(
        &mut self,
        view: &SourceView,
        now: Instant,
    ) -> Option<Finding> {
        let behind = view.behind_since.filter(|_| view.missing > 0);
        let behind = behind.map(|since| now.saturating_duration_since(since).as_secs_f64());
        self.primary_cluster_id = view.primary.map(|primary| primary.to_string());
        // The alert for a stalled stream compares these two fields.
        self.raft.leader_commit = self.raft.durable + view.missing;
        self.is_frozen = view.is_frozen;
        self.transport.held_bytes = view.held_bytes;
        self.transport.received_bytes = [(self.source.name.clone(), view.received_bytes)].into();
        let unknown = self.why_not_following(view);
        let stopped = self.why_stopped().or_else(|| unknown.clone());
        if self.phase != PhaseName::Waiting {
            self.not_ready = stopped.clone().map(|it| it.why);
        }
        let is_late = behind.is_some_and(|seconds| seconds > LAG_MAX.as_secs_f64());
        let late = is_late.then(|| lag_message(view.missing, "update"));
        // A watch can only be late, whereas some nodes of ZooKeeper cannot be written at all.
        let state = match self.source.traits().has_revisions {
            true => State::Behind,
            false => State::Differs,
        };
        let reasons = [
            stopped,
            self.why_only_archive_fails(),
            view.not_in_sync.clone().map(|why| state.because(why)),
            self.why_keys_differ(),
            late,
        ];
        let lag = self.lag_of(view.missing, behind, unknown.map(|it| it.why));
        self.loss = match matches!(self.phase, PhaseName::Streaming | PhaseName::Halted) {
            true => LossPage {
                entries: lag.unknown.is_none().then_some(view.missing),
                seconds: Some(lag.seconds),
                ..LossPage::default()
            },
            false => LossPage {
                unknown: Some("unknown until replication resumes".into()),
                ..LossPage::default()
            },
        };
        self.lag = Some(lag);
        reasons.into_iter().flatten().next()
    }

    fn why_not_following(&self, view: &SourceView) -> Option<Finding> {
        let silent = match self.raft.last_heard_seconds {
            Some(seconds) if seconds <= IN_SYNC_WITHIN.as_secs_f64() => None,
            Some(seconds) => Some(
                State::PrimaryUnreachable.because(
                    message!["no contact with the primary for {seconds:.0} s"]
                        .with_id("no-primary-contact"),
                ),
            ),
            None => Some(State::Starting.because(
                Message::plain("no contact with the primary yet").with_id("no-primary-contact-yet"),
            )),
        };
        let error = view.error.clone().map(|it| it.or_id("source-error"));
        self.why_not_streaming()
            .or(error.map(|why| State::Disconnected.because(why)))
            .or(silent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::{Board, Phase};

    #[test]
    fn in_sync_requires_recent_contact_and_a_small_lag() {
        let start = Instant::now();
        let now = start + Duration::from_secs(6);
        let mut board = Board::new("test", String::new(), Vec::new());
        board.source_name = "watch";
        board.set_phase(Phase::Streaming);
        let summary = |change: &dyn Fn(&mut SourceView)| {
            let mut view = SourceView {
                last_heard: Some(now),
                evidence: "seen".into(),
                ..SourceView::default()
            };
            change(&mut view);
            board.source.send_replace(view);
            let page = Page::of(&board, now);
            (page.sync_summary(), page.not_ready.is_none())
        };
        assert_eq!(summary(&|_| ()), ("yes: seen".into(), true));
        assert_eq!(
            summary(&|view| view.error = Some("x".into())),
            ("no: x".into(), false)
        );
        assert_eq!(
            summary(&|view| view.not_in_sync = Some("y".into())),
            ("no: y".into(), true)
        );
        assert_eq!(
            summary(&|view| view.last_heard = Some(start)),
            (
                "no: no contact with the primary for 6 s; hint: if the primary is lost, fail over \
                 with `etcd-syncer promote --fence-primary`"
                    .into(),
                false
            )
        );
        let (late, _) = summary(&|view| (view.missing, view.behind_since) = (2, Some(start)));
        assert!(
            late.starts_with("no: the standby is 2 updates behind"),
            "{late}"
        );
    }
}
