//! The checkpoint fields of a stream from ZooKeeper, re-exported from the generated protobuf types.
//! Pure.

pub use crate::etcd::pb::checkpointpb::ZooKeeper as Mark;
pub use crate::etcd::pb::checkpointpb::zoo_keeper::{Anchor, Census, Hold};

// prost does not derive `Eq` for a message with a repeated message field.
impl Eq for Mark {}
