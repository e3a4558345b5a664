//! The arguments, progress bar and report of `etcd-syncer check`.

use std::io::{self, Write};

use etcd_syncer_base::command_hints::{ConnectionFlags, Connections};
use etcd_syncer_base::exit::{Cause, Exit, Fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Command, Escape as _, Message, Side, ToMessage, message};
use etcd_syncer_command::console::output;
use etcd_syncer_command::probes::standby_members::find_divergence;
use etcd_syncer_config::{EnsembleArgs, PrimaryArgs, StandbyArgs, StreamName};
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_source::zookeeper::operator_requests::Request;
use indicatif::{ProgressBar, ProgressStyle};

use crate::members::{self, Verdict};
use crate::{CheckOptions, CheckReport, DifferenceGroup, Differences, Kind};

/// Options of `check`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    primary: PrimaryArgs,
    #[command(flatten)]
    stream: StreamName,
    #[command(flatten)]
    zookeeper: EnsembleArgs,
    /// Read only the primary's keys and revisions, not its values, and verify the standby's values
    /// against stored digests. Needs as much memory as `run`.
    #[arg(long)]
    quick: bool,
    /// Repair the differences in the standby, then compare again. The running instance makes the
    /// repair; if none is running and the primary is etcd, this command does.
    #[arg(long, alias = "fix")]
    repair: bool,
    /// For a ZooKeeper stream: also overwrite other clients' keys that conflict with nodes, unless
    /// they have a lease or belong to another running stream.
    #[arg(long, requires = "repair")]
    take: bool,
    /// Compare the primary's members with each other instead, by a digest of each member's
    /// database. Each member in turn pauses its writes for a few seconds per GB.
    #[arg(long, conflicts_with_all = ["quick", "repair"])]
    members: bool,
    /// Maximum bytes per second to read from each cluster.
    #[arg(long, value_name = "BYTES", value_parser = etcd_syncer_config::size(1_u64))]
    max_rate: Option<u64>,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

const BAR: &str = "{msg} {wide_bar} {pos}/{len} keys, {eta} left [{elapsed}]";

fn usage(message: impl ToMessage) -> Fatal {
    Fatal::new(Cause::Usage, message)
}

/// Maps a general failure to `CannotTell`, so that scripts can distinguish it from a difference by
/// the exit code.
pub fn cannot_tell(mut fatal: Fatal) -> Fatal {
    if fatal.cause == Cause::Failed {
        fatal.cause = Cause::CannotTell;
    }
    fatal
}

fn check_zookeeper(args: Args) -> Result<Exit, Fatal> {
    if args.quick || args.members || args.max_rate.is_some() {
        return Err(usage("--quick, --members and --max-rate apply only to an etcd primary"));
    }
    let ensemble = args.zookeeper.check(args.standby.min_version())?;
    let scope = args.zookeeper.scope(&ensemble.chroot)?;
    let standby = args.standby.check()?.with_promoted_fallback();
    let runtime = etcd_syncer_command::runtime()?;
    etcd_syncer_command::console::logging::warn_of_retired();
    let requests = [args.repair.then_some(Request::Compare), args.take.then_some(Request::Take)];
    let requests: Vec<Request> = requests.into_iter().flatten().collect();
    let comparison = super::zookeeper::check(
        &ensemble,
        scope,
        &standby,
        &args.stream.name,
        &requests,
        args.json,
    );
    runtime.block_on(log_if_slow("comparing", comparison)).map_err(cannot_tell)
}

pub fn main(args: Args, connections: &mut Connections) -> Result<Exit, Fatal> {
    if args.zookeeper.is_given() {
        return check_zookeeper(args);
    }
    if args.take {
        return Err(usage(message![
            "--take needs --zookeeper-servers",
            hint = "for a shared stream from etcd, delete the other client's key, and the stream \
                    then writes its own"
        ]));
    }
    let missing = message![
        "--primary-endpoints is missing",
        hint = "set it, or --zookeeper-servers for a ZooKeeper stream"
    ];
    let primary = args.primary.required(args.standby.min_version(), missing)?;
    if args.members {
        *connections = primary.primary_connections();
        return check_members(&primary, args.json);
    }
    let options = CheckOptions {
        standby: args.standby.check()?,
        primary,
        stream: args.stream.name,
        quick: args.quick,
        bytes_per_second_max: args.max_rate,
    };
    *connections = options.standby.connections(Some(&options.primary), &options.stream);

    let runtime = etcd_syncer_command::runtime()?;
    let standby = options.standby.members();
    if let Some(found) = runtime.block_on(find_divergence(&standby)) {
        return Err(Fatal::new(Cause::Failed, found));
    }
    // The bar is hidden if standard error is not a terminal.
    let bar = ProgressBar::no_length();
    if let Ok(style) = ProgressStyle::with_template(BAR) {
        bar.set_style(style);
    }
    let show = |report: &CheckReport| {
        bar.set_length(report.expected.max(report.keys));
        bar.set_position(report.keys);
    };
    bar.set_message("comparing");
    let mut report = runtime
        .block_on(log_if_slow("comparing", options.check(None, show)))
        .map_err(cannot_tell)?;
    if args.repair && report.is_repairable() {
        bar.set_message("repairing and comparing again");
        report = runtime
            .block_on(log_if_slow("repairing and comparing again", options.repair(report, show)))
            .map_err(cannot_tell)?;
    }
    bar.finish_and_clear();
    let omissions = report.not_compared.iter_mut().chain(&mut report.passwords_not_compared);
    for problem in omissions.chain(&mut report.ledger) {
        *problem = connections.complete(problem);
    }
    output::print(&report, args.json, |report, out| print(report, connections, out))?;
    Ok(match (report.is_equal(), report.is_complete()) {
        (true, true) => Exit::Ok,
        (true, false) => Exit::Unknown,
        (false, _) => Exit::Negative,
    })
}

fn check_members(primary: &etcd_syncer_config::ClusterConfig, json: bool) -> Result<Exit, Fatal> {
    let runtime = etcd_syncer_command::runtime()?;
    let report =
        runtime.block_on(log_if_slow("comparing the members", members::compare(primary)))?;
    output::print(&report, json, |report, out| {
        print_members(report, &primary.connection_flags, out)
    })?;
    Ok(match report.verdict {
        Verdict::Same if report.unreachable.is_empty() => Exit::Ok,
        Verdict::Same => Exit::Unknown,
        Verdict::Off(_) | Verdict::Unclear => Exit::Negative,
    })
}

fn remedy(report: &CheckReport) -> Message {
    let resync = Command::syncer("resync");
    if report.needs_snapshot() {
        message![
            "the differences cannot be repaired without a snapshot",
            hint = "run ",
            resync,
            " and restart etcd-syncer, which then compares a snapshot of the primary with the \
             standby and writes the differences"
        ]
    } else if report.repaired.is_some() {
        message![
            "the remaining differences can only be repaired with the primary's values",
            hint = "start etcd-syncer with --primary-endpoints",
            hint = "if that option is already set or no instance is running, the primary may have \
                    been restored from a backup: promote the standby, or discard its later writes \
                    with ",
            resync
        ]
    } else {
        message!["the standby does not match the primary", hint = "repair it with --repair"]
    }
}

fn print(report: &CheckReport, connections: &Connections, out: &mut impl Write) -> io::Result<()> {
    let keys = pluralize(report.keys, "key");
    let bytes = pluralize(report.bytes, "byte");
    let seconds = report.seconds;
    if let Some(repaired) = &report.repaired {
        print_differences(&repaired.differences, out)?;
        print_all(&repaired.users, out)?;
        writeln!(out, "repair attempted by {}\n", repaired.by)?;
    }
    writeln!(
        out,
        "compared {keys} ({bytes}) and {} in {seconds:.1} s, up to the primary's \
         revision {}",
        pluralize(report.leases, "lease"),
        report.revision
    )?;
    let missing = report.latest_revision.saturating_sub(report.revision);
    if missing > 0 {
        writeln!(out, "{} had not reached the standby yet", pluralize(missing, "later revision"))?;
    }
    print_differences(&report.differences, out)?;
    print_all(&report.users, out)?;
    print_all(&report.ledger, out)?;
    if report.shadowed > 0 {
        writeln!(
            out,
            "other clients own {} that this stream would otherwise write",
            pluralize(report.shadowed, "key")
        )?;
    }
    if let Some(why) = &report.not_compared {
        writeln!(out, "LEASES AND USERS WERE NOT COMPARED: {}", why.with_hint_lines())?;
    }
    if let Some(why) = &report.passwords_not_compared {
        writeln!(out, "PASSWORDS WERE NOT COMPARED: {}", why.with_hint_lines())?;
    }
    if let Some(warning) = &report.v2_keys {
        writeln!(out, "WARNING: {}", warning.with_hint_lines())?;
    }
    if report.is_equal() {
        let what = if !report.is_complete() {
            "INCOMPLETE: all keys are equal, but not everything was compared"
        } else if report.v2_keys.is_some() {
            "equal, except for the v2 keys"
        } else {
            "equal"
        };
        return writeln!(out, "{what}");
    }
    let remedy = connections.complete(&remedy(report)).with_hint_lines();
    writeln!(out, "DIFFERENT: {remedy}")
}

fn print_differences(differences: &Differences, out: &mut impl Write) -> io::Result<()> {
    for (kind, DifferenceGroup { count, examples }) in &differences.0 {
        let kind = match kind {
            Kind::Missing => "missing in the standby",
            Kind::Extra => "only in the standby",
            Kind::Value => "with a different value",
            Kind::Leased => "attached to a lease of the standby",
            Kind::Ledger => "with a different revision, version or lease in the ledger",
        };
        writeln!(out, "{} {kind}, such as {}", pluralize(*count, "key"), examples.join(", "))?;
    }
    Ok(())
}

fn print_all(lines: &[impl ToMessage], out: &mut impl Write) -> io::Result<()> {
    let mut lines = lines.iter().map(|line| line.to_message().with_hint_lines());
    lines.try_for_each(|line| writeln!(out, "{line}"))
}

fn print_members(
    report: &members::MembersReport,
    primary: &ConnectionFlags,
    out: &mut impl Write,
) -> io::Result<()> {
    for member in &report.members {
        let leader = if member.is_leader { ", leader" } else { "" };
        let auth = match (member.auth_revision, member.users_digest) {
            (Some(revision), _) => format!("auth revision {revision}"),
            (None, digest) => format!("users {:016x}", digest.unwrap_or_default()),
        };
        writeln!(
            out,
            "member {} ({}{leader}) at {}, etcd {}: {}, digest {:08x}, {auth}",
            member.id,
            member.name.escaped(),
            member.endpoint,
            member.version,
            pluralize(member.keys, "key"),
            member.digest
        )?;
    }
    print_all(&report.unreachable, out)?;
    let revision = report.revision;
    match &report.verdict {
        Verdict::Same if report.unreachable.is_empty() => {
            writeln!(out, "all members have the same data at revision {revision}")
        }
        Verdict::Same => {
            writeln!(out, "all reachable members have the same data at revision {revision}")
        }
        Verdict::Off(ids) => {
            for id in ids {
                let remove = Command::etcdctl(Side::Primary, "member remove").arg(id);
                let verdict = message![
                    "MEMBER {id} DIFFERS from the majority of the members",
                    hint = "do not let it become the leader: run ",
                    primary.connect(remove),
                    ", delete its data directory, and add it again"
                ];
                writeln!(out, "{}", verdict.with_hint_lines())?;
            }
            Ok(())
        }
        Verdict::Unclear => {
            let verdict = message![
                "THE MEMBERS DIFFER, and no majority has the same data",
                hint = "to find the member that matches the standby, run `etcd-syncer check` with \
                        one member's URL at a time"
            ];
            writeln!(out, "{}", verdict.with_hint_lines())
        }
    }
}

#[cfg(test)]
mod tests {
    use etcd_syncer_harness::report_wording::{Cases, changed, printed, strings};

    use super::*;
    use crate::Repaired;

    const USER: &str = "user \"alice\" is missing in the standby";

    fn flags(endpoint: &str) -> ConnectionFlags {
        ConnectionFlags { endpoints: strings(&[endpoint]), ..ConnectionFlags::default() }
    }

    fn repaired() -> Option<Repaired> {
        Some(Repaired {
            by: "the running instance",
            differences: Differences::default(),
            users: strings(&[USER]),
        })
    }

    #[test]
    fn report_of_a_check() {
        let connections = Connections {
            standby: flags("http://s1:2379"),
            stream: "orders".to_owned(),
            ..Connections::default()
        };
        let equal = changed(CheckReport::default(), |report| {
            report.keys = 30;
            report.bytes = 900;
            report.leases = 1;
            report.seconds = 0.5;
            report.revision = 40;
            report.latest_revision = 40;
        });
        let mut cases = Cases::default();
        let mut case = |heading, change: fn(&mut CheckReport)| {
            let report = changed(equal.clone(), change);
            cases.add(heading, &printed(|out| print(&report, &connections, out)));
        };
        case("no difference", |_| ());
        case("the primary is at revision 42", |report| report.latest_revision = 42);
        case("other clients shadow 2 keys", |report| report.shadowed = 2);
        case("the users cannot be read", |report| {
            report.leases = 0;
            report.not_compared = Some(message!["the reason", hint = "its remedy"]);
        });
        case("the passwords cannot be read", |report| {
            report.passwords_not_compared = Some("the reason".into());
        });
        case("a user differs", |report| report.users = strings(&[USER]));
        case("the ledger differs", |report| report.ledger = vec!["a finding".into()]);
        case("--repair has added a user", |report| report.repaired = repaired());
        case("--repair could not add a user", |report| {
            report.repaired = repaired();
            report.users = strings(&[USER]);
        });
        case("k1 is missing, k2 extra, k3 changed, k4 leased", |report| {
            let kinds = [Kind::Missing, Kind::Extra, Kind::Value, Kind::Leased];
            for (kind, key) in kinds.into_iter().zip(["k1", "k2", "k3", "k4"]) {
                report.differences.note(kind, &key.into());
            }
        });
        case("the ledger differs for k1", |report| {
            report.differences.note(Kind::Ledger, &"k1".into());
        });
        cases.assert("check");
    }

    #[test]
    fn report_of_a_check_of_members() {
        let mut cases = Cases::default();
        let mut case = |heading, digests: &[u32], is_3_4: bool, verdict| {
            let members = digests.iter().zip(1..).map(|(&digest, id)| members::Member {
                id: format!("a{id}"),
                name: format!("p{id}"),
                endpoint: format!("http://p{id}:2379"),
                version: if is_3_4 { "3.4.37" } else { "3.6.0" }.to_owned(),
                is_leader: id == 2,
                keys: 30,
                digest,
                auth_revision: (!is_3_4).then_some(5),
                users_digest: is_3_4.then_some(0xd),
            });
            let unreachable = (digests.len() < 3).then(|| "member a3 (p3): no response".into());
            let report = members::MembersReport {
                revision: 40,
                members: members.collect(),
                unreachable: Vec::from_iter(unreachable),
                verdict,
            };
            let primary = flags("http://p1:2379");
            cases.add(heading, &printed(|out| print_members(&report, &primary, out)));
        };
        case("all agree", &[1, 1, 1], false, Verdict::Same);
        case("two agree, one is down; etcd 3.4", &[1, 1], true, Verdict::Same);
        case("a3 differs", &[1, 1, 2], false, Verdict::Off(strings(&["a3"])));
        case("all differ", &[1, 2, 3], false, Verdict::Unclear);
        cases.assert("check_members");
    }
}
