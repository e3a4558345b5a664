//! etcd's basic types and formats, used throughout the crate: ids, versions, members, key ranges
//! and paging, protobuf messages and their validation, WAL files, gRPC channels and auth tokens.
//! Also small helpers for backoff, base64, secrets and the commands that messages suggest.

pub mod auth_responses;
pub mod auth_session;
mod auth_token;
pub mod backoff;
pub mod base64;
pub mod command_hints;
pub mod fingerprint;
pub mod grpc_channel;
mod grpc_codec;
pub mod ids;
pub mod lock_key;
pub mod log_position;
mod login_queue;
pub mod member;
pub mod membership;
pub mod pager;
pub mod password_file;
pub mod pb;
pub mod plural;
pub mod range;
pub mod range_set;
pub mod revision_range;
pub mod schema;
pub mod secret;
pub mod url;
pub mod version;
pub mod wal;
pub mod wire;
