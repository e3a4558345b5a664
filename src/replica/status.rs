//! The watch channels that connect a replica with the status page and its source, and the progress
//! that is published on them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::Metrics;
use super::audit::Checked;
use super::auth_reconciler::AuthView;
use super::install::Progress;
use super::revision_history::RevisionHistory;
use super::stray::StrayView;
use crate::etcd::ids::{MemberId, RaftIndex, Revision};
use crate::ledger::checkpoint::Merged;
use crate::pipeline::{Started, Tally};
use crate::standby::shared::Neighbours;
use crate::text::Message;

/// A replica's status channels. Clones share the channels.
#[derive(Clone, Debug, Default)]
pub struct Shown {
    pub follow: watch::Sender<ReplicaView>,
    /// The primary's revision after each recently replicated entry.
    pub history: watch::Sender<RevisionHistory>,
    /// The index up to which the standby is effectively current: it is missing only deferred
    /// entries, which change no key. 0 until an entry is deferred.
    pub covered: watch::Sender<RaftIndex>,
    /// Members of the primary whose etcd version must be queried.
    pub unknown: watch::Sender<BTreeMap<MemberId, Started>>,
    /// Progress of the latest snapshot installation.
    pub install: watch::Sender<Option<Progress>>,
    /// True while the replica writes entries, false while it waits for more.
    pub is_busy: watch::Sender<bool>,
    /// The primary's revision, as last reported by its client API.
    pub head: watch::Sender<Revision>,
    /// Entries before this index are outdated: the primary was recently past them. The maximum
    /// index until a learner knows this, and 0 for sources that poll users.
    pub current_from: watch::Sender<RaftIndex>,
    /// The deadline until which the default policy replays the backlog of an outage exactly.
    pub replay_deadline: watch::Sender<Option<Instant>>,
    /// The instance is shutting down, and has the only copy of its backlog.
    pub is_ending: watch::Sender<bool>,
    /// The error that currently blocks writes to the standby, if any.
    pub trouble: watch::Sender<Option<Message>>,
    /// The state of auth replication, once the primary has any users or roles.
    pub auth: watch::Sender<Option<AuthView>>,
    pub strays: watch::Sender<StrayView>,
    pub neighbours: Neighbours,
    pub metrics: Option<Metrics>,
}

impl Shown {
    pub fn clear(&self) {
        self.follow.send_replace(ReplicaView::default());
        self.history.send_replace(RevisionHistory::default());
        self.covered.send_replace(RaftIndex(0));
        self.unknown.send_replace(BTreeMap::new());
        self.install.send_replace(None);
        self.is_busy.send_replace(false);
        self.head.send_replace(Revision(0));
        self.replay_deadline.send_replace(None);
        self.trouble.send_replace(None);
        self.auth.send_replace(None);
        self.strays.send_modify(|view| {
            *view = StrayView {
                total: view.total,
                ..StrayView::default()
            };
        });
        self.neighbours.counted.send_replace(None);
    }
}

/// The replication progress of a replica.
#[derive(Clone, Debug, Default)]
pub struct ReplicaView {
    /// The last entry that was resolved into its effect.
    pub resolved: RaftIndex,
    /// The last entry that is stored in the standby.
    pub durable: RaftIndex,
    /// The primary's revision and compact revision at the durable index.
    pub primary_revision: Revision,
    pub compact_revision: Revision,
    pub standby_revision: i64,
    /// Whether the standby keeps the primary's revision numbers.
    pub is_aligned: bool,
    /// The revisions in which an aligned standby's history differs from the primary's.
    pub merged: Option<Merged>,
    /// Leased keys whose create revision differs from the primary's.
    pub strayed: usize,
    /// The standby revision of the last compaction, or 0.
    pub compacted: i64,
    /// Entries that wait to be resolved.
    pub queued: usize,
    /// Live keys of the primary.
    pub keys: usize,
    /// True if at least one live key is in scope.
    pub has_scope_keys: bool,
    pub leases: usize,
    pub ledger_bytes: u64,
    /// Whether the primary is frozen at the durable index.
    pub is_frozen: bool,
    /// The result of the last audit.
    pub checked: Checked,
    pub batches: u64,
    /// Transactions sent. Exceeds `batches` if some were retried.
    pub attempts: u64,
    pub last_batch: BatchView,
    /// The maximum of each field so far.
    pub largest_batch: BatchView,
    /// Entries that members of the primary may have applied differently.
    pub disagreements: Vec<RaftIndex>,
    pub tallies: Vec<(&'static str, Tally)>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct BatchView {
    pub entries: usize,
    pub ops: usize,
    /// Upper bound on the size of the keys and values in a request.
    pub bytes: usize,
    /// Time from sending the batch until the standby confirmed it.
    pub took: Duration,
}

impl BatchView {
    pub(super) fn raise(&mut self, other: &Self) {
        self.entries = self.entries.max(other.entries);
        self.ops = self.ops.max(other.ops);
        self.bytes = self.bytes.max(other.bytes);
        self.took = self.took.max(other.took);
    }
}
