//! Why a state could not be read from the archive, in a form on which an instance can act. Pure.

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{ToMessage, message};

use super::object::{Content, Object, ObjectId};

#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub(super) struct ReadError {
    pub(super) obstacle: Obstacle,
    pub(super) error: Fatal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    Damaged(ObjectId),
    /// The segment has an entry whose effect is unknown.
    Undecidable(ObjectId),
    /// The object's storage class does not permit reading.
    Cold(ObjectId),
    /// The object's key is missing. Nothing follows from that about the object.
    NoKey,
    /// The object has disappeared since the listing.
    Missing,
    /// The store has failed. A roll forward can continue where it stopped.
    Unavailable,
    /// An entry compares values by their order, and the values were not kept.
    NeedsValues,
    /// A failure on this host, such as a full disk.
    Local,
}

impl ReadError {
    pub(super) fn damaged<C: Content>(object: &Object<C>, why: &dyn ToMessage) -> Self {
        // The error's own hints are for a file that the operator has downloaded.
        let why = why.to_message().without_hints();
        let text = message![
            "the archive's object {object} is damaged or foreign: {why}",
            hint = "replace it with an intact copy, or move it out of the archive to use the \
                    states that do not need it"
        ];
        Self {
            obstacle: Obstacle::Damaged(object.id()),
            error: Fatal::new(Cause::Failed, text).with_id("archive-object-damaged"),
        }
    }
}

impl From<Fatal> for ReadError {
    fn from(error: Fatal) -> Self {
        Self {
            obstacle: Obstacle::Local,
            error,
        }
    }
}

impl From<ReadError> for Fatal {
    fn from(failure: ReadError) -> Self {
        failure.error
    }
}
