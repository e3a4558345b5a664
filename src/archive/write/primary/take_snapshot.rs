//! Downloads a member's snapshot into a scratch file, and defines the interface through which the
//! archiver requests snapshots. IO.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex, Revision};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::ToMessage;
use etcd_syncer_base::time::{Clock, Timestamp};
use etcd_syncer_model::pipeline::resolve::AuthState;
use etcd_syncer_model::snapshot::{self, DbFile};

use crate::scratch::{Scratch, ScratchFile, check_space};

/// The primary, as the source of bases.
#[async_trait::async_trait]
pub trait Snapshots: Send + Sync {
    /// Chooses the member that sends the next snapshot. `attempt` counts the consecutive failures.
    async fn choose_member(&self, attempt: usize) -> Result<Box<dyn SnapshotMember>, Fatal>;

    /// Returns the voters of `cluster`. `None` if they are hidden, as behind grpc-proxy, or if no
    /// member responds.
    async fn voters(&self, _cluster: ClusterId) -> Option<Voters> {
        None
    }
}

/// The voters of the primary.
#[derive(Clone, Debug)]
pub struct Voters {
    pub all: BTreeSet<MemberId>,
    /// The voters that respond at the configured or discovered endpoints.
    pub reachable: BTreeSet<MemberId>,
}

/// A member of the primary that can send a snapshot.
#[async_trait::async_trait]
pub trait SnapshotMember: Send + Sync {
    /// Returns how far the member has applied the log.
    async fn applied(&self) -> Result<Applied, Fatal>;
    /// Writes the member's snapshot to `file`, in the format of `etcdctl snapshot save`.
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

/// A downloaded snapshot, which has not been validated yet.
pub(crate) struct Snapshot {
    pub(crate) file: File,
    /// The member's state before the snapshot. `None` for a spooled base, because the base of a
    /// watch does not need this state.
    pub(crate) applied: Option<Applied>,
    pub(crate) time: Timestamp,
}

impl Snapshot {
    /// Downloads the member's snapshot into a scratch file, unless the disk lacks the space.
    pub(crate) async fn take(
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

    pub(crate) fn users(&self) -> Result<AuthState, Fatal> {
        let database = self.file.try_clone().and_then(DbFile::of).map_err(unreadable_snapshot)?;
        snapshot::auth(database).map_err(unreadable_snapshot)
    }
}

pub(crate) fn unreadable_snapshot(error: impl ToMessage) -> Fatal {
    fatal![Cause::Failed, "cannot read the snapshot: ", error]
}
