//! Opens and validates one stopped member's data directory, and reads its entries, commit index and
//! membership. IO.

use std::path::{Path, PathBuf};

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex};
use etcd_syncer_base::etcd::membership::CONF_CHANGE;
use etcd_syncer_base::etcd::pb::raftpb;
use etcd_syncer_base::etcd::wal::{self, Directory, Segments, Wal, WalEnd};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::Message;
use etcd_syncer_model::pipeline::entry::Committed;

use super::choose_log::EntryId;
use super::error::{USE_ANOTHER_MEMBER, failed};
use super::snap_dir::{MemberDatabase, SnapDir};
use super::snap_file::SnapName;
use crate::raft::learner::{Membership, conf_change, conf_state_to_raft};

#[derive(Debug)]
pub struct MemberDir {
    path: PathBuf,
    wal: Wal<Directory>,
    snaps: SnapDir,
    database: Option<MemberDatabase>,
}

/// The membership at the entry `index`.
struct KnownMembership {
    index: RaftIndex,
    membership: Membership,
}

impl MemberDir {
    /// Opens and checks a stopped member's data directory.
    /// Without a database, the commit index comes from the log alone.
    pub fn open(path: &Path) -> Result<Self, Fatal> {
        let wal_error = |error| fatal![Cause::Failed, format!("{}: ", path.display()), error];
        let snaps = SnapDir::of(path)?;
        let directory = wal::locate(path).map_err(wal_error)?;
        // Lock the database first: a running server would change the log too.
        let _lock = snaps.database(RaftIndex(0))?;
        let wal = Wal::open(directory).map_err(wal_error)?;
        let start = wal.start().map_or(RaftIndex(0), |start| start.index);
        let dir = Self { path: path.to_owned(), database: snaps.database(start)?, wal, snaps };
        dir.check()?;
        Ok(dir)
    }

    fn check(&self) -> Result<(), Fatal> {
        let dir = self.name();
        if let WalEnd::Suspect { file, offset, records, .. } = self.wal.end() {
            let what = if *records { "there are records" } else { "there is data" };
            return Err(fatal![
                Cause::Failed,
                "{dir}: WAL file {file}, offset {offset}: the log is unreadable beyond this point, \
                 but {what} after it, which etcd would discard",
                hint = "if the member was running, copy the files again; otherwise \
                        {USE_ANOTHER_MEMBER}"
            ]);
        }
        let last = self.last().index;
        let commit = self.wal.commit();
        if commit > last {
            return Err(fatal![
                Cause::Failed,
                "{dir}: the log marks entry {commit} as committed, but ends at {last}: WAL files \
                 are missing or truncated",
                hint = USE_ANOTHER_MEMBER
            ]);
        }
        let Some(database) = &self.database else {
            return Ok(());
        };
        let applied = database.position.index;
        if applied > last {
            return Err(fatal![
                Cause::Failed,
                "{dir}: the database has applied entry {applied}, but the log ends at {last}: WAL \
                 files are missing or truncated",
                hint = USE_ANOTHER_MEMBER
            ]);
        }
        let start = self.wal.start().map_or(RaftIndex(0), |start| start.index);
        // Index 0 means that none was stored: a server that was killed early has applied nothing on
        // disk, and its log starts at the first entry.
        if applied < start && applied != RaftIndex(0) {
            return Err(fatal![
                Cause::Failed,
                "{dir}: the database has applied entries only up to {applied}, but the log starts \
                 with a snapshot at entry {start}: the files do not belong together",
                hint = USE_ANOTHER_MEMBER
            ]);
        }
        Ok(())
    }

    /// The directory's path, for messages.
    pub fn name(&self) -> String {
        self.path.display().to_string()
    }

    pub fn member(&self) -> MemberId {
        self.wal.metadata().member
    }

    pub fn cluster(&self) -> ClusterId {
        self.wal.metadata().cluster
    }

    pub fn wal(&self) -> &Wal<Directory> {
        &self.wal
    }

    pub fn database(&self) -> Option<&MemberDatabase> {
        self.database.as_ref()
    }

    /// The highest index that this directory alone proves to be committed.
    pub fn commit(&self) -> RaftIndex {
        let database = self.database.as_ref();
        let applied = database.map_or(RaftIndex(0), |database| database.position.index);
        self.wal.commit().max(applied)
    }

    pub fn last(&self) -> EntryId {
        let (index, term) = self.wal.last().unwrap_or_default();
        EntryId { term, index }
    }

    /// Returns the membership at a committed entry, or `None` if the files do not reach back far
    /// enough.
    pub fn membership_at(&self, index: RaftIndex) -> Result<Option<Membership>, Fatal> {
        let Some(KnownMembership { index: base, mut membership }) = self.membership_base(index)?
        else {
            return Ok(None);
        };
        self.conf_changes(base.next(), index, |index, change| {
            membership.apply(index, change).map(drop)
        })?;
        Ok(Some(membership))
    }

    /// Finds an index at or before `index` at which the membership is known and from which the log
    /// continues. Prefers the newest `.snap` file, then the newest snapshot record.
    fn membership_base(&self, index: RaftIndex) -> Result<Option<KnownMembership>, Fatal> {
        let first = self.wal.first();
        let reaches = |at: RaftIndex| at <= index && at.next() >= first;
        for name in self.snaps.names() {
            let SnapName { index: at, term } = name;
            if !reaches(at) || self.wal.term_of(at).is_some_and(|logged| logged != term) {
                continue;
            }
            // etcd skips unreadable snapshots too.
            if let Some(snap) = self.snaps.read(name)? {
                return Ok(Some(KnownMembership { index: at, membership: snap.membership() }));
            }
        }
        for record in self.wal.snapshots().rev() {
            if let Some(state) = &record.conf_state
                && reaches(record.index)
                && record.index <= self.wal.commit()
            {
                let membership = Membership::new([], &conf_state_to_raft(state));
                return Ok(Some(KnownMembership { index: record.index, membership }));
            }
        }
        let has_first_entry = reaches(RaftIndex(0));
        Ok(has_first_entry
            .then(|| KnownMembership { index: RaftIndex(0), membership: Membership::default() }))
    }

    /// Calls `visit` with every conf change among the entries `first ..= last`.
    pub(super) fn conf_changes(
        &self,
        first: RaftIndex,
        last: RaftIndex,
        mut visit: impl FnMut(RaftIndex, &raftpb::ConfChange) -> Result<(), Message>,
    ) -> Result<(), Fatal> {
        for entry in self.entries(first, last)? {
            let entry = entry?;
            if entry.kind == CONF_CHANGE {
                let change = conf_change(entry.index, entry.data).map_err(failed)?;
                visit(entry.index, &change).map_err(failed)?;
            }
        }
        Ok(())
    }

    pub(in crate::files) fn entries(
        &self,
        first: RaftIndex,
        last: RaftIndex,
    ) -> Result<impl Iterator<Item = Result<Committed, Fatal>>, Fatal> {
        let unreadable = |source| self.wal_error(source);
        let entries = self.wal.entries(first, last).map_err(unreadable)?;
        Ok(entries.map(move |entry| entry.map(Into::into).map_err(unreadable)))
    }

    pub(super) fn wal_error(&self, source: wal::WalError) -> Fatal {
        fatal![Cause::Failed, self.name(), ": ", source]
    }
}

/// Returns the index at which the member was restored from a saved snapshot, if its log starts with
/// that restore: conf changes, then a snapshot record. The log does not contain the keys from
/// before the restore.
///
/// # Source
/// etcd `etcdutl/snapshot/v3_snapshot.go`, `saveWALAndSnap`.
pub fn restored_at<S: Segments>(wal: &Wal<S>) -> Result<Option<RaftIndex>, wal::WalError> {
    let first_snapshot = wal.snapshots().find(|snapshot| snapshot.index > RaftIndex(0));
    let has_first_entry = wal.first() == RaftIndex(1) && !wal.is_captured();
    let Some(snapshot) = first_snapshot.filter(|_| has_first_entry) else {
        return Ok(None);
    };
    let last = wal.last().map_or(RaftIndex(0), |(last, _)| last);
    // A cluster that was not restored has other kinds of entries before its first snapshot.
    for entry in wal.entries(RaftIndex(1), snapshot.index.min(last))? {
        if entry?.r#type != CONF_CHANGE {
            return Ok(None);
        }
    }
    Ok(Some(snapshot.index))
}
