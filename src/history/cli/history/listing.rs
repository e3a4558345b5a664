//! Collects the changes that `history` lists, and prints them or their summary.

use std::io::{self, Write as _};

use etcd_syncer_archive::read::{KeyChange, KeyChanges, Observer, PastState, Resumption, Vanished};
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_command::console::output::{ignore_broken_pipe, print_wrapped};
use etcd_syncer_kubernetes::differs_only_in_status;
use itertools::Itertools as _;

use super::rows::{dropped_updates, entries, json_rows, table};
use super::source::HistorySource;
use crate::summary::{Deletions, Removals, Unselected, Updates};

/// A longer history is summarised.
const ENTRIES_MAX: usize = 60;

#[derive(Default)]
pub(super) struct Listing {
    since: Timestamp,
    until: Option<Timestamp>,
    format: Format,
    foreground: Changes,
    /// What Kubernetes has changed by itself. It is listed only if nothing else has changed.
    background: Changes,
    dropped_updates: Vec<String>,
    /// A selected key has existed.
    has_keys: bool,
    pub(super) removals: Removals,
    pub(super) unselected: Unselected,
    pub(super) vanished: Vec<Vanished>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Format {
    pub(super) as_json: bool,
    pub(super) shows_values: bool,
}

#[derive(Default)]
struct Changes {
    revisions: u64,
    /// How many of them a watch has recorded.
    watched: u64,
    /// Stops growing after `ENTRIES_MAX`.
    entries: Vec<String>,
    updates: Updates,
}

impl Changes {
    fn note(&mut self, changes: &KeyChanges, values: Option<&PastState>) -> Result<(), Fatal> {
        self.revisions += 1;
        self.watched += u64::from(changes.timeline.is_watch() && changes.timeline.has_times());
        self.updates.note(changes);
        if self.entries.len() <= ENTRIES_MAX {
            self.entries.extend(entries(changes, values)?);
        }
        Ok(())
    }
}

fn is_background(change: &KeyChange, past: &PastState) -> Result<bool, Fatal> {
    let update = change.before.zip(change.after);
    Ok(change.is_background()
        || match update.filter(|(before, _)| before.is_kubernetes) {
            Some((before, after)) => {
                differs_only_in_status(&past.value_of(&before)?, &past.value_of(&after)?)
            }
            None => false,
        })
}

impl Observer for Listing {
    fn observe(&mut self, changes: &KeyChanges) -> Result<(), Fatal> {
        self.has_keys = true;
        if !self.format.as_json {
            self.removals.observe(changes)?;
            self.unselected.note_selected(changes);
        }
        Ok(())
    }

    fn observe_with_values(&mut self, changes: &KeyChanges, past: &PastState) -> Result<(), Fatal> {
        self.observe(changes)?;
        if !self.covers(changes.time) {
            return Ok(());
        }
        let values = self.format.shows_values.then_some(past);
        if self.format.as_json {
            let rows = json_rows(changes, values)?.into_iter().join("\n");
            return ignore_broken_pipe(writeln!(io::stdout(), "{rows}"));
        }
        for change in &changes.keys {
            if !is_background(change, past)? {
                return self.foreground.note(changes, values);
            }
        }
        self.background.note(changes, values)
    }

    fn observe_unselected_deletions(&mut self, changes: &KeyChanges) {
        self.unselected.note_unselected(changes);
    }

    fn resume(&mut self, resumption: &Resumption<'_>) {
        self.has_keys |= !resumption.keys.is_empty();
        self.removals.resume(resumption);
        if self.covers(resumption.time) {
            self.vanished.extend(resumption.vanished);
            self.dropped_updates.extend(dropped_updates(resumption));
        }
    }
}

impl Listing {
    pub(super) fn new(since: Timestamp, until: Option<Timestamp>, format: Format) -> Self {
        Self { since, until, format, removals: Removals::since(since), ..Self::default() }
    }

    fn covers(&self, time: Timestamp) -> bool {
        time >= self.since && self.until.is_none_or(|until| time <= until)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.foreground.revisions + self.background.revisions == 0
    }

    /// The changes after `until` still show which keys are missing.
    pub(super) fn deletions(&self) -> Deletions {
        let mut deletions = Deletions::of(&self.removals, self.since);
        if let Some(until) = self.until {
            deletions.unusual.retain(|deletion| deletion.activity.from <= until);
            deletions.routine.retain(|activity| activity.from <= until);
            deletions.backlogs.retain(|activity| activity.from <= until);
        }
        deletions
    }

    pub(super) fn print(
        &mut self,
        source: HistorySource<'_>,
        deletions: &Deletions,
    ) -> Result<(), Fatal> {
        let listed = std::mem::take(if self.foreground.revisions > 0 {
            &mut self.foreground
        } else {
            &mut self.background
        });
        let is_summary = listed.entries.len() > ENTRIES_MAX;
        let mut lines = listed.entries;
        lines.push(String::new());
        if is_summary {
            let unusual =
                deletions.unusual.iter().map(|deletion| deletion.activity.clone()).collect_vec();
            lines = table("The largest bursts of updates", &listed.updates.largest());
            lines.extend(table("Deletions", &unusual));
        }
        lines.extend(table("Deletions that look routine, and get no command", &deletions.routine));
        ignore_broken_pipe(writeln!(io::stdout(), "{}", lines.join("\n")))?;
        for notice in &self.dropped_updates {
            print_wrapped(notice)?;
        }
        let span = source.describe_span(self.since, self.until);
        let count = pluralize(listed.revisions, "revision");
        print_wrapped(&if is_summary {
            let ways = source.ways_to_list_less();
            format!("Summarised {count} {span}. To list each change, {ways}.")
        } else {
            format!("Listed {count} {span}.")
        })?;
        if !self.has_keys {
            print_wrapped("No selected key existed in that time. Check the selection.")?;
        }
        if self.background.revisions > 0 {
            print_wrapped(&format!(
                "Omitted {} of Events, Leases, statuses, and objects that controllers rebuild, \
                 such as pods. --json lists them.",
                pluralize(self.background.revisions, "revision")
            ))?;
        }
        print_wrapped(&source.describe_reach(self.since))?;
        if listed.watched == 0 {
            return Ok(());
        }
        print_wrapped(&format!(
            "A watch has recorded {} of the listed revisions. It does not show the writing user.",
            listed.watched
        ))
    }
}
