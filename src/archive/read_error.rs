//! Why a state could not be read from the archive, in a form on which an instance can act. Pure.

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::ToMessage;

use super::object::{Content, Object, ObjectId, Segment};
use super::run::Run;
use super::span::Span;

#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub(super) struct ReadError {
    /// Behind a pointer, like `span`, because most results of a replay contain this type.
    obstacle: Box<Obstacle>,
    pub(super) error: Fatal,
    /// The part of a log that has failed. A catalog may have folded it into a run.
    pub(super) span: Option<Box<Span>>,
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

impl Obstacle {
    /// True if one object cannot be read, so that others may be.
    pub(super) fn is_of_one_object(self) -> bool {
        matches!(self, Self::Damaged(_) | Self::Cold(_) | Self::NoKey | Self::Missing)
    }
}

impl ReadError {
    pub(super) fn new(obstacle: Obstacle, error: Fatal) -> Self {
        Self { obstacle: Box::new(obstacle), error, span: None }
    }

    pub(super) fn obstacle(&self) -> Obstacle {
        *self.obstacle
    }

    pub(super) fn in_run(self, run: &Object<Run>) -> Self {
        Self { span: Some(Box::new(run.span())), ..self }
    }

    pub(super) fn in_segment(self, segment: Object<Segment>) -> Self {
        self.in_run(&segment.into())
    }

    pub(super) fn damaged<C: Content>(object: &Object<C>, why: &dyn ToMessage) -> Self {
        // The error's own hints are for a file that the operator has downloaded.
        let why = why.to_message().without_hints();
        let error = fatal![
            Cause::Failed,
            "the archive's object {object} is damaged or foreign: {why}",
            hint = "replace it with an intact copy, or move it out of the archive to use the \
                    states that do not need it"
        ]
        .with_id("archive-object-damaged");
        Self::new(Obstacle::Damaged(object.id()), error)
    }
}

impl From<Fatal> for ReadError {
    fn from(error: Fatal) -> Self {
        Self::new(Obstacle::Local, error)
    }
}

impl From<ReadError> for Fatal {
    fn from(failure: ReadError) -> Self {
        failure.error
    }
}
