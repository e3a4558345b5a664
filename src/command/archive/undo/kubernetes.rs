//! Recognises Kubernetes objects. Pure.

use crate::archive::read::DeletionMark;

const PROTOBUF: &[u8] = b"k8s\0";
const CBOR: &[u8] = b"\xd9\xd9\xf7";

/// Judges by the value, because an API server can use any prefix. May be true for similar values.
pub(super) fn may_be_object(value: &[u8]) -> bool {
    if value.starts_with(b"{") {
        return String::from_utf8_lossy(value).contains(r#""apiVersion""#);
    }
    value.starts_with(PROTOBUF)
        || value.starts_with(CBOR)
        || DeletionMark::of(value) == DeletionMark::Hidden
}
