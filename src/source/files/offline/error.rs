//! The errors that make data directories or captured logs unusable for a replay.

use crate::etcd::ids::{ClusterId, MemberId, RaftIndex, Term};
use crate::etcd::wal;
use crate::snapshot::{self, FileError};
use crate::source::raft::learner::MembershipError;
use crate::text::{Command, Message, ToMessage, message};

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("{what} {path}: {source}")]
    Io {
        what: &'static str,
        path: String,
        source: std::io::Error,
    },
    #[error("{dir}: {source}")]
    Wal { dir: String, source: wal::WalError },
    #[error(
        "{dir}: WAL file {file}, offset {offset}: the log cannot be read beyond this point, and {what} \
         after it; a server would throw that away. Copy the files again if the member was running; \
         else use the data directory of another member"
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
        "{dir}: the database holds the effect of entry {applied}, and the log ends at {last}: WAL \
         files are missing or were cut short; use the data directory of another member"
    )]
    LogTooShort {
        dir: String,
        applied: RaftIndex,
        last: RaftIndex,
    },
    #[error(
        "{dir}: the log says that entry {commit} is committed, and ends at {last}: WAL files are \
         missing or were cut short; use the data directory of another member"
    )]
    CommitBeyondLog {
        dir: String,
        commit: RaftIndex,
        last: RaftIndex,
    },
    #[error(
        "{dir}: the database holds the effects up to entry {applied} only, and the log begins with \
         a snapshot of entry {start}: the files do not belong together; use the data directory of \
         another member"
    )]
    DatabaseTooOld {
        dir: String,
        applied: RaftIndex,
        start: RaftIndex,
    },
    #[error(
        "{dir} belongs to cluster {found}, and {wanted} is meant: leave it out, or name the stream of \
         its cluster with --stream"
    )]
    OtherCluster {
        dir: String,
        found: ClusterId,
        wanted: ClusterId,
    },
    #[error("{first} and {second} both belong to member {member}: name the newer one only")]
    SameMember {
        first: String,
        second: String,
        member: MemberId,
    },
    #[error("name at least one data directory of the primary")]
    NoDirectory,
    #[error(
        "{first} and {second} disagree about the committed entry {index}: one of them was damaged, \
         or taken from another history of the cluster; leave out the one that is not to be \
         trusted"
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
        "the standby is between two states of the primary, as a snapshot was being installed in it, so \
         entries cannot be applied to it: replay a --data-dir with its database, or a --snapshot"
    )]
    Installing,
    #[error(
        "{dir}: the member was restored from a snapshot, and its log says nothing of the keys before \
         entry {restored}: install its database first"
    )]
    Restored { dir: String, restored: RaftIndex },
    #[error(
        "the standby holds the primary's effects up to entry {checkpoint}, and the data directories \
         only reach to {bound}: there is nothing to bring over from them"
    )]
    NothingNew {
        checkpoint: RaftIndex,
        bound: RaftIndex,
    },
    #[error(
        "entry {wanted} is in none of the data directories, which hold {first} and what follows: \
         install a snapshot or the database of a member first"
    )]
    NotHeld { wanted: RaftIndex, first: RaftIndex },
    #[error(
        "{dir}: member {member} is not a member of the cluster as of entry {index}: it was removed, \
         and its log may miss what came later; use the data directory of another member"
    )]
    NotAMember {
        dir: String,
        member: MemberId,
        index: RaftIndex,
    },
    #[error(
        "{dir}: the members of the cluster as of entry {index} are not known, since the WAL does not \
         reach back far enough and no .snap file is readable; give the file that is missing, or the \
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
            return Message::plain(self);
        };
        message![
            "{dir} has term {theirs} at index {index}, where this stream applied term {ours}: the \
             primary was restored or rebuilt, or the directory is of another history; if it is the \
             right one, ",
            Command::syncer("resync"),
            " and a replay with its database make the standby its copy"
        ]
    }
}
