//! Prints the `undo` commands with which the history of an archive ends, and what is uncertain
//! about each.

use etcd_syncer_archive::Timeline;
use etcd_syncer_archive::read::Vanished;
use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Escape as _};
use etcd_syncer_command::console::output::print_wrapped;
use itertools::Itertools as _;

use super::listing::Listing;
use super::rows::most_important;
use super::source::HistorySource;
use crate::cli::options::{KeyArgs, ReaderArgs};
use crate::summary::{Activity, Deletion, Deletions, Outside, Unselected};

const COMMANDS_MAX: usize = 8;
const KEYS_IN_COMMAND_MAX: usize = 20;

pub(super) struct Advice<'a> {
    pub(super) keys: &'a KeyArgs,
    pub(super) args: &'a ReaderArgs,
    pub(super) source: HistorySource<'a>,
    pub(super) connections: &'a Connections,
}

/// The narrowest selection of these keys that still makes a short command.
fn select_outside(outside: &Outside) -> KeyArgs {
    let prefixes = if outside.prefixes.len() <= KEYS_IN_COMMAND_MAX {
        &outside.prefixes[..]
    } else {
        std::slice::from_ref(&outside.activity.prefix)
    };
    let mut keys = KeyArgs::default();
    if prefixes.iter().any(|prefix| prefix.is_empty()) {
        keys.pattern.push("*".to_owned());
    } else {
        keys.prefix.extend(prefixes.iter().map(|prefix| prefix.escaped()));
    }
    keys
}

impl Advice<'_> {
    pub(super) fn print(&self, deletions: &Deletions, listing: &Listing) -> Result<(), Fatal> {
        for vanished in &listing.vanished {
            self.print_vanished(vanished)?;
        }
        if listing.removals.marked_earlier > 0 {
            print_wrapped(&format!(
                "\nThe deletion of {} began earlier, or during a gap. Try an earlier --since.",
                pluralize(listing.removals.marked_earlier, "key")
            ))?;
        }
        for backlog in &deletions.backlogs {
            print_wrapped(&format!(
                "\nAt {}, {} under {} left as a queue's backlog does. Only if that was an \
                 accident, undo the revisions {}.",
                backlog.from,
                pluralize(backlog.keys, "key"),
                backlog.prefix.in_quotes(),
                backlog.revisions
            ))?;
        }
        self.print_unusual(deletions, &listing.unselected)
    }

    fn print_vanished(&self, vanished: &Vanished) -> Result<(), Fatal> {
        let revision = vanished.revision;
        let timeline = self.source.if_ambiguous(vanished.timeline, revision);
        let remedy = if let Some(revisions) = vanished.revisions {
            let undo = self.undo_command("deletions", &revisions.to_string(), timeline);
            format!("To undo that: `{undo}`")
        } else {
            let undo = self.undo_command("until-revision", &revision.to_string(), timeline);
            format!(
                "The later revisions belong to another history. To get back every missing key, \
                 even one that was deleted on purpose since: `{undo} --missing-only`"
            )
        };
        print_wrapped(&format!(
            "\nAfter revision {revision}, {} disappeared in a gap or with a restore. {remedy}",
            pluralize(vanished.keys, "key")
        ))
    }

    fn print_unusual(&self, deletions: &Deletions, unselected: &Unselected) -> Result<(), Fatal> {
        // The last deletion is always shown, so that no earlier one passes for it.
        let Some((last, earlier)) = deletions.unusual.split_last() else {
            return Ok(());
        };
        let open = earlier
            .iter()
            .filter(|deletion| deletion.activity.missing > 0 || deletion.has_other_values())
            .chain([last])
            .collect_vec();
        let shown = most_important(&open, COMMANDS_MAX, |deletion| deletion.activity.missing);
        if open.len() > 1 {
            let one_range = if earlier.iter().any(Deletion::has_other_values) {
                ". One range for all would give a key that was deleted twice only its later value"
            } else {
                ", or pass one range that covers them"
            };
            print_wrapped(&format!(
                "\nThere are {} separate deletions. Undo each one that belongs to the accident, \
                 the oldest first{one_range}.",
                open.len()
            ))?;
        }
        let omitted = open.iter().filter(|deletion| !shown.contains(deletion)).collect_vec();
        if let Some((first, last)) = omitted.first().zip(omitted.last()) {
            let missing: usize = omitted.iter().map(|deletion| deletion.activity.missing).sum();
            print_wrapped(&format!(
                "NO COMMAND is shown for {} of them, with {}, at revisions {} to {}.",
                omitted.len(),
                pluralize(missing, "missing key"),
                first.activity.revisions.first,
                last.activity.revisions.last
            ))?;
        }
        for deletion in shown {
            self.print_deletion(deletion, unselected)?;
        }
        if last.activity.missing > 0
            && let Some(when) = self.source.continuation_of(last)
        {
            self.print_continuation(&last.activity, &when)?;
        }
        Ok(())
    }

    fn print_continuation(&self, activity: &Activity, when: &str) -> Result<(), Fatal> {
        let before = Revision(activity.revisions.first.0 - 1);
        let timeline = self.source.if_ambiguous(activity.timeline, before);
        let undo = self.undo_command("until-revision", &before.to_string(), timeline);
        print_wrapped(&format!(
            "\nThis deletion may have continued {when}. The command above LEAVES OUT such keys. If \
             any are still missing afterwards, get back every missing key, even one that was \
             deleted on purpose since: `{undo} --missing-only`"
        ))
    }

    fn print_outside(&self, outside: &Outside) -> Result<(), Fatal> {
        let undo = self.undo_of_activity("deletions", &outside.activity, &select_outside(outside));
        print_wrapped(&format!(
            "\nThat command LEAVES OUT {} outside the selection, deleted at about the same time. \
             If the accident includes those, also run `{undo}`",
            pluralize(outside.activity.keys, "key")
        ))
    }

    fn print_deletion(&self, deletion: &Deletion, unselected: &Unselected) -> Result<(), Fatal> {
        let activity = &deletion.activity;
        let keys = match activity.keys {
            1 => activity.prefix.in_quotes(),
            count => format!("{count} keys under {}", activity.prefix.in_quotes()),
        };
        let what = format!("the deletion of {keys} at {}", activity.from);
        let purpose = match activity.missing {
            0 => format!("After {what}, every key was created again. To compare the values"),
            missing if missing == activity.keys => format!("To undo {what}"),
            missing => format!("To undo {what} ({missing} still missing)"),
        };
        let undo = self.undo_of_activity("deletions", activity, self.keys);
        let preview = if activity.missing == 0 { " --show-values" } else { "" };
        print_wrapped(&format!("\n{purpose}:\n\n    {undo}{preview}"))?;
        unselected.around(deletion).map_or(Ok(()), |outside| self.print_outside(&outside))?;
        if !deletion.replaced.is_empty() {
            let remedy = if deletion.replaced.len() <= KEYS_IN_COMMAND_MAX {
                let keys = KeyArgs::of_keys(&deletion.replaced);
                let undo = self.undo_of_activity("deletions", activity, &keys);
                format!("get the real values back with `{undo} --overwrite`")
            } else {
                "select only those keys, and pass --overwrite. With a wider selection, that \
                 option also restores released locks."
                    .to_owned()
            };
            print_wrapped(&format!(
                "\nAfterwards, {} got other values. If those were defaults, {remedy}",
                pluralize(deletion.replaced.len(), "key")
            ))?;
        }
        if let Some(example) = deletion.changed_again.first() {
            print_wrapped(&format!(
                "\nNo command overwrites {}, such as {}, that a client created and then changed \
                 again, because the new values may be in use. The preview lists each as kept.",
                pluralize(deletion.changed_again.len(), "key"),
                example.in_quotes()
            ))?;
        }
        self.print_doubts(deletion)
    }

    fn print_doubts(&self, deletion: &Deletion) -> Result<(), Fatal> {
        if deletion.may_be_deliberate {
            print_wrapped(
                "\nThis deletion was conditional, as is usual when an application removes its own \
                 keys. Undo it only if you know that it was an accident.",
            )?;
        }
        if deletion.activity.is_late {
            print_wrapped(
                "\nThe instance was stopped or behind, so this happened earlier, and may be several \
                 separate deletions. Check the preview.",
            )?;
        }
        for object in deletion.possibly_marked.iter().take(COMMANDS_MAX) {
            let undo =
                self.undo_of_activity("changes", object, &KeyArgs::of_keys(&[&object.prefix]));
            print_wrapped(&format!(
                "\nThe encrypted object {} was updated meanwhile. If it is now terminating or \
                 uninstalled, also run `{undo} --force`",
                object.prefix.in_quotes()
            ))?;
        }
        if let Some(routine) = &deletion.routine_inside {
            print_wrapped(&format!(
                "\nThis includes {} under {} whose deletion may have been routine. Select fewer \
                 keys to leave that out.",
                pluralize(routine.keys, "key"),
                routine.prefix.in_quotes()
            ))?;
        }
        if let Some(revision) = deletion.earlier_start {
            print_wrapped(&format!(
                "\nAn encrypted object was updated at revision {revision}. Start the range there \
                 only if that update began its deletion, which then waited for Helm or for a \
                 finalizer."
            ))?;
        }
        Ok(())
    }

    fn undo_of_activity(
        &self,
        option: &'static str,
        activity: &Activity,
        keys: &KeyArgs,
    ) -> Command {
        let before = Revision(activity.revisions.first.0 - 1);
        let timeline = self.source.if_ambiguous(activity.timeline, before);
        Advice { keys, ..*self }.undo_command(option, &activity.revisions.to_string(), timeline)
    }

    pub(super) fn undo_command(
        &self,
        option: &'static str,
        revisions: &str,
        timeline: Option<Timeline>,
    ) -> Command {
        let Self { keys, args, source, connections, .. } = self;
        let mut undo = keys.repeat_in(Command::syncer("undo").option(option, revisions));
        if let Some(timeline) = args.timeline.or(timeline) {
            undo = undo.option("timeline", timeline);
        }
        let undo = source.repeat_in(undo, args, connections.config.as_ref());
        let undo = connections.connect(undo);
        let has_endpoints = !connections.primary.endpoints.is_empty();
        if has_endpoints { undo } else { undo.option("primary-endpoints", "PRIMARY") }
    }
}
