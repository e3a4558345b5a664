//! Searches everything that etcd-syncer wrote for passwords, hashes, tokens and values.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Result;
use etcd_syncer_base::etcd::base64;
use etcd_syncer_model::pipeline::reserved;

use crate::histories::bbolt::Database;

/// etcd-syncer's user on the standby.
pub(crate) const SYNCER_USER: &str = "etcd-syncer";
pub(crate) const SYNCER_PASSWORD: &str = "Vb7-our-own-word";

/// The prefixes of the tests' passwords, values, hashes and large values.
const BEGINNINGS: [&str; 6] = ["Zx9-", "Kq7-", "Vb7-", "$2a$", "$2b$", "vvvvvvvvvvvv"];
/// The length of the token prefix to search for. All tokens of one kind start alike.
const TOKEN_CHARS: usize = 18;

/// The collected output, by location.
pub(crate) type CollectedOutput = BTreeMap<String, Vec<u8>>;

/// Collects all files under a directory.
pub(crate) fn collect_directory(directory: &Path, shown: &mut CollectedOutput) -> Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            collect_directory(&path, shown)?;
        } else {
            shown.insert(path.display().to_string(), std::fs::read(&path)?);
        }
    }
    Ok(())
}

/// Collects etcd-syncer's reserved keys from a stopped standby, including their old revisions.
pub(crate) fn of_standby(data_dir: &Path, shown: &mut CollectedOutput) -> Result<()> {
    let database = Database::read(&data_dir.join("member/snap/db"))?;
    let mut ours = Vec::new();
    for (_, record) in database.bucket("key")? {
        let is_ours = find_bytes(&record, reserved::PREFIX.as_bytes()).is_some();
        if is_ours {
            ours.extend_from_slice(&record);
        }
    }
    anyhow::ensure!(!ours.is_empty(), "the standby has no checkpoint");
    shown.insert("our keys".to_owned(), ours);
    Ok(())
}

/// Returns one line for each secret found in each location.
pub(crate) fn find(shown: &CollectedOutput, tokens: &[String]) -> Vec<String> {
    let mut secrets = BTreeSet::new();
    for word in BEGINNINGS {
        secrets.extend(forms(word));
    }
    for token in tokens {
        secrets.insert(token.chars().take(TOKEN_CHARS).collect());
    }
    let mut found = Vec::new();
    for (place, bytes) in shown {
        for secret in &secrets {
            if let Some(at) = find_bytes(bytes, secret.as_bytes()) {
                let line = &bytes[at.saturating_sub(100)..(at + 60).min(bytes.len())];
                let line = line.escape_ascii();
                found.push(format!("{place} shows {secret}: {line}"));
            }
        }
    }
    found
}

/// The word as plain text, base64, hexadecimal and a list of numbers.
fn forms(word: &str) -> [String; 4] {
    let bytes = word.as_bytes();
    // The last base64 digit depends on the following bytes.
    let whole = base64::encode(bytes);
    let digits = bytes.len() * 8 / 6;
    let numbers: Vec<String> = bytes.iter().map(u8::to_string).collect();
    [
        word.to_owned(),
        whole[..digits].to_owned(),
        bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
        numbers.join(", "),
    ]
}

fn find_bytes(all: &[u8], part: &[u8]) -> Option<usize> {
    all.windows(part.len()).position(|window| window == part)
}
