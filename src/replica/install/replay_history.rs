//! Replays the MVCC history in a snapshot one revision at a time, so that an aligned standby keeps
//! the primary's revisions. Pure over a [`PageSource`].

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::lock_key::is_lock_key;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_model::pipeline::plan::{Update, UpdateOrigin};
use etcd_syncer_model::pipeline::resolve::{
    Change, DEFAULT_LEASE_TTL_MIN, KeyMeta, PrimaryState, Row, Value,
};
use etcd_syncer_model::snapshot::bbolt::PageSource;
use etcd_syncer_model::snapshot::{self, Contents, LiveKey, RevisionChanges};

use super::diff::new_leases;

/// Up to this many compacted revisions are merged into one, in memory, and the history after them
/// is still replayed. An old primary that rejoins is missing a few revisions that the promotion
/// compacted.
const GAP_MAX: i64 = 100;

/// Whether the snapshot contains all, or nearly all, revisions after `replicated`. The missing ones
/// must not have created a lock, or a key again that exists in the state that was `followed` from
/// this history: only a diff gives those a new create revision.
pub(super) fn has_history_since(
    contents: &Contents,
    followed: Option<&PrimaryState>,
    replicated: Revision,
) -> bool {
    let compacted = contents.compaction.revision();
    let needs_diff = |live: LiveKey<'_>| {
        let existed = || followed.is_some_and(|state| state.key(live.key).is_some());
        replicated < live.created
            && live.created < compacted
            && (is_lock_key(live.key, live.lease) || existed())
    };
    compacted.0 <= replicated.0 + GAP_MAX && !contents.keys.iter().any(needs_diff)
}

/// Applies each revision after that of `last` to `before` and sends it, until `send` returns false.
/// The snapshot's final revision is left in `last`, to be committed with the end of the
/// installation.
pub(super) fn replay<S: PageSource + ?Sized>(
    source: &S,
    contents: &Contents,
    before: &mut PrimaryState,
    last: &mut Update,
    mut send: impl FnMut(Update) -> bool,
) -> Result<(), snapshot::DatabaseError> {
    last.change = new_leases(contents, before);
    before.apply(&last.change);
    let replicated = last.position.revision;
    let compacted = contents.compaction.revision();
    last.is_merged = replicated < compacted;
    let gap = last.is_merged.then(|| gap(source, before, replicated, compacted));
    let mut continues = true;
    let mut replay = |changes: RevisionChanges| {
        if !continues {
            return;
        }
        last.position.revision = changes.revision;
        let change = change(changes, before);
        before.apply(&change);
        last.change.merge(&change);
        if last.position.revision < contents.revision {
            let empty = Update::new(UpdateOrigin::History, last.position, Change::default());
            continues = send(std::mem::replace(last, empty));
        }
    };
    gap.transpose()?.into_iter().for_each(&mut replay);
    snapshot::revisions(source, replicated.max(compacted), replay)
}

/// The net effect of the revisions after `replicated` up to `compacted`. A compaction keeps one
/// record of each key that exists at that revision, so a key without a record was deleted.
fn gap<S: PageSource + ?Sized>(
    source: &S,
    before: &PrimaryState,
    replicated: Revision,
    compacted: Revision,
) -> Result<RevisionChanges, snapshot::DatabaseError> {
    let deleted = before.keys().map(|(key, _)| (Bytes::copy_from_slice(key), None));
    let mut keys: BTreeMap<_, _> = deleted.collect();
    snapshot::revisions(source, Revision(0), |changes| {
        if changes.revision <= replicated {
            changes.keys.keys().for_each(|key| drop(keys.remove(key)));
        } else if changes.revision <= compacted {
            keys.extend(changes.keys);
        }
    })?;
    Ok(RevisionChanges { revision: compacted, keys })
}

fn change(changes: RevisionChanges, before: &PrimaryState) -> Change {
    let mut change = Change::default();
    for (key, record) in changes.keys {
        let Some(record) = record else {
            change.delete(KeyRange::single(&key));
            continue;
        };
        // The lease was revoked before the snapshot was taken, so its TTL is unknown. Use the
        // minimum, so that the key still expires if the standby is promoted before the revocation
        // is replayed.
        if record.lease != LeaseId(0) && before.lease(record.lease).is_none() {
            change.leases.insert(record.lease, Some(DEFAULT_LEASE_TTL_MIN));
        }
        let meta = KeyMeta {
            created: record.created,
            modified: record.modified,
            version: record.version,
            lease: record.lease,
            digest: before.digest_key().digest(&record.value),
        };
        let value = Some(Value::Given(record.value));
        change.put(key, Row { meta, value });
    }
    change
}
