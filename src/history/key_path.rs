//! Reads keys as paths with slashes, which is how most applications group them. Pure.

use bytes::Bytes;

/// The key up to and including the last slash.
pub fn directory(key: &[u8]) -> &[u8] {
    &key[..key.len() - name(key).len()]
}

pub(super) fn name(key: &[u8]) -> &[u8] {
    key.rsplit(|byte| *byte == b'/').next().unwrap_or(key)
}

/// For a Kubernetes object, the name of its namespace.
pub(super) fn directory_name(key: &[u8]) -> Option<&[u8]> {
    key.rsplit(|byte| *byte == b'/').nth(1)
}

/// The directory without its numbered parts, so that `jobs/7/state` and `jobs/8/state` share it.
pub(super) fn collection(key: &[u8]) -> Vec<u8> {
    let parts = directory(key).split_inclusive(|byte| *byte == b'/');
    parts.filter(|part| !part.iter().any(u8::is_ascii_digit)).flatten().copied().collect()
}

pub(super) fn shorten_to_common(prefix: &mut Bytes, key: &[u8]) {
    let shared = prefix.iter().zip(key).take_while(|(left, right)| left == right).count();
    prefix.truncate(shared);
}
