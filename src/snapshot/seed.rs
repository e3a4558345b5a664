//! Writes the database that a standby begins with, from one of its primary. Pure.
//!
//! | bucket | contents |
//! | --- | --- |
//! | `key` | the primary's records, history included, without leases; then our own keys |
//! | `authUsers`, `authRoles` | those of the primary |
//! | `auth` | the primary's revision; requests are not checked |
//! | `meta` | the primary's compact revision |
//! | the others | nothing: `snapshot restore` names the members, and they agree on a version |
//!
//! Our own keys are further changes of the primary's last revision, so the standby begins exactly
//! there. The primary's own keys under reserved names are left out.
//!
//! # Source
//! etcd `etcdutl/snapshot/v3_snapshot.go`, 3.5 to 3.7; `clientv3/snapshot/v3_snapshot.go`, 3.4.

use std::io::{self, Seek, Write};

use bytes::Bytes;

use super::bbolt::{self, BboltWriter, Database, Order, PageSource, Walker};
use super::contents::Contents;
use super::error::DatabaseError;
use super::store::{self, KeyRecord, RecordKey};
use crate::etcd::ids::Revision;
use crate::pipeline::reserved;

/// Why a database cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    /// The primary's cannot be read.
    #[error(transparent)]
    Read(#[from] DatabaseError),
    /// The new one cannot be written.
    #[error(transparent)]
    Write(#[from] io::Error),
}

impl From<bbolt::BboltError> for SeedError {
    fn from(error: bbolt::BboltError) -> Self {
        Self::Read(error.into())
    }
}

/// Writes the database of a standby to `out`. `contents`: as read from `source`; `own`: our keys
/// with their values.
///
/// # Errors
/// [`SeedError`]; the output is then not a valid database.
pub fn write_seed<S: PageSource, W: Write + Seek>(
    source: S,
    contents: &Contents,
    own: &[(Bytes, Bytes)],
    out: W,
) -> Result<W, SeedError> {
    let database = Database::open(source)?;
    let (walker, buckets) = database.buckets()?;
    let mut seed = Seed {
        walker,
        writer: BboltWriter::new(out)?,
    };
    for named in buckets {
        match &*named.name {
            b"key" => seed.keyspace(named.bucket, contents.revision, own)?,
            b"authUsers" => seed.copy("authUsers", named.bucket)?,
            b"authRoles" => seed.copy("authRoles", named.bucket)?,
            _ => {}
        }
    }
    let auth_revision = contents.auth.revision().to_be_bytes();
    seed.small(
        "auth",
        &[("authEnabled", &[0]), ("authRevision", &auth_revision)],
    )?;
    let compaction = contents.compaction;
    let at = |revision: Option<Revision>| revision.map(|at| RecordKey::encode(at, 0));
    let (finished, scheduled) = (at(compaction.finished), at(compaction.scheduled));
    let compacted = [
        ("finishedCompactRev", finished.as_deref()),
        ("scheduledCompactRev", scheduled.as_deref()),
    ];
    let compacted = compacted
        .into_iter()
        .filter_map(|(name, at)| Some((name, at?)));
    seed.small("meta", &compacted.collect::<Vec<_>>())?;
    for name in EMPTY {
        seed.small(name, &[])?;
    }
    Ok(seed.writer.finish()?)
}

struct Seed<'a, S, W> {
    walker: Walker<'a, S>,
    writer: BboltWriter<W>,
}

impl<S: PageSource, W: Write + Seek> Seed<'_, S, W> {
    /// A bucket of a few keys, ascending.
    fn small(&mut self, name: &str, pairs: &[(&str, &[u8])]) -> io::Result<()> {
        let mut bucket = self.writer.bucket(name);
        for (key, value) in pairs {
            bucket.put(key.as_bytes(), value)?;
        }
        bucket.finish()
    }

    /// A bucket as it is.
    fn copy(&mut self, name: &str, from: bbolt::Bucket) -> Result<(), SeedError> {
        let mut bucket = self.writer.bucket(name);
        self.walker.walk(from, Order::Key, |element| {
            Ok::<_, SeedError>(bucket.put(element.key, element.value)?)
        })?;
        Ok(bucket.finish()?)
    }

    fn keyspace(
        &mut self,
        from: bbolt::Bucket,
        revision: Revision,
        own: &[(Bytes, Bytes)],
    ) -> Result<(), SeedError> {
        let mut bucket = self.writer.bucket("key");
        let mut next_sub = 0_i64;
        self.walker.walk(from, Order::Key, |element| {
            let flawed = |flaw| DatabaseError::record("key", element, flaw);
            let at = RecordKey::parse(element.key).map_err(flawed)?;
            if at.main == revision {
                next_sub = i64::from(at.sub) + 1;
            }
            let record = KeyRecord::decode(element.value).map_err(flawed)?;
            if record.key.starts_with(reserved::PREFIX.as_bytes()) {
                return Ok(());
            }
            let record = store::without_lease(element.value).map_err(flawed)?;
            Ok::<_, SeedError>(bucket.put(element.key, &record)?)
        })?;
        for (sub, (key, value)) in (next_sub..).zip(own) {
            let record = store::put(key.clone(), value.clone(), revision);
            bucket.put(&RecordKey::encode(revision, sub), &record)?;
        }
        Ok(bucket.finish()?)
    }
}

/// etcd makes them where they are missing, and its tools do not.
const EMPTY: [&str; 5] = ["alarm", "cluster", "lease", "members", "members_removed"];
