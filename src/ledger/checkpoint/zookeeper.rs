//! The part of a checkpoint that only a stream from ZooKeeper has. Pure.

pub use crate::etcd::pb::checkpointpb::ZooKeeper as Mark;
pub use crate::etcd::pb::checkpointpb::zoo_keeper::{Anchor, Census, Hold};

// prost leaves it out for a message with a list of messages.
impl Eq for Mark {}
