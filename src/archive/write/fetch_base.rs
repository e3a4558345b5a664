//! Takes a snapshot of the primary, validates it, and encodes it for the upload. IO.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek as _};

use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Revision};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::ToMessage;
use etcd_syncer_base::time::{Clock, Timestamp};
use etcd_syncer_model::pipeline::resolve::AuthState;
use etcd_syncer_model::snapshot::{self, DatabaseError, DbFile, FileForm};

use super::close_gap::Seam;
use crate::encoding::{Encoder, StoredSegment};
use crate::object::{Base, Object, Timeline};
use crate::scratch::{Scratch, ScratchFile, check_space};

/// The primary, as the source of bases.
#[async_trait::async_trait]
pub trait Snapshots: Send + Sync {
    /// `attempt` counts the consecutive failures.
    async fn choose_member(&self, attempt: usize) -> Result<Box<dyn SnapshotMember>, Fatal>;
}

#[async_trait::async_trait]
pub trait SnapshotMember: Send + Sync {
    async fn applied(&self) -> Result<Applied, Fatal>;
    /// Writes what `etcdctl snapshot save` would write.
    async fn save(&self, file: File) -> Result<(), Fatal>;
}

/// A member's state shortly before a snapshot.
#[derive(Clone, Copy, Debug)]
pub struct Applied {
    pub member: MemberId,
    pub index: RaftIndex,
    /// The revision is read after `index`, so it may belong to a later entry.
    pub revision: Revision,
    pub database_bytes: u64,
}

pub(super) struct Snapshot {
    pub(super) file: File,
    /// The base of a watch does not need this.
    pub(super) applied: Option<Applied>,
    pub(super) time: Timestamp,
}

/// The place in the archive, and the form, that a snapshot gets as a base.
pub(super) struct Description {
    pub(super) timeline: Timeline,
    pub(super) is_first: bool,
    pub(super) seam: Option<Seam>,
    pub(super) encoder: Encoder,
}

/// A base before it is encoded.
struct DescribedBase {
    base: Base,
    backlog: Vec<StoredSegment>,
}

pub(super) struct Fetched {
    pub(super) base: Object<Base>,
    pub(super) file: File,
    /// The revisions between the base and the start of a watch.
    pub(super) backlog: Vec<StoredSegment>,
}

/// Why a snapshot did not become a base.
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
    pub(super) async fn take(
        member: &dyn SnapshotMember,
        scratch: &Scratch,
        clock: &Clock,
    ) -> Result<Self, Fatal> {
        let failed = |error: io::Error| scratch.failed(&error);
        let (ScratchFile(file), _) = scratch.create().map_err(failed)?.into_parts();
        let applied = member.applied().await?;
        check_space(&file, applied.database_bytes).map_err(failed)?;
        if let Err(error) = member.save(file.try_clone().map_err(failed)?).await {
            // The reported size omits the member's uncommitted batch, so the disk may be full.
            check_space(&file, 0).map_err(failed)?;
            return Err(error);
        }
        Ok(Self { file, applied: Some(applied), time: clock.now() })
    }

    pub(super) fn users(&self) -> Result<AuthState, Fatal> {
        let database = self.file.try_clone().and_then(DbFile::of).map_err(unreadable)?;
        snapshot::auth(database).map_err(unreadable)
    }

    pub(super) async fn into_base(
        self,
        description: Description,
        scratch: &Scratch,
    ) -> Result<Fetched, BaseError> {
        let output = scratch.create().map_err(|error| BaseError::Disk(scratch.failed(&error)))?;
        let scratch = scratch.clone();
        let task = tokio::task::spawn_blocking(move || {
            let described = description.apply_to(&self).map_err(|error| {
                if error.raw_os_error().is_some() {
                    BaseError::Disk(unreadable(error))
                } else {
                    BaseError::Unusable(unreadable(error))
                }
            })?;
            let stored = description.encode(described, &self.file, output);
            stored.map_err(|error| BaseError::Disk(scratch.failed(&error)))
        });
        task.await.map_err(|_| BaseError::Unusable(Fatal::panicked()))?
    }
}

fn unreadable(error: impl ToMessage) -> Fatal {
    fatal![Cause::Failed, "cannot read the snapshot: ", error]
}

impl Description {
    fn apply_to(&self, snapshot: &Snapshot) -> io::Result<DescribedBase> {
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
            // The database's own index may omit the entries after the last write. Its revision
            // shows whether it has those writes, even if a load balancer has chosen another member.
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
        let backlog = match &self.seam {
            Some(seam) => seam.close(&mut base, &database, &contents, &self.encoder)?,
            None => Vec::new(),
        };
        Ok(DescribedBase { base, backlog })
    }

    fn encode(
        &self,
        DescribedBase { base, backlog }: DescribedBase,
        mut saved: &File,
        mut output: BufWriter<ScratchFile>,
    ) -> io::Result<Fetched> {
        saved.rewind()?;
        let input = BufReader::with_capacity(1 << 20, saved);
        let base = self.encoder.encode(self.timeline, base, input, &mut output)?;
        let ScratchFile(file) = output.into_inner()?;
        Ok(Fetched { base, file, backlog })
    }
}
