//! What the credentials of S3 and Azure have in common. IO.

use std::collections::BTreeMap;
use std::path::PathBuf;

use etcd_syncer_base::text::{Message, decode, message};

pub(super) type Variables = BTreeMap<String, String>;

/// Where a process finds the credentials for its bucket.
#[derive(Clone, Debug)]
pub enum CredentialsSource {
    /// The URL names this file, so every process with that URL uses it.
    FileInUrl(PathBuf),
    /// A file that the process's variables or its home directory lead to.
    OwnFile(PathBuf),
    Variables,
    /// The role of the pod, the task or the host.
    Role,
}

pub(super) fn environment() -> Variables {
    let all = std::env::vars_os().filter_map(|(name, value)| {
        Some((name.into_string().ok()?, value.to_str()?.trim().to_owned()))
    });
    all.filter(|(_, value)| !value.is_empty()).collect()
}

/// object_store panics at a value that is invalid in an HTTP header.
pub(super) fn check_is_printable(name: &str, value: &str) -> Result<(), String> {
    if value.contains(|c: char| !c.is_ascii() || c.is_control()) {
        Err(format!("{name} contains a character that is not printable ASCII"))
    } else {
        Ok(())
    }
}

pub(super) fn read_text(path: &str) -> Result<String, Message> {
    let bytes = std::fs::read(path).map_err(|error| message!["cannot read {path}: {error}"])?;
    decode(&bytes).map_err(|why| message!["cannot read {path}: ", why])
}
