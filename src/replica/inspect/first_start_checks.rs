//! The read-only checks at first contact with a standby: its identity, its contents, and whether
//! the stream may write to it.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, StreamRecord};
use etcd_syncer_model::pipeline::scope::Scope;

use super::error::{Claim, ContactError, contact_error};
use super::overlap;
use super::read_checkpoint::{StoredRecord, read_record};
use crate::align::aligner::AHEAD_MAX;
use crate::standby::{ClusterHeader, Guard, Standby};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    /// The guard of the writer's first transaction.
    pub guard: Guard,
    /// The checkpoint of this stream, if it has one.
    pub checkpoint: Option<Checkpoint>,
    pub cluster: ClusterId,
    pub revision: i64,
    /// The standby's `--max-txn-ops`.
    pub txn_ops_max: usize,
}

impl Contact {
    /// True if a new stream can keep the primary's revisions. An unused cluster is at revision 1.
    /// Merging absorbs a few earlier writes, unless they may be those of other tenants.
    pub fn can_start_aligned(&self, scope: &Scope) -> bool {
        self.revision <= if scope.is_whole() { AHEAD_MAX } else { 1 }
    }
}

const KEYS_SHOWN: usize = 3;

/// Reads everything that must be known before the first write, and checks the claim.
///
/// # Errors
/// [`ContactError`]. Only `Unreachable` is worth retrying.
pub async fn first_contact<S: Standby>(
    standby: &mut S,
    claim: &Claim<'_>,
) -> Result<Contact, ContactError> {
    standby.set_scope(claim.stream, claim.scope);
    let ClusterHeader { cluster, revision } = standby.about().await.map_err(contact_error)?;
    if cluster == claim.primary {
        return Err(ContactError::SameCluster(cluster));
    }
    let (guard, checkpoint) = match read_active_checkpoint(standby, claim.stream).await? {
        Some(StoredRecord { record, guard }) if is_allowed_rescope(&record, claim.scope) => {
            check_no_overlap(standby, claim).await?;
            (guard, Some(rescoped(record, claim)))
        }
        Some(StoredRecord { record, guard }) => {
            (guard, Some(check_primary_and_scope(record, claim)?))
        }
        None => {
            check_scope_empty(standby, cluster, claim).await?;
            (Guard::EmptyScope, None)
        }
    };
    let txn_ops_max = standby.txn_ops_max().await.map_err(contact_error)?;
    let ranges = claim.scope.standby_ranges().len();
    // Two comparisons are needed for the checkpoint and the promotion record.
    let most = txn_ops_max.saturating_sub(2);
    if guard == Guard::EmptyScope && ranges > most {
        return Err(ContactError::TooManyRanges { ranges, most });
    }
    Ok(Contact { guard, checkpoint, cluster, revision, txn_ops_max })
}

/// Fails with [`ContactError::Promoted`] if the standby was promoted.
pub async fn check_not_promoted<S: Standby>(
    standby: &mut S,
    stream: &str,
) -> Result<(), ContactError> {
    read_active_checkpoint(standby, stream).await.map(drop)
}

/// The checkpoint and its guard, if the stream exists. Fails if the standby was promoted.
pub(crate) async fn read_active_checkpoint<S: Standby>(
    standby: &mut S,
    stream: &str,
) -> Result<Option<StoredRecord<Checkpoint>>, ContactError> {
    let Some(StoredRecord { record, guard }) =
        read_record(standby, stream).await.map_err(contact_error)?
    else {
        return Ok(None);
    };
    let stream = stream.to_owned();
    match record {
        Ok(StreamRecord::Following(record)) => Ok(Some(StoredRecord { record, guard })),
        Ok(StreamRecord::Promoted(promotion)) => Err(ContactError::Promoted {
            cluster: standby.about().await.map_err(contact_error)?.cluster,
            stream,
            primary: promotion.checkpoint.primary,
            index: promotion.checkpoint.index,
        }),
        Err(why) => Err(ContactError::Unreadable { stream, why }),
    }
}

fn is_allowed_rescope(record: &Checkpoint, scope: &Scope) -> bool {
    let wanted = scope.prefixes();
    record.scope != *wanted
        && record.scope.mode == wanted.mode
        && wanted.mode.traits().allows_rescope
}

/// A ZooKeeper stream compares its whole scope at each start, so the scope may change. Keys outside
/// the new scope stay in the ledger, and are replicated again if their prefix is added back.
fn rescoped(mut record: Checkpoint, claim: &Claim<'_>) -> Checkpoint {
    tracing::warn!(previous = %record.scope, "the stream's prefixes have changed");
    record.scope = claim.scope.prefixes().clone();
    record.source.rescope(claim.scope);
    record
}

/// Fails if another stream writes the same keys, unless both are shared.
pub async fn check_no_overlap<S: Standby>(
    standby: &mut S,
    claim: &Claim<'_>,
) -> Result<(), ContactError> {
    if let Some(other) = overlap::find_overlap(standby, claim).await? {
        return Err(ContactError::OtherStream {
            stream: claim.stream.to_owned(),
            other: other.stream,
            shared: other.keys,
            time: other.time,
        });
    }
    Ok(())
}

async fn check_scope_empty<S: Standby>(
    standby: &mut S,
    cluster: ClusterId,
    claim: &Claim<'_>,
) -> Result<(), ContactError> {
    check_no_overlap(standby, claim).await?;
    if claim.scope.is_shared() {
        return Ok(());
    }
    let keys = standby.foreign_keys(KEYS_SHOWN).await.map_err(contact_error)?;
    if !keys.is_empty() {
        return Err(ContactError::NotEmpty { cluster, stream: claim.stream.to_owned(), keys });
    }
    Ok(())
}

fn check_primary_and_scope(
    record: Checkpoint,
    claim: &Claim<'_>,
) -> Result<Checkpoint, ContactError> {
    let stream = claim.stream.to_owned();
    let expected = claim.scope.prefixes();
    if record.primary != claim.primary && record.scope.mode == expected.mode {
        return Err(ContactError::OtherPrimary {
            stream,
            found: record.primary,
            expected: claim.primary,
        });
    }
    check_scope(&record, claim.stream, claim.scope)?;
    Ok(record)
}

/// Fails if an instance that is configured for `scope` cannot resume from `record`.
pub fn check_scope(record: &Checkpoint, stream: &str, scope: &Scope) -> Result<(), ContactError> {
    let expected = scope.prefixes();
    if record.scope != *expected && !is_allowed_rescope(record, scope) {
        return Err(ContactError::OtherScope {
            stream: stream.to_owned(),
            found: record.scope.to_string(),
            expected: expected.to_string(),
        });
    }
    Ok(())
}
