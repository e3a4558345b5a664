//! The arguments, preview, prompt and report of `etcd-syncer undo`.

use std::collections::BTreeMap;
use std::io::{self, Write};

use super::options::{KeyArgs, ReaderArgs, TargetArgs, warn_if_incomplete};
use super::progress::with_progress;
use crate::archive::read::Reached;
use crate::cli::confirm::confirm;
use crate::cli::output;
use crate::client::{Role, log_if_slow};
use crate::command::archive::{Undo, UndoState};
use crate::config::{PrimaryArgs, TlsArgs};
use crate::etcd::plural::pluralize;
use crate::exit::{Cause, Exit, Fatal};
use crate::text::Escape as _;

/// Of each list. JSON has all keys.
const KEYS_SHOWN: usize = 20;

/// Options of `undo`.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Args {
    /// Overwrite no key that exists.
    #[arg(long)]
    missing_only: bool,
    /// Only show the preview.
    #[arg(long)]
    dry_run: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    reader: ReaderArgs,
    #[command(flatten)]
    primary: PrimaryArgs,
    #[command(flatten)]
    tls: TlsArgs,
}

#[derive(serde::Serialize)]
struct Report {
    #[serde(flatten)]
    at: Reached,
    keys: BTreeMap<UndoState, Vec<String>>,
}

impl Report {
    fn of(undo: &Undo<'_>, at: Reached) -> Self {
        let mut keys = BTreeMap::<_, Vec<_>>::new();
        for item in &undo.items {
            keys.entry(item.state).or_default().push(item.key.escaped());
        }
        Self { at, keys }
    }
}

const INCOMPLETE: &str = "undo needs --prefix or --pattern, and --until-time or --until-revision; \
                          hint: `etcd-syncer history --prefix=P` prints the complete command";

pub(in crate::cli) fn main(args: Args) -> Result<Exit, Fatal> {
    let (selection, as_json) = (args.keys.selection()?, args.reader.json);
    let target = args.target.target().filter(|_| !selection.is_everything());
    let target = target.ok_or_else(|| Fatal::new(Cause::Usage, INCOMPLETE))?;
    let primary = args
        .primary
        .required(args.tls.min_version, "--primary-endpoints is missing")?;
    let complete = |fatal: Fatal| fatal.completed(&primary.primary_connections());
    let runtime = crate::cli::runtime()?;
    let reader = runtime.block_on(args.reader.open())?;
    let (cluster, id) = runtime.block_on(log_if_slow("connecting to the primary", async {
        let cluster = primary.connect(Role::PRIMARY).await?;
        let header = cluster.find_reachable_endpoint().await;
        let header = header.map_err(|it| cluster.fatal("read", &it))?;
        Ok::<_, Fatal>((cluster, header.cluster))
    }))?;
    let (past, at) = runtime.block_on(with_progress(&reader, Box::pin(reader.state_at(target))))?;
    let previewing = Box::pin(Undo::preview(
        &past,
        &cluster,
        &selection,
        args.missing_only,
    ));
    let mut undo = runtime
        .block_on(log_if_slow("reading the keys", previewing))
        .map_err(complete)?;

    runtime.block_on(Box::pin(undo.check_is_primary(&args.reader.stream.name)))?;
    let name = primary.connection_flags.name(id);
    if id != at.timeline.cluster {
        tracing::warn!(
            "WARNING: the keys are from cluster {}, not from {name}",
            at.timeline.cluster
        );
    }
    let pending = undo.items.iter().filter(|it| it.state.is_pending()).count();
    let is_final = args.dry_run || pending == 0;
    if is_final || !as_json {
        output::print(&Report::of(&undo, at), as_json, print_preview)?;
    }
    if is_final {
        return Ok(Exit::Ok);
    }
    if !args.yes {
        let question = format!("\nWrite {} to {name}?", pluralize(pending, "key"));
        confirm(&question, "undo cancelled: nothing was changed")?;
    }
    undo.items.retain(|it| as_json || it.state.is_pending());
    let applied = runtime.block_on(log_if_slow("writing the keys", Box::pin(undo.apply())));
    undo.items.retain(|it| as_json || !it.state.is_pending());
    let report = Report::of(&undo, at);
    output::print(&report, as_json, print_keys)?;
    applied.map_err(complete)?;
    let has_conflicts = report.keys.contains_key(&UndoState::Conflict);
    Ok(if has_conflicts {
        Exit::Negative
    } else {
        Exit::Ok
    })
}

fn print_preview(report: &Report, out: &mut impl Write) -> io::Result<()> {
    let Reached { revision, time, .. } = report.at;
    writeln!(
        out,
        "The keys at revision {revision}, as of {time}. Keys created later are kept."
    )?;
    warn_if_incomplete(&report.at, out)?;
    print_keys(report, out)
}

fn print_keys(report: &Report, out: &mut impl Write) -> io::Result<()> {
    for (state, keys) in &report.keys {
        let (what, shown) = match state {
            UndoState::Missing => ("To create", KEYS_SHOWN),
            UndoState::Differs => ("To OVERWRITE, unless you pass --missing-only", KEYS_SHOWN),
            UndoState::Restored => ("Restored", 0),
            UndoState::Unchanged => ("Already as they were", 0),
            UndoState::Kept => ("Kept with a later value", KEYS_SHOWN),
            UndoState::LeaseExpired => ("Skipped, because the lease has expired", KEYS_SHOWN),
            UndoState::Conflict => (
                "NOT RESTORED, because changed since the preview",
                usize::MAX,
            ),
        };
        writeln!(out, "\n{what}: {}", pluralize(keys.len(), "key"))?;
        keys.iter()
            .take(shown)
            .try_for_each(|key| writeln!(out, "    {key}"))?;
        if (1..keys.len()).contains(&shown) {
            writeln!(
                out,
                "    and {} more, which --dry-run --json lists",
                keys.len() - shown
            )?;
        }
    }
    Ok(())
}
