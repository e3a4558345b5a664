//! Prints the preview and the result of `undo`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::io::{self, Write};

use bytes::Bytes;
use etcd_syncer_base::etcd::base64;
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::revision_range::RevisionRange;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Escape as _, printable};
use etcd_syncer_command::output::{ignore_broken_pipe, output_error, print_json, print_wrapped};
use etcd_syncer_config::ClusterConfig;
use itertools::Itertools as _;
use serde::Serialize;

use super::options::warn_if_incomplete;
use super::undo_steps::{Instruction, instruction, print_steps};
use super::value_text::diff;
use crate::undo::{Extent, Reverted, Step, Undo, UndoItem, UndoState};
use crate::{PastPosition, directory};

/// The limit for each list. JSON has all keys, and whole values.
const KEYS_SHOWN: usize = 20;
const LEFT_TO_KUBERNETES: [UndoState; 4] =
    [UndoState::UnfinishedJob, UndoState::Hidden, UndoState::Rebuilt, UndoState::Transient];

pub(super) type CurrentValues = HashMap<Bytes, Vec<u8>>;

/// The cluster to which `undo` writes.
#[derive(Serialize)]
pub(super) struct Destination {
    cluster: ClusterId,
    #[serde(skip_serializing_if = "Option::is_none")]
    site: Option<String>,
    endpoints: Vec<String>,
}

impl Destination {
    pub(super) fn of(primary: &ClusterConfig, cluster: ClusterId) -> Self {
        let site = primary.site().map(str::to_owned);
        Self { cluster, site, endpoints: primary.endpoints.clone() }
    }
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
    keys: BTreeMap<UndoState, Vec<String>>,
    errors: BTreeMap<String, &'a String>,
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
    pub(super) fn print_preview(&self, undo: &Undo, steps: &[Step]) -> Result<(), Fatal> {
        if self.as_json {
            return self.print_json(undo, steps);
        }
        let Destination { cluster, site, endpoints } = &self.destination;
        let site = site.as_ref().map(|site| format!(" ({site})")).unwrap_or_default();
        print_wrapped(&format!(
            "Destination: cluster {cluster}{site} at {}",
            endpoints.join(", ")
        ))?;
        let mut heading = Vec::from(match self.extent {
            Extent::Until(_) => {
                format!("The keys {}. Keys created later are kept.\n", undo.at.describe())
            }
            Extent::Range(Reverted::Deletions, range) => {
                format!(
                    "The keys that were deleted at revision {range}. No other key is changed.\n"
                )
            }
            Extent::Range(Reverted::Changes, range) => {
                format!(
                    "The keys that were changed at revision {range}. No other key is changed.\n"
                )
            }
        });
        match &undo.at {
            PastPosition::Archive(reached) => warn_if_incomplete(reached, &mut heading),
            PastPosition::Snapshot { .. } if undo.count(UndoState::Missing) == 0 => Ok(()),
            PastPosition::Snapshot { .. } => writeln!(
                heading,
                "A snapshot does not show whether a missing key was later deleted on purpose."
            ),
        }
        .map_err(output_error)?;
        print_wrapped(String::from_utf8_lossy(&heading).trim_end())?;
        print_keys(undo, undo.items.iter(), self.values.as_ref())?;
        let kept = [UndoState::Kept, UndoState::DeletedLater, UndoState::Lock];
        if undo.items.iter().any(|item| kept.contains(&item.state)) {
            print_wrapped(
                "\n--show-values shows the old values. To restore a key that has changed since, \
                 or that is not a lock, select only that key, and pass --overwrite.",
            )?;
        }
        if undo.items.iter().any(|item| LEFT_TO_KUBERNETES.contains(&item.state)) {
            print_wrapped(
                "\nTo restore an object that is left to Kubernetes, pass its whole key as a \
                 --pattern. --dry-run --json lists those keys.",
            )?;
        }
        if matches!(self.extent, Extent::Range(Reverted::Changes, _))
            && undo.items.iter().any(UndoItem::is_kept_for_lease)
        {
            print_wrapped(
                "\nSome keys are NOT REVERTED because of a lease. If a bad write attached a lease \
                 to a permanent key, select that key, and pass --overwrite. Correct any other key \
                 yourself, unless it is a lock: --show-values shows the old values.",
            )?;
        }
        if undo.count(UndoState::NotUpdatable) > 0 {
            print_wrapped(
                "\nTo replace an object that no update can revert, delete it with `kubectl delete \
                 --cascade=foreground` while the controllers run, and then run this command again, \
                 with --overwrite. That also deletes whatever the object owns. If that is a claim, \
                 or the object is one, first set the reclaim policy of its volume to Retain.",
            )?;
        }
        if undo.pending().next().is_none() {
            print_steps(steps)?;
        }
        Ok(())
    }

    /// The text has only the keys that were pending in the preview, and those that still matter.
    pub(super) fn print_result(
        &self,
        undo: &Undo,
        previewed: &[UndoState],
        steps: &[Step],
    ) -> Result<(), Fatal> {
        if self.as_json {
            return self.print_json(undo, steps);
        }
        let items = undo.items.iter().zip(previewed).filter(|(item, previewed)| {
            previewed.is_pending() && !item.state.is_pending() || item.state.is_failure()
        });
        print_keys(undo, items.map(|(item, _)| item), None)?;
        print_steps(steps)
    }

    fn print_json(&self, undo: &Undo, steps: &[Step]) -> Result<(), Fatal> {
        let mut json = Json {
            at: &undo.at,
            destination: &self.destination,
            keys: BTreeMap::new(),
            errors: undo.errors.iter().map(|(key, reason)| (key.escaped(), reason)).collect(),
            written: undo.written,
            steps: steps.iter().map(instruction).collect(),
            values: BTreeMap::new(),
        };
        for item in &undo.items {
            json.keys.entry(item.state).or_default().push(item.key.escaped());
            if let Some(current) = &self.values {
                let values = JsonValues {
                    old: old_value(undo, item)?.map(|value| base64::encode(&value)),
                    current: current.get(&item.key).map(|value| base64::encode(value)),
                };
                json.values.insert(item.key.escaped(), values);
            }
        }
        print_json(&json)
    }
}

fn old_value(undo: &Undo, item: &UndoItem) -> Result<Option<Bytes>, Fatal> {
    (item.state != UndoState::Created).then(|| undo.value_to_write(item)).transpose()
}

fn title(state: UndoState) -> &'static str {
    match state {
        UndoState::Missing => "To create",
        UndoState::Differs => "To OVERWRITE, unless you pass --missing-only",
        UndoState::Terminating => "Marked for deletion, to keep with their present content",
        UndoState::Restored => "Restored",
        UndoState::Unchanged => "Already as they were",
        UndoState::Kept => "Kept with a later value",
        UndoState::Leased => "Kept, because a client holds the key under another lease",
        UndoState::Created => "Created since, and kept, because undo deletes nothing",
        UndoState::DeletedLater => "Skipped, because deleted after these revisions",
        UndoState::Marked => "Skipped, because marked for deletion earlier",
        UndoState::Lock => "Skipped, because the key may be a lock that its owner has released",
        UndoState::LeaseExpired => "Skipped, because the lease has expired",
        UndoState::Claimed => "Kept, because the volume now belongs to another claim",
        UndoState::Unclaimed => {
            "Skipped, because without its claim Kubernetes would delete the volume's disk"
        }
        UndoState::StatusOnly => "Kept, because only the status or an assigned field differs",
        UndoState::UnfinishedJob => "Skipped, because the Job may have finished since",
        UndoState::Hidden => "Skipped, because encryption hides whether a controller rebuilds it",
        UndoState::Rebuilt => "Left to their controllers",
        UndoState::Transient => "Events and Leases, left to Kubernetes",
        UndoState::NotUpdatable => "NOT RESTORED, because no update can revert the live object",
        UndoState::Conflict => "NOT RESTORED, because changed since the preview",
        UndoState::Failed => "NOT RESTORED, because the primary refuses",
    }
}

fn print_keys<'a>(
    undo: &Undo,
    items: impl Iterator<Item = &'a UndoItem>,
    values: Option<&CurrentValues>,
) -> Result<(), Fatal> {
    let mut lists = BTreeMap::<_, Vec<_>>::new();
    for item in items {
        lists.entry(item.state).or_default().push(item);
    }
    let mut lines = Vec::new();
    for (state, mut items) in lists {
        let written = undo.written.filter(|_| state == UndoState::Restored);
        let at = written.map(|range| format!(", at revision {range}")).unwrap_or_default();
        lines.push(format!("\n{}: {}{at}", title(state), pluralize(items.len(), "key")));
        if matches!(
            state,
            UndoState::Restored
                | UndoState::Unchanged
                | UndoState::StatusOnly
                | UndoState::Transient
        ) {
            continue;
        }
        if state == UndoState::Rebuilt {
            lines.extend(by_directory(&items));
            continue;
        }
        let total = items.len();
        let is_written = state.is_pending() || state.is_failure();
        items.retain(|item| is_written || !item.wanted.category.is_background());
        let shown = if state.is_failure() { items.len() } else { KEYS_SHOWN };
        for item in items.iter().take(shown) {
            let reason =
                undo.errors.get(&item.key).map(|reason| format!(": {}", printable(reason)));
            lines.push(format!("    {}{}", item.key.escaped(), reason.unwrap_or_default()));
            if let Some(values) = values
                && let Some(old) = old_value(undo, item)?
            {
                let current = values.get(&item.key).map_or(&[][..], Vec::as_slice);
                lines.extend(diff(current, &old).iter().map(|line| format!("      {line}")));
            }
        }
        if items.len() > shown {
            lines.push(format!(
                "    and {} more, which --dry-run --json lists",
                items.len() - shown
            ));
            lines.extend(by_directory(&items));
        }
        if total > items.len() {
            let maintained = total - items.len();
            lines.push(format!("    {maintained} that Kubernetes maintains by itself"));
        }
    }
    ignore_broken_pipe(writeln!(io::stdout(), "{}", lines.join("\n")))
}

/// Shows whether a long list has keys that do not belong to the accident.
fn by_directory(items: &[&UndoItem]) -> Vec<String> {
    let counts = items.iter().counts_by(|item| directory(&item.key));
    let heading = format!("  In {}, the largest first:", pluralize(counts.len(), "directory"));
    let largest =
        counts.into_iter().k_smallest_by_key(KEYS_SHOWN, |(name, count)| (Reverse(*count), *name));
    let rows = largest.map(|(name, count)| format!("    {count:>7}  {}", name.in_quotes()));
    [heading].into_iter().chain(rows).collect()
}
