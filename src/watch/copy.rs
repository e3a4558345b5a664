//! Copies the primary to a database file, while a watch collects the revisions after it. IO.
//!
//! A snapshot comes first: it holds history, leases and password hashes, so an aligned standby gets
//! its missing revisions one by one. Where it is refused or keeps failing, the file is composed
//! from pages.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use etcd_client::{GetOptions, ResponseHeader};
use prost::Message as _;
use tokio::task::{block_in_place, spawn_blocking};

use super::leases::UNKNOWN_TTL;
use super::namespace::{sample, verify};
use super::overlay::Overlay;
use super::{Interruption, Reader, WatchedPrimary};
use crate::client::{Cluster, Failure, SnapshotError, record};
use crate::etcd::ids::{LeaseId, RaftIndex, Revision, Term};
use crate::etcd::pager::{PageSize, PageSummary, Pager};
use crate::etcd::pb::storagepb::KeyValue;
use crate::exit::with_causes;
use crate::replica::install::Target;
use crate::snapshot::{self, Contents, DbFile};

/// The least index of a copy: 0 and 1 stand for a standby that has never followed.
pub const FIRST_INDEX: RaftIndex = RaftIndex(2);

const PAGE_SIZE: PageSize = PageSize::Bytes {
    target: 2 << 20,
    first_limit: 16,
};

pub struct Copied {
    /// Delivers the revisions after the file's, and some before.
    pub reader: Reader,
    /// Why there was no snapshot, if the file was composed from pages.
    pub no_snapshot: Option<String>,
}

/// One attempt at a copy.
#[derive(Clone, Copy)]
pub struct Attempt<'a> {
    /// Needs room for the live keys once more.
    pub folder: &'a Path,
    /// The standby's revision.
    pub held: Revision,
    /// Read pages if the snapshot fails, and not only if it is refused.
    pub is_last: bool,
    /// Called when the copy no longer depends on the primary.
    pub on_received: &'a (dyn Fn() + Sync),
}

impl WatchedPrimary {
    /// Writes the database to `file`.
    pub async fn copy(
        &self,
        mut file: &File,
        attempt: Attempt<'_>,
    ) -> Result<Copied, Interruption> {
        let reader = self.watch_from_now().await?;
        let why = match Box::pin(self.snapshot(file, attempt)).await? {
            Ok(()) => {
                let no_snapshot = None;
                return Ok(Copied {
                    reader,
                    no_snapshot,
                });
            }
            Err(SnapshotError::Refused(why)) => why,
            Err(why @ (SnapshotError::TooLarge(_) | SnapshotError::File(_))) => {
                return Err(Interruption::File(why.to_string()));
            }
            Err(why) if attempt.is_last => why.to_string(),
            Err(why) => return Err(Interruption::Snapshot(why.to_string())),
        };
        // Whatever failed the snapshot may have ended its watch, too.
        drop(reader);
        let mut reader = self.watch_from_now().await?;
        let mut spool = Spool {
            file: BufWriter::new(tempfile::tempfile_in(attempt.folder)?),
            bytes: 0,
            bytes_max: self.snapshot_bytes_max,
        };
        let (revision, slots) = Box::pin(self.read_pages(&mut reader, &mut spool)).await?;
        let ttls = self.ttls_of(&slots).await?;
        (attempt.on_received)();
        file.set_len(0)?;
        file.rewind()?;
        block_in_place(|| spool.compose(revision, slots, &ttls, file))?;
        Ok(Copied {
            reader,
            no_snapshot: Some(why),
        })
    }

    async fn watch_from_now(&self) -> Result<Reader, Interruption> {
        self.progress
            .send_modify(|progress| progress.release(Revision(i64::MAX)));
        self.check_history().await?;
        Reader::open(self, None).await
    }

    /// The inner error concerns only the snapshot, so pages may still work.
    async fn snapshot(
        &self,
        file: &File,
        attempt: Attempt<'_>,
    ) -> Result<Result<(), SnapshotError>, Interruption> {
        if !self.sees_all_keys() {
            let why = "only a part of the keys can be read".to_owned();
            return Ok(Err(SnapshotError::Refused(why)));
        }
        let head = self.head().await?;
        let earlier = sample(&self.cluster, GetOptions::new()).await?;
        let contents = async {
            // On its own connection: on a slow link it would delay the reads of the watch.
            self.connect()
                .download(file.try_clone()?, self.snapshot_bytes_max)
                .await?;
            (attempt.on_received)();
            contents_of(file).await
        };
        let contents = match contents.await {
            Ok(contents) => contents,
            Err(why) => return Ok(Err(why)),
        };
        // Behind a load balancer. The installation would take it for a restored primary.
        if contents.revision < attempt.held && attempt.held <= head {
            return Ok(Err(SnapshotError::Failed(format!(
                "its member lags: it is at revision {}, and the standby at {}",
                contents.revision, attempt.held
            ))));
        }
        match verify(&self.cluster, GetOptions::new(), &contents, earlier.kvs()).await {
            Err(Interruption::Snapshot(why)) => Ok(Err(SnapshotError::Failed(why))),
            verified => verified.map(Ok),
        }
    }

    async fn read_pages(
        &self,
        reader: &mut Reader,
        spool: &mut Spool,
    ) -> Result<(Revision, Vec<Slot>), Interruption> {
        let mut overlay = Overlay::new(reader.start);
        let mut pager = Pager::new(self.range.clone(), PAGE_SIZE);
        loop {
            if let Some(request) = pager.request() {
                let range = &request.range;
                let options = GetOptions::new()
                    .with_range(range.request_end())
                    .with_limit(request.api_limit());
                let mut page = match self.cluster.get_large(range.start(), options).await {
                    // The values here may be much larger than those before.
                    Err(Failure::TooLarge(_) | Failure::Unknown(_)) if pager.shrink() => continue,
                    page => page?,
                };
                let before = spool.bytes;
                let slots = spool.store(page.take_kvs().into_iter().map(|kv| record(kv.0)))?;
                let last = slots.last().filter(|_| page.more());
                let summary = PageSummary {
                    keys: slots.len(),
                    bytes: usize::try_from(spool.bytes - before).unwrap_or(usize::MAX),
                    continues_after: last.map(|(key, _)| key.as_ref()),
                };
                pager.advance(&request, summary);
                overlay.add_page(
                    Revision(page.header().map_or(0, ResponseHeader::revision)),
                    slots,
                );
                if !reader.has_more() {
                    continue;
                }
            } else if let Some(revision) = overlay.revision() {
                return Ok((revision, overlay.into_records()));
            }
            for revised in reader.take().await? {
                overlay.add_events(revised.revision, spool.store(revised.events.into_iter())?);
                self.progress
                    .send_modify(|progress| progress.release(revised.revision));
            }
        }
    }

    /// Of the leases that have keys. The first poll brings the others.
    async fn ttls_of(&self, slots: &[Slot]) -> Result<BTreeMap<LeaseId, i64>, Failure> {
        let leases: BTreeSet<LeaseId> = slots
            .iter()
            .map(|slot| slot.lease)
            .filter(|id| id.0 != 0)
            .collect();
        let ttls = self.cluster.granted_ttls(Vec::from_iter(leases)).await?;
        Ok(ttls
            .into_iter()
            .map(|(id, ttl)| (id, ttl.unwrap_or(UNKNOWN_TTL)))
            .collect())
    }
}

/// Saves a snapshot, and makes sure that it is whole.
pub(super) async fn save(
    cluster: &Cluster,
    file: &File,
    bytes_max: u64,
) -> Result<DbFile, SnapshotError> {
    cluster.download(file.try_clone()?, bytes_max).await?;
    let database = DbFile::of(file.try_clone()?)?;
    block_in_place(|| snapshot::check_hash(&database)).map_err(|error| unreadable(&error))?;
    Ok(database)
}

/// Reads a saved snapshot.
pub(super) async fn contents_of(file: &File) -> Result<Contents, SnapshotError> {
    let database = DbFile::of(file.try_clone()?)?;
    let reading = spawn_blocking(move || {
        snapshot::check_hash(&database)?;
        snapshot::read(&database)
    });
    let read = reading.await.map_err(|error| unreadable(&error))?;
    read.map_err(|error| unreadable(&error))
}

fn unreadable(error: &dyn std::error::Error) -> SnapshotError {
    SnapshotError::Failed(with_causes(error))
}

/// A copy as it is installed for a watch that has counted up to `index`.
pub fn target(path: &Path, index: RaftIndex) -> io::Result<Target> {
    let database = DbFile::open(path).map_err(io::Error::other)?;
    let raft = snapshot::position(database).map_err(io::Error::other)?;
    // An installation insists on the index of a database that notes it exactly.
    let index = match raft.term {
        Some(_) => raft.index,
        None => raft.index.max(index.next()).max(FIRST_INDEX),
    };
    Ok(Target {
        path: path.to_owned(),
        index,
        term: Term(0),
        voters: Vec::new(),
        learners: Vec::new(),
    })
}

/// Keeps values out of memory until they can be written in the order of revisions.
struct Spool {
    file: BufWriter<File>,
    bytes: u64,
    bytes_max: u64,
}

/// A record in the spool.
struct Slot {
    modified: Revision,
    lease: LeaseId,
    offset: u64,
    bytes: usize,
}

impl Spool {
    fn store(
        &mut self,
        records: impl Iterator<Item = KeyValue>,
    ) -> io::Result<Vec<(Bytes, Option<Slot>)>> {
        let stored = records.map(|record| {
            let encoded = record.encode_to_vec();
            let slot = Slot {
                modified: Revision(record.mod_revision),
                lease: LeaseId(record.lease),
                offset: self.bytes,
                bytes: encoded.len(),
            };
            self.bytes += encoded.len() as u64;
            if self.bytes > self.bytes_max {
                return Err(io::Error::other(SnapshotError::TooLarge(self.bytes_max)));
            }
            self.file.write_all(&encoded)?;
            Ok((record.key, (record.version > 0).then_some(slot)))
        });
        stored.collect()
    }

    fn compose(
        mut self,
        revision: Revision,
        mut slots: Vec<Slot>,
        ttls: &BTreeMap<LeaseId, i64>,
        out: &File,
    ) -> io::Result<()> {
        self.file.flush()?;
        slots.sort_by_key(|slot| slot.modified);
        let records = slots.iter().map(|slot| {
            let mut record = vec![0; slot.bytes];
            self.file
                .get_ref()
                .read_exact_at(&mut record, slot.offset)?;
            Ok((slot.modified, record))
        });
        snapshot::compose(revision, records, ttls, BufWriter::new(out))?.flush()
    }
}
