//! The protocols that etcd-syncer speaks: TLS, etcd's client API, etcd's peer port and ZooKeeper.
//! This crate does not know what is replicated.

pub mod backoff;
pub mod client;
pub mod error_chain;
pub mod peer;
pub mod service_files;
pub mod tls;
pub mod zookeeper;
