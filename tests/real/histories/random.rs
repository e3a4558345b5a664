//! Tests the resolver with random injected logs and random client histories, in short or timed
//! runs.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use etcd_syncer_base::etcd::pb::etcdpb::InternalRaftRequest as Request;
use etcd_syncer_harness::{Version, on};
use etcd_syncer_model::pipeline::entry::Committed;
use prost::Message as _;

use crate::histories::client_history::Plan;
use crate::histories::fixture::Fixture;
use crate::histories::inject::{Injector, LEASE_TTL_MIN, Outcome};
use crate::histories::injected_log;
use crate::histories::log_resolver::Tally;
use crate::histories::seeds::{Budget, setting};
use crate::histories::shrink::shrink;

/// The length of an injected log. `REQUESTS` is the length of a client history.
const ENTRIES: u64 = 500;
const REQUESTS: u64 = 400;

async fn raw_logs(version: Version, short: u64) -> Result<()> {
    let mut injector = Injector::start(version).await?;
    let mut total = Tally::default();
    let mut logs = 0_u64;
    let mut poison = 0;
    let mut undecided = 0;
    for seed in Budget::new(short) {
        let length = usize::try_from(setting("OPERATIONS").unwrap_or(ENTRIES))?;
        let made = injected_log::make(&injector, seed, length)?;
        if setting("TRACE").is_some() {
            injected_log::trace(&injector, &made.requests)?;
        }
        let (found, tally) = injected_log::check(&mut injector, &made.requests).await?;
        if !found.is_empty() {
            println!("etcd {version}, log with seed {seed}:\n{}", found.join("\n"));
            return cut(&mut injector, seed, &made.requests).await;
        }
        total.add(&tally);
        logs += 1;
        poison += made.poison;
        undecided += made.undecided.len();
    }
    let (with, without) = total.sums();
    println!(
        "etcd {version}: {logs} logs, {} entries, {with} with effect, {without} without; left out: \
         {poison} on which members crash, {undecided} that cannot be decided",
        with + without
    );
    show(&total);
    Ok(())
}

/// Minimizes a failing log, saves it, and returns an error.
async fn cut(injector: &mut Injector, seed: u64, requests: &[Request]) -> Result<()> {
    let short = shrink(requests, async |requests| {
        Ok(!injected_log::check(injector, requests).await?.0.is_empty())
    })
    .await?;
    let (found, _) = injected_log::check(injector, &short).await?;
    let shown: Vec<String> = short.iter().map(injected_log::show).collect();
    println!("cut to {} entries:\n{}", short.len(), shown.join("\n"));
    let path = failure_path(injector.full_version()?, &format!("{seed}-cut"));
    if let Outcome::Applied { log, contents } = injector.apply(&short).await? {
        let about = format!("Log of etcd {}, cut from seed {seed}.", injector.full_version()?);
        Fixture::new(3, LEASE_TTL_MIN, &log, &contents).write(&path, &about)?;
        println!("kept in {}", path.display());
    }
    bail!("seed {seed}:\n{}", found.join("\n"))
}

/// Minimizes the log of a client history, if injecting it into a single member reproduces the
/// failure.
async fn minimize_history(version: Version, seed: u64, log: &[Committed]) -> Result<Vec<String>> {
    let requests = log.iter().filter(|entry| entry.kind == 0);
    let requests = requests.filter_map(|entry| Request::decode(entry.data.clone()).ok());
    // Drop the attribute entries of member starts, which refer to the original members.
    let requests: Vec<Request> = requests
        .filter(|request| request.header.is_some() && request.cluster_member_attr_set.is_none())
        .collect();
    let mut injector = Injector::start(version).await?;
    if injected_log::check(&mut injector, &requests).await?.0.is_empty() {
        return Ok(vec!["a single member does not reproduce the failure".to_owned()]);
    }
    let shown = cut(&mut injector, seed, &requests).await;
    Ok(vec![shown.map_or_else(|error| format!("{error:#}"), |()| String::new())])
}

async fn histories(what: &str, short: u64, plan: impl Fn(u64, usize) -> Plan) -> Result<()> {
    let mut total = Tally::default();
    let mut count = 0_u64;
    let mut requests = 0;
    let mut done = 0;
    let mut wrong = Vec::new();
    for seed in Budget::new(short) {
        let length = usize::try_from(setting("OPERATIONS").unwrap_or(REQUESTS))?;
        let plan = plan(seed, length);
        println!("{plan:?}");
        let report = plan.run().await.with_context(|| format!("seed {seed}"))?;
        count += 1;
        requests += report.responses.values().sum::<u64>();
        done += report.responses.get("done").copied().unwrap_or(0);
        total.add(&report.tally);
        if !report.found.is_empty() {
            let path = failure_path(&report.full_version, &seed.to_string());
            let about = format!("Log of etcd {}, history with seed {seed}.", report.full_version);
            let contents = &report.databases[0];
            Fixture::new(plan.members, LEASE_TTL_MIN, &report.log, contents)
                .write(&path, &about)?;
            wrong.push(format!("seed {seed}, kept in {}:", path.display()));
            wrong.extend(report.found);
            if plan.upgrades.is_empty() {
                wrong.extend(minimize_history(plan.version, seed, &report.log).await?);
            }
        }
    }
    let (with, without) = total.sums();
    println!(
        "{what}: {count} histories, {requests} requests, {done} done, {} entries, {with} with \
         effect, {without} without",
        with + without
    );
    show(&total);
    if !wrong.is_empty() {
        bail!("{what}: {}", wrong.join("\n"));
    }
    Ok(())
}

pub(crate) fn failure_path(full_version: &str, seed: &str) -> PathBuf {
    let directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("histories");
    directory.join(format!("{full_version}-seed-{seed}.txt"))
}

/// Prints the counts by request kind and outcome, only in a timed or verbose run.
fn show(total: &Tally) {
    if setting("MINUTES").is_none() && setting("VERBOSE").is_none() {
        return;
    }
    for ((kind, outcome), count) in &total.entries {
        println!("  {count:>8} {kind}: {outcome}");
    }
    let Tally { disagreements, reads, halts, .. } = total;
    println!("  values read for {reads} entries; members may differ: {disagreements:?}");
    println!("  halts: {halts:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn injected_logs_are_resolved_as_etcd_applies_them() -> Result<()> {
    let logs = async |version| raw_logs(version, 2).await;
    on(&[Version::V3_4, Version::V3_7], logs).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn histories_on_one_version() -> Result<()> {
    let histories = async |version| {
        let what = format!("etcd {version}");
        histories(&what, 2, |seed, length| Plan::new(version, seed, length)).await
    };
    on(&[Version::V3_5], histories).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn histories_across_upgrades() -> Result<()> {
    histories("etcd 3.4 to 3.7", 1, Plan::with_upgrades).await
}
