//! The status that a replica publishes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::Metrics;
use super::auth::AuthView;
use super::check::Checked;
use super::install::Progress;
use super::proof::RevisionHistory;
use super::standby::shared::Neighbours;
use super::stray::StrayView;
use crate::etcd::ids::{MemberId, RaftIndex, Revision};
use crate::ledger::checkpoint::Merged;
use crate::pipeline::{Started, Tally};
use crate::text::Message;

/// The channels on which a replica publishes its status; clones share them.
#[derive(Clone, Debug, Default)]
pub struct Shown {
    pub follow: watch::Sender<ReplicaView>,
    /// The revisions that the entries in the standby made.
    pub history: watch::Sender<RevisionHistory>,
    /// Up to here the standby lacks only entries that wait for the next revision, as no key shows
    /// them; 0 if none do.
    pub covered: watch::Sender<RaftIndex>,
    /// Members of the primary that are to be asked which release they run.
    pub unknown: watch::Sender<BTreeMap<MemberId, Started>>,
    /// The latest installation of a snapshot.
    pub install: watch::Sender<Option<Progress>>,
    /// True while it writes entries, false while it waits for some.
    pub is_busy: watch::Sender<bool>,
    /// The primary's revision, as its client port last named it.
    pub head: watch::Sender<Revision>,
    /// Entries before this index are old: the primary was beyond them a moment ago. The largest
    /// index while a learner does not know that yet, and 0 for sources that poll the users.
    pub current_from: watch::Sender<RaftIndex>,
    /// Until when the backlog of an outage may be replayed exactly by default.
    pub replay_deadline: watch::Sender<Option<Instant>>,
    /// The process is about to end, and has the only copy of its backlog.
    pub is_ending: watch::Sender<bool>,
    /// Why the standby does not take a write, if it does not.
    pub trouble: watch::Sender<Option<Message>>,
    /// Users and roles, as soon as the primary has any.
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

/// How far a replica has followed.
#[derive(Clone, Debug, Default)]
pub struct ReplicaView {
    /// Last entry whose effect was worked out.
    pub resolved: RaftIndex,
    /// Last entry whose effect the standby holds.
    pub durable: RaftIndex,
    /// The primary's revision and compact revision at the durable index.
    pub primary_revision: Revision,
    pub compact_revision: Revision,
    pub standby_revision: i64,
    /// Whether it is to be the primary's, too.
    pub is_aligned: bool,
    /// Where its history is not the primary's all the same.
    pub merged: Option<Merged>,
    /// Keys with a lease that were created in another revision than on the primary.
    pub strayed: usize,
    /// The standby's revision at which its history was compacted last, 0 for none.
    pub compacted: i64,
    /// Entries that wait to be resolved.
    pub queued: usize,
    /// Live keys and leases of the primary.
    pub keys: usize,
    /// True if one of them is in scope.
    pub has_scope_keys: bool,
    pub leases: usize,
    pub ledger_bytes: u64,
    /// Whether the primary is frozen at the durable index.
    pub is_frozen: bool,
    /// The last comparison of all keys.
    pub checked: Checked,
    pub batches: u64,
    /// Transactions sent: more than batches if some had to be sent again.
    pub attempts: u64,
    pub last_batch: BatchView,
    /// The largest value of each figure so far.
    pub largest_batch: BatchView,
    /// Entries on which members of the primary may have disagreed.
    pub disagreements: Vec<RaftIndex>,
    pub tallies: Vec<(&'static str, Tally)>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct BatchView {
    pub entries: usize,
    pub ops: usize,
    /// Upper bound on the size of the keys and values in a request.
    pub bytes: usize,
    /// From sending it to knowing that it is in the standby.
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
