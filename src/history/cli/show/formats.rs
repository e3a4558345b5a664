//! The formats of `show`: the JSON of a key, and one YAML stream for all selected keys.

use std::io::{self, BufWriter, Write};

use etcd_syncer_archive::read::{PastState, Selection, version_of};
use etcd_syncer_base::etcd::base64;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_command::console::output::ignore_broken_pipe;
use etcd_syncer_kubernetes::{ApplyOrder, Category, Decoded, Manifest};
use etcd_syncer_model::pipeline::resolve::KeyMeta;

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
pub(super) fn print_yaml(
    past: &PastState,
    mut keys: Vec<(&[u8], &KeyMeta)>,
    selection: &Selection,
) -> Result<(), Fatal> {
    keys.sort_by_cached_key(|(key, _)| ApplyOrder::of(key));
    print_each(past, keys, |key, meta, value| {
        let version = version_of(key, meta, value, selection);
        let heading = format!("# {}\n", key.escaped());
        // kubectl cannot create a Job as finished, so that would run again too.
        if version.category != Category::Data || version.is_kubernetes_resource(key, "jobs") {
            return format!("{heading}#   {LEFT_OUT}\n");
        }
        let mut decoded = Decoded::of(value);
        let note = decoded.as_mut().and_then(|decoded| decoded.note.take());
        if let Some(yaml) = decoded.and_then(Manifest::of).as_ref().and_then(Manifest::to_yaml) {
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
    keys: Vec<(&[u8], &KeyMeta)>,
    at: &PastPosition,
) -> Result<(), Fatal> {
    print_each(past, keys, |key, meta, value| {
        format!("{}\n", serde_json::json!(Json::new(at, key, meta.modified, value)))
    })
}

fn print_each(
    past: &PastState,
    keys: Vec<(&[u8], &KeyMeta)>,
    format: impl Fn(&[u8], &KeyMeta, &[u8]) -> String,
) -> Result<(), Fatal> {
    let mut out = BufWriter::with_capacity(1 << 16, io::stdout().lock());
    for read in past.with_values(keys.into_iter()) {
        let (key, meta, value) = read?;
        let text = format(key, meta, &value);
        if let Err(error) = out.write_all(text.as_bytes()) {
            return ignore_broken_pipe(Err(error));
        }
    }
    ignore_broken_pipe(out.flush())
}
