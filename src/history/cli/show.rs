//! The arguments and output of `etcd-syncer show`, which prints one past value.

use std::io::{self, IsTerminal as _, Write as _};

use bytes::Bytes;
use etcd_syncer_archive::Target;
use etcd_syncer_archive::read::{ArchivedState, PastState, Selection, parse_key, read_snapshot};
use etcd_syncer_base::etcd::base64;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_base::text::{Escape as _, message};
use etcd_syncer_command::output::{ignore_broken_pipe, output_error, print_json};
use itertools::Itertools as _;

use super::options::{ReaderArgs, SnapshotArgs, TargetArgs, warn_if_incomplete, warn_if_old};
use super::progress::{while_reading_snapshot, with_progress};
use super::value_text;
use crate::PastPosition;
use crate::key_path::name;

const SIMILAR_KEYS_SHOWN: usize = 5;

/// Options of `show`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The key, as history prints it.
    #[arg(value_name = "KEY", value_parser = parse_key)]
    key: Bytes,
    /// Write the stored bytes, to a file or a pipe.
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    file: SnapshotArgs,
    #[command(flatten)]
    reader: ReaderArgs,
}

#[derive(serde::Serialize)]
struct Json {
    #[serde(flatten)]
    at: PastPosition,
    key: String,
    mod_revision: Revision,
    /// In base64.
    value: String,
}

struct Source {
    past: PastState,
    at: PastPosition,
}

pub fn main(args: &Args) -> Result<Exit, Fatal> {
    if args.raw && io::stdout().is_terminal() {
        return Err(fatal![
            Cause::Usage,
            "--raw would write control characters to the terminal",
            hint = "redirect the output to a file or a pipe"
        ]);
    }
    let source = etcd_syncer_command::runtime()?.block_on(read(args))?;
    let Some(meta) = source.past.state.key(&args.key) else {
        return Err(not_found(&args.key, &source));
    };
    let value = source.past.value(meta)?;
    if args.reader.json {
        print_json(&Json {
            at: source.at,
            key: args.key.escaped(),
            mod_revision: meta.modified,
            value: base64::encode(&value),
        })?;
        return Ok(Exit::Ok);
    }
    print_heading(args, &source.at, meta.modified).map_err(output_error)?;
    let mut out = io::stdout();
    ignore_broken_pipe(if args.raw {
        out.write_all(&value).and_then(|()| out.flush())
    } else {
        let text = value_text::whole(&value);
        writeln!(out, "{}", text.strip_suffix('\n').unwrap_or(&text))
    })?;
    Ok(Exit::Ok)
}

async fn read(args: &Args) -> Result<Source, Fatal> {
    if let Some(file) = args.file.snapshot.clone() {
        let selection = Selection::of_prefix(args.key.clone());
        let key = args.reader.snapshot_key();
        let read = move || {
            let past = read_snapshot(&file, &key, &selection)?;
            let at = PastPosition::of_snapshot(&file, &past);
            Ok(Source { past, at })
        };
        return while_reading_snapshot(read).await;
    }
    let target = args.target.target().unwrap_or(Target::Latest);
    let reader = args.reader.open_history_of(target).await?;
    let ArchivedState { past, reached, .. } =
        with_progress(&reader, reader.state_at(target)).await?;
    let at = PastPosition::Archive(reached);
    Ok(Source { past, at })
}

/// Standard output has only the value.
fn print_heading(args: &Args, at: &PastPosition, modified: Revision) -> io::Result<()> {
    let out = &mut io::stderr();
    let position = at.describe();
    writeln!(out, "The value {position}. It was written at revision {modified}.")?;
    if let PastPosition::Archive(reached) = at {
        if args.target.target().is_none() {
            warn_if_old(reached.time, out)?;
        }
        warn_if_incomplete(reached, out)?;
    }
    Ok(())
}

fn not_found(key: &[u8], source: &Source) -> Fatal {
    let mut text = message![format!("{} did not exist {}", key.in_quotes(), source.at.describe())];
    let keys = source.past.state.keys().map(|(other, _)| other);
    let similar = keys.filter(|other| other.starts_with(key) || name(other) == name(key));
    let similar = similar.take(SIMILAR_KEYS_SHOWN).map(<[u8]>::in_quotes).join(", ");
    if !similar.is_empty() {
        text = text.with_hint(format!("similar keys include {similar}"));
    }
    if let PastPosition::Archive(_) = source.at {
        text =
            text.with_hint("for a deleted key, pass an earlier --until-time or --until-revision");
    }
    Fatal::new(Cause::Failed, text).with_id("key-not-found")
}
