//! Formats the preflight findings and the final report of `promote`, `switch` and `drill` as text.

use std::io::{self, Write};
use std::time::Duration;

use crate::command::primary_status::MemberResponse;
use crate::command::switchover::{Assessment, Clusters, PromotionReport, replay_unfinished};
use crate::etcd::command_hints::ConnectionFlags;
use crate::etcd::plural::pluralize;
use crate::replica::unix_now;
use crate::text::{Command, Escape as _, Side, ToMessage as _, message, printable};

pub(super) fn describe(known: &Assessment, out: &mut impl Write) -> io::Result<()> {
    let checkpoint = &known.checkpoint;
    let index = match checkpoint.source.traits().has_raft_index {
        false => String::new(),
        true => format!("index {}, ", checkpoint.index),
    };
    writeln!(
        out,
        "standby  cluster {}, holds primary {} up to {index}revision {}, written {}",
        known.cluster,
        checkpoint.primary,
        checkpoint.revision,
        ago(checkpoint.time)
    )?;
    if let Some((promotion, _)) = &known.promotion {
        let done = if promotion.is_open() {
            "it is open for clients"
        } else {
            "it is not finished"
        };
        writeln!(
            out,
            "         its promotion began {}, and {done}",
            ago(promotion.time)
        )?;
    }
    for (endpoint, answer) in &known.primary.members {
        match answer {
            Ok(answer) => {
                let quorum = match (answer.has_quorum, answer.is_frozen()) {
                    (_, true) => "frozen: takes no writes",
                    (true, false) => "takes writes",
                    (false, false) => "no quorum",
                };
                let said = match &answer.status {
                    Some(status) => {
                        format!("index {}, revision {}", status.index, status.revision)
                    }
                    None => {
                        "does not let us in (--primary-user, --primary-password-file)".to_owned()
                    }
                };
                writeln!(out, "primary  {endpoint}: {said}, {quorum}")?;
            }
            Err(why) => writeln!(out, "primary  {endpoint}: {why}")?,
        }
    }
    if known.primary.has_response() {
        return Ok(());
    }
    let cause = match known.primary.members.is_empty() {
        true => "--primary-endpoints is not set",
        false => "no member responds, as in a network partition or with outdated URLs",
    };
    writeln!(
        out,
        "primary  NOT CHECKED: {cause}. If the primary still runs, both clusters will accept \
         writes (split brain)"
    )
}

/// Describes the entries that the standby is missing, and whether they will be recovered or lost.
pub(super) fn describe_missing(
    known: &Assessment,
    clusters: &Clusters,
    out: &mut impl Write,
) -> io::Result<()> {
    let remains = &clusters.recovery;
    if known.promotion.is_some() || known.checkpoint.frozen.is_some() {
        return Ok(());
    }
    if !remains.data_dirs.is_empty() {
        writeln!(
            out,
            "disks    what the standby lacks of them is brought over first"
        )?;
    }
    describe_backlog(known, clusters, out)?;
    let keeps_out = |answer: &MemberResponse| answer.status.is_none();
    let mut answers = known.primary.members.iter().map(|(_, answer)| answer);
    match known.missing() {
        Some(0) if !known.checkpoint.source.traits().has_raft_index => {
            writeln!(out, "missing  no revision that a surviving member knows of")
        }
        Some(0) => writeln!(out, "missing  nothing that a surviving member knows of"),
        Some(missing) if remains.accepts_loss || known.primary.accepts_writes() => writeln!(
            out,
            "missing  at least {} that a surviving member has WILL BE LOST",
            pluralize(missing, "entry")
        ),
        Some(missing) => {
            let missing = pluralize(missing, "entry");
            let database = known.primary.furthest();
            let bytes = database.map_or(0, |(_, status)| status.database_bytes);
            writeln!(
                out,
                "missing  at least {missing} that a surviving member has: brought over \
                 first, with its database of {bytes} bytes (or go without: --accept-loss)"
            )
        }
        None if answers.any(|answer| answer.as_ref().is_ok_and(keeps_out)) => writeln!(
            out,
            "missing  unknown: without a quorum no member takes a password. Log in by certificate \
             (--primary-cert), or name disks of stopped members (--data-dir)"
        ),
        None => writeln!(
            out,
            "missing  unknown: no member of the primary was asked, or none answered"
        ),
    }
}

fn describe_backlog(
    known: &Assessment,
    clusters: &Clusters,
    out: &mut impl Write,
) -> io::Result<()> {
    if let Some(backlog) = known.backlog() {
        writeln!(
            out,
            "backlog  the primary was at least {} ahead. A running syncer first writes those that \
             it has; the disk of a stopped member has them all (--data-dir)",
            pluralize(backlog, "entry")
        )?;
        if known.has_unfinished_snapshot() {
            writeln!(
                out,
                "snapshot if the syncer has ended or restarted, and the primary was etcd 3.5 or \
                 later, first run this in the syncer's --data-dir: {}",
                clusters
                    .connections()
                    .complete(&replay_unfinished(known.checkpoint.primary))
            )?;
        }
    }
    Ok(())
}

/// Formats the age of a Unix timestamp in seconds.
fn ago(time: u64) -> String {
    let now = unix_now();
    if time == 0 {
        return "at an unknown time".to_owned();
    }
    let age = Duration::from_secs(now.saturating_sub(time));
    format!("{} ago", humantime::format_duration(age))
}

pub(super) fn print(
    report: &PromotionReport,
    cluster: &ConnectionFlags,
    out: &mut impl Write,
) -> io::Result<()> {
    writeln!(
        out,
        "\nCluster {} is open for clients. It holds primary {} up to index {}, revision {}.",
        report.standby, report.primary, report.index, report.revision
    )?;
    match report.missing_at_least {
        _ if report.is_planned => {}
        Some(0) => writeln!(out, "Data loss: none that a surviving member knows of.")?,
        Some(missing) => writeln!(
            out,
            "Data loss: unknown, at least {}.",
            pluralize(missing, "entry")
        )?,
        None => writeln!(
            out,
            "Data loss: unknown. The primary may have had writes that were never replicated."
        )?,
    }
    if report.leases.missing > 0 {
        writeln!(
            out,
            "It lacks {} whose lease ran out.",
            pluralize(report.leases.missing, "key")
        )?;
    }
    if let Some(seconds) = report.seconds_without_writes {
        writeln!(out, "Clients could not write for {seconds:.2} s.")?;
    }
    if let Some(user) = &report.elevated_user {
        writeln!(out, "WARNING: {}.", user.warning())?;
    }
    print_access(report, cluster, out)?;
    print_clients(report, out)
}

/// Prints the problems with access: disabled auth, users that cannot log in, and alarms.
fn print_access(
    report: &PromotionReport,
    cluster: &ConnectionFlags,
    out: &mut impl Write,
) -> io::Result<()> {
    let is_root_locked_out = report
        .users_without_password
        .iter()
        .any(|user| user == "root");
    let ours = report.user.as_deref().or(cluster.user.as_deref());
    let admin = ours.filter(|_| is_root_locked_out).unwrap_or("root");
    let admin = (!report.is_open_to_anybody).then_some(admin);
    let etcdctl = |words| cluster.connect_as(admin, Command::etcdctl(Side::Standby, words));
    if report.is_open_to_anybody {
        writeln!(
            out,
            "WARNING: ANYBODY CAN WRITE. The primary had auth enabled, and this cluster has not. \
             Create the users that it lacks, root among them; then {}",
            message![etcdctl("user passwd root"), " and ", etcdctl("auth enable")]
        )?;
    }
    let locked_out = report.users_without_password.iter();
    for user in locked_out.filter(|user| Some(*user) != report.user.as_ref()) {
        let change = etcdctl("user passwd").names([user]).to_message();
        writeln!(
            out,
            "user {} needs a new password: {change}",
            user.in_quotes()
        )?;
    }
    for alarm in &report.alarms {
        writeln!(
            out,
            "ALARM {alarm}: free space if it is about that, else replace that member; then {}",
            etcdctl("alarm disarm").to_message()
        )?;
    }
    if let Some(user) = &report.user {
        writeln!(
            out,
            "our user of this cluster is {} now, with the same password",
            user.in_quotes()
        )?;
    }
    Ok(())
}

/// Prints the result of `--on-open`, and what remains to be done about the old primary.
pub(super) fn print_old_primary(report: &PromotionReport, out: &mut impl Write) -> io::Result<()> {
    if let Some(hook) = &report.on_open {
        let result = hook.error.as_deref().unwrap_or("succeeded");
        writeln!(out, "\n--on-open {result} ({:.2} s)", hook.seconds)?;
        for line in hook.output.lines() {
            writeln!(out, "> {}", printable(line))?;
        }
    }
    writeln!(out, "\nThe old primary:")?;
    let lines: &[&str] = match (report.is_planned, report.is_primary_fenced) {
        (true, true) => &[STILL_SERVES, ALARMS, GUARDED, CLIENTS_LEFT],
        (true, false) => &["is no longer guarded"],
        (false, true) => &[KEEP_STOPPED, ALARMS, GUARDED],
        (false, false) => &[KEEP_STOPPED, NOT_FENCED],
    };
    lines.iter().try_for_each(|line| writeln!(out, "- {line}"))
}

const STILL_SERVES: &str = "is frozen, but still serves stale reads and renews leases: close the \
    clients' connections to it, or stop its members";
const ALARMS: &str = "accepts writes if its alarms are cleared: stop every job that disarms \
    alarms there, as defragmentation jobs do";
const GUARDED: &str = "is guarded by a running etcd-syncer that has --primary-endpoints, which \
    freezes it when it accepts writes, and renews here the leases that clients still renew there";
const CLIENTS_LEFT: &str = "has no clients left when `etcd-syncer status` lists no lease, and \
    the metric etcd_debugging_mvcc_watch_stream_total is 0 on each of its members";
const KEEP_STOPPED: &str = "must stay stopped, or out of the clients' reach";
const NOT_FENCED: &str = "accepts writes if it returns (split brain). To have a running \
    etcd-syncer freeze it then, run this command again with --fence-primary";

fn print_clients(report: &PromotionReport, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "\nWhat clients must do:")?;
    for line in report.clients.lines() {
        writeln!(out, "- {line}")?;
    }
    match report.told_up_to {
        None => Ok(()),
        Some(told) if !report.is_planned => writeln!(
            out,
            "- watches are told only up to revision {told}. If the standby was not in sync at the \
             loss, the primary may have been further: then RESTART EVERY CLIENT"
        ),
        Some(_) if report.clients.keeps_watches() => Ok(()),
        Some(told) if told >= report.revision => {
            writeln!(out, "- every watch ends with \"compacted\"")
        }
        Some(told) => writeln!(
            out,
            "- watches that have seen a revision after {told} go on"
        ),
    }
}
