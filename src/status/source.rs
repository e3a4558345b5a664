//! The status that the watch and ZooKeeper sources publish, and how readiness, sync state, lag and
//! loss are derived from it. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::health::LAG_MAX;
use super::page::{LossPage, Page};
use super::source_kinds::{DEFAULT_SOURCE, StatusTraits};
use crate::etcd::ids::ClusterId;
use crate::etcd::plural::pluralize;
use crate::text::{Message, message};

/// After this long without contact with the primary, the standby is not in sync.
const IN_SYNC_WITHIN: Duration = Duration::from_secs(5);

/// The status that a source publishes to the board.
#[derive(Clone, Debug, Default)]
pub struct SourceView {
    pub primary: Option<ClusterId>,
    /// When the primary last confirmed that the source has missed nothing.
    pub last_heard: Option<Instant>,
    /// The number of unreplicated updates. `behind_since` is when the oldest became known.
    pub missing: u64,
    pub behind_since: Option<Instant>,
    /// Why the source cannot replicate now. Makes the instance unready and the lag unknown.
    pub error: Option<String>,
    /// Why the standby is not in sync although the source is replicating.
    pub not_in_sync: Option<Message>,
    /// The explanation that is printed after "in sync: yes".
    pub evidence: String,
    /// The primary has the alarms with which a switchover freezes it.
    pub is_frozen: bool,
    pub held_bytes: usize,
    pub received_bytes: u64,
    pub rows: Vec<SourceRow>,
    pub figures: BTreeMap<String, u64>,
}

/// A line in the source's section of the `status` command and the web page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceRow {
    /// In lower case, at most 11 characters.
    pub label: String,
    pub text: String,
    pub is_warning: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SourcePage {
    pub name: String,
    pub evidence: String,
    pub rows: Vec<SourceRow>,
    /// Counts for scripts and metrics.
    pub figures: BTreeMap<String, u64>,
}

/// Earlier releases had only the raft source, and their status has no such field.
impl Default for SourcePage {
    fn default() -> Self {
        Self::of(DEFAULT_SOURCE, &SourceView::default())
    }
}

impl SourceRow {
    #[must_use]
    pub fn new(label: &str, text: String, is_warning: bool) -> Self {
        Self {
            label: label.to_owned(),
            text,
            is_warning,
        }
    }
}

impl SourcePage {
    #[must_use]
    pub fn traits(&self) -> StatusTraits {
        StatusTraits::of(&self.name)
    }

    pub(super) fn of(name: &str, view: &SourceView) -> Self {
        Self {
            name: name.to_owned(),
            evidence: view.evidence.clone(),
            rows: view.rows.clone(),
            figures: view.figures.clone(),
        }
    }

    /// Returns a figure for a metric, or 0 if the source has no figure of this name.
    pub(super) fn figure(&self, name: &str) -> f64 {
        self.figures.get(name).map_or(0.0, |count| *count as f64)
    }
}

impl Page {
    /// Derives readiness, sync state, lag and loss from a source's status.
    pub(super) fn derive_source_health(&mut self, view: &SourceView, now: Instant) {
        let behind = view.behind_since.filter(|_| view.missing > 0);
        let behind = behind.map(|since| now.saturating_duration_since(since).as_secs_f64());
        self.primary_cluster_id = view.primary.map(|primary| primary.to_string());
        // The alert for a stalled stream compares these two fields.
        self.raft.leader_commit = self.raft.durable + view.missing;
        self.is_frozen = view.is_frozen;
        self.transport.held_bytes = view.held_bytes;
        self.transport.received_bytes = [(self.source.name.clone(), view.received_bytes)].into();
        let unknown = self.why_not_following(view);
        if self.phase != "waiting" {
            self.not_ready = self.why_stopped().or_else(|| unknown.clone());
        }
        let is_late = behind.is_some_and(|seconds| seconds > LAG_MAX.as_secs_f64());
        let late = is_late.then(|| {
            let missing = pluralize(view.missing, "update");
            message!["the standby lacks {missing} of the primary: wait until it has caught up"]
        });
        let reasons = [
            self.not_ready.clone(),
            unknown.clone(),
            view.not_in_sync.clone(),
            self.why_keys_differ(),
            late,
        ];
        self.not_in_sync = reasons.into_iter().flatten().next();
        let lag = self.lag_of(view.missing, behind, unknown);
        self.loss = match self.phase.as_str() {
            "streaming" | "halted" => LossPage {
                entries: lag.unknown.is_none().then_some(view.missing),
                seconds: Some(lag.seconds),
                ..LossPage::default()
            },
            _ => LossPage {
                unknown: Some("unknown until the stream goes on".into()),
                ..LossPage::default()
            },
        };
        self.lag = Some(lag);
    }

    fn why_not_following(&self, view: &SourceView) -> Option<Message> {
        let silent = match self.raft.last_heard_seconds {
            Some(seconds) if seconds <= IN_SYNC_WITHIN.as_secs_f64() => None,
            Some(seconds) => Some(message!["the primary was not heard for {seconds:.0} s"]),
            None => Some("the primary was not heard yet".into()),
        };
        self.why_not_streaming()
            .or_else(|| view.error.as_deref().map(Message::from))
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
        board.phase.send_replace(Phase::Streaming);
        let said = |change: &dyn Fn(&mut SourceView)| {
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
        assert_eq!(said(&|_| ()), ("yes: seen".into(), true));
        assert_eq!(
            said(&|view| view.error = Some("x".into())),
            ("no: x".into(), false)
        );
        assert_eq!(
            said(&|view| view.not_in_sync = Some("y".into())),
            ("no: y".into(), true)
        );
        assert_eq!(
            said(&|view| view.last_heard = Some(start)),
            ("no: the primary was not heard for 6 s".into(), false)
        );
        let (late, _) = said(&|view| (view.missing, view.behind_since) = (2, Some(start)));
        assert!(
            late.starts_with("no: the standby lacks 2 updates"),
            "{late}"
        );
    }
}
