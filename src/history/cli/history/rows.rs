//! Formats the changes that `history` lists, and the tables that summarise a long history.

use std::cmp::Reverse;

use bytes::Bytes;
use etcd_syncer_archive::read::{
    KeyChange, KeyChanges, KeyVersion, PastState, RequestKind, Resumption,
};
use etcd_syncer_base::etcd::base64;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_command::console::terminal;
use itertools::Itertools as _;

use crate::cli::value_text::diff;
use crate::summary::Activity;

/// The limit for each revision. JSON has all keys.
const KEYS_SHOWN: usize = 5;
pub(super) const ROWS_SHOWN: usize = 20;

fn action(change: &KeyChange, request: RequestKind) -> &'static str {
    match (change.before, change.after) {
        // A volume enters the selection of a namespace with the update that binds it.
        (None, Some(after)) if after.created == after.modified => "created",
        (_, Some(_)) => "updated",
        (_, None) if request == RequestKind::LeaseEnd => "expired",
        (_, None) => "deleted",
    }
}

fn value(past: &PastState, version: Option<KeyVersion>) -> Result<Option<Bytes>, Fatal> {
    version.map(|version| past.value_of(&version)).transpose()
}

/// One JSON object for each key. `values` is `None` unless they are to be shown.
pub(super) fn json_rows(
    changes: &KeyChanges,
    values: Option<&PastState>,
) -> Result<Vec<serde_json::Value>, Fatal> {
    let order = |change: &&KeyChange| (change.after.is_none(), change.before.is_some());
    let mut rows = Vec::new();
    for change in changes.keys.iter().sorted_by_key(order) {
        let mut row = serde_json::json!({
            "time": changes.time, "is_late": changes.is_late, "timeline": changes.timeline,
            "feed": changes.timeline.feed, "revision": changes.revision, "user": changes.user,
            "action": action(change, changes.request), "key": change.key.escaped(),
        });
        if !changes.timeline.has_times() {
            for unknown in ["time", "is_late", "timeline", "feed", "user"] {
                row[unknown] = serde_json::Value::Null;
            }
        }
        if let Some(past) = values {
            for (name, version) in [("old_value", change.before), ("new_value", change.after)] {
                row[name] = value(past, version)?.map(|value| base64::encode(&value)).into();
            }
        }
        rows.push(row);
    }
    Ok(rows)
}

/// One entry for each key. With `values`, an entry continues with the lines of its diff.
pub(super) fn entries(
    changes: &KeyChanges,
    values: Option<&PastState>,
) -> Result<Vec<String>, Fatal> {
    let late = if changes.is_late { " or earlier" } else { "" };
    let time = changes.timeline.has_times().then(|| format!("{}{late}  ", changes.time));
    let start = format!("{}revision {}", time.unwrap_or_default(), changes.revision);
    let by = if changes.user.is_empty() {
        String::new()
    } else {
        format!("  by {}", changes.user.in_quotes())
    };
    let mut entries = Vec::new();
    for change in changes.keys.iter().take(KEYS_SHOWN) {
        let action = if change.adds_mark() {
            "marked for deletion"
        } else {
            action(change, changes.request)
        };
        let mut lines = vec![format!("{start}  {action}  {}{by}", change.key.in_quotes())];
        if let Some(past) = values {
            let before = value(past, change.before)?.unwrap_or_default();
            let after = value(past, change.after)?.unwrap_or_default();
            lines.extend(diff(&before, &after).iter().map(|line| format!("      {line}")));
        }
        entries.push(lines.join("\n"));
    }
    let more = changes.keys.len().saturating_sub(KEYS_SHOWN);
    if more > 0 {
        entries.push(format!("{start}  and {}", pluralize(more, "more key")));
    }
    Ok(entries)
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
    let head = ["FROM", "REVISIONS", "USER", "KEYS", "MISSING", "COMMON PREFIX"];
    let mut cells = vec![head.map(str::to_owned)];
    let shown = most_important(rows, ROWS_SHOWN, |row| row.missing);
    cells.extend(shown.iter().map(|row| {
        [
            row.time().map_or_else(|| "-".to_owned(), |time| time.to_string()),
            row.revisions.to_string(),
            if row.user.is_empty() { "-".to_owned() } else { row.user.in_quotes() },
            row.keys.to_string(),
            row.describe_missing(),
            row.prefix.in_quotes(),
        ]
    }));
    let mut lines = vec![format!("{title}:")];
    lines.extend(terminal::table(&cells));
    if rows.len() > shown.len() {
        lines.push(format!("and {} more, none with more missing keys", rows.len() - shown.len()));
    }
    lines.push(String::new());
    lines
}
