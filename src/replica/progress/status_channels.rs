//! The watch channels on which a replica publishes its progress, for the status page and its
//! source.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Revision};
use etcd_syncer_model::ledger::checkpoint::Merged;
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::{PendingVersion, Tally, reserved};
use tokio::sync::watch;

use crate::Metrics;
use crate::audit::AuditResult;
use crate::auth::reconciler::AuthSyncStatus;
use crate::errors::write_error::WriteFailure;
use crate::install::InstallProgress;
use crate::query_primary::revision_verifier::RevisionHistory;
use crate::standby::shared::OtherWriters;
use crate::stray::StrayStatus;

/// A replica's status channels. Clones share the channels.
#[derive(Clone, Debug, Default)]
pub struct ReplicaStatus {
    pub follow: watch::Sender<ReplicationProgress>,
    /// The primary's revision after each recently replicated entry.
    pub history: watch::Sender<RevisionHistory>,
    /// The index up to which the standby is effectively current: it is missing only deferred
    /// entries, which change no key. 0 until an entry is deferred.
    pub covered: watch::Sender<RaftIndex>,
    /// Members of the primary whose etcd version must be queried.
    pub unknown_versions: watch::Sender<BTreeMap<MemberId, PendingVersion>>,
    /// Progress of the latest snapshot installation.
    pub install: watch::Sender<Option<InstallProgress>>,
    /// True while the replica writes entries, false while it waits for more.
    pub is_busy: watch::Sender<bool>,
    /// The error that currently blocks writes to the standby, if any.
    pub write_error: watch::Sender<Option<WriteFailure>>,
    /// The state of auth replication, once the primary has any users or roles.
    pub auth: watch::Sender<Option<AuthSyncStatus>>,
    pub strays: watch::Sender<StrayStatus>,
    pub other_writers: OtherWriters,
    pub metrics: Option<Metrics>,
    /// The addresses at which `status` reaches the stream's instances. Empty for a command.
    pub addresses: Vec<String>,
}

impl ReplicaStatus {
    /// Publishes the addresses in the standby. The write joins another transaction, because its own
    /// would cost an aligned standby a revision.
    pub(crate) fn addresses_write(&self, stream: &str) -> Option<Write> {
        let value = self.addresses.join(",");
        (!value.is_empty()).then(|| Write::put(reserved::status_key(stream), value.into()))
    }

    pub fn clear(&self) {
        self.follow.send_replace(ReplicationProgress::default());
        self.history.send_replace(RevisionHistory::default());
        self.covered.send_replace(RaftIndex(0));
        self.unknown_versions.send_replace(BTreeMap::new());
        self.install.send_replace(None);
        self.is_busy.send_replace(false);
        self.write_error.send_replace(None);
        self.auth.send_replace(None);
        self.strays.send_modify(|view| {
            *view = StrayStatus { total: view.total, ..StrayStatus::default() };
        });
        self.other_writers.counted.send_replace(None);
        self.other_writers.ownerless.send_replace(None);
    }
}

/// The replication progress of a replica.
#[derive(Clone, Debug, Default)]
pub struct ReplicationProgress {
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
    /// Revisions that change no key in scope need no transaction of their own.
    pub may_defer: bool,
    /// The revisions in which an aligned standby's history differs from the primary's.
    pub merged: Option<Merged>,
    /// Leased keys whose create revision differs from the primary's.
    pub misaligned_leased_keys: usize,
    /// The standby revision of the last compaction, or 0.
    pub compacted: i64,
    /// Entries that wait to be resolved.
    pub queued: usize,
    /// The standby is behind because its transactions are sent one at a time.
    pub needs_ordered_writes: bool,
    /// Live keys of the primary.
    pub keys: usize,
    /// The number of keys in scope in the primary state.
    pub scope_keys: Option<usize>,
    pub leased_keys: usize,
    pub has_deferred_changes: bool,
    pub leases: usize,
    pub ledger_bytes: u64,
    /// The member id in the alarms, if the primary is frozen at the durable index.
    pub frozen_by: Option<MemberId>,
    /// The result of the last audit.
    pub last_audit: AuditResult,
    pub batches: u64,
    /// Transactions sent. Exceeds `batches` if some were retried.
    pub attempts: u64,
    pub last_batch: BatchStats,
    /// The maximum of each field so far.
    pub largest_batch: BatchStats,
    /// Entries that members of the primary may have applied differently.
    pub disagreements: Vec<RaftIndex>,
    /// True once the log has had a write to the v2 keyspace.
    pub has_v2_writes: bool,
    pub tallies: Vec<(&'static str, Tally)>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct BatchStats {
    pub entries: usize,
    pub ops: usize,
    /// Upper bound on the size of the keys and values in a request.
    pub bytes: usize,
    /// Time from sending the batch until the standby confirmed it.
    pub took: Duration,
}

impl BatchStats {
    pub(crate) fn update_max(&mut self, other: &Self) {
        self.entries = self.entries.max(other.entries);
        self.ops = self.ops.max(other.ops);
        self.bytes = self.bytes.max(other.bytes);
        self.took = self.took.max(other.took);
    }
}
