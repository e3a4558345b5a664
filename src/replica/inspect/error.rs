//! A stream's claim on a standby, and the errors with which it is rejected, including their exit
//! codes and messages. Pure.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex};
use etcd_syncer_base::etcd::range::KeyRange;
use etcd_syncer_base::exit::Cause;
use etcd_syncer_base::text::{Command, Escape as _, Message, Side, ToMessage, message};
use etcd_syncer_model::ledger::checkpoint;
use etcd_syncer_model::pipeline::reserved;
use etcd_syncer_model::pipeline::resolve::DisplayKey;
use etcd_syncer_model::pipeline::scope::{self, Scope};

use crate::standby::Failure;

/// The stream, primary and scope that a process intends to replicate into a standby.
#[derive(Clone, Copy, Debug)]
pub struct Claim<'a> {
    pub stream: &'a str,
    pub primary: ClusterId,
    /// The keys of the standby that the stream will write.
    pub scope: &'a Scope,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ContactError {
    /// The standby is unreachable or has no quorum. Retrying may help.
    Unreachable(Failure),
    Refused(Failure),
    SameCluster(ClusterId),
    NotEmpty {
        /// The standby's cluster id.
        cluster: ClusterId,
        stream: String,
        /// A sample of the keys.
        keys: Vec<Bytes>,
    },
    Promoted {
        cluster: ClusterId,
        stream: String,
        primary: ClusterId,
        index: RaftIndex,
    },
    /// A command took over the stream while this instance was waiting for the lock.
    TakenByCommand(String),
    /// The checkpoint belongs to a different primary.
    OtherPrimary {
        stream: String,
        found: ClusterId,
        expected: ClusterId,
    },
    /// The checkpoint was created with different prefixes.
    OtherScope {
        stream: String,
        found: String,
        expected: String,
    },
    OtherStream {
        stream: String,
        other: String,
        /// One overlapping range.
        shared: KeyRange,
        /// The Unix time of the other stream's last write, in seconds; 0 if unknown.
        time: u64,
    },
    /// The first transaction cannot verify that the whole scope is empty.
    TooManyRanges {
        /// The number of ranges in the scope.
        ranges: usize,
        /// The number of ranges that one transaction can compare.
        most: usize,
    },
    Unreadable {
        stream: String,
        why: checkpoint::CheckpointError,
    },
    /// Another stream's checkpoint has an invalid scope.
    UnreadableScope {
        stream: String,
        why: scope::ScopeError,
    },
}

impl ToMessage for ContactError {
    fn to_message(&self) -> Message {
        match self {
            Self::Unreachable(failure) => {
                message!["cannot query the standby: ", failure].with_id("standby-unreachable")
            }
            Self::Refused(failure) => message!["cannot query the standby: ", failure],
            Self::SameCluster(cluster) => message![
                "primary and standby are the same cluster {cluster}",
                hint = "set --standby-endpoints to a different cluster",
                hint = "separate clusters from one template share their id, so create the standby \
                        with its own --initial-cluster-token"
            ]
            .with_id("same-cluster"),
            Self::NotEmpty { cluster, stream, keys } => not_empty_message(*cluster, stream, keys),
            Self::Promoted { cluster, stream, primary, index } => message![
                "standby {cluster} was promoted at index {index} of {primary} and is now a \
                 primary, so stream {stream:?} has ended",
                hint = "give that cluster a standby (runbook rejoin.md)"
            ]
            .with_id("standby-promoted"),
            Self::TakenByCommand(stream) => message![
                "a replay, resync or promotion has taken over stream {stream:?} from the active \
                 instance, so this passive instance exits too",
                hint = "after a replay or resync, start this instance again"
            ]
            .with_id("taken-over-by-command"),
            Self::OtherPrimary { stream, found: ClusterId::UNKNOWN, .. } => message![
                "stream {stream:?} was replayed from a snapshot without a cluster ID, so no \
                 primary's log can continue it",
                hint = "use an empty standby"
            ]
            .with_id("checkpoint-of-another-primary"),
            Self::OtherPrimary { stream, found, expected } => message![
                "the checkpoint of stream {stream:?} belongs to primary {found}, but the \
                 configured primary is {expected}",
                hint = "specify the correct primary, or use another --stream and an empty standby"
            ]
            .with_id("checkpoint-of-another-primary"),
            Self::OtherScope { stream, found, expected } => message![
                "the checkpoint of stream {stream:?} has a different scope: it was created with \
                 {found}, but this instance is configured for {expected}",
                hint = "restore the prefix options, or use another --stream whose scope has no \
                        keys in the standby yet"
            ]
            .with_id("scope-changed"),
            Self::OtherStream { stream, other, shared, time } => {
                overlap_message(stream, other, shared, *time)
            }
            Self::TooManyRanges { ranges, most } => message![
                "the scope has {ranges} key ranges on the standby, but one transaction can check \
                 at most {most}",
                hint = "raise --max-txn-ops on the standby, or use fewer prefixes"
            ]
            .with_id("too-many-ranges"),
            Self::Unreadable { stream, why } => message![
                "cannot read the checkpoint of stream {stream:?}: {why}",
                hint = unreadable_checkpoint_hint(stream)
            ]
            .with_id("checkpoint-unreadable"),
            Self::UnreadableScope { stream, why } => invalid_scope_message(stream, why),
        }
    }
}

impl ContactError {
    /// `None` if retrying may help.
    pub(super) fn cause(&self) -> Option<Cause> {
        match self {
            Self::Unreachable(_) => None,
            Self::Refused(_) | Self::TooManyRanges { .. } => Some(Cause::StandbyRefuses),
            Self::SameCluster(_) => Some(Cause::SameCluster),
            Self::TakenByCommand(_) => Some(Cause::Overwritten),
            Self::NotEmpty { .. } | Self::OtherStream { .. } => Some(Cause::StandbyNotEmpty),
            Self::Promoted { .. } => Some(Cause::AlreadyPromoted),
            Self::OtherPrimary { .. }
            | Self::OtherScope { .. }
            | Self::UnreadableScope { .. }
            | Self::Unreadable { .. } => Some(Cause::ForeignCheckpoint),
        }
    }
}

fn overlap_message(stream: &str, other: &str, shared: &KeyRange, time: u64) -> Message {
    let keys = display_range(shared);
    let time = last_wrote(time);
    let delete = delete_records(other);
    let name = other.escaped();
    message![
        "stream {stream:?} overlaps stream \"{name}\" in the standby ({keys})",
        hint = "to resume the existing stream, pass `--stream {name}`",
        hint = "to run both, give them scopes that do not overlap (--include-prefix, \
                --exclude-prefix, --rewrite-prefix), or start each stream from etcd with --shared",
        hint = "only if no instance runs with `--stream {name}` any more{time}, delete its \
                records: ",
        delete
    ]
    .with_id("stream-overlaps")
}

fn invalid_scope_message(stream: &str, why: &scope::ScopeError) -> Message {
    let name = stream.escaped();
    message![
        "the checkpoint of stream \"{name}\" has an invalid scope (",
        why.to_message().cause(),
        "), so that stream may write to any key",
        hint = "only if no instance runs with `--stream {name}` any more, delete its records: ",
        delete_records(stream)
    ]
}

fn not_empty_message(cluster: ClusterId, stream: &str, keys: &[Bytes]) -> Message {
    message![
        format!(
            "standby {cluster} is not empty (found {}) and has no checkpoint for stream {stream:?}",
            display_keys(keys)
        ),
        hint = "use a cluster that has no keys in the stream's scope, or one restored from a seed",
        hint = "if this cluster is your primary, swap the URLs of --standby-endpoints and \
                --primary-endpoints, and set --primary-peer-urls to the other cluster's members"
    ]
    .with_id("standby-not-empty")
}

fn delete_records(stream: &str) -> Command {
    Command::etcdctl(Side::Standby, "del --prefix --").arg(reserved::stream_prefix(stream))
}

/// The remedy for an unreadable checkpoint. It does not suggest deleting keys, because clients may
/// be using that cluster.
pub fn unreadable_checkpoint_hint(stream: &str) -> String {
    format!(
        "use the etcd-syncer version that wrote the checkpoint, or start stream {stream:?} \
         again with an empty cluster as the standby"
    )
}

/// An idle instance does not write its checkpoint, so an old time does not prove that the stream
/// has stopped.
fn last_wrote(time: u64) -> String {
    let time = UNIX_EPOCH.checked_add(Duration::from_secs(time));
    let time = time.filter(|time| *time > UNIX_EPOCH);
    time.map_or_else(String::new, |time| {
        let time = humantime::format_rfc3339_seconds(time);
        format!(" (last write at {time})")
    })
}

pub(crate) fn contact_error(failure: Failure) -> ContactError {
    if let Failure::Refused(_) = failure {
        return ContactError::Refused(failure);
    }
    ContactError::Unreachable(failure)
}

/// A full scope is split around the reserved range, so its first part is shown as "every key".
fn display_range(range: &KeyRange) -> String {
    let is_first = range.start().iter().all(|byte| *byte == 0);
    if is_first && range.end() == Some(reserved::range().start()) {
        return "every key".to_owned();
    }
    range.to_string()
}

fn display_keys(keys: &[Bytes]) -> String {
    let names = keys.iter().map(|key| DisplayKey(key.clone()).to_string());
    format!("{}, ..", names.collect::<Vec<_>>().join(", "))
}
