//! Formats the result of `promote`, `switch` and `drill` as text.

use std::io::{self, Write};

use etcd_syncer_base::command_hints::ConnectionFlags;
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Escape as _, Message, Side, ToMessage, message, printable};

use crate::{DataLoss, HookReport, PromotionReport, RouteReport, list_of_streams};

const MOVE_CLIENTS: &str = "point clients at this cluster";
const RESTART_CLIENTS: &str = "RESTART ALL CLIENTS, and only then point them at this cluster";
const RESTART_LOGINS: &str = "restart the clients that log in with a password";
const STOP_FROZEN: &str = "stop the old primary's members, which still serve stale reads; until \
                           then, keep etcd-syncer running, and let no job clear their alarms";
const KEEP_FENCED: &str = "keep the old primary stopped: if it returns, only a running etcd-syncer \
                           whose status shows the promotion freezes it";
const CLIENTS_LEFT: &str = "check with `etcd-syncer status` that no client renews a lease, writes \
                            or watches on the old primary";
const NOT_FENCED: &str = "keep the old primary stopped: it accepts writes whenever it runs (split \
                          brain), unless you run this command again with --fence-primary";
const NOT_FROZEN: &str =
    "this command has NOT FROZEN the old primary: if it runs, stop its members";
const STILL_WRITABLE: &str = "keep clients from writing the moved keys in the old primary, which \
                              still accepts writes";
const KEEP_RUNNING: &str = "keep etcd-syncer running, which keeps the old primary frozen; a \
                            frozen cluster still serves stale reads";
const KEEP_GUARDING: &str = "keep etcd-syncer running, which freezes the old primary if it can reach \
                             it with role root; a frozen cluster still serves stale reads";
const PAUSE_OPERATOR: &str = "if etcd-operator manages the old primary, set spec.paused: true, or \
                              it clears the freeze";
const MAY_OUTRUN: &str = "a primary that keeps serving behind a partition can get there: restart \
                          its clients before they move";
const VERSIONS_REUSED: &str = "the versions of lost writes are used again: restart the clients \
                               that compare versions, such as Pulsar, M3 and dskit";
const NOT_GUARDED: &str = "the old primary is no longer guarded";

/// `others` is the warning about streams that still write to the cluster.
pub(super) fn print_headline(
    reports: &[PromotionReport],
    standby: &ConnectionFlags,
    others: Option<&Message>,
    out: &mut impl Write,
) -> io::Result<()> {
    let Some(first) = reports.first() else {
        return Ok(());
    };
    let cluster = standby.name(first.standby);
    let contents = match reports.len() {
        1 => contents(first),
        count => format!("the data of {count} streams"),
    };
    let Some(others) = others else {
        return writeln!(out, "\nCluster {cluster} now accepts writes. It contains {contents}.");
    };
    let names: Vec<_> = reports.iter().map(|report| &report.stream).collect();
    let names = list_of_streams(&names);
    writeln!(out, "\nOnly the keys of {names} were promoted in cluster {cluster}: {contents}.")?;
    writeln!(out, "WARNING: {}", others.with_hint_lines())
}

/// Prints everything below the headline: the data loss, the warnings and the next steps.
pub(super) fn print_outcome(
    report: &PromotionReport,
    cluster: &ConnectionFlags,
    is_verbose: bool,
    out: &mut impl Write,
) -> io::Result<()> {
    print_loss(report, out)?;
    print_clients(report, is_verbose, out)?;
    print_warnings(report, cluster, out)?;
    print_hook(report.on_open.as_ref(), out)?;
    print_route(report.application_endpoint.as_ref(), out)?;
    writeln!(out, "Next steps:")?;
    if report.steps.iter().any(|step| step.id == "primary-not-frozen") {
        writeln!(out, "- {NOT_FROZEN}")?;
    }
    let have_moved = match &report.application_endpoint {
        Some(route) => route.error.is_none(),
        None => report.on_open.iter().any(|hook| hook.error.is_none()),
    };
    if report.clients.needs_restart() {
        writeln!(out, "- {RESTART_CLIENTS}")?;
    } else if !have_moved || report.clients_left_behind.is_some() {
        writeln!(out, "- {MOVE_CLIENTS}")?;
    }
    if report.tokens_hang && !report.clients.needs_restart() {
        writeln!(out, "- {RESTART_LOGINS}")?;
    }
    let lines: &[&str] = match (report.is_planned, report.is_primary_fenced) {
        (true, true) if cluster.topology().is_pair() => &[KEEP_RUNNING],
        (false, true) if cluster.topology().is_pair() => &[KEEP_GUARDING],
        (true, true) if is_verbose => &[CLIENTS_LEFT, STOP_FROZEN],
        (true, true) => &[STOP_FROZEN],
        (true, false) => &[NOT_GUARDED],
        (false, true) => &[KEEP_FENCED],
        (false, false) if report.is_primary_needed => &[STILL_WRITABLE],
        (false, false) => &[NOT_FENCED],
    };
    let operator = report.is_primary_fenced.then_some(&PAUSE_OPERATOR);
    lines.iter().chain(operator).try_for_each(|line| writeln!(out, "- {line}"))
}

pub(super) fn print_hook(hook: Option<&HookReport>, out: &mut impl Write) -> io::Result<()> {
    if let Some(hook) = hook {
        let result = hook.error.as_deref().unwrap_or("succeeded");
        writeln!(out, "--on-open {result} ({:.2} s)", hook.seconds)?;
        for line in hook.output.lines() {
            writeln!(out, "> {}", printable(line))?;
        }
    }
    Ok(())
}

pub(super) fn print_route(route: Option<&RouteReport>, out: &mut impl Write) -> io::Result<()> {
    let Some(RouteReport { url, error, seconds }) = route else {
        return Ok(());
    };
    let result = printable(error.as_deref().unwrap_or("leads to this cluster"));
    writeln!(out, "Route: after {seconds:.2} s, {url} {result}.")
}

pub fn print_drill(report: &PromotionReport, out: &mut Vec<u8>) -> io::Result<()> {
    writeln!(out, "\nA copy of the standby was promoted. It contained {}.", contents(report))?;
    writeln!(out, "A failover would report:")?;
    print_loss(report, out)?;
    print_clients(report, true, out)?;
    print_warnings(report, &ConnectionFlags::default(), out)?;
    writeln!(out, "\nThis was a rehearsal: the copy was deleted, and neither cluster was changed.")
}

fn contents(report: &PromotionReport) -> String {
    let primary = report.primary;
    let revision = report.revision;
    let index = report.index;
    // As in a cluster that was chosen with `--as-is`, or opened during its first copy.
    if index == 0 && revision <= 1 {
        return "no complete copy of the old primary".to_owned();
    }
    format!("the data of {primary} up to revision {revision} (index {index})")
}

fn print_loss(report: &PromotionReport, out: &mut impl Write) -> io::Result<()> {
    let loss = match report.data_loss() {
        DataLoss::None => "none.".to_owned(),
        DataLoss::OnlyAsWarned => "only the keys in the warnings below.".to_owned(),
        DataLoss::KeysNotChecked => {
            "every write was replicated. An earlier command opened the standby, so expired and \
             shadowed keys were not checked."
                .to_owned()
        }
        DataLoss::NoneThatASurvivorKnows if report.lost_keys.is_empty() => {
            "none that a surviving member knows of.".to_owned()
        }
        DataLoss::NoneThatASurvivorKnows => {
            "the keys in the warnings below, and no others that a surviving member knows of."
                .to_owned()
        }
        DataLoss::AtLeast(missing) => format!("unknown, at least {}.", pluralize(missing, "entry")),
        DataLoss::Unknown => {
            "unknown. The primary may have had writes that were never replicated.".to_owned()
        }
    };
    write!(out, "Data loss: {loss}")?;
    if let Some(seconds) = report.seconds_without_writes {
        write!(out, " Clients could not write for {seconds:.2} s.")?;
    }
    writeln!(out)
}

/// Prints expired keys, and the problems with access: disabled auth, users that cannot log in or
/// have gained role root, and alarms.
fn print_warnings(
    report: &PromotionReport,
    cluster: &ConnectionFlags,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut warn =
        |text: &dyn ToMessage| writeln!(out, "WARNING: {}", text.to_message().with_hint_lines());
    if report.leases.missing > 0 {
        let keys = pluralize(report.leases.missing, "key");
        warn(&format!("this cluster is missing {keys} whose lease expired"))?;
    }
    let texts = report.lost_keys.iter().chain(&report.lost_locks);
    let mut texts = texts.chain(&report.ownership_warnings).chain(&report.client_warnings);
    texts.try_for_each(|text| warn(text))?;
    let locked_out = &report.users_without_password;
    let is_root_locked_out = locked_out.iter().any(|user| user == "root");
    let own_user = report.user.as_deref().or(cluster.user.as_deref());
    let admin = own_user.filter(|_| is_root_locked_out).unwrap_or("root");
    let admin = (!report.is_open_to_anybody).then_some(admin);
    let etcdctl = |words| cluster.connect_as(admin, Command::etcdctl(Side::Standby, words));
    if report.is_open_to_anybody {
        warn(&message![
            "AUTH IS DISABLED in this cluster, although the primary had it enabled, so any client \
             can write",
            hint = "create the missing users, including root, then run ",
            etcdctl("user passwd root"),
            " and ",
            etcdctl("auth enable")
        ])?;
    }
    for user in locked_out.iter().filter(|user| Some(*user) != report.user.as_ref()) {
        let change = etcdctl("user passwd").names([user]);
        let user = user.in_quotes();
        warn(&message!["user {user} needs a new password", hint = "run ", change])?;
    }
    for alarm in &report.alarms {
        warn(&message![
            "ALARM {alarm}",
            hint = "free space if the member is full, or else replace it, then run ",
            etcdctl("alarm disarm")
        ])?;
    }
    if let Some(user) = &report.user {
        let user = user.in_quotes();
        writeln!(out, "etcd-syncer's user in this cluster is now {user}, with the same password.")?;
    }
    Ok(())
}

fn print_clients(
    report: &PromotionReport,
    is_verbose: bool,
    out: &mut impl Write,
) -> io::Result<()> {
    let outcome = report.clients.summary_with_logins(report.tokens_hang);
    let routes = &report.application_endpoint;
    if routes.iter().any(|route| route.error.is_some()) {
        writeln!(out, "Clients: NOT MOVED. Once they are, {outcome}.")?;
    } else if report.clients_left_behind.is_some() {
        writeln!(out, "Clients: NOT ALL MOVED. Once they are, {outcome}.")?;
    } else if !report.client_warnings.is_empty() {
        writeln!(out, "Clients: SEE THE WARNINGS BELOW; for the others, {outcome}.")?;
    } else {
        writeln!(out, "Clients: {outcome}.")?;
    }
    for line in report.clients.exceptions() {
        writeln!(out, "- {line}")?;
    }
    match report.told_up_to.filter(|_| !report.clients.needs_restart()) {
        Some(revision) if !report.is_planned => {
            writeln!(
                out,
                "- this assumes that the primary did not get beyond revision {revision}"
            )?;
            if !report.is_primary_checked {
                writeln!(out, "- {MAY_OUTRUN}")?;
            }
        }
        Some(revision)
            if report.clients.lets_watches_resume() && !report.clients.keeps_watches() =>
        {
            writeln!(out, "- the history is compacted past revision {revision}")?;
        }
        Some(_) | None => {}
    }
    if !report.is_planned && !report.are_moved_keys_equal && !report.clients.needs_restart() {
        writeln!(out, "- {VERSIONS_REUSED}")?;
    }
    for line in report.repeated_puts.describe() {
        writeln!(out, "- {line}")?;
    }
    let advice = report.clients.advice();
    for line in advice.into_iter().filter(|_| is_verbose) {
        writeln!(out, "- {line}")?;
    }
    Ok(())
}
