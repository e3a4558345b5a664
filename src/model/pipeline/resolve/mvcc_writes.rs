//! etcd's MVCC rules for puts and deletes. Runs the writes of one entry in order, each seeing the
//! earlier ones, and computes their net effect without modifying the state.
//!
//! # Source
//! etcd `server/mvcc/kvstore_txn.go`, `storeTxnWrite`: `put`, `delete` and `End`.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{LeaseId, Revision};
use etcd_syncer_base::etcd::pb::etcdpb::PutRequest;
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::etcd::range_set::RangeSet;

use super::change::{Change, Row, Value};
use super::error::ResolveProblem;
use super::state::{KeyMeta, PrimaryState};

/// Collects the writes of one entry as an overlay on the state before it.
pub(super) struct EntryWriter<'a> {
    state: &'a PrimaryState,
    /// The revision that the entry creates.
    revision: Revision,
    /// Every key put so far, including keys that were deleted afterwards.
    written: BTreeMap<Bytes, Written>,
    /// The deleted ranges, minus the keys that were put again afterwards.
    deleted: RangeSet,
}

struct Written {
    meta: KeyMeta,
    value: Value,
    /// The entry deleted the key before it put it.
    reput: bool,
}

impl<'a> EntryWriter<'a> {
    pub(super) fn new(state: &'a PrimaryState) -> Result<Self, ResolveProblem> {
        let next = state.position.revision.0.checked_add(1);
        Ok(Self {
            state,
            revision: Revision(next.ok_or(ResolveProblem::Overflow("the revision"))?),
            written: BTreeMap::new(),
            deleted: RangeSet::default(),
        })
    }

    /// A put of a missing key, including one that this entry deleted, creates it with version 1.
    /// Otherwise the create revision is kept and the version is incremented, even if the value is
    /// the same. Lease 0 without `ignore_lease` detaches the key from its lease.
    ///
    /// If `ignore_value` or `ignore_lease` refers to a key that the same Txn has deleted, the Txn
    /// passes etcd's checks and then crashes every member.
    pub(super) fn put(&mut self, request: &PutRequest) -> Result<(), ResolveProblem> {
        let key = &request.key;
        let earlier = self.written.get(key);
        let stored = self.state.key(key);
        let is_gone = self.deleted.contains(key);
        let current = if is_gone { None } else { earlier.map(|written| &written.meta).or(stored) };
        let reput = earlier.is_some_and(|written| written.reput)
            || (is_gone && (earlier.is_some() || stored.is_some()));

        let (value, digest) = if request.ignore_value {
            let current = current.ok_or(KEY_GONE)?;
            let value = earlier.map_or(Value::Kept, |written| written.value.clone());
            (value, current.digest)
        } else {
            let digest = self.state.digest_key().digest(&request.value);
            (Value::Given(request.value.clone()), digest)
        };
        let lease = if request.ignore_lease {
            self.kept_lease(current.ok_or(KEY_GONE)?)?
        } else {
            LeaseId(request.lease)
        };
        let version = current.map_or(Some(1), |meta| meta.version.checked_add(1));
        let meta = KeyMeta {
            created: current.map_or(self.revision, |meta| meta.created),
            modified: self.revision,
            version: version.ok_or(ResolveProblem::Overflow("the version of a key"))?,
            lease,
            digest,
        };
        self.deleted.remove(&KeyRange::single(key));
        self.written.insert(key.clone(), Written { meta, value, reput });
        Ok(())
    }

    pub(super) fn delete(&mut self, range: KeyRange) {
        self.deleted.insert(range);
    }

    /// Returns the net effect, or `None` if the entry wrote nothing and so creates no revision. The
    /// effect may be empty: putting a new key and deleting it again still creates a revision.
    pub(super) fn finish(self) -> Option<Change> {
        let Self { state, revision, written, deleted } = self;
        let held = |range: &&KeyRange| state.has_key_in(range);
        let mut change = Change::deleting(deleted.iter().filter(held).cloned());
        if written.is_empty() && change.is_empty() {
            return None;
        }
        for (key, written) in written {
            if deleted.contains(&key) {
                continue;
            }
            if written.reput {
                change.reputs.push((revision, key.clone()));
            }
            let meta = written.meta;
            let value = Some(written.value);
            change.puts.insert(key, Row { meta, value });
        }
        Some(change)
    }

    /// The lease for a put with `ignore_lease`. After a restore, a key can refer to a lease that
    /// does not exist; etcd then panics on such a put.
    fn kept_lease(&self, current: &KeyMeta) -> Result<LeaseId, ResolveProblem> {
        if current.lease != LeaseId(0) && self.state.lease(current.lease).is_none() {
            return Err(LEASE_GONE);
        }
        Ok(current.lease)
    }
}

const KEY_GONE: ResolveProblem = ResolveProblem::Poison(
    "a put keeps the value or lease of a key that the same transaction has deleted",
);
const LEASE_GONE: ResolveProblem =
    ResolveProblem::Poison("a put keeps the lease of a key whose lease no longer exists");
