//! Copies the primary to a database file, while a watch collects the revisions after it. IO.
//!
//! A snapshot comes first: it holds history, leases and password hashes, so an aligned standby gets
//! its missing revisions one by one. Where it is refused, the file is composed from pages.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use etcd_client::{GetOptions, ResponseHeader};
use prost::Message as _;
use tokio::task::block_in_place;

use super::leases::UNKNOWN_TTL;
use super::overlay::Overlay;
use super::{Interruption, Reader, WatchedPrimary};
use crate::client::{Cluster, Failure, record};
use crate::etcd::ids::{LeaseId, RaftIndex, Revision, Term};
use crate::etcd::pager::{PageSize, PageSummary, Pager};
use crate::etcd::pb::storagepb::KeyValue;
use crate::exit::with_causes;
use crate::replica::install::Target;
use crate::snapshot::{self, DbFile};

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

impl WatchedPrimary {
    /// Writes the database to `file`. `folder` needs room for the live keys once more.
    pub async fn copy(&self, mut file: &File, folder: &Path) -> Result<Copied, Interruption> {
        self.progress
            .send_modify(|progress| progress.release(Revision(i64::MAX)));
        self.check_history().await?;
        let mut reader = Reader::open(self, None).await?;
        let no_snapshot = save(&self.connect(), file).await.err();
        if let Some(reason) = &no_snapshot {
            tracing::debug!(
                reason,
                "no snapshot of the primary, reading its keys in pages"
            );
            let mut spool = Spool {
                file: BufWriter::new(tempfile::tempfile_in(folder)?),
                bytes: 0,
            };
            let (revision, slots) = Box::pin(self.read_pages(&mut reader, &mut spool)).await?;
            let ttls = self.ttls_of(&slots).await?;
            file.set_len(0)?;
            file.rewind()?;
            block_in_place(|| spool.compose(revision, slots, &ttls, file))?;
        }
        Ok(Copied {
            reader,
            no_snapshot,
        })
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

/// Saves a snapshot, and makes sure that it is whole and of a known format.
pub(super) async fn save(cluster: &Cluster, file: &File) -> Result<DbFile, String> {
    let copy = || file.try_clone().map_err(|error| error.to_string());
    cluster.save(copy()?).await.map_err(|fatal| fatal.message)?;
    let database = DbFile::of(copy()?).map_err(|error| error.to_string())?;
    let checked = block_in_place(|| {
        snapshot::check_hash(&database).and_then(|_| snapshot::position(&database))
    });
    checked
        .map(|_| database)
        .map_err(|error| with_causes(&error))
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
            self.file.write_all(&encoded)?;
            self.bytes += encoded.len() as u64;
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
