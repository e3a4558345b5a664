//! The read-only checks at first contact with a standby: its identity, its contents, and whether
//! the stream may write to it.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::Cause;
use etcd_syncer_base::text::message;
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, StreamRecord};
use etcd_syncer_model::pipeline::resolve::DisplayKey;
use etcd_syncer_model::pipeline::scope::Scope;

use super::error::{Claim, ContactError, contact_error};
use super::overlap::check_no_overlap;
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
        return Err(ContactError::same_cluster(cluster));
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
        let why = message![
            "the scope has {ranges} key ranges on the standby, but one transaction can check at \
             most {most}",
            hint = "raise --max-txn-ops on the standby, or use fewer prefixes"
        ];
        return Err(ContactError::Unusable(Cause::StandbyRefuses, why.with_id("too-many-ranges")));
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
    match record {
        Ok(StreamRecord::Following(record)) => Ok(Some(StoredRecord { record, guard })),
        Ok(StreamRecord::Promoted(promotion)) => {
            let cluster = standby.about().await.map_err(contact_error)?.cluster;
            let Checkpoint { primary, index, .. } = promotion.checkpoint;
            let why = message![
                "standby {cluster} was promoted at index {index} of {primary} and is now a \
                 primary, so stream {stream:?} has ended",
                hint = "give that cluster a standby (runbook rejoin.md)"
            ];
            Err(ContactError::Promoted(why.with_id("standby-promoted")))
        }
        Err(why) => Err(ContactError::unreadable(stream, &why)),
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
    if keys.is_empty() {
        return Ok(());
    }
    let keys: Vec<_> = keys.into_iter().map(|key| DisplayKey(key).to_string()).collect();
    let (keys, stream) = (keys.join(", "), claim.stream);
    let why = message![
        "standby {cluster} is not empty (found {keys}, ..) and has no checkpoint for stream \
         {stream:?}",
        hint = "use a cluster that has no keys in the stream's scope, or one restored from a seed",
        hint = "if this cluster is your primary, swap the URLs of --standby-endpoints and \
                --primary-endpoints, and set --primary-peer-urls to the other cluster's members"
    ];
    Err(ContactError::NotEmpty(cluster, why.with_id("standby-not-empty")))
}

fn check_primary_and_scope(
    record: Checkpoint,
    claim: &Claim<'_>,
) -> Result<Checkpoint, ContactError> {
    let Claim { stream, primary: expected, scope } = *claim;
    let found = record.primary;
    if found != expected && record.scope.mode == scope.prefixes().mode {
        let why = if found == ClusterId::UNKNOWN {
            message![
                "stream {stream:?} was replayed from a snapshot without a cluster ID, so no \
                 primary's log can continue it",
                hint = "use an empty standby"
            ]
        } else {
            message![
                "the checkpoint of stream {stream:?} belongs to primary {found}, but the \
                 configured primary is {expected}",
                hint = "specify the correct primary, or use another --stream and an empty standby"
            ]
        };
        let why = why.with_id("checkpoint-of-another-primary");
        return Err(ContactError::Unusable(Cause::ForeignCheckpoint, why));
    }
    check_scope(&record, stream, scope)?;
    Ok(record)
}

/// Fails if an instance that is configured for `scope` cannot resume from `record`.
pub fn check_scope(record: &Checkpoint, stream: &str, scope: &Scope) -> Result<(), ContactError> {
    let expected = scope.prefixes();
    let found = &record.scope;
    if found != expected && !is_allowed_rescope(record, scope) {
        let why = message![
            "the checkpoint of stream {stream:?} has a different scope: it was created with \
             {found}, but this instance is configured for {expected}",
            hint = "restore the prefix options, or use another --stream whose scope has no keys in \
                    the standby yet"
        ];
        return Err(ContactError::Unusable(Cause::ForeignCheckpoint, why.with_id("scope-changed")));
    }
    Ok(())
}
