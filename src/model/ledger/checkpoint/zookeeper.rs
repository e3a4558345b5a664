//! The checkpoint fields of a stream from ZooKeeper, re-exported from the generated protobuf types.
//! Pure.

pub use etcd_syncer_base::etcd::pb::checkpointpb::ZooKeeper as Mark;
pub use etcd_syncer_base::etcd::pb::checkpointpb::zoo_keeper::{Anchor, Census, Hold};
