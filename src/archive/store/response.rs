//! Reads a store's response from an error of object_store, which has it only as text. Pure.

use std::error::Error;
use std::io::{self, ErrorKind};

use etcd_syncer_base::text::printable;
use itertools::Itertools as _;

const MESSAGE_CHARS_MAX: usize = 400;
/// Session tokens are longer than this, and resource names are shorter.
const WORD_BYTES_MAX: usize = 200;
/// The prefix of the temporary access keys that object_store obtains for a role.
const TEMPORARY_KEY: &str = "ASIA";
const HIDDEN: &str = "[hidden]";
/// The codes with which MinIO and Ceph refuse an upload for lack of space.
const FULL_CODES: [&str; 4] = [
    "InsufficientCapacity",
    "QuotaExceeded",
    "XMinioAdminBucketQuotaExceeded",
    "XMinioStorageFull",
];

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&cause| cause.source())
}

pub(super) fn root_cause(error: &(dyn Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

fn has_code(error: &(dyn Error + 'static), codes: &[&str]) -> bool {
    let cause = root_cause(error);
    codes.iter().any(|code| cause.contains(&format!("<Code>{code}</Code>")))
}

fn has_kind(error: &(dyn Error + 'static), kinds: &[ErrorKind]) -> bool {
    causes(error)
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| kinds.contains(&cause.kind()))
}

/// True only if the store itself says that it has no space, or that a quota is used up.
pub(super) fn is_full(error: &(dyn Error + 'static)) -> bool {
    has_kind(error, &[ErrorKind::StorageFull, ErrorKind::QuotaExceeded])
        || has_code(error, &FULL_CODES)
}

/// True if the archive is a directory that this process sees on a read-only mount.
pub(super) fn is_read_only(error: &(dyn Error + 'static)) -> bool {
    has_kind(error, &[ErrorKind::ReadOnlyFilesystem])
}

/// True for an HTTP status from 400 to 499.
pub(super) fn is_rejection(error: &(dyn Error + 'static)) -> bool {
    root_cause(error).contains("status code: 4")
}

/// True if the object must first be restored from a storage class such as Glacier.
pub(super) fn is_cold(error: &(dyn Error + 'static)) -> bool {
    has_code(error, &["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"])
}

/// Keeps only the code and the message of a response. Its other elements can repeat the request,
/// with the access key and the session token.
pub(super) fn explain(cause: &str, secrets: &[String]) -> String {
    let (status, body) = cause.split_once('<').unwrap_or((cause, ""));
    let element = |tag: &str| body.split_once(tag)?.1.split('<').next();
    let elements = ["<Code>", "<Message>"]
        .into_iter()
        .filter_map(element)
        .join(": ")
        .replace("&#39;", "'")
        .replace("&#34;", "\"");
    let mut text = format!("{status}{elements}");
    for secret in secrets {
        text = text.replace(secret, HIDDEN);
    }
    let mut words = text.split_whitespace().map(|word| {
        let may_be_secret = word.len() > WORD_BYTES_MAX || word.contains(TEMPORARY_KEY);
        if may_be_secret { HIDDEN } else { word }
    });
    let text: String = words.join(" ").chars().take(MESSAGE_CHARS_MAX).collect();
    printable(text.trim_end_matches('.'))
}
