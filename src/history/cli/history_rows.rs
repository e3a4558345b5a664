//! Formats the changes that `history` lists, and the tables that summarise a long history.

use std::cmp::Reverse;
use std::io::{self, Write};

use etcd_syncer_archive::read::{KeyChange, KeyChanges, RequestKind, Resumption};
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_base::text::plural::pluralize;
use itertools::Itertools as _;

use crate::history::Activity;

/// The limit for each revision. JSON has all keys.
const KEYS_SHOWN: usize = 5;
const ROWS_SHOWN: usize = 20;

fn action(change: &KeyChange, request: RequestKind) -> &'static str {
    match (change.before, change.after) {
        (None, _) => "created",
        (Some(_), Some(_)) => "updated",
        (Some(_), None) if request == RequestKind::LeaseEnd => "expired",
        (Some(_), None) => "deleted",
    }
}

pub(super) fn write_json(changes: &KeyChanges, out: &mut impl Write) -> io::Result<()> {
    let order = |change: &&KeyChange| (change.after.is_none(), change.before.is_some());
    for change in changes.keys.iter().sorted_by_key(order) {
        let row = serde_json::json!({
            "time": changes.time, "is_late": changes.is_late, "timeline": changes.timeline,
            "feed": changes.timeline.feed, "revision": changes.revision, "user": changes.user,
            "action": action(change, changes.request), "key": change.key.escaped(),
        });
        writeln!(out, "{row}")?;
    }
    Ok(())
}

pub(super) fn lines(changes: &KeyChanges) -> Vec<String> {
    let late = if changes.is_late { " or earlier" } else { "" };
    let start = format!("{}{late}  revision {}", changes.time, changes.revision);
    let by = if changes.user.is_empty() {
        String::new()
    } else {
        format!("  by {}", changes.user.in_quotes())
    };
    let shown = changes.keys.iter().take(KEYS_SHOWN).map(|change| {
        let action = if change.adds_mark() {
            "marked for deletion"
        } else {
            action(change, changes.request)
        };
        format!("{start}  {action}  {}{by}", change.key.in_quotes())
    });
    let more = changes.keys.len().saturating_sub(KEYS_SHOWN);
    let rest = (more > 0).then(|| format!("{start}  and {}", pluralize(more, "more key")));
    shown.chain(rest).collect()
}

/// Without this notice, a key's last listed update would pass for its current value.
pub(super) fn dropped_updates(resumption: &Resumption<'_>) -> Option<String> {
    let older = resumption.rolled_back.iter().filter(|change| {
        let versions = change.before.zip(change.after);
        versions.is_some_and(|(before, after)| after.modified < before.modified)
    });
    let example = older.clone().next()?.key.in_quotes();
    Some(format!(
        "A restore or a failover before {} appears to have dropped updates of {}, such as \
         {example}.",
        resumption.time,
        pluralize(older.count(), "key")
    ))
}

/// Keeps the last row and the ones that miss the most keys, in their order.
pub(super) fn most_important<T>(rows: &[T], count: usize, missing: fn(&T) -> usize) -> Vec<&T> {
    let rank = |place: &usize| Reverse((place + 1 == rows.len(), missing(&rows[*place]), *place));
    let places = (0..rows.len()).sorted_by_key(rank).take(count);
    places.sorted().map(|place| &rows[place]).collect()
}

pub(super) fn table(title: &str, rows: &[Activity]) -> Vec<String> {
    if rows.is_empty() {
        return Vec::new();
    }
    let head = [
        "FROM",
        "REVISIONS",
        "USER",
        "KEYS",
        "MISSING",
        "COMMON PREFIX",
    ];
    let mut cells = vec![head.map(str::to_owned)];
    let shown = most_important(rows, ROWS_SHOWN, |row| row.missing);
    cells.extend(shown.iter().map(|row| {
        [
            row.from.to_string(),
            row.revisions.to_string(),
            if row.user.is_empty() {
                "-".to_owned()
            } else {
                row.user.in_quotes()
            },
            row.keys.to_string(),
            row.missing.to_string(),
            row.prefix.in_quotes(),
        ]
    }));
    let width = |column: usize| cells.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let mut lines = vec![format!("{title}:")];
    for row in &cells {
        let mut padded = row
            .iter()
            .enumerate()
            .map(|(column, cell)| format!("{cell:0$}", width(column)));
        lines.push(padded.join("  ").trim_end().to_owned());
    }
    if rows.len() > shown.len() {
        lines.push(format!(
            "and {} more, none with more missing keys",
            rows.len() - shown.len()
        ));
    }
    lines.push(String::new());
    lines
}
