//! `etcd-syncer archive`: lists the restorable ranges and the gaps, and verifies the archive.

use std::io::{self, Write};

use indicatif::HumanBytes;
use itertools::Itertools as _;

use super::options::{ReaderArgs, with_progress};
use crate::archive::read::verify;
use crate::archive::{Gap, Range, Timeline, Timestamp};
use crate::cli::output;
use crate::etcd::ids::Revision;
use crate::etcd::plural::pluralize;
use crate::exit::{Exit, Fatal};
use crate::text::{Message, with_hint_lines};

/// Options of `archive`.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Args {
    /// Also roll each base forward, and compare it with the next. Exits with code 1 on a problem.
    #[arg(long)]
    verify: bool,
    #[command(flatten)]
    reader: ReaderArgs,
}

#[derive(serde::Serialize)]
struct Listing {
    ranges: Vec<Row>,
    gaps: Vec<Gap>,
    /// `None` without `--verify`.
    problems: Option<Vec<Message>>,
}

#[derive(serde::Serialize)]
struct Row {
    timeline: Timeline,
    from: Timestamp,
    until: Timestamp,
    first_revision: Revision,
    bases: usize,
    entries: u64,
    bytes: u64,
}

impl Row {
    fn of(range: &Range<'_>) -> Self {
        let bases = range.bases.iter().map(|it| it.bytes);
        Self {
            timeline: range.first.timeline,
            from: range.from(),
            until: range.until,
            first_revision: range.first.content.revision,
            bases: range.bases.len(),
            entries: range.first.content.index.distance_to(range.last),
            bytes: bases.chain(range.segments.iter().map(|it| it.bytes)).sum(),
        }
    }
}

pub(in crate::cli) fn main(args: &Args) -> Result<Exit, Fatal> {
    let runtime = crate::cli::runtime()?;
    let reader = runtime.block_on(args.reader.open())?;
    let listing = Listing {
        ranges: reader
            .catalog
            .required_ranges()?
            .iter()
            .map(Row::of)
            .collect(),
        gaps: reader.catalog.gaps(),
        problems: args
            .verify
            .then(|| runtime.block_on(with_progress(Box::pin(verify(&reader))))),
    };
    output::print(&listing, args.reader.json, print)?;
    let has_problems = listing.problems.is_some_and(|it| !it.is_empty());
    Ok(if has_problems {
        Exit::Negative
    } else {
        Exit::Ok
    })
}

fn print(listing: &Listing, out: &mut impl Write) -> io::Result<()> {
    let gaps = listing.gaps.iter();
    let gaps = gaps.map(|it| {
        (
            (it.from, it.until),
            format!("GAP         {} to {}", it.from, it.until),
        )
    });
    let ranges = listing.ranges.iter().map(|it| {
        let (bases, entries) = (pluralize(it.bases, "base"), pluralize(it.entries, "entry"));
        let text = format!(
            "restorable  {} to {}\n            timeline {}\n            from revision {}: {bases}, \
             {entries}, {}",
            it.from,
            it.until,
            it.timeline,
            it.first_revision,
            HumanBytes(it.bytes)
        );
        ((it.from, it.until), text)
    });
    ranges
        .chain(gaps)
        .sorted()
        .try_for_each(|it| writeln!(out, "{}", it.1))?;
    match listing.problems.as_deref() {
        None => Ok(()),
        Some([]) => {
            let compared: usize = listing.ranges.iter().map(|it| it.bases - 1).sum();

            writeln!(
                out,
                "\nVerified: every range restores. Bases compared with the log: {compared}."
            )
        }
        Some(all) => all
            .iter()
            .try_for_each(|it| writeln!(out, "\nERROR: {}", with_hint_lines(it))),
    }
}
