//! The arguments and output of `etcd-syncer show`, which prints past values.

mod formats;

use std::io::{self, IsTerminal as _, Write as _};

use bytes::Bytes;
use etcd_syncer_archive::Target;
use etcd_syncer_archive::read::{ArchivedState, PastState, Selection};
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_command::console::output::{ignore_broken_pipe, output_error, print_json};
use etcd_syncer_kubernetes::is_claim;
use etcd_syncer_model::pipeline::scope::parse_key;
use itertools::Itertools as _;

use self::formats::Json;
use super::options::{
    KeyArgs, ReaderArgs, SnapshotArgs, TargetArgs, warn_if_incomplete, warn_if_old,
};
use super::progress::{while_reading_snapshot, with_progress};
use super::value_text;
use crate::PastPosition;
use crate::key_path::name;

const SIMILAR_KEYS_SHOWN: usize = 5;
const SELECTION: [&str; 3] = ["prefix", "pattern", "namespace"];

/// Options of `show`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The key, as history prints it. Without it, the selected keys are printed as one YAML stream.
    #[arg(value_name = "KEY", value_parser = parse_key)]
    #[arg(required_unless_present_any = SELECTION, conflicts_with_all = SELECTION)]
    key: Option<Bytes>,
    /// Write the stored bytes, to a file or a pipe.
    #[arg(long, conflicts_with = "json", conflicts_with_all = SELECTION)]
    raw: bool,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    file: SnapshotArgs,
    #[command(flatten)]
    reader: ReaderArgs,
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
    args.file.require_source(&args.reader)?;
    let selection = match &args.key {
        Some(key) => Selection::of_prefix(key.clone()),
        None => args.keys.selection()?,
    };
    let source = etcd_syncer_command::runtime()?.block_on(read(args, &selection))?;
    match &args.key {
        Some(key) => print_one(args, key, &source),
        None => print_selected(args, &selection, &source),
    }
}

fn print_selected(args: &Args, selection: &Selection, source: &Source) -> Result<Exit, Fatal> {
    let keys = source.past.selected(selection)?;
    let position = source.at.describe();
    if keys.is_empty() {
        let text = message!["no selected key existed {position}", hint = "check the selection"];
        return Err(Fatal::new(Cause::Failed, with_earlier_states(text, source))
            .with_id("nothing-selected"));
    }
    if args.reader.json {
        formats::print_json_lines(&source.past, keys, &source.at)?;
    } else {
        let mut heading = format!("The {} {position}.", pluralize(keys.len(), "selected key"));
        if keys.iter().any(|(key, _)| is_claim(key)) {
            heading += "\nkubectl cannot bind a claim to its released volume, but `undo` can.";
        }
        print_heading(args, &source.at, &heading).map_err(output_error)?;
        formats::print_yaml(&source.past, keys, selection)?;
    }
    Ok(Exit::Ok)
}

fn print_one(args: &Args, key: &[u8], source: &Source) -> Result<Exit, Fatal> {
    let Some(meta) = source.past.state.key(key) else {
        return Err(not_found(key, source));
    };
    let value = source.past.value(meta)?;
    if args.reader.json {
        print_json(&Json::new(&source.at, key, meta.modified, &value))?;
        return Ok(Exit::Ok);
    }
    let position = source.at.describe();
    let heading = format!("The value {position}. It was written at revision {}.", meta.modified);
    print_heading(args, &source.at, &heading).map_err(output_error)?;
    let mut out = io::stdout();
    ignore_broken_pipe(if args.raw {
        out.write_all(&value).and_then(|()| out.flush())
    } else {
        let text = value_text::whole(&value);
        writeln!(out, "{}", text.strip_suffix('\n').unwrap_or(&text))
    })?;
    Ok(Exit::Ok)
}

async fn read(args: &Args, selection: &Selection) -> Result<Source, Fatal> {
    let target = args.target.target().unwrap_or(Target::Latest);
    if let Some(snapshot) = args.file.source(&args.reader) {
        let is_wanted = |other: &[u8]| match &args.key {
            Some(key) => is_similar(other, key),
            None => selection.may_contain(other),
        };
        let past = while_reading_snapshot(|| snapshot.state_at(target, &is_wanted)).await?;
        let at = snapshot.position(past.state.position().revision);
        return Ok(Source { past, at });
    }
    let reader = args.reader.open_history_of(target).await?;
    let ArchivedState { past, reached } = with_progress(&reader, reader.state_at(target)).await?;
    args.target.check_standing(&reached)?;
    let at = PastPosition::Archive(reached);
    Ok(Source { past, at })
}

/// Standard output has only the value.
fn print_heading(args: &Args, at: &PastPosition, heading: &str) -> io::Result<()> {
    let out = &mut io::stderr();
    writeln!(out, "{heading}")?;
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
    let similar = keys.filter(|other| is_similar(other, key));
    let similar = similar.take(SIMILAR_KEYS_SHOWN).map(<[u8]>::in_quotes).join(", ");
    if !similar.is_empty() {
        text = text.with_hint(format!("similar keys include {similar}"));
    }
    Fatal::new(Cause::Failed, with_earlier_states(text, source)).with_id("key-not-found")
}

fn is_similar(other: &[u8], key: &[u8]) -> bool {
    other.starts_with(key) || name(other) == name(key)
}

fn with_earlier_states(text: Message, source: &Source) -> Message {
    text.with_hint(match source.at {
        PastPosition::Archive(_) => {
            "for a deleted key, pass an earlier --until-time or --until-revision"
        }
        PastPosition::Snapshot { .. } => "for a deleted key, pass an earlier --until-revision",
    })
}
