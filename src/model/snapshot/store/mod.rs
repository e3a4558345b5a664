//! Decodes the records in etcd's buckets. The directory has one file each for auth, members, leases
//! and alarms, and the keys and values of bucket `key`; this file has their shared helpers. Pure.
//!
//! Unknown protobuf fields are skipped, just as etcd skips the fields of a later version. Any other
//! deviation is rejected, because a misread record would become a wrong key in the standby.
//!
//! # Source
//! etcd `server/storage/schema/*.go`, `server/storage/mvcc/revision.go`, 3.6; `mvcc/kvstore.go`,
//! `lease/lessor.go`, `auth/store.go`, `etcdserver/membership/store.go`, 3.4.

mod auth;
mod cluster;
mod key_value;
mod lease;
mod revision;

pub use auth::{role, stored_role, stored_user, user};
pub use cluster::{ConfState, Downgrade};
pub(super) use cluster::{json, member, member_id};
pub(super) use key_value::{KeyRecord, put, without_lease};
pub use lease::LeaseRecord;
pub(super) use lease::{alarm, lease};
pub(super) use revision::RecordKey;

use etcd_syncer_base::etcd::wire;

#[derive(Debug, thiserror::Error)]
pub enum RecordDecodeError {
    #[error("{what} has {bytes} bytes")]
    Length { what: &'static str, bytes: usize },
    #[error("its value cannot be read: {0}")]
    Wire(#[from] wire::WireError),
    #[error("it cannot be read: {0}")]
    Protobuf(#[from] prost::DecodeError),
    #[error("field {0} of its value has the wrong wire type")]
    Form(u64),
    #[error("{0} is out of range")]
    Range(&'static str),
    #[error("{0} is not valid UTF-8")]
    Text(&'static str),
    #[error("its value cannot be read: {0}")]
    Json(#[source] serde_json::Error),
    #[error("its key and its value refer to different {0}")]
    Mismatch(&'static str),
    #[error("{0}")]
    Unknown(&'static str),
}

fn signed(field: u64, wire: wire::Wire<'_>) -> Result<i64, RecordDecodeError> {
    match wire {
        wire::Wire::Varint(number) => Ok(number.cast_signed()),
        wire::Wire::Delimited(_) | wire::Wire::Fixed => Err(RecordDecodeError::Form(field)),
    }
}

fn bytes(field: u64, wire: wire::Wire<'_>) -> Result<&[u8], RecordDecodeError> {
    match wire {
        wire::Wire::Delimited(bytes) => Ok(bytes),
        wire::Wire::Varint(_) | wire::Wire::Fixed => Err(RecordDecodeError::Form(field)),
    }
}

pub(super) fn text(what: &'static str, bytes: &[u8]) -> Result<String, RecordDecodeError> {
    let text = std::str::from_utf8(bytes).map_err(|_| RecordDecodeError::Text(what))?;
    Ok(text.to_owned())
}

pub(super) fn u64_be(what: &'static str, bytes: &[u8]) -> Result<u64, RecordDecodeError> {
    let length = |_| RecordDecodeError::Length { what, bytes: bytes.len() };
    bytes.try_into().map(u64::from_be_bytes).map_err(length)
}
