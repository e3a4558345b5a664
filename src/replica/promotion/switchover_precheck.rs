//! The checks that a switchover runs on the standby while replication is still running.

use std::collections::BTreeSet;

use bytes::Bytes;
use etcd_client::GetOptions;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::etcd::lock_key::{in_rounds, queue_of};
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, message};
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::over;

use super::leased_key_order;
use super::lock_order::LockOrder;
use super::restore_lock_order::read_lock_order;
use super::revision_diff::{KeyDifferences, RevisionDiff, Rewrite};
use super::revision_scan::{Expected, RevisionScan};
use crate::auth::promoted_login::locked_out_users;
use crate::inspect::read_ledger_unclaimed::RecordedState;
use crate::standby::{EtcdStandby, Standby};

/// The differences from the primary that clients would notice after moving to the standby.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientImpact {
    /// The leased keys whose create revision differs from the primary's. Locks and
    /// elections based on them would be lost. `None` if the standby is not aligned.
    pub misaligned_leased_keys: Option<Vec<Bytes>>,
    /// True if the promotion would compact merged revisions that the primary still serves.
    pub is_merged: bool,
    pub keys: ScannedKeys,
    /// The keys that are put again, or that have another create revision or version.
    pub merged_keys: u64,
    /// The transactions with which the promotion would keep or restore the order of keys.
    pub ordered_txns: usize,
    /// Users whose passwords could not be replicated.
    pub locked_out: BTreeSet<String>,
}

/// Determines what clients would notice if they moved to the standby now.
pub async fn client_impact(
    standby: &mut EtcdStandby,
    stream: &str,
    recorded: &RecordedState,
    scan: &RevisionScan,
) -> Result<ClientImpact, Fatal> {
    let scope = recorded.checkpoint.checked_scope()?;
    check_count(standby, stream, recorded, &scope).await?;
    let locked_out = locked_out_users(recorded.state.auth(), recorded.unreplicated_passwords());
    let diff = revision_diff(standby, stream, recorded, scan).await?;
    let is_aligned = recorded.checkpoint.is_aligned();
    let mut locks = LockOrder::default();
    if !is_aligned || !diff.misaligned_leased_keys.is_empty() {
        locks = read_lock_order(standby, &recorded.state, &scope).await?;
    }
    let is_merged = recorded.checkpoint.has_uncompacted_merges()
        || diff.rewrite == Rewrite::InBulk
        || locks.misleads_waiters;
    let repeated_txns = match diff.rewrite {
        Rewrite::InOrder => diff.ordered_puts.len(),
        Rewrite::InBulk => in_rounds(&diff.ordered_puts, |key| queue_of(key)).len(),
    };
    let leased_txns = leased_key_order::rounds(&recorded.state, &scope).len().saturating_sub(1);
    Ok(ClientImpact {
        keys: ScannedKeys::of(&diff),
        misaligned_leased_keys: is_aligned.then(|| locks.lost_with(diff.misaligned_leased_keys)),
        is_merged: is_aligned && is_merged,
        merged_keys: diff.merged_keys,
        ordered_txns: locks.misplaced.len() + repeated_txns + leased_txns,
        locked_out,
    })
}

/// What a promotion would put again now, and what it would leave different.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScannedKeys {
    /// The key of each put with which the promotion would correct revisions.
    pub rewritten: Vec<Bytes>,
    pub differences: KeyDifferences,
}

impl ScannedKeys {
    fn of(diff: &RevisionDiff) -> Self {
        let rewritten = [&diff.bulk_puts[..], &diff.ordered_puts].concat();
        Self { rewritten, differences: diff.differences }
    }
}

/// Brings `scan` up to date, so that the promotion reads only the keys that change from now on.
pub async fn scan_revisions(
    standby: &mut EtcdStandby,
    stream: &str,
    recorded: &RecordedState,
    scan: &RevisionScan,
) -> Result<ScannedKeys, Fatal> {
    Ok(ScannedKeys::of(&revision_diff(standby, stream, recorded, scan).await?))
}

async fn revision_diff(
    standby: &mut EtcdStandby,
    stream: &str,
    recorded: &RecordedState,
    scan: &RevisionScan,
) -> Result<RevisionDiff, Fatal> {
    let checkpoint = &recorded.checkpoint;
    let expected = Expected {
        stream,
        scope: &checkpoint.checked_scope()?,
        checkpoint,
        state: &recorded.state,
    };
    // The primary may pass the standby's revision before it is frozen.
    let last = checkpoint.revision.max(Revision(recorded.written_at));
    Ok(scan.update(standby, expected, last, last).await?)
}

/// Fails if keys have vanished from the standby since the last audit.
async fn check_count(
    standby: &mut EtcdStandby,
    stream: &str,
    recorded: &RecordedState,
    scope: &Scope,
) -> Result<(), Fatal> {
    if scope.is_shared()
        || !recorded.checkpoint.is_consistent()
        || recorded.checkpoint.deletion.is_some()
    {
        return Ok(());
    }
    // The ledger describes the standby's latest revision, unless the stream has written since.
    let latest = standby.about().await?.revision;
    let record = standby.read(&reserved::checkpoint_key(stream)).await?;
    let is_idle = record.is_some_and(|record| record.mod_revision == recorded.written_at);
    let at = if is_idle { latest } else { recorded.written_at };
    let keys = recorded.state.keys().filter(|(key, _)| scope.contains(key));
    let mut missing = i64::try_from(keys.count()).unwrap_or(i64::MAX);
    let landmarks = recorded.landmarks.renamed(|key| scope.to_standby(key));
    for range in scope.standby_ranges().iter().flat_map(|range| landmarks.split(range)) {
        let options = over(&range, GetOptions::new()).with_count_only().with_revision(at);
        match standby.cluster().get(range.start(), options).await {
            Ok(response) => missing -= response.count(),
            // For example after a compaction, which must not prevent a switchover.
            Err(failure) => {
                tracing::warn!(%failure, "cannot count the keys of the standby");
                return Ok(());
            }
        }
    }
    if missing > 0 {
        let missing = pluralize(missing, "key");
        let message = message![
            "the standby is missing {missing} that expired or were deleted there",
            hint = "first run ",
            Command::syncer("check --repair")
        ]
        .with_id("standby-keys-deleted");
        return Err(Fatal::new(Cause::Failed, message));
    }
    Ok(())
}
