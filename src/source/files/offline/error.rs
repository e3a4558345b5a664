//! The errors that make data directories or captured logs unusable for a replay.

use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex};
use etcd_syncer_base::etcd::wal;
use etcd_syncer_base::text::{Message, ToMessage, message};
use etcd_syncer_model::snapshot::{self, FileError};

use crate::raft::learner::MembershipError;

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum RecoveryError {
    Io {
        what: &'static str,
        path: String,
        source: std::io::Error,
    },
    Wal {
        dir: String,
        source: wal::WalError,
    },
    Suspect {
        dir: String,
        file: String,
        offset: u64,
        what: &'static str,
    },
    #[error(transparent)]
    DatabaseFile(#[from] FileError),
    Database {
        path: String,
        source: Box<snapshot::DatabaseError>,
    },
    LogTooShort {
        dir: String,
        applied: RaftIndex,
        last: RaftIndex,
    },
    CommitBeyondLog {
        dir: String,
        commit: RaftIndex,
        last: RaftIndex,
    },
    DatabaseTooOld {
        dir: String,
        applied: RaftIndex,
        start: RaftIndex,
    },
    OtherCluster {
        dir: String,
        found: ClusterId,
        wanted: ClusterId,
    },
    SameMember {
        first: String,
        second: String,
        member: MemberId,
    },
    NoDirectory,
    Contradiction {
        first: String,
        second: String,
        index: RaftIndex,
    },
    Installing,
    Restored {
        dir: String,
        restored: RaftIndex,
    },
    NothingNew {
        checkpoint: RaftIndex,
        bound: RaftIndex,
    },
    NotHeld {
        wanted: RaftIndex,
        first: RaftIndex,
    },
    NotAMember {
        dir: String,
        member: MemberId,
        index: RaftIndex,
    },
    NoMembers {
        dir: String,
        index: RaftIndex,
    },
    #[error(transparent)]
    Membership(#[from] MembershipError),
}

impl RecoveryError {
    fn cause_message(&self) -> Message {
        match self {
            Self::Io { what, path, source } => message!["cannot {what} {path}: ", source],
            Self::Wal { dir, source } => message!["{dir}: ", source],
            Self::Suspect { dir, file, offset, what } => message![
                "{dir}: WAL file {file}, offset {offset}: the log is unreadable beyond this point, \
                 but {what} after it, which etcd would discard"
            ],
            Self::DatabaseFile(error) => error.to_message(),
            Self::Database { path, source } => message!["{path}: ", source],
            Self::LogTooShort { dir, applied, last } => message![
                "{dir}: the database has applied entry {applied}, but the log ends at {last}: WAL \
                 files are missing or truncated"
            ],
            Self::CommitBeyondLog { dir, commit, last } => message![
                "{dir}: the log marks entry {commit} as committed, but ends at {last}: WAL files \
                 are missing or truncated"
            ],
            Self::DatabaseTooOld { dir, applied, start } => message![
                "{dir}: the database has applied entries only up to {applied}, but the log starts \
                 with a snapshot at entry {start}: the files do not belong together"
            ],
            Self::OtherCluster { dir, found, wanted } => {
                message!["{dir} belongs to cluster {found}, but cluster {wanted} is expected"]
            }
            Self::SameMember { first, second, member } => {
                message!["{first} and {second} both belong to member {member}"]
            }
            Self::NoDirectory => message!["no data directory was specified"],
            Self::Contradiction { first, second, index } => message![
                "{first} and {second} disagree about committed entry {index}: one of them is \
                 damaged, or comes from another history of the cluster"
            ],
            Self::Installing => message![
                "the standby is inconsistent because a snapshot installation did not finish, so \
                 entries cannot be applied to it"
            ],
            Self::Restored { dir, restored } => message![
                "{dir}: the member was restored from a snapshot, so its log does not contain the \
                 keys written before entry {restored}"
            ],
            Self::NothingNew { checkpoint, bound } => message![
                "nothing to replay: the standby has replicated up to entry {checkpoint}, and the \
                 data directories end at {bound}"
            ],
            Self::NotHeld { wanted, first } => message![
                "entry {wanted} is in none of the data directories, whose logs start at {first}"
            ],
            Self::NotAMember { dir, member, index } => message![
                "{dir}: member {member} is not a member of the cluster as of entry {index}: it was \
                 removed, so its log may be missing later entries"
            ],
            Self::NoMembers { dir, index } => message![
                "{dir}: the cluster's membership as of entry {index} is unknown: the WAL does not \
                 go back far enough and no .snap file is readable"
            ],
            Self::Membership(error) => Message::plain(error),
        }
    }
}

impl ToMessage for RecoveryError {
    fn to_message(&self) -> Message {
        let cause = self.cause_message();
        match self {
            Self::Suspect { .. } => cause.with_hint(
                "if the member was running, copy the files again; otherwise use the data directory \
                 of another member",
            ),
            Self::LogTooShort { .. }
            | Self::CommitBeyondLog { .. }
            | Self::DatabaseTooOld { .. } => {
                cause.with_hint("use the data directory of another member")
            }
            Self::OtherCluster { .. } => cause
                .with_hint("omit this directory, or select its cluster's stream with --stream")
                .with_id("data-dir-of-another-cluster"),
            Self::SameMember { .. } => {
                cause.with_hint("pass only the newer one").with_id("same-member-twice")
            }
            Self::NoDirectory => cause.with_hint("pass at least one data directory of the primary"),
            Self::Contradiction { .. } => {
                cause.with_hint("omit the directory that you do not trust")
            }
            Self::Installing => cause
                .with_hint("replay a --data-dir that includes its database, or a --snapshot")
                .with_id("installation-unfinished"),
            Self::Restored { .. } => cause.with_hint("install its database first"),
            Self::NotHeld { .. } => cause
                .with_hint("install a snapshot or a member's database first")
                .with_id("entry-not-in-logs"),
            Self::NotAMember { .. } => cause
                .with_hint("use the data directory of another member")
                .with_id("data-dir-of-removed-member"),
            Self::NoMembers { .. } => {
                cause.with_hint("add the missing file, or use the data directory of another member")
            }
            Self::Io { .. }
            | Self::Wal { .. }
            | Self::Database { .. }
            | Self::NothingNew { .. }
            | Self::DatabaseFile(_)
            | Self::Membership(_) => cause,
        }
    }
}
