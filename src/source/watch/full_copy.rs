//! Copies the primary into a database file, while a watch buffers the later revisions. The watch
//! source installs such a copy at first start, and whenever a watch cannot catch up. IO.
//!
//! A snapshot is preferred: it contains history, leases and password hashes, so an aligned standby
//! gets its missing revisions one by one. If the snapshot is denied or keeps failing, the file is
//! built from paged range reads.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use etcd_client::{GetOptions, ResponseHeader};
use etcd_syncer_base::etcd::ids::{LeaseId, RaftIndex, Revision, Term};
use etcd_syncer_base::etcd::pager::{PageSize, PageSummary, Pager};
use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
use etcd_syncer_base::text::{Message, ToMessage as _};
use etcd_syncer_model::snapshot::{self, DbFile};
use etcd_syncer_net::client::{Failure, SnapshotError, over, to_stored_key_value};
use etcd_syncer_replica::install::SnapshotFile;
use prost::Message as _;

use super::leases::UNKNOWN_TTL;
use super::namespace_check::verify;
use super::page_merge::PageMerge;
use super::read_snapshot::contents_of;
use super::{Interruption, Reader, WatchedPrimary};
use crate::blocking::block_in_place;

/// The lowest index of a copy: 0 and 1 denote a standby that has never replicated anything.
pub const FIRST_INDEX: RaftIndex = RaftIndex(2);

const PAGE_SIZE: PageSize = PageSize::Bytes { target: 2 << 20, first_limit: 16 };

pub struct CompletedCopy {
    /// Delivers all revisions after the file's revision, and possibly some earlier ones.
    pub reader: Reader,
    /// Why no snapshot was available, if the file was built from range reads.
    pub no_snapshot: Option<Message>,
}

/// The parameters of one attempt to copy the primary.
#[derive(Clone, Copy)]
pub struct CopyAttempt<'a> {
    /// Directory for temporary files. Needs space for a second copy of the live keys.
    pub temp_dir: &'a Path,
    pub standby_revision: Revision,
    /// Fall back to range reads on any failed snapshot, not only on a denied one.
    pub is_last: bool,
    /// Called when all keys have been received.
    pub on_received: &'a (dyn Fn() + Sync),
}

impl WatchedPrimary {
    /// Writes a copy of the primary's database to `file`.
    pub async fn copy(
        &self,
        mut file: &File,
        attempt: CopyAttempt<'_>,
    ) -> Result<CompletedCopy, Interruption> {
        let reader = self.watch_from_now().await?;
        let why = match self.snapshot(file, attempt).await? {
            Ok(()) => {
                return Ok(CompletedCopy { reader, no_snapshot: None });
            }
            Err(SnapshotError::Refused(why)) => why,
            Err(why @ (SnapshotError::TooLarge(_) | SnapshotError::File(_))) => {
                return Err(Interruption::File(why.to_message()));
            }
            Err(why) if attempt.is_last => why.to_message(),
            Err(why) => return Err(Interruption::Snapshot(why.to_message())),
        };
        // The cause of the failed snapshot may have broken the watch too.
        drop(reader);
        let mut reader = self.watch_from_now().await?;
        let mut spool = Spool {
            file: BufWriter::new(tempfile::tempfile_in(attempt.temp_dir)?),
            bytes: 0,
            bytes_max: self.snapshot_bytes_max,
        };
        let SpooledKeys { revision, slots } = self.read_pages(&mut reader, &mut spool).await?;
        let ttls = self.ttls_of(&slots).await?;
        (attempt.on_received)();
        file.set_len(0)?;
        file.rewind()?;
        block_in_place(|| spool.compose(revision, slots, &ttls, file))?;
        Ok(CompletedCopy { reader, no_snapshot: Some(why) })
    }

    async fn watch_from_now(&self) -> Result<Reader, Interruption> {
        self.progress.send_modify(|progress| progress.free_up_to(Revision(i64::MAX)));
        self.check_history().await?;
        Reader::open(self, None).await
    }

    /// The inner error affects only the snapshot, so range reads may still work.
    async fn snapshot(
        &self,
        file: &File,
        attempt: CopyAttempt<'_>,
    ) -> Result<Result<(), SnapshotError>, Interruption> {
        if !self.sees_all_keys() {
            let why = "only some of the keys are readable".into();
            return Ok(Err(SnapshotError::Refused(why)));
        }
        let head = self.head().await?;
        let contents = async {
            // Use a separate connection: on a slow network the download would delay the watch's
            // reads.
            self.connect().download(file.try_clone()?, self.snapshot_bytes_max).await?;
            (attempt.on_received)();
            contents_of(file).await
        };
        let contents = match contents.await {
            Ok(contents) => contents,
            Err(why) => return Ok(Err(why)),
        };
        // A load balancer can pick a lagging member. The installation would mistake its snapshot
        // for a restored primary.
        if contents.revision < attempt.standby_revision && attempt.standby_revision <= head {
            return Ok(Err(SnapshotError::Failed(Message::plain(format!(
                "the member that sent the snapshot is lagging: it is at revision {}, and the \
                 standby is at {}",
                contents.revision, attempt.standby_revision
            )))));
        }
        match verify(&self.cluster, GetOptions::new(), &contents).await {
            Err(Interruption::Snapshot(why)) => Ok(Err(SnapshotError::Failed(why))),
            verified => verified.map(Ok),
        }
    }

    async fn read_pages(
        &self,
        reader: &mut Reader,
        spool: &mut Spool,
    ) -> Result<SpooledKeys, Interruption> {
        let mut merge = PageMerge::new(reader.start);
        let landmarks = self.landmarks.borrow().clone();
        let mut pager = Pager::new(self.range.clone(), PAGE_SIZE, landmarks);
        loop {
            if let Some(request) = pager.request() {
                let range = &request.range;
                let options = over(range, GetOptions::new()).with_limit(request.api_limit());
                let mut page = match self.cluster.get_large(range.start(), options).await {
                    // The values in this page may be much larger than those in earlier pages.
                    Err(Failure::TooLarge(_) | Failure::Unknown(_)) if pager.shrink() => continue,
                    page => page?,
                };
                let before = spool.bytes;
                let slots =
                    spool.store(page.take_kvs().into_iter().map(|kv| to_stored_key_value(kv.0)))?;
                let last = slots.last().filter(|_| page.more());
                let summary = PageSummary {
                    keys: slots.len(),
                    bytes: usize::try_from(spool.bytes - before).unwrap_or(usize::MAX),
                    continues_after: last.map(|(key, _)| key.as_ref()),
                };
                pager.advance(&request, summary);
                merge.add_page(Revision(page.header().map_or(0, ResponseHeader::revision)), slots);
                if !reader.has_more() {
                    continue;
                }
            } else if let Some(revision) = merge.revision() {
                return Ok(SpooledKeys { revision, slots: merge.into_records() });
            }
            for group in reader.take().await? {
                merge.add_events(group.revision, spool.store(group.events.into_iter())?);
                self.progress.send_modify(|progress| progress.free_up_to(group.revision));
            }
        }
    }

    /// Fetches the TTLs of the leases that have keys. The first poll finds the other leases.
    async fn ttls_of(&self, slots: &[Slot]) -> Result<BTreeMap<LeaseId, i64>, Failure> {
        let leases: BTreeSet<LeaseId> =
            slots.iter().map(|slot| slot.lease).filter(|id| id.0 != 0).collect();
        let ttls = self.cluster.granted_ttls(Vec::from_iter(leases)).await?;
        Ok(ttls.into_iter().map(|(id, ttl)| (id, ttl.unwrap_or(UNKNOWN_TTL))).collect())
    }
}

/// Describes a copy for installation. `index` is the stream's current update counter, which takes
/// the place of a raft index in the watch source.
pub fn target(path: &Path, index: RaftIndex) -> io::Result<SnapshotFile> {
    let database = DbFile::open(path).map_err(|error| io::Error::other(error.to_message()))?;
    let raft =
        snapshot::position(database).map_err(|error| io::Error::other(error.to_message()))?;
    // A database that records a term also records its exact index, and an installation requires
    // that index.
    let index = match raft.term {
        Some(_) => raft.index,
        None => raft.index.max(index.next()).max(FIRST_INDEX),
    };
    Ok(SnapshotFile {
        path: path.to_owned(),
        index,
        term: Term(0),
        voters: Vec::new(),
        learners: Vec::new(),
    })
}

/// A temporary file that keeps values out of memory until they can be written in revision order.
struct Spool {
    file: BufWriter<File>,
    bytes: u64,
    bytes_max: u64,
}

/// All keys of the primary at one revision.
struct SpooledKeys {
    revision: Revision,
    slots: Vec<Slot>,
}

/// The location of one record in the spool.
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
                return Err(io::Error::other(SnapshotError::TooLarge(self.bytes_max).to_message()));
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
            self.file.get_ref().read_exact_at(&mut record, slot.offset)?;
            Ok((slot.modified, record))
        });
        snapshot::write_compacted(revision, records, ttls, None, BufWriter::new(out))?.flush()
    }
}
