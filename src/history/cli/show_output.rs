//! The formats of `show`: the JSON of a key, and one YAML stream for all selected keys.

use std::io::{self, BufWriter, Write};

use etcd_syncer_archive::read::{KeyVersion, KeyVersions, PastState};
use etcd_syncer_base::etcd::base64;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_command::output::ignore_broken_pipe;
use etcd_syncer_kubernetes::Decoded;

use super::value_text;
use crate::PastPosition;

#[derive(serde::Serialize)]
pub(super) struct Json<'a> {
    #[serde(flatten)]
    at: &'a PastPosition,
    key: String,
    mod_revision: Revision,
    /// In base64.
    value: String,
}

impl<'a> Json<'a> {
    pub(super) fn new(at: &'a PastPosition, key: &[u8], modified: Revision, value: &[u8]) -> Self {
        Self { at, key: key.escaped(), mod_revision: modified, value: base64::encode(value) }
    }
}

/// Anything other than a readable object becomes a comment, so that kubectl can read the stream.
pub(super) fn print_yaml(past: &PastState, keys: &KeyVersions) -> Result<(), Fatal> {
    print_each(past, keys, |key, _, value| {
        let heading = format!("# {}\n", key.escaped());
        let text = value_text::whole(value);
        match Decoded::of(value) {
            Some(decoded) if decoded.is_readable() => format!("---\n{heading}{text}"),
            Some(Decoded { note: Some(note), .. }) => {
                tracing::warn!("WARNING: {} is skipped. {note}", key.in_quotes());
                format!("{heading}#   {note}\n")
            }
            _ => [heading]
                .into_iter()
                .chain(text.lines().map(|line| format!("#   {line}\n")))
                .collect(),
        }
    })
}

pub(super) fn print_json_lines(
    past: &PastState,
    keys: &KeyVersions,
    at: &PastPosition,
) -> Result<(), Fatal> {
    print_each(past, keys, |key, version, value| {
        format!("{}\n", serde_json::json!(Json::new(at, key, version.modified, value)))
    })
}

fn print_each(
    past: &PastState,
    keys: &KeyVersions,
    format: impl Fn(&[u8], &KeyVersion, &[u8]) -> String,
) -> Result<(), Fatal> {
    let mut out = BufWriter::new(io::stdout().lock());
    for (key, version) in keys {
        let text = format(key, version, &past.value_of(version)?);
        if let Err(error) = out.write_all(text.as_bytes()) {
            return ignore_broken_pipe(Err(error));
        }
    }
    ignore_broken_pipe(out.flush())
}
