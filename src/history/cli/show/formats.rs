//! The formats of `show`: the JSON of a key, and one YAML stream for all selected keys.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use etcd_syncer_archive::read::{KeyVersion, KeyVersions, PastState};
use etcd_syncer_base::etcd::base64;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_command::console::output::ignore_broken_pipe;
use etcd_syncer_kubernetes::{ApplyOrder, Category, Decoded, Manifest};
use itertools::Itertools as _;

use crate::PastPosition;
use crate::cli::value_text;

const LEFT_OUT: &str =
    "Left out, because Kubernetes rebuilds it or would run it again. `show KEY` prints it.";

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

/// Whatever kubectl cannot or must not apply becomes a comment.
pub(super) fn print_yaml(past: &PastState, keys: &KeyVersions) -> Result<(), Fatal> {
    let order = |(key, version): &(&Bytes, &KeyVersion)| {
        if version.is_kubernetes { ApplyOrder::of(key) } else { ApplyOrder::Other }
    };
    print_each(past, keys.iter().sorted_by_key(order), |key, version, value| {
        let heading = format!("# {}\n", key.escaped());
        // kubectl cannot create a Job as finished, so that would run again too.
        if version.category != Category::Data || version.is_kubernetes_resource(key, "jobs") {
            return format!("{heading}#   {LEFT_OUT}\n");
        }
        let note = Decoded::of(value).and_then(|decoded| decoded.note);
        if let Some(yaml) = Manifest::of(value).as_ref().and_then(Manifest::to_yaml) {
            let note = note.map(|note| format!("# {note}\n")).unwrap_or_default();
            return format!("---\n{heading}{note}{yaml}");
        }
        if let Some(note) = &note {
            tracing::warn!("WARNING: {} is skipped. {note}", key.in_quotes());
        }
        let text = note.unwrap_or_else(|| value_text::whole(value));
        text.lines().fold(heading, |comment, line| comment + "#   " + line + "\n")
    })
}

pub(super) fn print_json_lines(
    past: &PastState,
    keys: &KeyVersions,
    at: &PastPosition,
) -> Result<(), Fatal> {
    print_each(past, keys.iter(), |key, version, value| {
        format!("{}\n", serde_json::json!(Json::new(at, key, version.modified, value)))
    })
}

fn print_each<'a>(
    past: &PastState,
    keys: impl Iterator<Item = (&'a Bytes, &'a KeyVersion)>,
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
