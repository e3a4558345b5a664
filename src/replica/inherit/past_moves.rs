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
    /// `None` after `promote --forget`.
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
    /// True if no key belongs to the stream besides those that [`Self::proves_owned`] accepts.
    pub(super) fn is_complete(&self) -> bool {
        self.recorded.is_complete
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
/// have come with a move.
pub(crate) async fn first_record(
    cluster: &Cluster,
    options: &ReplicaOptions,
) -> Result<Option<Write>, Failure> {
    if past_moves(cluster, options).await?.is_empty() {
        return Ok(None);
    }
    let until = cluster.read_header().await?.revision;
    let key = reserved::ownership_key(&options.stream);
    let record = OwnershipRecord::Inheriting { until };
    Ok(Some(Write::put(key, record.encode())))
}

/// Loads the ledgers of the moves that have one.
pub(super) async fn evidence(
    standby: &mut EtcdStandby,
    options: &ReplicaOptions,
) -> Result<Vec<Evidence>, Failure> {
    let mut found = Vec::new();
    for past in past_moves(standby.cluster(), options).await? {
        let used = reserved::inherited_key(&past.stream, &options.stream);
        let is_used = standby.cluster().read(&used).await?.is_some();
        let Some(Promotion { checkpoint, .. }) = past.promotion else {
            continue;
        };
        let Ok(promoted_scope) = checkpoint.checked_scope() else {
            continue;
        };
        if is_used || !checkpoint.is_consistent() {
            continue;
        }
        let loading = state_at(standby, &past.stream, &checkpoint, LedgerParts::Everything);
        match loading.await {
            Ok(former_primary) => found.push(Evidence {
                promoted_stream: past.stream,
                promoted_scope,
                opened_at: past.opened_at,
                digest_key: former_primary.digest_key().clone(),
                recorded: RecordedOwnership::of(&former_primary, &options.stream),
            }),
            Err(error) if error.cause == Cause::LedgerDamaged => {
                tracing::warn!(%error, "cannot read which keys the stream owned before the move");
            }
            Err(error) => return Err(Failure::Unknown(error.message)),
        }
    }
    Ok(found)
}

async fn past_moves(cluster: &Cluster, options: &ReplicaOptions) -> Result<Vec<PastMove>, Failure> {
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
        if promoted_scope.is_some_and(|scope| scope.overlap(&options.scope).is_none()) {
            continue;
        }
        // The opening writes both keys, but a rejoin of the other site writes `open` again.
        let sample = cluster.read(&reserved::sample_key(&stream)).await?;
        moves.push(PastMove { opened_at: sample.unwrap_or(open).mod_revision, stream, promotion });
    }
    Ok(moves)
}
