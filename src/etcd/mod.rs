//! The basics of talking to etcd: ids, releases, key ranges, messages, WAL files and connections.

pub mod backoff;
pub mod base64;
pub mod channel;
mod codec;
pub mod commands;
pub mod fingerprint;
pub mod ids;
pub mod member;
pub mod pager;
pub mod pb;
pub mod plural;
pub mod range;
pub mod range_set;
pub mod schema;
pub mod secret;
pub mod session;
pub mod url;
pub mod version;
pub mod wal;
pub mod wire;
