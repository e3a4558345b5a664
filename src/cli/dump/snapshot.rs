//! Implements `etcd-syncer dump snapshot`: prints the contents of an etcd database.

use std::io::{self, Write};
use std::path::PathBuf;

use etcd_syncer_archive::SnapshotKey;
use etcd_syncer_base::text::printable;
use etcd_syncer_config::SnapshotKeyArgs;
use etcd_syncer_model::snapshot::{self, FileForm};
use serde_json::{Value, json};

use super::Stop;
use super::items::{self, Database, Fields, Show};

/// Options of `dump snapshot`.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Args {
    /// A saved snapshot, a database file, or the data directory of a stopped member.
    #[arg(value_name = "FILE")]
    path: PathBuf,
    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
    /// Read a saved snapshot even if its hash does not match.
    #[arg(long)]
    skip_hash_check: bool,
    #[command(flatten)]
    show: Show,
    #[command(flatten)]
    pub(super) key: SnapshotKeyArgs,
}

pub(super) fn dump(args: &Args, key: &SnapshotKey, out: &mut impl Write) -> Result<(), Stop> {
    let database = Database::read(&args.path, key, args.skip_hash_check).map_err(Stop::Input)?;
    let contents = &database.contents;
    let mut print = |kind: &str, name: &str, shown: Fields| line(out, args.json, kind, name, shown);
    print("file", "", file(&database, args.skip_hash_check))?;
    for item in items::items(contents) {
        print(item.kind, &item.name, item.shown(args.show))?;
    }
    for key in contents.keys.iter() {
        let mut shown = items::key(&key);
        if args.show.values {
            let value = snapshot::value(&database.file, key.value).map_err(Stop::input)?;
            shown.insert("value".to_owned(), items::text(&value).into());
        }
        print("key", &items::text(key.key), shown)?;
    }
    Ok(())
}

/// The fields that describe the file itself.
fn file(database: &Database, hash_was_skipped: bool) -> Fields {
    let meta = &database.contents.database;
    let size = snapshot::bbolt::PageSource::size(&database.file);
    let after = database.form.content_bytes(size) - meta.database_bytes();
    let hash = match database.form {
        FileForm::Plain => "none",
        FileForm::Saved if hash_was_skipped => "not checked",
        FileForm::Saved => "matches",
    };
    items::fields(json!({
        "path": database.path.display().to_string(),
        "sha256": hash,
        "page_bytes": meta.page_bytes,
        "pages": meta.high_water,
        "transaction": meta.txid,
        "bytes_after": (after > 0).then_some(after),
    }))
}

/// Prints an item as a JSON object or as text.
fn line(
    out: &mut impl Write,
    as_json: bool,
    kind: &str,
    name: &str,
    mut shown: Fields,
) -> io::Result<()> {
    if as_json {
        shown.insert("kind".to_owned(), kind.into());
        if !name.is_empty() {
            // Use `id`, because a member already has a `name` field.
            shown.entry("id").or_insert_with(|| name.into());
        }
        return writeln!(out, "{}", Value::Object(shown));
    }
    write!(out, "{kind:<7}")?;
    if !name.is_empty() {
        write!(out, " {}", printable(name))?;
    }
    for (field, value) in shown {
        write!(out, " {field}={value}")?;
    }
    writeln!(out)
}
