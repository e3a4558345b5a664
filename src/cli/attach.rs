//! The arguments, prompts and output of `etcd-syncer attach` and `etcd-syncer detach`.

use std::io::{self, Write};

use super::confirm::{confirm, is_confirmed};
use super::output::{print_json, print_wrapped};
use super::terminal::Screen;
use crate::client::log_if_slow;
use crate::command::attach::{
    Added, AttachOptions, Check, CheckOutcome, DetachOptions, FoundLearner, Preflight,
    look_for_watch,
};
use crate::config::{self, ClusterConfig, Config, PrimaryArgs, RunArgs, TlsArgs, advertised_url};
use crate::etcd::ids::MemberId;
use crate::exit::{Exit, Fatal};

/// Options of `attach`: those of `run`, and what to do.
#[derive(Debug, clap::Args)]
pub(super) struct Attach {
    #[command(flatten)]
    verb: ChangeFlags,
    /// Advertised peer URLs of all other replicas of the stream, which the learner gets, too.
    #[arg(
        long,
        env = "ETCD_SYNCER_REPLICA_PEER_URLS",
        value_delimiter = ',',
        value_parser = config::REPLICA_URLS,
        value_name = "URL,.."
    )]
    replica_peer_urls: Vec<config::Urls>,
    #[command(flatten)]
    run: RunArgs,
}

/// Options of `detach`.
#[derive(Debug, clap::Args)]
pub(super) struct Detach {
    #[command(flatten)]
    verb: ChangeFlags,
    /// Id of the learner, in hexadecimal.
    #[arg(long, value_name = "ID", value_parser = member)]
    member: Option<MemberId>,
    /// The peer URL that the learner was added with.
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
    /// Look, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask.
    #[arg(long)]
    yes: bool,
    /// Print what was found and done as JSON.
    #[arg(long)]
    json: bool,
}

fn member(text: &str) -> Result<MemberId, &'static str> {
    MemberId::parse_hex(text)
        .ok_or("write it as `etcdctl member list` does, such as 8e9e05c52164694d")
}

/// The output of `attach --json`.
#[derive(serde::Serialize)]
struct Attached<'a> {
    checks: &'a [Check],
    /// `None` if no learner was added.
    added: Option<Added>,
}

pub(super) fn attach(args: Attach) -> Result<Exit, Fatal> {
    let config = args.run.check()?;
    let Some(peers) = config.source.learner().cloned() else {
        if let Some(client) = &config.primary {
            return check_watch(&config, client, &args.verb);
        }
        return Err(Fatal::new(
            Exit::Usage,
            "this source needs no learner: start `etcd-syncer run`",
        ));
    };
    let attaching = AttachOptions {
        config,
        peers,
        replicas: args.replica_peer_urls.concat(),
    };
    let (verb, runtime) = (args.verb, super::runtime()?);
    let mut show = rows(&verb);
    let looking = Box::pin(attaching.preflight(&mut show));
    let known = runtime.block_on(log_if_slow("looking at both clusters", looking));
    let done = runtime.block_on(Box::pin(change(&attaching, &known, &verb)));
    if verb.json {
        let added = done.as_ref().ok().cloned().flatten();
        let checks = &known.checks;
        print_json(&Attached { checks, added })?;
    }
    let added = done.map_err(|fatal| fatal.completed(&attaching.config.connections()))?;
    let member = added.map(|added| added.member).or(known.member());
    if let (false, Some(member)) = (verb.json, member) {
        let text = format!(
            "\nLearner {member} is there. Now start `etcd-syncer run` with the same options, if it does \
             not run yet, and watch it with `etcd-syncer status --watch`."
        );
        print_wrapped(&text)?;
    }
    Ok(Exit::Ok)
}

fn rows(verb: &ChangeFlags) -> impl FnMut(&Check) {
    let screen = Screen::of_stdout();
    move |check: &Check| {
        if !verb.json {
            // The terminal may be closed; the exit code still reports the outcome.
            let _gone = row(check, screen, &mut io::stdout());
        }
    }
}

/// Runs only the checks, because a watch source needs no learner.
fn check_watch(config: &Config, client: &ClusterConfig, verb: &ChangeFlags) -> Result<Exit, Fatal> {
    let mut show = rows(verb);
    let looking = Box::pin(look_for_watch(config, client, &mut show));
    let checks = &super::runtime()?.block_on(log_if_slow("looking at both clusters", looking));
    if verb.json {
        print_json(&Attached {
            checks,
            added: None,
        })?;
    }
    if checks.iter().any(Check::is_error) {
        return Err(Fatal::new(Exit::Failed, "not ready: see the errors above"));
    }
    if !verb.json {
        print_wrapped(
            "\nA watch adds nothing to the primary. Start `etcd-syncer run` with the same options.",
        )?;
    }
    Ok(Exit::Ok)
}

/// Adds the learner, unless a check failed, the learner exists, this is a dry run, or the operator
/// declines.
async fn change(
    attaching: &AttachOptions,
    known: &Preflight,
    verb: &ChangeFlags,
) -> Result<Option<Added>, Fatal> {
    let stop = |why: &str| Err(Fatal::new(Exit::Failed, why));
    if !known.has_passed() {
        return stop("not attached: see the errors above. Nothing was changed in the primary");
    }
    if verb.dry_run || known.member().is_some() {
        return Ok(None);
    }
    let cluster = known.cluster().map(|cluster| cluster.to_string());
    let question = format!(
        "\nAdd a learner with {} to the primary {}?",
        attaching.urls().join(","),
        cluster.unwrap_or_default()
    );
    if !verb.yes {
        confirm(
            &question,
            "not attached: nothing was changed in the primary",
        )?;
    }
    let added = attaching.add(known).await?;
    if added.unreached_by.is_empty() {
        return Ok(Some(added));
    }
    let question = format!(
        "Learner {} was added, and has no connection from {}. Remove it again?",
        added.member,
        added.unreached_by.join(", ")
    );
    if !verb.yes && !is_confirmed(&question)? {
        return Ok(Some(added));
    }
    attaching.remove_added(known, &added).await?;
    stop("the learner was added and removed again: not all members connect to it")
}

/// Prints one check as a table row.
fn row(check: &Check, screen: Screen, out: &mut impl Write) -> io::Result<()> {
    let word = match check.outcome {
        CheckOutcome::Ok => screen.good("ok      "),
        CheckOutcome::Warning => screen.warning("warning "),
        CheckOutcome::Error => screen.bad("error   "),
    };
    const INDENT: usize = 26;
    let found = screen.wrapped(&check.found, INDENT);
    writeln!(out, "{word} {:<16} {found}", check.what)?;
    if let Some(remedy) = &check.remedy {
        let remedy = screen.wrapped(&format!("-> {remedy}"), INDENT);
        writeln!(out, "{:INDENT$}{remedy}", "")?;
    }
    Ok(())
}

pub(super) fn detach(args: Detach) -> Result<Exit, Fatal> {
    let missing = "--primary-endpoints is missing";
    let detaching = DetachOptions {
        primary: args.primary.required(args.tls.min_version, missing)?,
        member: args.member,
        url: args.advertise_peer_url,
    };
    let (verb, runtime) = (args.verb, super::runtime()?);
    let looking = Box::pin(detaching.find());
    let complete = |fatal: Fatal| fatal.completed(&detaching.primary.primary_connections());
    let found = runtime
        .block_on(log_if_slow("asking the primary", looking))
        .map_err(complete)?;
    if let Some(found) = &found {
        if !verb.json {
            print_wrapped(&described(found))?;
        }
        if !verb.dry_run {
            confirm_removal(found, &verb)?;
            runtime
                .block_on(Box::pin(detaching.remove(found)))
                .map_err(complete)?;
        }
    }
    let is_removed = found.is_some() && !verb.dry_run;
    if verb.json {
        let report = serde_json::json!({ "learner": found, "removed": is_removed });
        print_json(&report)?;
    } else if found.is_none() {
        print_wrapped("The primary has no learner of this program: there is nothing to remove.")?;
    } else if is_removed {
        print_wrapped(REMOVED)?;
    }
    Ok(Exit::Ok)
}

const REMOVED: &str = "\
It is removed, and its place is free. The standby stays as it is, with its checkpoint. To go on from \
there: `etcd-syncer attach`, and start the process; one with --source watch needs neither. \
To use the standby in place of the primary: \
`etcd-syncer promote`. A process that still runs for the learner ends now, with code 17.";

fn described(found: &FoundLearner) -> String {
    let state = if found.is_alive {
        "something listens there, which may be a process that replicates"
    } else {
        "nobody listens there: it was left by a process that is gone"
    };
    format!(
        "Learner {} with {}: {state}.",
        found.member,
        found.peer_urls.join(",")
    )
}

fn confirm_removal(found: &FoundLearner, verb: &ChangeFlags) -> Result<(), Fatal> {
    if verb.yes && !found.is_certain {
        let message = format!(
            "not removed: it may be another's, as nothing named it. Add --member={}",
            found.member
        );
        return Err(Fatal::new(Exit::Failed, message));
    }
    if !verb.yes {
        confirm(
            "Remove it from the primary?",
            "not removed: nothing was changed",
        )?;
    }
    Ok(())
}
