//! The prompt and output of `etcd-syncer switch --back`.

use std::io::{self, Write};

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Escape as _, ToMessage as _, message, printable};
use etcd_syncer_command::confirm::confirm;
use etcd_syncer_command::option_sources::Sources;
use etcd_syncer_command::output;
use etcd_syncer_config::RunArgs;
use serde_json::{Value, json};

use super::progress::printer;
use super::summary::row;
use super::{Common, Dialogue, Switch, learner, several};
use crate::rejoin::{Findings, LostWrites, Rejoin, RejoinOptions, RejoinReport, Stage};

/// The number of keys shown for each kind of change, except in a dry run. `--json` lists all.
const SHOWN: usize = 10;

pub(super) fn main(
    switch: &Switch,
    sources: &Sources,
    connections: &mut Connections,
) -> Result<Exit, Fatal> {
    let args = &switch.common;
    let min_version = args.standby.min_version();
    let primary = args.primary.clone().check(min_version)?;
    let missing = || {
        fatal![
            Cause::Usage,
            "--primary-endpoints is missing",
            hint = "pass the client URLs of the cluster that clients use now"
        ]
    };
    let mut options = RejoinOptions::new(
        args.standby.clone().check()?,
        primary.ok_or_else(missing)?,
        args.stream.name.clone(),
        switch.dir.clone(),
    );
    options.force = switch.force;
    *connections = Connections {
        config: sources.config_file.clone(),
        ..options.standby.connections(Some(&options.primary), &options.stream)
    };
    let is_reversed = sources.config_file.as_ref().is_some_and(|file| file.is_reversed);
    if is_reversed && !args.all_streams {
        let of_run: RunArgs = sources.shared_options()?;
        options.learner = learner::configured(of_run.check()?);
    }
    rejoin(options, args, connections)
}

fn rejoin(options: RejoinOptions, args: &Common, connections: &Connections) -> Result<Exit, Fatal> {
    let runtime = etcd_syncer_command::runtime()?;
    let plan = runtime.block_on(Rejoin::check(options, args.all_streams))?;
    if !confirm_plan(&plan, &args.dialogue, args.all_streams, connections)? {
        return Ok(Exit::Ok);
    }
    let reports = runtime.block_on(plan.execute(printer(args.dialogue.verbose, connections)))?;
    let mut texts = Vec::new();
    for report in &reports {
        let mut text = Vec::new();
        print(report, connections, &mut text).map_err(output::output_error)?;
        texts.push((report.stream.as_str(), text));
    }
    let reports = reports.iter().map(|report| json!(report)).collect();
    let text = several::merge(texts);
    output::print(&one_or_all(args.all_streams, reports), args.dialogue.json, |_, out| {
        out.write_all(text.as_bytes())
    })?;
    print_next_steps(args, connections)
}

/// Prints the findings, and prompts. Returns false after a dry run.
pub(super) fn confirm_plan(
    plan: &Rejoin,
    args: &Dialogue,
    is_all: bool,
    connections: &Connections,
) -> Result<bool, Fatal> {
    let findings = plan.findings();
    let shown = if args.dry_run { usize::MAX } else { SHOWN };
    print_summary(&findings, &plan.warnings, connections, shown).map_err(output::output_error)?;
    if args.dry_run {
        if args.json {
            let forecasts = findings.iter().map(|found| {
                json!({
                    "stream": found.stream,
                    "lost_writes": found.lost_writes,
                    "warnings": plan.warnings,
                })
            });
            output::print_json(&one_or_all(is_all, forecasts.collect()))?;
        }
        writeln!(io::stderr(), "Dry run: nothing was changed.").map_err(output::output_error)?;
        return Ok(false);
    }
    if !args.yes && plan.has_work() {
        let old = connections.standby.host().unwrap_or_default();
        let new = connections.primary.host().unwrap_or_default();
        confirm(
            &format!("Overwrite the cluster at {old}, and make it the standby of {new}?"),
            "failback cancelled: nothing was changed",
        )?;
    }
    Ok(true)
}

fn print_next_steps(args: &Common, connections: &Connections) -> Result<Exit, Fatal> {
    let file = connections.config.as_ref().filter(|_| !args.all_streams);
    let command = |words| connections.connect(Command::syncer(words)).to_message();
    let start = match file {
        Some(file) if file.is_reversed => message!["start ", command("run")],
        Some(_) => {
            message!["unless the instance is running, run ", command("attach"), " and start it"]
        }
        None => "run `etcd-syncer attach` and `etcd-syncer run` for each stream, with these \
                 endpoints, and with the peer URLs of the same clusters or --source watch"
            .into(),
    };
    let switch = match file {
        Some(_) => command("switch"),
        None => "`etcd-syncer switch` with the same endpoints".into(),
    };
    if !args.dialogue.json {
        let host = connections.standby.host().unwrap_or_default();
        let text = format!(
            "\nNext steps:\n- {start}\n- whenever the clients should move to {host}, run {switch}"
        );
        output::ignore_broken_pipe(writeln!(io::stdout(), "{text}"))?;
    }
    Ok(Exit::Ok)
}

fn one_or_all(is_all: bool, mut reports: Vec<Value>) -> Value {
    if is_all { json!({ "streams": reports }) } else { reports.pop().unwrap_or_default() }
}

fn print_summary(
    findings: &[Findings],
    warnings: &[String],
    connections: &Connections,
    shown: usize,
) -> io::Result<()> {
    let mut texts = Vec::new();
    for found in findings {
        let mut text = Vec::new();
        describe(found, connections, shown, &mut text)?;
        texts.push((found.stream.as_str(), text));
    }
    super::summary::show(&several::merge(texts))?;
    warnings.iter().try_for_each(|warning| super::summary::show(&format!("WARNING: {warning}\n")))
}

fn describe(
    found: &Findings,
    connections: &Connections,
    shown: usize,
    out: &mut impl Write,
) -> io::Result<()> {
    let old = connections.standby.name(found.old);
    let new = connections.primary.name(found.new);
    let old_revision = found.old_revision;
    let new_revision = found.new_revision;
    row(out, "Standby", format!("{old}, the old primary, at revision {old_revision}"))?;
    row(out, "Primary", format!("{new}, the new primary, at revision {new_revision}"))?;
    let LostWrites { written, deleted, expired, users } = &found.lost_writes;
    let loss = match found.stage {
        Stage::Standby => "none: the old primary is already a standby",
        Stage::Claimed | Stage::Installing => {
            "not checked again: writes since the first run are overwritten"
        }
        Stage::Replaced if found.lost_writes.is_empty() && found.has_lost_evidence => {
            "unknown: the old primary was emptied or restored, so it cannot show what the failover \
             has lost. The rejoin itself loses nothing"
        }
        Stage::Replaced if found.lost_writes.is_empty() => {
            "none: the old primary has no unreplicated writes"
        }
        Stage::Replaced => "these unreplicated writes will be saved to a file, and overwritten:",
    };
    row(out, "Data loss", loss)?;
    for (names, what) in
        [(written, "written key"), (deleted, "deleted key"), (users, "user or role change")]
    {
        if !names.is_empty() {
            let examples: Vec<&str> = names.iter().take(shown).map(String::as_str).collect();
            let more = if names.len() > shown { ", .." } else { "" };
            let count = pluralize(names.len(), what);
            let examples = printable(&examples.join(", "));
            row(out, "", format!("{count}: {examples}{more}"))?;
        }
    }
    if *expired > 0 {
        let expired = pluralize(expired, "leased key");
        row(out, "", format!("{expired} expired on the old primary"))?;
    }
    Ok(())
}

pub(super) fn print(
    report: &RejoinReport,
    connections: &Connections,
    out: &mut impl Write,
) -> io::Result<()> {
    writeln!(
        out,
        "\nCluster {} is now the standby of {}, at index {}, revision {}.",
        connections.standby.name(report.standby),
        connections.primary.name(report.primary),
        report.index,
        report.revision
    )?;
    if report.has_other_writers {
        writeln!(
            out,
            "WARNING: ANOTHER CLIENT IS WRITING TO THIS STANDBY, and its writes will be lost. Find \
             the clients that were not moved to the new primary."
        )?;
    }
    for user in &report.users_without_password {
        writeln!(out, "WARNING: the password of user {} was not replicated.", user.in_quotes())?;
    }
    writeln!(
        out,
        "{}",
        if report.is_aligned {
            "It preserves the primary's revisions from here on."
        } else {
            "It has its own revisions: when clients are moved back, they must restart their \
             watches and acquire their locks again."
        }
    )
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex, Revision};
    use etcd_syncer_harness::report_wording::{Cases, printed, strings};

    use super::*;

    fn findings(lost_writes: LostWrites) -> Findings {
        Findings {
            stream: "default".to_owned(),
            old: ClusterId(0xa),
            new: ClusterId(0xb),
            old_revision: 40,
            new_revision: 50,
            stage: Stage::Replaced,
            lost_writes,
            has_lost_evidence: false,
        }
    }

    #[test]
    fn summary_of_a_failback() {
        let lost = LostWrites {
            written: (0..=SHOWN).map(|number| format!("k{number}")).collect(),
            deleted: strings(&["gone"]),
            expired: 2,
            users: strings(&["alice"]),
        };
        let found = findings(lost.clone());
        let dry_run = printed(|out| describe(&found, &Connections::default(), usize::MAX, out));
        let mut cases = Cases::default();
        cases.add("a dry run lists every key", &dry_run);
        for (heading, lost) in [
            ("no unreplicated writes", LostWrites::default()),
            ("11 written, 1 deleted, 2 expired, 1 user", lost),
        ] {
            let found = findings(lost);
            cases.add(
                heading,
                &printed(|out| describe(&found, &Connections::default(), SHOWN, out)),
            );
        }
        cases.assert("failback_summary");
    }

    #[test]
    fn result_of_a_failback() {
        let aligned = RejoinReport {
            standby: ClusterId(0xa),
            primary: ClusterId(0xb),
            index: RaftIndex(90),
            revision: Revision(40),
            is_aligned: true,
            ..RejoinReport::default()
        };
        let unaligned = RejoinReport {
            is_aligned: false,
            has_other_writers: true,
            users_without_password: strings(&["alice"]),
            ..aligned.clone()
        };
        let mut cases = Cases::default();
        let mut case = |heading, report| {
            cases.add(heading, &printed(|out| print(&report, &Connections::default(), out)))
        };
        case("a becomes an aligned standby of b", aligned);
        case("not aligned; another writer; alice has no password", unaligned);
        cases.assert("failback_result");
    }
}
