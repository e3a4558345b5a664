//! The status that the watch and ZooKeeper sources publish, and its section of the status page.
//! Pure.

use std::collections::BTreeMap;

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId};
use etcd_syncer_base::text::Message;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::source_kinds::StatusTraits;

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
    pub error: Option<Message>,
    /// Why the standby is not in sync although the source is replicating.
    pub not_in_sync: Option<Message>,
    /// The explanation that is printed after "in sync: yes".
    pub evidence: String,
    /// The member id in the alarms, if a move has frozen the primary.
    pub frozen_by: Option<MemberId>,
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
    pub text: Message,
    pub is_warning: bool,
    /// The warning describes a limit of the chosen set-up, so `status` does not fail for it.
    #[serde(default)]
    pub is_limit: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SourcePage {
    pub name: String,
    pub evidence: String,
    pub rows: Vec<SourceRow>,
    /// Counts for scripts and metrics.
    pub figures: BTreeMap<String, u64>,
}

impl SourceRow {
    pub fn new(label: &str, text: impl Into<Message>, is_warning: bool) -> Self {
        Self { label: label.to_owned(), text: text.into(), is_warning, is_limit: false }
    }

    pub fn limit(label: &str, text: impl Into<Message>) -> Self {
        Self { is_limit: true, ..Self::new(label, text, true) }
    }
}

impl SourcePage {
    pub fn traits(&self) -> StatusTraits {
        StatusTraits::of(&self.name)
    }

    pub(crate) fn of(name: &str, view: &SourceView) -> Self {
        Self {
            name: name.to_owned(),
            evidence: view.evidence.clone(),
            rows: view.rows.clone(),
            figures: view.figures.clone(),
        }
    }
}
