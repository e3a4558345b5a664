//! The arguments, prompts and output of `etcd-syncer attach` and `etcd-syncer detach`.

use std::io::{self, Write};

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_command::console::confirm::{confirm, is_confirmed};
use etcd_syncer_command::console::output::{print_json, print_wrapped};
use etcd_syncer_command::console::terminal::Screen;
use etcd_syncer_command::sites::direction::ToSite;
use etcd_syncer_config::{
    ClusterConfig, Config, FenceArgs, PrimaryArgs, RunArgs, TlsArgs, advertised_url,
};
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_roles::{Contents, End};
use itertools::Itertools as _;

use crate::detach::NO_SUCH_MEMBER;
use crate::{
    Added, AttachOptions, Check, CheckOutcome, DetachOptions, Extension, FoundLearner, Preflight,
    Replacement, check_logins, check_roles, mark_standby, watch_source,
};

/// Options of `attach`: those of `run`, and what to do.
#[derive(Debug, clap::Args)]
pub struct Attach {
    #[command(flatten)]
    flags: ChangeFlags,
    #[command(flatten)]
    pub to: ToSite,
    #[command(flatten)]
    pub(super) run: RunArgs,
    #[command(flatten)]
    fence: FenceArgs,
}

/// Options of `detach`.
#[derive(Debug, clap::Args)]
pub struct Detach {
    #[command(flatten)]
    flags: ChangeFlags,
    /// Member ID of the learner, in hexadecimal.
    #[arg(long, value_name = "ID", value_parser = member)]
    member: Option<MemberId>,
    /// Peer URL with which the learner was added.
    #[arg(
        long,
        env = "ETCD_SYNCER_ADVERTISE_PEER_URL",
        value_parser = advertised_url,
        value_name = "URL"
    )]
    advertise_peer_url: Option<String>,
    #[command(flatten)]
    primary: PrimaryArgs,
    #[command(flatten)]
    tls: TlsArgs,
}

/// How the primary is to be changed.
#[derive(Debug, clap::Args)]
struct ChangeFlags {
    /// Run the checks, but change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    yes: bool,
    /// Print the results as JSON.
    #[arg(long)]
    json: bool,
}

fn member(text: &str) -> Result<MemberId, &'static str> {
    MemberId::parse_hex(text)
        .ok_or("expected a member ID as `etcdctl member list` prints it, such as 8e9e05c52164694d")
}

/// The output of `attach --json`.
#[derive(serde::Serialize)]
struct Attached<'a> {
    checks: &'a [Check],
    /// `None` if no learner was added.
    added: Option<Added>,
}

pub fn attach(args: Attach, connections: &mut Connections) -> Result<Exit, Fatal> {
    let mut config = args.run.check()?;
    config.fencing = args.fence.fencing();
    config.unchecked_auth = args.fence.unchecked_auth;
    *connections = config.connections();
    check_logins(&config)?;
    let survey = etcd_syncer_command::runtime()?
        .block_on(log_if_slow("reading the roles of the sites", check_roles(&config)))?;
    config.is_failback =
        survey.is_some_and(|survey| survey.contents(End::Source) == Some(Contents::Promoted));
    let Some(peers) = config.source.learner().cloned() else {
        if let Some(client) = &config.primary {
            return check_watch(&config, client, &args.flags);
        }
        return Err(fatal![
            Cause::Usage,
            "this source needs no learner",
            hint = "start `etcd-syncer run`"
        ]);
    };
    let options = AttachOptions { config, peers, is_rejoin: false };
    let flags = args.flags;
    let runtime = etcd_syncer_command::runtime()?;
    let mut show = check_printer(&flags);
    let preflight =
        runtime.block_on(log_if_slow("running the checks", options.preflight(&mut show)));
    let result = runtime.block_on(change(&options, &preflight, &flags));
    if flags.json {
        let added = result.as_ref().ok().cloned().flatten();
        let checks = &preflight.checks;
        print_json(&Attached { checks, added })?;
    }
    let added = result?;
    if !flags.dry_run {
        runtime.block_on(mark(&options.config))?;
    }
    let member = added.map(|added| added.member).or(preflight.usable_learner());
    if !flags.json
        && let Some(member) = member
    {
        let restart = match preflight.extension.as_ref().and_then(|change| change.replacement) {
            _ if options.config.topology().is_pair() => "",
            Some(Replacement::UpdateMakesVoter) => " RESTART THE OTHER INSTANCES.",
            Some(Replacement::RanWithoutStandby) => " An instance of the old learner now exits.",
            Some(Replacement::AheadOfStandby | Replacement::BlocksResync) | None => "",
        };
        let text = format!(
            "\nLearner {member} is attached.{restart} Start the service, or `etcd-syncer run` with \
             the same options, unless it is already running, and monitor it with `etcd-syncer \
             status --watch`."
        );
        print_wrapped(&text)?;
    }
    Ok(Exit::Ok)
}

async fn mark(config: &Config) -> Result<(), Fatal> {
    if !config.topology().is_pair() {
        return Ok(());
    }
    log_if_slow("claiming the standby", mark_standby(config)).await
}

/// Adds the learner for an old primary that has become the standby, also with `other_urls`. Prints
/// only the problems, to standard error.
pub async fn for_rejoin(
    mut config: Config,
    other_urls: &[String],
    dry_run: bool,
) -> Result<(), Fatal> {
    config.is_failback = true;
    let Some(mut peers) = config.source.learner().cloned() else {
        return Ok(());
    };
    peers.learner_urls = peers.learner_urls.iter().chain(other_urls).unique().cloned().collect();
    let options = AttachOptions { config, peers, is_rejoin: true };
    let flags = ChangeFlags { dry_run, yes: true, json: false };
    let mut show = |check: &Check| {
        if check.is_error() || !dry_run && !matches!(check.outcome, CheckOutcome::Ok) {
            // The terminal may be closed; the exit code still reports the outcome.
            let _gone = row(check, Screen::default(), &mut io::stderr());
        }
    };
    let preflight = options.preflight(&mut show).await;
    change(&options, &preflight, &flags).await.map(drop)
}

fn check_printer(flags: &ChangeFlags) -> impl FnMut(&Check) {
    let screen = Screen::of_stdout();
    move |check: &Check| {
        if !flags.json {
            // The terminal may be closed; the exit code still reports the outcome.
            let _gone = row(check, screen, &mut io::stdout());
        }
    }
}

/// Runs only the checks, because a watch source needs no learner.
fn check_watch(
    config: &Config,
    client: &ClusterConfig,
    flags: &ChangeFlags,
) -> Result<Exit, Fatal> {
    let mut show = check_printer(flags);
    let runtime = etcd_syncer_command::runtime()?;
    let checking = watch_source::preflight(config, client, &mut show);
    let checks = &runtime.block_on(log_if_slow("running the checks", checking));
    if flags.json {
        print_json(&Attached { checks, added: None })?;
    }
    if checks.iter().any(Check::is_error) {
        return Err(fatal![Cause::Failed, "not ready: see the errors above"]);
    }
    if !flags.dry_run {
        runtime.block_on(mark(config))?;
    }
    if !flags.json {
        print_wrapped(
            "\nA watch source needs no learner, so the primary was not changed. Start the \
             service, or `etcd-syncer run` with the same options.",
        )?;
    }
    Ok(Exit::Ok)
}

/// Adds the learner, unless a check failed, the learner exists, this is a dry run, or the operator
/// declines.
async fn change(
    options: &AttachOptions,
    preflight: &Preflight,
    flags: &ChangeFlags,
) -> Result<Option<Added>, Fatal> {
    let stop = |why: &str| Err(Fatal::new(Cause::Failed, why));
    // A missing member list or connection is among the errors.
    let has_passed = !preflight.checks.iter().any(Check::is_error);
    let (true, Some(primary), Some(connection)) =
        (has_passed, &preflight.primary, &preflight.connection)
    else {
        return stop("not attached: see the errors above. Nothing was changed in the primary");
    };
    if flags.dry_run || preflight.usable_learner().is_some() {
        return Ok(None);
    }
    let cluster = &connection.cluster;
    let name = options.config.connections().primary.name(primary.cluster);
    let (action, urls) = match &preflight.extension {
        Some(Extension { replacement: None, urls, .. }) => ("Set the learner's URLs to", urls),
        Some(Extension { urls, .. }) => ("Replace the learner by one with", urls),
        None => ("Add a learner with", &options.peers.learner_urls),
    };
    let question = format!("\n{action} {} in the primary {name}?", urls.join(","));
    if !flags.yes {
        confirm(&question, "not attached: nothing was changed in the primary")?;
    }
    if let Some(extension) = &preflight.extension {
        return options.extend(cluster, extension).await.map(Some);
    }
    let added = options.add(primary, cluster, preflight.listener.as_ref()).await?;
    if added.unreached_by.is_empty() {
        return Ok(Some(added));
    }
    let question = format!(
        "Learner {} was added, but received no connection from {}. Remove it again?",
        added.member,
        added.unreached_by.join(", ")
    );
    if !flags.yes && !is_confirmed(&question)? {
        return Ok(Some(added));
    }
    cluster.remove_member(added.member).await?;
    stop("the learner was added and removed again, because some members did not connect to it")
}

/// Prints one check as a table row.
fn row(check: &Check, screen: Screen, out: &mut impl Write) -> io::Result<()> {
    let word = match check.outcome {
        CheckOutcome::Ok => screen.good("ok      "),
        CheckOutcome::Warning => screen.warning("warning "),
        CheckOutcome::Error => screen.bad("error   "),
    };
    const INDENT: usize = 26;
    let found = match &check.remedy {
        Some(remedy) => message![check.found, hint = remedy].with_hint_lines(),
        None => check.found.with_hint_lines(),
    };
    let found = screen.wrapped(&found.replace("\n  ", "\n"), INDENT);
    writeln!(out, "{word} {:<16} {found}", label(check))
}

/// The name of a check in the table. The names in JSON are fixed, because scripts match them.
fn label(check: &Check) -> &'static str {
    match check.what {
        "our URL" => "advertised URL",
        "members reach us" => "reachability",
        "release" => "version",
        what => what,
    }
}

impl Detach {
    fn options(&self) -> Result<DetachOptions, Fatal> {
        let missing = "--primary-endpoints is missing";
        let primary = self.primary.clone();
        Ok(DetachOptions {
            primary: primary.required(self.tls.min_version, missing)?,
            member: self.member,
            url: self.advertise_peer_url.clone(),
        })
    }
}

/// `other_site` has the same arguments for the site that is not the primary. After a move, the
/// learner stays there until the rejoin.
pub fn detach(
    args: &Detach,
    other_site: Option<&Detach>,
    connections: &mut Connections,
) -> Result<Exit, Fatal> {
    let mut options = args.options()?;
    let flags = &args.flags;
    let runtime = etcd_syncer_command::runtime()?;
    *connections = options.primary.primary_connections();
    let mut search = runtime.block_on(log_if_slow("querying the primary", options.find()));
    let is_absent = match &search {
        Ok(found) => found.is_none(),
        Err(error) => error.message.id() == Some(NO_SUCH_MEMBER),
    };
    if let Some(other_site) = other_site.filter(|_| is_absent) {
        let other = other_site.options()?;
        let site = other.primary.site().unwrap_or_default().to_owned();
        match runtime.block_on(log_if_slow("querying the other site", other.find())) {
            Ok(Some(found)) => {
                if !flags.json {
                    print_wrapped(&format!("The learner is in {site}, the old primary."))?;
                }
                *connections = other.primary.primary_connections();
                options = other;
                search = Ok(Some(found));
            }
            Ok(None) => {}
            Err(error) if error.message.id() == Some(NO_SUCH_MEMBER) => {}
            Err(error) => {
                let why = error.message.cause();
                // The terminal may be closed; the exit code still reports the outcome.
                let _gone = writeln!(io::stderr(), "WARNING: {site} was not checked: {why}");
            }
        }
    }
    let found = search?;
    if let Some(found) = &found {
        if !flags.json {
            print_wrapped(&describe_learner(found))?;
        }
        if !flags.dry_run {
            confirm_removal(found, flags)?;
            runtime.block_on(options.remove(found))?;
        }
    }
    let is_removed = found.is_some() && !flags.dry_run;
    if flags.json {
        let report = serde_json::json!({ "learner": found, "removed": is_removed });
        print_json(&report)?;
    } else if found.is_none() {
        print_wrapped("The primary has no etcd-syncer learner: there is nothing to remove.")?;
    } else if is_removed {
        print_wrapped(REMOVED)?;
    }
    Ok(Exit::Ok)
}

const REMOVED: &str = "The learner is removed, and its slot is free. No data has been \
     deleted. Without sites, an instance that still replicates as this learner \
     exits with code 17.\nTo resume this replication, run `etcd-syncer attach` with the same \
     options, and start etcd-syncer unless it is running (--source watch needs neither step).";

fn describe_learner(found: &FoundLearner) -> String {
    let state = if found.is_alive {
        "its URL accepts connections, so an instance may still be replicating"
    } else {
        "nothing listens at its URL, so no instance is replicating"
    };
    format!("Learner {} with {}: {state}.", found.member, found.peer_urls.join(","))
}

fn confirm_removal(found: &FoundLearner, flags: &ChangeFlags) -> Result<(), Fatal> {
    if flags.yes && !found.is_certain {
        return Err(fatal![
            Cause::Failed,
            "not removed: no option identifies this learner, so it may belong to another tool",
            hint = format!("add --member={}", found.member)
        ]);
    }
    if !flags.yes {
        confirm("Remove it from the primary?", "not removed: nothing was changed")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use etcd_syncer_harness::report_wording::{Cases, printed, strings};

    use super::*;

    #[test]
    fn output_of_attach_and_detach() {
        use CheckOutcome::{Error, Ok, Warning};
        let long = format!("{}`a command stays on one line`", "a long finding, ".repeat(8));
        let checks = [
            ("members", Ok, "passed".into(), None),
            ("release", Warning, "a risk".into(), Some("its remedy".into())),
            ("our URL", Error, message!["an error", hint = "its own remedy"], None),
            ("members reach us", Error, long.into(), Some(message!["one", hint = "another"])),
        ];
        let checks =
            checks.map(|(what, outcome, found, remedy)| Check { what, outcome, found, remedy });
        let rows = checks.map(|check| printed(|out| row(&check, Screen::default(), out)));
        let mut cases = Cases::default();
        cases.add("attach: a check with each outcome", &rows.concat());
        for (heading, is_alive) in [
            ("detach: a process listens at the learner's URL", true),
            ("detach: no process listens there", false),
        ] {
            let learner = FoundLearner {
                member: MemberId(0xc),
                peer_urls: strings(&["http://l1:2390"]),
                is_certain: true,
                is_alive,
            };
            cases.add(heading, &describe_learner(&learner));
        }
        cases.add("detach: the learner was removed", REMOVED);
        cases.assert("attach");
    }
}
