//! The errors that make data directories or captured logs unusable for a replay.

use crate::etcd::ids::{ClusterId, MemberId, RaftIndex, Term};
use crate::etcd::wal;
use crate::snapshot::{self, FileError};
use crate::source::raft::learner::MembershipError;
use crate::text::{Command, Message, ToMessage, message};

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("cannot {what} {path}: {source}")]
    Io {
        what: &'static str,
        path: String,
        source: std::io::Error,
    },
    #[error("{dir}: {source}")]
    Wal { dir: String, source: wal::WalError },
    #[error(
        "{dir}: WAL file {file}, offset {offset}: the log is unreadable beyond this point, but \
         {what} after it, which etcd would discard; hint: if the member was running, copy the \
         files again; otherwise use the data directory of another member"
    )]
    Suspect {
        dir: String,
        file: String,
        offset: u64,
        what: &'static str,
    },
    #[error(transparent)]
    DatabaseFile(#[from] FileError),
    #[error("{path}: {source}")]
    Database {
        path: String,
        source: Box<snapshot::DatabaseError>,
    },
    #[error(
        "{dir}: the database has applied entry {applied}, but the log ends at {last}: WAL files \
         are missing or truncated; hint: use the data directory of another member"
    )]
    LogTooShort {
        dir: String,
        applied: RaftIndex,
        last: RaftIndex,
    },
    #[error(
        "{dir}: the log marks entry {commit} as committed, but ends at {last}: WAL files are \
         missing or truncated; hint: use the data directory of another member"
    )]
    CommitBeyondLog {
        dir: String,
        commit: RaftIndex,
        last: RaftIndex,
    },
    #[error(
        "{dir}: the database has applied entries only up to {applied}, but the log starts with a \
         snapshot at entry {start}: the files do not belong together; hint: use the data \
         directory of another member"
    )]
    DatabaseTooOld {
        dir: String,
        applied: RaftIndex,
        start: RaftIndex,
    },
    #[error(
        "{dir} belongs to cluster {found}, but cluster {wanted} is expected; hint: omit this \
         directory, or select its cluster's stream with --stream"
    )]
    OtherCluster {
        dir: String,
        found: ClusterId,
        wanted: ClusterId,
    },
    #[error("{first} and {second} both belong to member {member}; hint: pass only the newer one")]
    SameMember {
        first: String,
        second: String,
        member: MemberId,
    },
    #[error(
        "no data directory was specified; hint: pass at least one data directory of the primary"
    )]
    NoDirectory,
    #[error(
        "{first} and {second} disagree about committed entry {index}: one of them is damaged, or \
         comes from another history of the cluster; hint: omit the directory that you do not \
         trust"
    )]
    Contradiction {
        first: String,
        second: String,
        index: RaftIndex,
    },
    #[error("{}", self.to_message())]
    HistoryConflict {
        dir: String,
        index: RaftIndex,
        theirs: Term,
        ours: Term,
    },
    #[error(
        "the standby is inconsistent because a snapshot installation did not finish, so entries \
         cannot be applied to it; hint: replay a --data-dir that includes its database, or a \
         --snapshot"
    )]
    Installing,
    #[error(
        "{dir}: the member was restored from a snapshot, so its log does not contain the keys \
         written before entry {restored}; hint: install its database first"
    )]
    Restored { dir: String, restored: RaftIndex },
    #[error(
        "nothing to replay: the standby has replicated up to entry {checkpoint}, and the data \
         directories end at {bound}"
    )]
    NothingNew {
        checkpoint: RaftIndex,
        bound: RaftIndex,
    },
    #[error(
        "entry {wanted} is in none of the data directories, whose logs start at {first}; hint: \
         install a snapshot or a member's database first"
    )]
    NotHeld { wanted: RaftIndex, first: RaftIndex },
    #[error(
        "{dir}: member {member} is not a member of the cluster as of entry {index}: it was \
         removed, so its log may be missing later entries; hint: use the data directory of \
         another member"
    )]
    NotAMember {
        dir: String,
        member: MemberId,
        index: RaftIndex,
    },
    #[error(
        "{dir}: the cluster's membership as of entry {index} is unknown: the WAL does not go \
         back far enough and no .snap file is readable; hint: add the missing file, or use the \
         data directory of another member"
    )]
    NoMembers { dir: String, index: RaftIndex },
    #[error(transparent)]
    Membership(#[from] MembershipError),
}

impl ToMessage for RecoveryError {
    fn to_message(&self) -> Message {
        let Self::HistoryConflict {
            dir,
            index,
            theirs,
            ours,
        } = self
        else {
            let text = Message::plain(self);
            return match self {
                Self::OtherCluster { .. } => text.with_id("data-dir-of-another-cluster"),
                Self::SameMember { .. } => text.with_id("same-member-twice"),
                Self::Installing => text.with_id("installation-unfinished"),
                Self::NotHeld { .. } => text.with_id("entry-not-in-logs"),
                Self::NotAMember { .. } => text.with_id("data-dir-of-removed-member"),
                Self::Io { .. }
                | Self::Wal { .. }
                | Self::Suspect { .. }
                | Self::Database { .. }
                | Self::LogTooShort { .. }
                | Self::CommitBeyondLog { .. }
                | Self::DatabaseTooOld { .. }
                | Self::Contradiction { .. }
                | Self::HistoryConflict { .. }
                | Self::Restored { .. }
                | Self::NothingNew { .. }
                | Self::NoMembers { .. }
                | Self::DatabaseFile(_)
                | Self::NoDirectory
                | Self::Membership(_) => text,
            };
        };
        message![
            "{dir} has term {theirs} at index {index}, but this stream applied term {ours}: the \
             primary was restored or rebuilt, or the directory comes from another history; hint: \
             to overwrite the standby with that history, run ",
            Command::syncer("resync"),
            ", then replay the directory with its database"
        ]
    }
}
