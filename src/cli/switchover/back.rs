//! The prompt and output of `etcd-syncer switch --back`.

use std::io::{self, Write};
use std::path::PathBuf;

use serde_json::{Value, json};

use super::progress::printer;
use super::summary::row;
use super::{Common, several};
use crate::cli::confirm::confirm;
use crate::cli::output;
use crate::client::log_if_slow;
use crate::command::switchover::back::{LostWrites, OldPrimary, RejoinOptions, RejoinReport};
use crate::command::switchover::step_timings::Steps;
use crate::etcd::command_hints::{ConfigFile, Connections};
use crate::etcd::plural::pluralize;
use crate::exit::{Cause, Exit, Fatal};
use crate::text::{Command, Escape as _, ToMessage as _, message, printable};

/// The number of keys shown for each kind of change, except in a dry run. `--json` lists all.
const SHOWN: usize = 10;

pub(super) fn main(
    args: &Common,
    directory: PathBuf,
    file: Option<ConfigFile>,
) -> Result<Exit, Fatal> {
    let min_version = args.standby.min_version();
    let primary = args.primary.clone().check(min_version)?;
    let missing = || {
        let message = "--primary-endpoints is missing; hint: pass the client URLs of the cluster \
                       that clients use now";
        Fatal::new(Cause::Usage, message)
    };
    let mut options = RejoinOptions {
        standby: args.standby.clone().check()?,
        primary: primary.ok_or_else(missing)?,
        stream: args.stream.name.clone(),
        dir: directory,
        admin: None,
    };
    let connections = Connections {
        config: file,
        ..options
            .standby
            .connections(Some(&options.primary), &options.stream)
    };
    rejoin(&mut options, args, &connections).map_err(|fatal| fatal.completed(&connections))
}

fn rejoin(
    options: &mut RejoinOptions,
    args: &Common,
    connections: &Connections,
) -> Result<Exit, Fatal> {
    let (runtime, mut show) = (super::super::runtime()?, printer(args.verbose));
    runtime.block_on(log_if_slow("logging in", Box::pin(options.find_login())));
    let streams = match args.all_streams {
        true => runtime.block_on(log_if_slow("listing the streams", options.of_all_streams()))?,
        false => vec![options.clone()],
    };
    // The first rejoin unfreezes the old primary, so all streams are inspected before it.
    let (mut found, mut texts) = (Vec::new(), Vec::new());
    for options in &streams {
        let (mut steps, mut text) = (Steps::new(&mut show), Vec::new());
        let inspecting = Box::pin(options.inspect(args.dry_run, &mut steps));
        let one = runtime.block_on(log_if_slow("comparing both clusters", inspecting))?;
        let shown = if args.dry_run { usize::MAX } else { SHOWN };
        describe(&one, connections, shown, &mut text).map_err(output::output_error)?;
        texts.push((options.stream.as_str(), text));
        found.push(one);
    }
    write!(io::stderr(), "{}", several::merge(texts)).map_err(output::output_error)?;
    if args.dry_run {
        if args.json {
            let lost = streams.iter().zip(&found);
            let lost =
                lost.map(|(of, it)| json!({"stream": of.stream, "lost_writes": it.lost_writes}));
            output::print_json(&one_or_all(args, lost.collect()))?;
        }
        writeln!(io::stderr(), "Dry run: nothing was changed.").map_err(output::output_error)?;
        return Ok(Exit::Ok);
    }
    if !args.yes && !found.iter().all(OldPrimary::is_standby) {
        let [old, new] =
            [&connections.standby, &connections.primary].map(|it| it.host().unwrap_or_default());
        confirm(
            &format!("Overwrite the old primary at {old}, and make it the standby of {new}?"),
            "failback cancelled: nothing was overwritten, and the old primary stays frozen",
        )?;
    }
    let (mut reports, mut texts) = (Vec::new(), Vec::new());
    for (options, found) in streams.iter().zip(found) {
        let rejoining = Box::pin(options.rejoin(found, Steps::new(&mut show)));
        let report = runtime.block_on(log_if_slow("updating the old primary", rejoining))?;
        let mut text = Vec::new();
        print(&report, connections, &mut text).map_err(output::output_error)?;
        texts.push((options.stream.as_str(), text));
        reports.push(json!(report));
    }
    let text = several::merge(texts);
    output::print(&one_or_all(args, reports), args.json, |_, out| {
        out.write_all(text.as_bytes())
    })?;
    finish(args, connections)
}

/// Adds the learner if the configuration file was reversed, and prints the next steps.
fn finish(args: &Common, connections: &Connections) -> Result<Exit, Fatal> {
    let file = connections.config.as_ref().filter(|_| !args.all_streams);
    let command = |words| connections.connect(Command::syncer(words)).to_message();
    let start = match file {
        Some(file) if file.is_reversed => {
            let options =
                crate::cli::attach_options(&connections.connect(Command::syncer("attach --yes")))?;
            crate::cli::attach::for_failback(options).map_err(|error| {
                error.followed_by("; hint: the old primary is a standby; run this command again")
            })?;
            message!["start ", command("run")]
        }
        Some(_) => message![
            "unless the instance is running, run ",
            command("attach"),
            " and start it"
        ],
        None => "run `etcd-syncer attach` and `etcd-syncer run` for each stream, with these \
                 endpoints, and with the peer URLs of the same clusters or --source watch"
            .into(),
    };
    let switch = match file {
        Some(_) => command("switch"),
        None => "`etcd-syncer switch` with the same endpoints".into(),
    };
    if !args.json {
        let host = connections.standby.host().unwrap_or_default();
        let text = format!(
            "\nNext steps:\n- {start}\n- whenever the clients should move to {host}, run {switch}"
        );
        output::ignore_broken_pipe(writeln!(io::stdout(), "{text}"))?;
    }
    Ok(Exit::Ok)
}

fn one_or_all(args: &Common, mut reports: Vec<Value>) -> Value {
    match args.all_streams {
        true => json!({ "streams": reports }),
        false => reports.pop().unwrap_or_default(),
    }
}

fn describe(
    found: &OldPrimary,
    connections: &Connections,
    shown: usize,
    out: &mut impl Write,
) -> io::Result<()> {
    let (old, new) = (
        connections.standby.name(found.old),
        connections.primary.name(found.new),
    );
    let (old_revision, new_revision) = (found.old_revision, found.new_revision);
    row(
        out,
        "Standby",
        format!("{old}, the old primary, at revision {old_revision}"),
    )?;
    row(
        out,
        "Primary",
        format!("{new}, the new primary, at revision {new_revision}"),
    )?;
    let LostWrites {
        written,
        deleted,
        expired,
        users,
    } = &found.lost_writes;
    let loss = match found.lost_writes.is_empty() {
        _ if found.is_standby() => "none: the old primary is already a standby",
        _ if found.is_resumed => "not checked again: writes since the first run are overwritten",
        true => "none: the old primary has no unreplicated writes",
        false => "these unreplicated writes on the old primary will be overwritten:",
    };
    row(out, "Data loss", loss)?;
    for (names, what) in [
        (written, "written key"),
        (deleted, "deleted key"),
        (users, "user or role change"),
    ] {
        if !names.is_empty() {
            let some: Vec<&str> = names.iter().take(shown).map(String::as_str).collect();
            let more = if names.len() > shown { ", .." } else { "" };
            let (count, some) = (pluralize(names.len(), what), printable(&some.join(", ")));
            row(out, "", format!("{count}: {some}{more}"))?;
        }
    }
    if *expired > 0 {
        let expired = pluralize(expired, "leased key");
        row(out, "", format!("{expired} expired on the old primary"))?;
    }
    if let Some(file) = &found.saved {
        let show = Command::syncer("dump snapshot").arg(file.display());
        let restore = Command::syncer("replay --snapshot").arg(file.display());
        let restore = restore.option("primary-cluster-id", found.old);
        let restore = restore.option("standby-endpoints", "URL");
        let advice = message![
            "inspect it with ",
            show,
            ", or restore it to an empty cluster with ",
            restore
        ];
        row(out, "Saved in", format!("{}; {advice}", file.display()))?;
    }
    Ok(())
}

fn print(report: &RejoinReport, connections: &Connections, out: &mut impl Write) -> io::Result<()> {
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
        writeln!(
            out,
            "WARNING: the password of user {} was not replicated.",
            user.in_quotes()
        )?;
    }
    writeln!(
        out,
        "{}",
        if report.is_aligned {
            "It preserves the primary's revisions."
        } else {
            "It has its own revisions: when clients are moved back, they must restart their \
             watches and acquire their locks again."
        }
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::wording::{Cases, printed, strings};
    use crate::etcd::ids::{ClusterId, RaftIndex, Revision};

    #[test]
    fn summary_of_a_failback() {
        let lost = LostWrites {
            written: (0..=SHOWN).map(|number| format!("k{number}")).collect(),
            deleted: strings(&["gone"]),
            expired: 2,
            users: strings(&["alice"]),
        };
        let found = OldPrimary::example(lost.clone(), None);
        let dry_run = printed(|out| describe(&found, &Connections::default(), usize::MAX, out));
        let mut cases = Cases::default();
        cases.add("a dry run lists every key", &dry_run);
        for (heading, lost, saved) in [
            ("no unreplicated writes", LostWrites::default(), None),
            (
                "11 written, 1 deleted, 2 expired, 1 user",
                lost,
                Some("old.db".into()),
            ),
        ] {
            let found = OldPrimary::example(lost, saved);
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
            cases.add(
                heading,
                &printed(|out| print(&report, &Connections::default(), out)),
            )
        };
        case("a becomes an aligned standby of b", aligned);
        case(
            "not aligned; another writer; alice has no password",
            unaligned,
        );
        cases.assert("failback_result");
    }
}
