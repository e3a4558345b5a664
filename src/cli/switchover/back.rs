//! The prompt and output of `etcd-syncer switch --back`.

use std::io::{self, Write};
use std::path::PathBuf;

use super::{Common, show};
use crate::cli::confirm::confirm;
use crate::cli::output;
use crate::client::log_if_slow;
use crate::command::switchover::back::{LostWrites, OldPrimary, RejoinOptions, RejoinReport};
use crate::command::switchover::step_timings::Steps;
use crate::etcd::plural::pluralize;
use crate::exit::{Exit, Fatal};
use crate::text::{Command, Escape as _, message, printable};

/// The number of keys shown for each kind of change. `--json` lists all.
const SHOWN: usize = 10;

pub(super) fn main(args: &Common, folder: PathBuf) -> Result<Exit, Fatal> {
    let min_version = args.standby.min_version();
    let primary = args.primary.clone().check(min_version)?;
    let missing = || {
        let message = "--primary-endpoints is missing: the cluster that clients use now";
        Fatal::new(Exit::Usage, message)
    };
    let options = RejoinOptions {
        standby: args.standby.clone().check()?,
        primary: primary.ok_or_else(missing)?,
        stream: args.stream.name.clone(),
        dir: folder,
    };
    let connections = options
        .standby
        .connections(Some(&options.primary), &options.stream);
    rejoin(&options, args).map_err(|fatal| fatal.completed(&connections))
}

fn rejoin(options: &RejoinOptions, args: &Common) -> Result<Exit, Fatal> {
    let runtime = super::super::runtime()?;
    let mut show = show;
    let found = {
        let mut steps = Steps::new(&mut show);
        let looking = Box::pin(options.inspect(args.dry_run, &mut steps));
        runtime.block_on(log_if_slow("comparing both clusters", looking))?
    };
    describe(&found, &mut io::stderr()).map_err(output::output_error)?;
    if args.dry_run {
        return Ok(Exit::Ok);
    }
    if !args.yes && !found.is_standby() {
        confirm(
            "Make the old primary the standby of the new one?",
            "nothing was overwritten; the old primary stays frozen",
        )?;
    }
    let rejoining = Box::pin(options.rejoin(found, Steps::new(&mut show)));
    let what = "bringing the old primary to what the new one has";
    let report = runtime.block_on(log_if_slow(what, rejoining))?;
    output::print(&report, args.json, print)?;
    Ok(Exit::Ok)
}

fn describe(found: &OldPrimary, out: &mut impl Write) -> io::Result<()> {
    let (old, new) = (found.old, found.new);
    writeln!(
        out,
        "old primary  cluster {old}, revision {}",
        found.old_revision
    )?;
    writeln!(
        out,
        "new primary  cluster {new}, revision {}",
        found.new_revision
    )?;
    let LostWrites {
        written,
        deleted,
        expired,
        users,
    } = &found.lost_writes;
    if found.lost_writes.is_empty() {
        writeln!(out, "only there   nothing that the new primary lacks")?;
    }
    for (names, what) in [
        (written, "written key"),
        (deleted, "deleted key"),
        (users, "user or role change"),
    ] {
        if !names.is_empty() {
            let some: Vec<&str> = names.iter().take(SHOWN).map(String::as_str).collect();
            let more = if names.len() > SHOWN { ", .." } else { "" };
            writeln!(
                out,
                "only there   {}: {}{more}",
                pluralize(names.len(), what),
                printable(&some.join(", "))
            )?;
        }
    }
    if *expired > 0 {
        writeln!(
            out,
            "             {} ran out there with a lease",
            pluralize(expired, "key")
        )?;
    }
    if let Some(file) = &found.saved {
        let show = Command::syncer("dump snapshot").arg(file.display());
        let restore = Command::syncer("replay --snapshot").arg(file.display());
        let restore = restore.option("primary-cluster-id", old);
        let restore = restore.option("standby-endpoints", "URL");
        let advice = message![
            show,
            " shows it, and ",
            restore,
            " brings it to an empty cluster"
        ];
        writeln!(out, "saved in     {}: {advice}", file.display())?;
    }
    Ok(())
}

fn print(report: &RejoinReport, out: &mut impl Write) -> io::Result<()> {
    writeln!(
        out,
        "\nCluster {} is the standby of {} now, at index {}, revision {}.",
        report.standby, report.primary, report.index, report.revision
    )?;
    if report.has_other_writers {
        writeln!(
            out,
            "WARNING: SOMEBODY WRITES TO IT, and what they write is lost. Find the clients that were \
             not moved to the new primary."
        )?;
    }
    for user in &report.users_without_password {
        writeln!(
            out,
            "it does not have the password of user {}",
            user.in_quotes()
        )?;
    }
    writeln!(
        out,
        "{}\nNow start a syncer to it: `etcd-syncer run` with these --standby-endpoints and \
         --primary-endpoints, which have changed places, and with peer URLs or --source watch. \
         Any --standby-peer-urls must be those of this cluster. \
         Once that is in sync, `etcd-syncer switch` with \
         the same ones moves clients back.",
        if report.is_aligned {
            "It keeps the primary's revisions: `etcd-syncer switch --dry-run` will say what clients \
             notice when they are moved back."
        } else {
            "It has revisions of its own: when clients are moved back, their watches begin anew, and \
             locks must be acquired again."
        }
    )
}
