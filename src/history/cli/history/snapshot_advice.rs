//! Prints the deletions in a snapshot, and the one `undo` command with which the operator chooses
//! among them.

use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_command::console::output::print_wrapped;
use etcd_syncer_command::console::terminal;
use itertools::Itertools as _;

use super::advice::Advice;
use super::rows::ROWS_SHOWN;
use crate::key_path::collection;
use crate::summary::{Activity, Removals, by_revision};

pub(super) fn print(advice: &Advice<'_>, removals: &Removals, end: Revision) -> Result<(), Fatal> {
    if removals.marked_earlier > 0 {
        print_wrapped(&format!(
            "\nThe deletion of {} began before the compaction. For those, use an earlier snapshot.",
            pluralize(removals.marked_earlier, "key")
        ))?;
    }
    let deletions = by_revision(removals);
    let Some((last, earlier)) = deletions.split_last() else {
        let undo = advice.undo_command("until-revision", &end.to_string(), None);
        return print_wrapped(&format!("If the snapshot is from before the accident: `{undo}`"));
    };
    print_wrapped(&format!("\nDeletions:\n{}", table(&deletions).join("\n")))?;
    let undo = advice.undo_command("until-revision", &revision_before(last), None);
    print_wrapped(&format!(
        "\nTo bring back what is missing since just before the last deletion:\n\n    {undo}"
    ))?;
    let bound = if earlier.iter().any(|deletion| deletion.may_miss_fewer) { "up to " } else { "" };
    match earlier.iter().map(|deletion| deletion.missing).sum::<usize>() {
        0 => Ok(()),
        missing => print_wrapped(&format!(
            "\nThis command LEAVES OUT {bound}{} of earlier deletions. A snapshot does not show \
             where an accident began: if it began earlier, take --until-revision from that \
             row.",
            pluralize(missing, "missing key")
        )),
    }
}

fn revision_before(deletion: &Activity) -> String {
    (deletion.revisions.first.0 - 1).to_string()
}

/// In a long table, consecutive deletions share a row: similar ones, and then the smallest ones.
fn table(deletions: &[Activity]) -> Vec<String> {
    let joined = |run: &[Activity]| Activity::sum(run.iter().cloned());
    let is_similar = |one: &Activity, next: &Activity| {
        deletions.len() > ROWS_SHOWN && collection(&one.prefix) == collection(&next.prefix)
    };
    let rows = deletions.chunk_by(is_similar).filter_map(joined).collect_vec();
    let importance = |(previous, row): &(&Activity, &Activity)| {
        (row.missing, row.revisions.first.0 - previous.revisions.last.0)
    };
    let starts = rows.iter().tuple_windows().k_largest_by_key(ROWS_SHOWN - 1, importance);
    let starts = starts.map(|(_, row)| row.revisions.first).collect_vec();
    let shown = rows.chunk_by(|_, next| !starts.contains(&next.revisions.first)).filter_map(joined);
    let head = ["--until-revision", "KEYS", "MISSING", "COMMON PREFIX"].map(str::to_owned);
    let cells = shown.map(|row| {
        [
            revision_before(&row),
            row.keys.to_string(),
            row.describe_missing(),
            row.prefix.in_quotes(),
        ]
    });
    terminal::table(&[head].into_iter().chain(cells).collect_vec())
}
