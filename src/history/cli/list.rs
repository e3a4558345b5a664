//! `etcd-syncer archive`: lists the restorable ranges and the gaps, and verifies the archive.

use std::io::{self, Write};
use std::time::Duration;

use etcd_syncer_archive::read::verify;
use etcd_syncer_archive::{Catalog, Feed, Gap, KeyId, KeyUse, Range, Timeline};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::{Exit, Fatal};
use etcd_syncer_base::text::Message;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_command::console::output;
use indicatif::HumanBytes;
use itertools::Itertools as _;

use super::options::{ReaderArgs, warn_if_old};
use super::progress::with_progress;

/// An idle primary's archive advances twice in this time.
const CURRENT_WITHIN: Duration = Duration::from_secs(75);

/// Options of `archive`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Also roll each base forward, and compare it with the next. Exits with code 1 on a problem.
    #[arg(long)]
    verify: bool,
    #[command(flatten)]
    reader: ReaderArgs,
}

#[derive(serde::Serialize)]
struct Listing {
    ranges: Vec<Row>,
    /// The long-term bases whose states no range contains.
    points: Vec<Point>,
    gaps: Vec<Gap>,
    /// The last timeline of each history. With several, `restore` needs `--timeline`.
    latest: Vec<Timeline>,
    /// The start of a gap that lasts until now.
    stopped_at: Option<Timestamp>,
    /// The keys that the objects need. Empty unless the archive is encrypted.
    keys: Vec<KeyUse>,
    /// The keys in the key file that no object needs.
    unused_keys: Vec<KeyId>,
    /// `None` without `--verify`.
    problems: Option<Vec<Message>>,
}

#[derive(serde::Serialize)]
struct Row {
    timeline: Timeline,
    feed: Feed,
    /// The timeline that represents all those of the same history of this cluster.
    group: Timeline,
    predecessor: Option<Timeline>,
    from: Timestamp,
    until: Timestamp,
    first_revision: Revision,
    bases: usize,
    entries: u64,
    bytes: u64,
}

#[derive(serde::Serialize)]
struct Point {
    timeline: Timeline,
    time: Timestamp,
    revision: Revision,
    bytes: u64,
    /// Two members have contradicted the base, so it may be wrong.
    is_contradicted: bool,
}

impl Row {
    fn of(range: &Range<'_>, catalog: &Catalog) -> Self {
        let bases = range.bases.iter().map(|base| base.bytes);
        Self {
            timeline: range.first.timeline,
            feed: range.timeline().feed,
            group: catalog.group_of(range.timeline()),
            predecessor: catalog.link(range.timeline()).map(|link| link.predecessor),
            from: range.from(),
            until: range.until,
            first_revision: range.first.content.revision,
            bases: range.bases.len(),
            entries: range.first.content.index.distance_to(range.last),
            bytes: bases.chain(range.segments.iter().map(|segment| segment.bytes)).sum(),
        }
    }
}

pub fn main(args: &Args) -> Result<Exit, Fatal> {
    let runtime = etcd_syncer_command::runtime()?;
    let reader = if args.verify {
        runtime.block_on(args.reader.open())?
    } else {
        runtime.block_on(args.reader.open_summarised())?
    };
    let catalog = &reader.catalog;
    if catalog.long_term.is_empty() {
        catalog.required_ranges()?;
    }
    let standings = catalog.standings();
    let points = catalog.long_term_points().into_iter().map(|base| Point {
        timeline: base.timeline,
        time: base.content.time,
        revision: base.content.revision,
        bytes: base.bytes,
        is_contradicted: standings[base].is_contradicted(),
    });
    let ranges = catalog.usable_ranges();
    let ends = catalog.ends(&ranges);
    let until = ends.iter().map(|end| end.until).max();
    let mut keys = reader.whole_catalog().key_uses();
    keys.sort_by_key(|used| used.from);
    let mut unused_keys = reader.store.key_ids();
    unused_keys.retain(|key| keys.iter().all(|used| used.key != *key));
    let listing = Listing {
        keys,
        unused_keys,
        ranges: ranges.iter().map(|range| Row::of(range, catalog)).collect(),
        points: points.collect(),
        latest: ends.iter().map(|end| end.timeline()).collect(),
        stopped_at: until.filter(|until| Timestamp::now().since(*until) > CURRENT_WITHIN),
        gaps: reader.catalog.gaps(),
        problems: args.verify.then(|| runtime.block_on(with_progress(&reader, verify(&reader)))),
    };
    output::print(&listing, args.reader.json, print)?;
    let has_problems = listing.problems.is_some_and(|problems| !problems.is_empty());
    Ok(if has_problems { Exit::Negative } else { Exit::Ok })
}

/// A restorable range, a point or a gap. The order of the fields sorts the listing by time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Period {
    from: Timestamp,
    until: Timestamp,
    text: String,
}

fn describe_range(range: &Row) -> String {
    let bases = pluralize(range.bases, "base");
    let entries = match range.feed {
        Feed::Log => pluralize(range.entries, "entry"),
        Feed::Events => pluralize(range.entries, "watched revision"),
    };
    let link = if range.group == range.timeline {
        range.predecessor.map(|timeline| format!(", follows {timeline}"))
    } else {
        Some(format!(", same history as {}", range.group))
    };
    format!(
        "restorable  {} to {}\n            timeline {}{}\n            from revision {}: \
         {bases}, {entries}, {}",
        range.from,
        range.until,
        range.timeline,
        link.unwrap_or_default(),
        range.first_revision,
        HumanBytes(range.bytes)
    )
}

fn print(listing: &Listing, out: &mut impl Write) -> io::Result<()> {
    let gaps = listing.gaps.iter().map(|gap| Period {
        from: gap.from,
        until: gap.until,
        text: format!("GAP         {} to {}", gap.from, gap.until),
    });
    let ranges = listing.ranges.iter().map(|range| Period {
        from: range.from,
        until: range.until,
        text: describe_range(range),
    });
    let points = listing.points.iter().map(|point| Period {
        from: point.time,
        until: point.time,
        text: format!(
            "long-term   {} at revision {}, {}{}",
            point.time,
            point.revision,
            HumanBytes(point.bytes),
            if point.is_contradicted { ", MAY BE WRONG" } else { "" }
        ),
    });
    for period in ranges.chain(gaps).chain(points).sorted() {
        writeln!(out, "{}", period.text)?;
    }
    if let Some(time) = listing.stopped_at {
        writeln!(out, "GAP         {time} to now")?;
        warn_if_old(time, out)?;
    }
    for used in &listing.keys {
        let objects = pluralize(used.objects, "object");
        let KeyUse { key, until, .. } = used;
        writeln!(out, "key         {key} is needed for {objects}, up to {until}")?;
    }
    for key in &listing.unused_keys {
        writeln!(out, "key         {key} is needed for no object")?;
    }
    if listing.latest.len() > 1 {
        let timelines = listing.latest.iter().join(", ");
        writeln!(
            out,
            "\nWARNING: these timelines do not continue each other, so a restore needs --timeline: \
             {timelines}"
        )?;
    }
    match listing.problems.as_deref() {
        None => Ok(()),
        Some([]) => {
            let compared: usize = listing.ranges.iter().map(|range| range.bases - 1).sum();

            writeln!(
                out,
                "\nVerified: every range restores. Bases compared with the log: {compared}."
            )
        }
        Some(problems) => problems
            .iter()
            .try_for_each(|problem| writeln!(out, "\nERROR: {}", problem.with_hint_lines())),
    }
}
