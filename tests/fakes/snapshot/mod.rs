//! An independent reader of etcd's database, and its comparison with etcd-syncer's reader.

pub mod compare;
pub mod judge;
