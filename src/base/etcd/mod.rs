//! etcd's basic types and formats: ids, versions, members, key ranges and paging, protobuf messages
//! and their validation, WAL files, base64 and secrets.

pub mod base64;
pub mod fingerprint;
pub mod ids;
pub mod lock_key;
pub mod log_position;
pub mod member;
pub mod membership;
pub mod pager;
pub mod pb;
pub mod range;
pub mod range_set;
pub mod revision_range;
pub mod schema;
pub mod secret;
pub mod url;
pub mod version;
pub mod wal;
pub mod wire;
