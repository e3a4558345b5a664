//! Converts a database of the primary into the initial database of a standby, for the `seed`
//! command. Pure.
//!
//! | bucket | contents |
//! | --- | --- |
//! | `key` | the primary's records with their history, without leases; then etcd-syncer's keys |
//! | `authUsers` | the primary's users; with auth also etcd-syncer's own |
//! | `authRoles` | the primary's roles; with auth, those of a whole cluster are read-only |
//! | `auth` | the primary's auth revision, and whether auth is enabled |
//! | `meta` | the primary's compact revision |
//! | the others | empty: `snapshot restore` adds the members, which then agree on a version |
//!
//! etcd-syncer's keys are added as further changes of the primary's last revision, so the standby
//! starts at exactly that revision. The primary's keys outside the stream's scope are omitted.
//!
//! # Source
//! etcd `etcdutl/snapshot/v3_snapshot.go`, 3.5 to 3.7; `clientv3/snapshot/v3_snapshot.go`, 3.4.

use std::io::{self, Seek, Write};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::text::{Message, ToMessage};

use super::bbolt::{self, BboltWriter, Database, NamedBucket, Order, PageSource, Walker};
use super::compacted::{write_auth_setting, write_meta, write_roles, write_users};
use super::contents::Contents;
use super::error::DatabaseError;
use super::store::{self, KeyRecord, RecordKey};
use crate::pipeline::plan::auth::WriteAccess;
use crate::pipeline::resolve::AuthState;
use crate::pipeline::scope::Scope;

#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    /// The primary's database cannot be read.
    #[error(transparent)]
    Read(#[from] DatabaseError),
    /// The new database cannot be written.
    #[error(transparent)]
    Write(#[from] io::Error),
}

impl ToMessage for SeedError {
    fn to_message(&self) -> Message {
        match self {
            Self::Read(error) => error.to_message(),
            Self::Write(error) => error.to_message(),
        }
    }
}

impl From<bbolt::BboltError> for SeedError {
    fn from(error: bbolt::BboltError) -> Self {
        Self::Read(error.into())
    }
}

/// Writes the standby's database to `out`. `contents` must have been read from `source`, and `own`
/// lists etcd-syncer's keys with their values. `scope` must not rename keys. `auth` has the
/// standby's users and its auth setting.
///
/// # Errors
/// [`SeedError`]. The output is then not a valid database.
pub fn write_seed<S: PageSource, W: Write + Seek>(
    source: S,
    contents: &Contents,
    scope: &Scope,
    auth: &AuthState,
    own: &[(Bytes, Bytes)],
    out: W,
) -> Result<W, SeedError> {
    let database = Database::open(source)?;
    let (mut walker, buckets) = database.buckets()?;
    let mut writer = BboltWriter::new(out)?;
    for named in buckets {
        if &*named.name == b"key" {
            write_keys(&mut walker, named.bucket, contents.revision, scope, own, &mut writer)?;
        }
    }
    let is_read_only = auth.is_enabled() && scope.is_whole();
    let access = if is_read_only { WriteAccess::Withheld } else { WriteAccess::Granted };
    write_roles(&mut writer, Some(&access.apply_to_state(auth)))?;
    write_users(&mut writer, Some(auth))?;
    write_auth_setting(&mut writer, Some(auth))?;
    write_meta(&mut writer, contents.compaction)?;
    for name in EMPTY {
        writer.bucket(name).finish()?;
    }
    Ok(writer.finish()?)
}

/// Copies a bucket unchanged.
pub(super) fn copy_bucket<S: PageSource, W: Write + Seek>(
    walker: &mut Walker<'_, S>,
    from: NamedBucket,
    writer: &mut BboltWriter<W>,
) -> Result<(), SeedError> {
    let mut bucket = writer.bucket(&from.name);
    walker.walk(from.bucket, Order::Key, |element| {
        Ok::<_, SeedError>(bucket.put(element.key, element.value)?)
    })?;
    Ok(bucket.finish()?)
}

fn write_keys<S: PageSource, W: Write + Seek>(
    walker: &mut Walker<'_, S>,
    from: bbolt::Bucket,
    revision: Revision,
    scope: &Scope,
    own: &[(Bytes, Bytes)],
    writer: &mut BboltWriter<W>,
) -> Result<(), SeedError> {
    let mut bucket = writer.bucket("key");
    let mut next_sub = 0_i64;
    walker.walk(from, Order::Key, |element| {
        let flawed = |flaw| DatabaseError::record("key", element, &flaw);
        let at = RecordKey::parse(element.key).map_err(flawed)?;
        if at.main == revision {
            next_sub = i64::from(at.sub) + 1;
        }
        let record = KeyRecord::decode(element.value).map_err(flawed)?;
        if !scope.contains(record.key) {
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

/// Written as empty buckets: etcd creates them if they are missing, but its tools do not.
const EMPTY: [&str; 5] = ["alarm", "cluster", "lease", "members", "members_removed"];
