//! Writes the padding of a running instance, one round at a time. The first revisions put the keys
//! that owe versions, the last ones those whose mod revision is too low, and the others only the
//! padding key.

use std::time::Duration;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_model::pipeline::plan::{Batch, Write};
use etcd_syncer_model::pipeline::resolve::KeyMeta;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::keys_behind::{BUDGET_BYTES, KeysBehind, OwedPuts};
use crate::standby::{Auth, Failure, KeyRevisions, KeyValue, Leases, Space, Standby};
use crate::{FollowEnd, Replica, WriteError};

/// New entries wait about this long for the puts of one round.
const PUTS_FOR: Duration = Duration::from_millis(100);
/// A key that owes more chains of transactions is left behind: the primary probably writes it
/// faster than the standby can.
const CHAINS_MAX: i64 = 2_000;

/// A key that exists in the standby, beside its metadata on the primary.
struct Compared {
    key: Bytes,
    on_primary: KeyMeta,
    in_standby: KeyRevisions,
    value_bytes: u64,
}

impl<S: Standby + Auth + Leases> Replica<S> {
    /// Writes one round of padding.
    pub(crate) async fn pad_or_stop(&mut self, stop: &CancellationToken) -> Result<(), FollowEnd> {
        self.begin_review().await;
        let has_work = self.keys_behind.has_suspects() || self.keys_behind.reserve() > 0;
        // A failover takes over a stream whose checkpoint has stopped changing.
        let puts_keys = has_work && (self.checkpoint.frozen.is_some() || !self.is_hurried().await);
        if puts_keys && self.pipeline.has_unbatched_writes() {
            return Ok(());
        }
        let reserve = if puts_keys { self.keys_behind.reserve() } else { 0 };
        if puts_keys && self.keys_behind.has_suspects() {
            self.raise_versions(stop).await?;
        } else if (1..=reserve).contains(&self.owed_revisions()) {
            self.raise_mod_revisions(stop).await?;
        }
        if !(puts_keys && self.keys_behind.has_suspects()) {
            stop.run_until_cancelled(self.pad_owed(reserve)).await.transpose()?;
            self.compact_padding().await;
        }
        self.forget_keys_unless_owing();
        self.publish_progress();
        Ok(())
    }

    /// Writes one round of padding revisions, but none of the last `reserve` that are owed.
    async fn pad_owed(&mut self, reserve: i64) -> Result<(), WriteError> {
        let began = Instant::now();
        let owed = (self.owed_revisions() - reserve).max(0);
        let count = self.padding.next_round(self.checkpoint.revision, owed);
        self.pad(self.aligner.standby_revision() + count).await?;
        self.padding.record_duration(began.elapsed());
        Ok(())
    }

    pub(crate) fn owed_revisions(&self) -> i64 {
        self.aligner.owed_revisions(&self.checkpoint).unwrap_or(0)
    }

    /// Starts to compare the keys of a snapshot, unless another copy of them may fill the standby.
    async fn begin_review(&mut self) {
        let Some(after) = self.keys_behind.take_review() else {
            return;
        };
        let space = match self.writer.standby().client() {
            Some(cluster) => match cluster.try_status().await {
                Ok(status) => Space::of(cluster, &status).await,
                Err(failure) => return leave_to_promotion(&failure),
            },
            None => None,
        };
        if space.is_none_or(|space| space.has_room_for(space.used + BUDGET_BYTES)) {
            self.keys_behind.begin_sweeps(after, self.pipeline.state(), &self.options.scope);
        }
    }

    /// Puts the next suspects again, until they have the primary's versions.
    async fn raise_versions(&mut self, stop: &CancellationToken) -> Result<(), FollowEnd> {
        let suspects = self.keys_behind.take_suspects(self.pipeline.state(), &self.options.scope);
        let compared = self.compare_keys(&suspects).await.into_iter();
        let mut owed = Vec::from_iter(compared.filter_map(|found| {
            let count = found.on_primary.version - found.in_standby.version;
            let Compared { key, value_bytes, .. } = found;
            (count > 0).then_some(OwedPuts { key, count, value_bytes })
        }));
        let chain_len = i64::try_from(self.writer.standby().chain_len_max()).unwrap_or(1);
        self.keys_behind.retain_affordable(&mut owed, CHAINS_MAX * chain_len);
        let most = owed.iter().map(|puts| puts.count).max().unwrap_or(0);
        let transactions = most.min(self.owed_revisions());
        let began = Instant::now();
        let mut written = 0;
        while written < transactions && began.elapsed() < PUTS_FOR {
            let end = transactions.min(written + chain_len);
            let chain = (written..end).map(|number| {
                let due = owed.iter().filter(|puts| puts.count > number);
                self.repeated_puts(due.map(|puts| &puts.key))
            });
            self.commit_or_stop(chain.collect(), stop).await?;
            written = end;
        }
        self.keys_behind.note_written(owed, written);
        Ok(())
    }

    /// Puts the next keys again that have a lower mod revision than on the primary.
    async fn raise_mod_revisions(&mut self, stop: &CancellationToken) -> Result<(), FollowEnd> {
        let next = self.aligner.standby_revision() + 1;
        let keys =
            self.keys_behind.take_older_than(next, self.pipeline.state(), &self.options.scope);
        let mut compared = self.compare_keys(&keys).await;
        compared.retain(|found| found.in_standby.modified < found.on_primary.modified);
        if !compared.is_empty() {
            let batch = self.repeated_puts(compared.iter().map(|found| &found.key));
            self.commit_or_stop(vec![batch], stop).await?;
        }
        Ok(())
    }

    /// Reads keys by their names on the primary. The result omits those that could not be read.
    async fn compare_keys(&mut self, keys: &[Bytes]) -> Vec<Compared> {
        let scope = &self.options.scope;
        let state = self.pipeline.state();
        let names = keys.iter().filter_map(|key| scope.to_standby(key)).collect();
        let mut compared = Vec::new();
        let compare = |found: KeyValue, in_standby| {
            if let Some(key) = scope.to_primary(&found.key)
                && let Some(&on_primary) = state.key(&key)
            {
                let value_bytes = found.value.len() as u64;
                compared.push(Compared { key, on_primary, in_standby, value_bytes });
            }
        };
        if let Err(failure) = self.writer.standby().read_each(names, compare).await {
            leave_to_promotion(&failure);
            // Plain padding waits for a standby that is down, and reports that.
            self.keys_behind = KeysBehind::default();
        }
        compared
    }

    fn repeated_puts<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Batch {
        let names = keys.filter_map(|key| self.options.scope.to_standby(key));
        let mut batch = self.batch(None);
        batch.repairs = names.map(|name| Write::attach(name, LeaseId(0))).collect();
        batch
    }

    /// Keeps millions of padding revisions from filling the standby. Only merged revisions are
    /// compacted, which no client will read.
    async fn compact_padding(&mut self) {
        let revision = self.aligner.standby_revision();
        let is_merged = self.checkpoint.merged().is_some_and(|merged| merged.last.0 >= revision);
        if self.options.compaction.follows() && is_merged && self.padding.take_compaction_due() {
            let standby = self.writer.standby();
            if self.stray_repair.may_compact(standby.client(), &self.options, revision).await
                && let Err(failure) = standby.compact(revision).await
            {
                tracing::warn!(error = %failure, revision, "cannot compact the standby's padding");
            }
        }
    }
}

impl<S: Standby> Replica<S> {
    /// Raises the standby's revision to `to`, unless it has reached that.
    pub(crate) async fn pad(&mut self, to: i64) -> Result<(), WriteError> {
        let before = self.aligner.standby_revision();
        if before >= to {
            return Ok(());
        }
        let began = Instant::now();
        let now = self.writer.raise_revision(&self.options.stream, to).await?;
        self.aligner.note_padded(now);
        tracing::debug!(before, now, took = ?began.elapsed(), "padded the revision");
        Ok(())
    }

    /// Without padding, no revision is left in which to put a key.
    pub(crate) fn forget_keys_unless_owing(&mut self) {
        if !self.aligner.needs_padding(&self.checkpoint) {
            self.keys_behind = KeysBehind::default();
        }
    }
}

fn leave_to_promotion(failure: &Failure) {
    tracing::info!(error = %failure, "cannot compare the merged keys, leaving them to a move");
}
