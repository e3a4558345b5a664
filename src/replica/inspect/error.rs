//! A stream's claim on a standby, and the errors with which it is rejected, including their exit
//! codes. Pure.

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::Cause;
use etcd_syncer_base::text::{Message, ToMessage, message};
use etcd_syncer_model::ledger::checkpoint::CheckpointError;
use etcd_syncer_model::pipeline::scope::Scope;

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
    /// The standby with this id has keys in scope, and no checkpoint.
    NotEmpty(ClusterId, Message),
    Promoted(Message),
    /// Any other reason why the stream may not write to this standby.
    Unusable(Cause, Message),
}

impl ToMessage for ContactError {
    fn to_message(&self) -> Message {
        match self {
            Self::Unreachable(failure) => {
                message!["cannot query the standby: ", failure].with_id("standby-unreachable")
            }
            Self::Refused(failure) => message!["cannot query the standby: ", failure],
            Self::NotEmpty(_, why) | Self::Promoted(why) | Self::Unusable(_, why) => why.clone(),
        }
    }
}

impl ContactError {
    pub fn same_cluster(cluster: ClusterId) -> Self {
        let why = message![
            "primary and standby are the same cluster {cluster}",
            hint = "set --standby-endpoints to a different cluster",
            hint = "separate clusters from one template share their id, so create the standby with \
                    its own --initial-cluster-token"
        ];
        Self::Unusable(Cause::SameCluster, why.with_id("same-cluster"))
    }

    pub(super) fn unreadable(stream: &str, why: &CheckpointError) -> Self {
        let why = message![
            "cannot read the checkpoint of stream {stream:?}: {why}",
            hint = unreadable_checkpoint_hint(stream)
        ];
        Self::Unusable(Cause::ForeignCheckpoint, why.with_id("checkpoint-unreadable"))
    }

    /// `None` if retrying may help.
    pub(super) fn cause(&self) -> Option<Cause> {
        match self {
            Self::Unreachable(_) => None,
            Self::Refused(_) => Some(Cause::StandbyRefuses),
            Self::NotEmpty(..) => Some(Cause::StandbyNotEmpty),
            Self::Promoted(_) => Some(Cause::AlreadyPromoted),
            Self::Unusable(cause, _) => Some(*cause),
        }
    }
}

/// The remedy for an unreadable checkpoint. It does not suggest deleting keys, because clients may
/// be using that cluster.
pub fn unreadable_checkpoint_hint(stream: &str) -> String {
    format!(
        "use the etcd-syncer version that wrote the checkpoint, or start stream {stream:?} again \
         with an empty cluster as the standby"
    )
}

pub(crate) fn contact_error(failure: Failure) -> ContactError {
    if let Failure::Refused(_) = failure {
        return ContactError::Refused(failure);
    }
    ContactError::Unreachable(failure)
}
