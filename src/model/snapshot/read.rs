//! Reads a database's buckets into `Contents`, or only its raft position, members or auth data.
//! Pure.

use std::collections::BTreeMap;

use etcd_syncer_base::etcd::ids::{LeaseId, RaftIndex, Revision, Term};
use etcd_syncer_base::text::message;

use super::bbolt::{Bucket, Database, Element, Order, PageSource, Walker};
use super::contents::{ClusterInfo, Compaction, Contents, RaftPosition};
use super::error::DatabaseError;
use super::keys::{Collector, LiveKeys, Reputs, ValueAt};
use super::store::{self, KeyRecord, RecordDecodeError, RecordKey};
use crate::pipeline::resolve::AuthState;

/// Reads everything except the values of keys, in one pass over the file.
///
/// Bucket `key`, which is nearly all of a large file, is read sequentially. See [`LiveKeys`] for
/// the memory that keys take. The other buckets are small, and are loaded completely.
pub fn read<S: PageSource>(source: S) -> Result<Contents, DatabaseError> {
    read_keys(source, Revision(i64::MAX), &|_| true)
}

/// Like [`read`], but the result has only the `wanted` keys, as they were at revision `at`.
pub fn read_keys<S: PageSource>(
    source: S,
    at: Revision,
    wanted: &dyn Fn(&[u8]) -> bool,
) -> Result<Contents, DatabaseError> {
    let database = Database::open(source)?;
    let mut buckets = Buckets::of(&database)?;
    let (raft, storage_version, compaction) = buckets.meta()?;
    let cluster = buckets.cluster(storage_version)?;
    let mut leases = buckets.all("lease", store::lease)?;
    // The bucket is in byte order, which puts negative ids last.
    leases.sort_unstable_by_key(|lease| lease.id);
    let auth = buckets.auth()?;
    let mut alarms = buckets.all("alarm", store::alarm)?;
    alarms.sort_unstable();
    let keyspace = buckets.keyspace(compaction.revision(), at, wanted)?;
    let first = Revision(1);
    let revision = first.max(keyspace.last).max(compaction.revision());
    let since_compaction = revision.0.abs_diff(first.max(compaction.revision()).0);
    let has_lease = |id| leases.binary_search_by_key(&id, |lease| lease.id).is_ok();
    let named = keyspace.keys.iter().map(|key| key.lease);
    let orphans = named.filter(|id| *id != LeaseId(0) && !has_lease(*id)).count();
    Ok(Contents {
        database: *database.meta(),
        raft,
        cluster,
        revision,
        compaction,
        records: keyspace.records,
        missing_revisions: since_compaction.saturating_sub(keyspace.revisions),
        keys: keyspace.keys,
        orphans: orphans as u64,
        leases,
        auth,
        alarms,
        reputs: keyspace.reputs,
        unknown_buckets: buckets.unread.into_keys().collect(),
    })
}

/// Reads only the position in the primary's log.
pub fn position<S: PageSource>(source: S) -> Result<RaftPosition, DatabaseError> {
    let database = Database::open(source)?;
    let mut buckets = Buckets::of(&database)?;
    let (raft, _, _) = buckets.meta()?;
    Ok(raft)
}

/// Reads only the members and versions.
pub fn cluster<S: PageSource>(source: S) -> Result<ClusterInfo, DatabaseError> {
    let database = Database::open(source)?;
    let mut buckets = Buckets::of(&database)?;
    let (_, storage_version, _) = buckets.meta()?;
    buckets.cluster(storage_version)
}

/// Reads only users and roles.
pub fn auth<S: PageSource>(source: S) -> Result<AuthState, DatabaseError> {
    Buckets::of(&Database::open(source)?)?.auth()
}

/// A database's buckets that have not been read yet.
pub(super) struct Buckets<'a, S> {
    walker: Walker<'a, S>,
    unread: BTreeMap<Box<[u8]>, Bucket>,
}

struct Keyspace {
    keys: LiveKeys,
    reputs: Reputs,
    records: u64,
    /// The number of revisions after the compaction.
    revisions: u64,
    /// The revision of the newest record.
    last: Revision,
}

impl<'a, S: PageSource> Buckets<'a, S> {
    pub(super) fn of(database: &'a Database<S>) -> Result<Self, DatabaseError> {
        let (walker, buckets) = database.buckets()?;
        let buckets = buckets.into_iter().map(|named| (named.name, named.bucket));
        Ok(Self { walker, unread: buckets.collect() })
    }

    /// Visits each element of a bucket. Every etcd database has all of these buckets, so a missing
    /// one is an error. Takes a trait object, so that the tree walk is not compiled again for each
    /// visitor.
    pub(super) fn each(
        &mut self,
        name: &'static str,
        order: Order,
        visit: &mut dyn FnMut(Element<'_>) -> Result<(), RecordDecodeError>,
    ) -> Result<(), DatabaseError> {
        let bucket = self.unread.remove(name.as_bytes());
        let bucket = bucket.ok_or_else(|| {
            message![
                "bucket \"{name}\" is missing: the file is not an etcd database, or is damaged"
            ]
        })?;
        self.walker.walk(bucket, order, |element| {
            visit(element).map_err(|flaw| DatabaseError::record(name, element, &flaw))
        })
    }

    /// Decodes each record of a bucket from its key and its value, in key order.
    fn all<T>(
        &mut self,
        name: &'static str,
        decode: impl Fn(&[u8], &[u8]) -> Result<T, RecordDecodeError>,
    ) -> Result<Vec<T>, DatabaseError> {
        let mut records = Vec::new();
        self.each(name, Order::Key, &mut |element| {
            records.push(decode(element.key, element.value)?);
            Ok(())
        })?;
        Ok(records)
    }

    fn meta(&mut self) -> Result<(RaftPosition, Option<String>, Compaction), DatabaseError> {
        let mut raft = RaftPosition::default();
        let mut storage_version = None;
        let mut compaction = Compaction::default();
        self.each("meta", Order::Key, &mut |Element { key, value, .. }| {
            match key {
                b"consistent_index" => {
                    raft.index = RaftIndex(store::u64_be("the consistent index", value)?);
                }
                b"term" => raft.term = Some(Term(store::u64_be("the term", value)?)),
                b"confState" => raft.conf_state = Some(store::json(value)?),
                b"storageVersion" => {
                    storage_version = Some(store::text("the storage version", value)?);
                }
                b"scheduledCompactRev" => {
                    compaction.scheduled = Some(RecordKey::parse_main(value)?);
                }
                b"finishedCompactRev" => {
                    compaction.finished = Some(RecordKey::parse_main(value)?);
                }
                _ => return Err(UNKNOWN_RECORD),
            }
            Ok(())
        })?;
        Ok((raft, storage_version, compaction))
    }

    fn cluster(&mut self, storage_version: Option<String>) -> Result<ClusterInfo, DatabaseError> {
        let mut cluster = ClusterInfo {
            members: self.all("members", store::member)?,
            removed: self.all("members_removed", |key, _| store::member_id(key))?,
            storage_version,
            ..ClusterInfo::default()
        };
        cluster.members.sort_by_key(|member| member.id);
        cluster.removed.sort_unstable();
        self.each("cluster", Order::Key, &mut |Element { key, value, .. }| {
            match key {
                b"clusterVersion" => {
                    cluster.version = Some(store::text("the cluster version", value)?);
                }
                b"downgrade" => cluster.downgrade = Some(store::json(value)?),
                _ => return Err(UNKNOWN_RECORD),
            }
            Ok(())
        })?;
        Ok(cluster)
    }

    fn auth(&mut self) -> Result<AuthState, DatabaseError> {
        let mut is_enabled = false;
        let mut revision = 0;
        self.each("auth", Order::Key, &mut |Element { key, value, .. }| {
            match (key, value) {
                (b"authEnabled", [0]) => is_enabled = false,
                (b"authEnabled", [1]) => is_enabled = true,
                (b"authRevision", _) => revision = store::u64_be("the auth revision", value)?,
                (_, _) => return Err(UNKNOWN_RECORD),
            }
            Ok(())
        })?;
        // A member that finds no auth revision starts at 1.
        let mut auth = AuthState::new(is_enabled, revision.max(1));
        for (name, user) in self.all("authUsers", store::user)? {
            auth.insert_user(name, user);
        }
        for (name, role) in self.all("authRoles", store::role)? {
            auth.insert_role(name, role);
        }
        Ok(auth)
    }

    fn keyspace(
        &mut self,
        compact_revision: Revision,
        until: Revision,
        wanted: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Keyspace, DatabaseError> {
        let mut collector = Collector::new(compact_revision);
        let mut records = 0_u64;
        let mut revisions = 0_u64;
        let mut last = Revision(0);
        self.each("key", Order::File, &mut |element| {
            let at = RecordKey::parse(element.key)?;
            records += 1;
            revisions += u64::from(at.main > compact_revision && at.sub == 0);
            last = last.max(at.main);
            // `snapshot restore --bump-revision` writes an empty record to raise the revision.
            if element.value.is_empty() && !at.is_tombstone {
                return Ok(());
            }
            let record = KeyRecord::decode(element.value)?;
            record.check(at)?;
            if at.main > until || !wanted(record.key) {
                return Ok(());
            }
            collector.take(at, &record, ValueAt::of(&record, element.value_at)?)
        })?;
        let (keys, reputs) = collector.finish();
        Ok(Keyspace { keys, reputs, records, revisions, last })
    }
}

const UNKNOWN_RECORD: RecordDecodeError =
    RecordDecodeError::Unknown("no supported etcd version writes this record");
