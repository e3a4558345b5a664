//! Validates a snapshot, and defragments, compresses and encrypts it as a base. IO.

use std::fs::File;
use std::io::{self, BufReader, Seek as _, Write as _};

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::snapshot::bbolt::PageSource as _;
use etcd_syncer_model::snapshot::{self, DatabaseError, DbFile, FileForm};

use super::close_gap_before_watch::ArchiveGap;
use crate::encoding::{Encoder, StoredSegment};
use crate::object::{Base, Object, Timeline};
use crate::scratch::{Scratch, ScratchFile};
use crate::write::primary::{Snapshot, unreadable_snapshot};

/// Determines where a snapshot is placed in the archive as a base, and how it is encoded.
pub(super) struct BaseSettings {
    pub(super) timeline: Timeline,
    /// True if no log leads to the base.
    pub(super) is_first: bool,
    /// The gap that the first base of a watch should close.
    pub(super) gap: Option<ArchiveGap>,
    pub(super) encoder: Encoder,
}

/// A base before it is encoded.
struct DescribedBase {
    base: Base,
    backlog: Vec<StoredSegment>,
}

/// A base that is ready for its upload.
pub(super) struct EncodedBase {
    pub(super) base: Object<Base>,
    pub(super) file: File,
    /// The revisions between the base and the start of a watch.
    pub(super) backlog: Vec<StoredSegment>,
}

/// The reason why a snapshot did not become a base.
pub(super) enum BaseError {
    /// The same snapshot would fail again.
    Unusable(Fatal),
    /// A local file could not be read or written, for example because the disk is full.
    Disk(Fatal),
}

impl From<BaseError> for Fatal {
    fn from(error: BaseError) -> Self {
        match error {
            BaseError::Unusable(fatal) | BaseError::Disk(fatal) => fatal,
        }
    }
}

impl Snapshot {
    /// Validates and encodes the snapshot on a blocking thread.
    pub(super) async fn into_base(
        self,
        settings: BaseSettings,
        scratch: &Scratch,
    ) -> Result<EncodedBase, BaseError> {
        let scratch = scratch.clone();
        let task = tokio::task::spawn_blocking(move || {
            let described = settings.describe(&self).map_err(|error| {
                if error.raw_os_error().is_some() {
                    BaseError::Disk(unreadable_snapshot(error))
                } else {
                    BaseError::Unusable(unreadable_snapshot(error))
                }
            })?;
            let defragmented = defragment(self.file, &scratch);
            let stored =
                defragmented.and_then(|saved| settings.encode(described, &saved, &scratch));
            stored.map_err(|error| BaseError::Disk(scratch.failed(&error)))
        });
        task.await.map_err(|_| BaseError::Unusable(Fatal::panicked()))?
    }
}

/// Replaces a saved snapshot with one that has no free pages.
fn defragment(saved: File, scratch: &Scratch) -> io::Result<File> {
    let mut copy = snapshot::write_defragmented(DbFile::of(saved)?, scratch.create()?)?;
    let written = DbFile::of(copy.get_ref().0.try_clone()?)?;
    copy.write_all(&snapshot::hash(&written, written.size()).map_err(DatabaseError::into_io)?)?;
    Ok(copy.into_inner()?.0)
}

impl BaseSettings {
    /// Checks the snapshot's hash, and determines the base's index, revision and time.
    fn describe(&self, snapshot: &Snapshot) -> io::Result<DescribedBase> {
        let database = DbFile::of(snapshot.file.try_clone()?)?;
        if snapshot::check_hash(&database).map_err(DatabaseError::into_io)? != FileForm::Saved {
            return Err(io::Error::other("the snapshot is incomplete"));
        }
        let contents = snapshot::read(&database).map_err(DatabaseError::into_io)?;
        let index = if self.timeline.is_watch() {
            RaftIndex(contents.revision.0.unsigned_abs())
        } else if let Some(applied) = snapshot.applied
            && contents.revision >= applied.revision
        {
            // Use the member's applied index, because the database's own index may omit the entries
            // after the last write. The database's revision shows that it has the member's writes,
            // even if a load balancer has chosen another member.
            contents.raft.index.max(applied.index)
        } else {
            contents.raft.index
        };
        let mut base = Base {
            index,
            time: snapshot.time,
            revision: contents.revision,
            is_first: self.is_first,
        };
        let backlog = match &self.gap {
            Some(gap) => gap.close(&mut base, &database, &contents, &self.encoder)?,
            None => Vec::new(),
        };
        Ok(DescribedBase { base, backlog })
    }

    fn encode(
        &self,
        DescribedBase { base, backlog }: DescribedBase,
        mut saved: &File,
        scratch: &Scratch,
    ) -> io::Result<EncodedBase> {
        let mut output = scratch.create()?;
        saved.rewind()?;
        let input = BufReader::with_capacity(1 << 20, saved);
        let base = self.encoder.encode(self.timeline, base, input, &mut output)?;
        let ScratchFile(file) = output.into_inner()?;
        Ok(EncodedBase { base, file, backlog })
    }
}
