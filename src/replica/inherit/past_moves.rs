//! Finds the moves that have made a cluster the primary, and what their ledgers show about the keys
//! of a shared stream. IO.

use bytes::Bytes;
use etcd_syncer_base::exit::Cause;
use etcd_syncer_model::ledger::checkpoint::{Promotion, StreamRecord};
use etcd_syncer_model::ledger::{OwnershipRecord, RecordedOwnership};
use etcd_syncer_model::pipeline::plan::Write;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::DigestKey;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::{Cluster, Failure};

use super::unclaimed::UnclaimedKey;
use crate::standby::EtcdStandby;
use crate::standby::shared::stream_names;
use crate::{LedgerParts, ReplicaOptions, state_at};

struct PastMove {
    /// The stream that was promoted.
    stream: String,
    /// `None` after `remove`.
    promotion: Option<Promotion>,
    /// The cluster's revision when it was opened for clients.
    opened_at: i64,
}

/// What the ledger of one move shows about a shared stream.
pub(super) struct Evidence {
    promoted_stream: String,
    promoted_scope: Scope,
    opened_at: i64,
    digest_key: DigestKey,
    recorded: RecordedOwnership,
}

impl Evidence {
    /// True if the key belongs to an application.
    pub(super) fn proves_foreign(&self, found: &UnclaimedKey) -> bool {
        let Some(name) = self.promoted_scope.to_primary(&found.key) else {
            return false;
        };
        let is_of_other_stream =
            found.modified <= self.opened_at && self.recorded.of_other_streams.contains(&name);
        self.recorded.is_complete && !is_of_other_stream && !self.proves_owned(found)
    }

    pub(super) fn had_other_tree(&self) -> bool {
        self.recorded.had_other_tree
    }

    pub(super) fn is_after(&self, revision: i64) -> bool {
        self.opened_at > revision
    }

    /// True if the stream owned the key in the former primary, and no client has written it since.
    pub(super) fn proves_owned(&self, found: &UnclaimedKey) -> bool {
        let name = self.promoted_scope.to_primary(&found.key);
        let digest = name.and_then(|name| self.recorded.keys.get(&name).copied());
        found.modified <= self.opened_at && digest == Some(self.digest_key.digest(&found.value))
    }

    /// Marks the evidence as outdated, in case the stream is ended and started again.
    pub(super) fn mark_as_used(&self, stream: &str) -> Write {
        let key = reserved::inherited_key(&self.promoted_stream, stream);
        Write::put(key, Bytes::new())
    }
}

/// The ownership record to write with a shared stream's first checkpoint, if keys in its scope can
/// have come with a move, or from an earlier stream of the same name.
pub(crate) async fn first_record(
    cluster: &Cluster,
    options: &ReplicaOptions,
) -> Result<Option<Write>, Failure> {
    let was_ended = cluster.read(&reserved::shared_mark_key(&options.stream)).await?.is_some();
    if !was_ended && !has_past_move(cluster, &options.scope).await? {
        return Ok(None);
    }
    let until = cluster.read_header().await?.revision;
    let key = reserved::ownership_key(&options.stream);
    let record = OwnershipRecord::Inheriting { until };
    Ok(Some(Write::put(key, record.encode())))
}

pub(super) async fn has_past_move(cluster: &Cluster, scope: &Scope) -> Result<bool, Failure> {
    Ok(!past_moves(cluster, scope).await?.is_empty())
}

/// Loads the ledgers that still show who owns the keys which `record` has in doubt.
pub(super) async fn evidence(
    standby: &mut EtcdStandby,
    stream: &str,
    scope: &Scope,
    record: OwnershipRecord,
) -> Result<Vec<Evidence>, Failure> {
    let mut found = Vec::new();
    let Some(until) = record.until() else {
        return Ok(found);
    };
    for past in past_moves(standby.cluster(), scope).await? {
        // If the doubt has arisen after a ledger was used, keys may have changed their owner since.
        let is_current =
            match standby.cluster().read(&reserved::inherited_key(&past.stream, stream)).await? {
                Some(used) => used.mod_revision > until,
                None => matches!(record, OwnershipRecord::Inheriting { .. }),
            };
        let Some(Promotion { checkpoint, .. }) = past.promotion else {
            continue;
        };
        let Ok(promoted_scope) = checkpoint.checked_scope() else {
            continue;
        };
        if !is_current || !checkpoint.is_consistent() {
            continue;
        }
        let loading = state_at(standby, &past.stream, &checkpoint, LedgerParts::Everything);
        match loading.await {
            Ok(former_primary) => found.push(Evidence {
                promoted_stream: past.stream,
                promoted_scope,
                opened_at: past.opened_at,
                digest_key: former_primary.digest_key().clone(),
                recorded: RecordedOwnership::of(&former_primary, stream),
            }),
            Err(error) if error.cause == Cause::LedgerDamaged => {
                tracing::warn!(%error, "cannot read which keys the stream owned before the move");
            }
            Err(error) => return Err(Failure::Unknown(error.message)),
        }
    }
    Ok(found)
}

async fn past_moves(cluster: &Cluster, scope: &Scope) -> Result<Vec<PastMove>, Failure> {
    let mut moves = Vec::new();
    for stream in stream_names(cluster).await? {
        let Some(open) = cluster.read(&reserved::open_key(&stream)).await? else {
            continue;
        };
        let record = cluster.read(&reserved::checkpoint_key(&stream)).await?;
        // A record that cannot be decoded is no evidence, like a missing one.
        let promotion = record
            .and_then(|stored| StreamRecord::decode(&stored.value).ok())
            .and_then(StreamRecord::promotion);
        let promoted_scope =
            promotion.as_ref().and_then(|promotion| promotion.checkpoint.checked_scope().ok());
        if promoted_scope.is_some_and(|promoted| promoted.overlap(scope).is_none()) {
            continue;
        }
        // The opening writes both keys, but a rejoin of the other site writes `open` again.
        let sample = cluster.read(&reserved::sample_key(&stream)).await?;
        moves.push(PastMove { opened_at: sample.unwrap_or(open).mod_revision, stream, promotion });
    }
    Ok(moves)
}
