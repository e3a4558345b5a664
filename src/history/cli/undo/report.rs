//! Prints the preview and the result of `undo`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::io::{self, Write};

use bytes::Bytes;
use etcd_syncer_base::etcd::base64;
use etcd_syncer_base::etcd::ids::{ClusterId, as_text};
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_command::console::output::{
    ignore_broken_pipe, output_error, print_json, print_wrapped,
};
use itertools::Itertools as _;
use serde::Serialize;

use super::results::{KeyResult, Words};
use super::steps::{Instruction, instruction, print_steps};
use crate::cli::options::warn_if_incomplete;
use crate::cli::value_text::diff;
use crate::undo::{Decision, Extent, Item, Plan, Reason, Reverted, Step};
use crate::{PastPosition, directory};

/// The limit for each list. JSON has all keys, and whole values.
const KEYS_SHOWN: usize = 20;

pub(super) type CurrentValues = HashMap<Bytes, Vec<u8>>;

/// The cluster to which `undo` writes.
#[derive(Serialize)]
pub(super) struct Destination {
    #[serde(serialize_with = "as_text")]
    pub(super) cluster: ClusterId,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) site: Option<String>,
    pub(super) endpoints: Vec<String>,
}

pub(super) struct Report {
    pub(super) destination: Destination,
    pub(super) extent: Extent,
    /// `None` unless values are to be shown.
    pub(super) values: Option<CurrentValues>,
    pub(super) as_json: bool,
}

#[derive(Serialize)]
struct Json<'a> {
    #[serde(flatten)]
    at: &'a PastPosition,
    destination: &'a Destination,
    keys: BTreeMap<&'static str, Vec<String>>,
    errors: BTreeMap<String, String>,
    written: Option<RevisionRange>,
    steps: Vec<Instruction>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    values: BTreeMap<String, JsonValues>,
}

/// The values of a key, in base64.
#[derive(Serialize)]
struct JsonValues {
    old: Option<String>,
    /// The value at the time of the preview.
    current: Option<String>,
}

impl Report {
    /// JSON has only the result.
    pub(super) fn print_preview(&self, plan: &Plan) -> Result<(), Fatal> {
        if self.as_json {
            return Ok(());
        }
        let Destination { cluster, site, endpoints } = &self.destination;
        let site = site.as_ref().map(|site| format!(" ({site})")).unwrap_or_default();
        print_wrapped(&format!(
            "Destination: cluster {cluster}{site} at {}",
            endpoints.join(", ")
        ))?;
        let mut heading = Vec::from(match self.extent {
            Extent::Until(_) => {
                format!("The keys {}. Keys created later are kept.\n", plan.at.describe())
            }
            Extent::Range(reverted, range) => {
                let done = if reverted == Reverted::Deletions { "deleted" } else { "changed" };
                format!("The keys that were {done} at revision {range}. No other key is changed.\n")
            }
        });
        match &plan.at {
            PastPosition::Archive(reached) => warn_if_incomplete(reached, &mut heading),
            PastPosition::Snapshot { .. } if !plan.creates_keys() => Ok(()),
            PastPosition::Snapshot { .. } => writeln!(
                heading,
                "A snapshot does not show whether a missing key was later deleted on purpose. A key \
                 that was deleted before that revision does NOT return: `history` lists those."
            ),
        }
        .map_err(output_error)?;
        print_wrapped(String::from_utf8_lossy(&heading).trim_end())?;
        print_keys(plan, plan.items.iter(), self.values.as_ref())
    }

    /// The text has only the keys that the preview has announced for a write.
    pub(super) fn print_result(&self, plan: &Plan, steps: &[Step]) -> Result<(), Fatal> {
        if self.as_json {
            return self.print_json(plan, steps);
        }
        print_keys(plan, plan.items.iter().filter(|item| item.outcome.is_some()), None)?;
        print_steps(steps)?;
        match plan.items.iter().filter_map(Item::obstacle).count() {
            0 => Ok(()),
            count => print_wrapped(&format!(
                "\nThe recovery is INCOMPLETE without {}: see NOT RESTORED above.",
                pluralize(count, "key")
            )),
        }
    }

    fn print_json(&self, plan: &Plan, steps: &[Step]) -> Result<(), Fatal> {
        let mut json = Json {
            at: &plan.at,
            destination: &self.destination,
            keys: BTreeMap::new(),
            errors: BTreeMap::new(),
            written: plan.written,
            steps: steps.iter().map(instruction).collect(),
            values: BTreeMap::new(),
        };
        for (result, item) in with_results(plan.items.iter()) {
            let key = item.evidence.key.escaped();
            let Words { name, title, .. } = result.words();
            json.errors.extend(item.obstacle().map(|_| (key.clone(), title)));
            if let Some(current) = &self.values {
                let values = JsonValues {
                    old: old_value(plan, item)?.map(|value| base64::encode(&value)),
                    current: current.get(&item.evidence.key).map(|value| base64::encode(value)),
                };
                json.values.insert(key.clone(), values);
            }
            json.keys.entry(name).or_default().push(key);
        }
        print_json(&json)
    }
}

/// An object that loses its mark may also need kubectl, and is then listed twice.
fn with_results<'a>(
    items: impl Iterator<Item = &'a Item>,
) -> impl Iterator<Item = (KeyResult<'a>, &'a Item)> {
    items.flat_map(|item| {
        let results = [Some(KeyResult::of(item)), item.manifest().map(|_| KeyResult::Replace)];
        results.into_iter().flatten().dedup().map(move |result| (result, item))
    })
}

fn old_value(plan: &Plan, item: &Item) -> Result<Option<Bytes>, Fatal> {
    let has_past = item.decision != Decision::Skip(Reason::Created);
    has_past.then(|| plan.past.value_of(&item.evidence.wanted)).transpose()
}

fn print_keys<'a>(
    plan: &Plan,
    items: impl Iterator<Item = &'a Item>,
    values: Option<&CurrentValues>,
) -> Result<(), Fatal> {
    let lists = with_results(items).into_group_map();
    for (result, items) in lists.into_iter().sorted_by_key(|(result, _)| *result) {
        let Words { title, advice, .. } = result.words();
        let written = plan.written.filter(|_| result == KeyResult::Restored);
        let at = written.map(|range| format!(", at revision {range}")).unwrap_or_default();
        let mut lines = vec![format!("\n{title}: {}{at}", pluralize(items.len(), "key"))];
        let is_counted = matches!(
            result,
            KeyResult::Restored | KeyResult::Skipped(Reason::Unchanged | Reason::Rebuilt)
        );
        let limit =
            if matches!(result, KeyResult::NotRestored(_)) { items.len() } else { KEYS_SHOWN };
        let shown = if is_counted { 0 } else { limit };
        // What Kubernetes has created by itself would hide the objects of a bad release.
        let listed = items.iter().sorted_by_key(|it| it.evidence.wanted.category.is_background());
        for item in listed.take(shown) {
            lines.push(format!("    {}", item.evidence.key.escaped()));
            if let Some(values) = values
                && let Some(old) = old_value(plan, item)?
            {
                let current = values.get(&item.evidence.key).map_or(&[][..], Vec::as_slice);
                lines.extend(diff(current, &old).iter().map(|line| format!("      {line}")));
            }
        }
        if (1..items.len()).contains(&shown) {
            let more = items.len() - shown;
            lines.push(format!("    and {more} more, which --dry-run --json lists"));
            lines.extend(by_directory(&items));
        }
        ignore_broken_pipe(writeln!(io::stdout(), "{}", lines.join("\n")))?;
        if !advice.is_empty() {
            print_wrapped(&advice.join(" "))?;
        }
    }
    Ok(())
}

/// Shows whether a long list has keys that do not belong to the accident.
fn by_directory(items: &[&Item]) -> Vec<String> {
    let counts = items.iter().counts_by(|item| directory(&item.evidence.key));
    let heading = format!("  In {}, the largest first:", pluralize(counts.len(), "directory"));
    let largest =
        counts.into_iter().k_smallest_by_key(KEYS_SHOWN, |(name, count)| (Reverse(*count), *name));
    let rows = largest.map(|(name, count)| format!("    {count:>7}  {}", name.in_quotes()));
    [heading].into_iter().chain(rows).collect()
}
