//! Replicates random histories and recorded logs with etcd-syncer, and checks the standby.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use etcd_syncer_harness::{Version, on};

use crate::histories::cluster_pair::PairPlan;
use crate::histories::fixture::Fixture;
use crate::histories::inject::LEASE_TTL_MIN;
use crate::histories::random::failure_path;
use crate::histories::replicate_log;
use crate::histories::seeds::{Budget, setting};

const REQUESTS: u64 = 300;

async fn pairs(version: Version, plan: fn(Version, u64, usize) -> PairPlan) -> Result<()> {
    let mut wrong = Vec::new();
    let mut sums: BTreeMap<String, usize> = BTreeMap::new();
    let mut add = |what: &str, count: usize| *sums.entry(what.to_owned()).or_default() += count;
    for seed in Budget::new(1) {
        let length = usize::try_from(setting("OPERATIONS").unwrap_or(REQUESTS))?;
        let mut pair = plan(version, seed, length);
        if setting("SEED").or(setting("MINUTES")).is_none() {
            // Keep the default run short: standby members are only killed in seeded or timed runs.
            pair.standby_kills = 0;
        }
        println!("{pair:?}");
        let outcome = match Box::pin(pair.run()).await.with_context(|| format!("seed {seed}")) {
            Ok(outcome) => outcome,
            Err(error) => {
                println!("{error:#}");
                wrong.push(format!("{error:#}"));
                continue;
            }
        };
        let report = &outcome.report;
        add("histories", 1);
        add(&format!("to {}", pair.to), 1);
        add("entries", usize::try_from(outcome.index)?);
        add("with effect", usize::try_from(report.tally.sums().0)?);
        add("logins", outcome.logins);
        add("revisions compared", outcome.compared);
        add("keys", outcome.keys);
        add("snapshots", outcome.snapshots);
        add("passwords not replicated", outcome.not_carried);
        for note in &outcome.notes {
            add(note, 1);
        }
        let found: Vec<&String> = outcome.found.iter().chain(&report.found).collect();
        if !found.is_empty() {
            let path = failure_path(&report.full_version, &format!("{seed}-pair"));
            let about = format!("Log of etcd {}, history with seed {seed}.", report.full_version);
            let log = &report.log;
            let contents = &report.databases[0];
            Fixture::new(pair.history.members, LEASE_TTL_MIN, log, contents)
                .write(&path, &about)?;
            let mut lines = vec![format!("seed {seed}, kept in {}:", path.display())];
            lines.extend(found.into_iter().cloned());
            println!("{}", lines.join("\n"));
            let cut = replicate_log::minimize(version, pair.to, seed, &report.log).await;
            lines.extend(cut.unwrap_or_else(|error| vec![format!("not minimized: {error:#}")]));
            wrong.extend(lines);
        }
    }
    println!("from etcd {version}: {sums:?}");
    if !wrong.is_empty() {
        bail!("from etcd {version}: {}", wrong.join("\n"));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn histories_are_replicated() -> Result<()> {
    on(&[Version::V3_4, Version::V3_7], async |version| {
        Box::pin(pairs(version, PairPlan::new)).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn histories_of_an_unknown_patch_version_are_replicated() -> Result<()> {
    on(&[Version::V3_6], async |version| {
        // The tests' 3.4 binary is far older than the latest known patch, so it cannot pose as a
        // newer one.
        if version == Version::V3_4 {
            return Ok(());
        }
        Box::pin(pairs(version, PairPlan::of_unknown_patch)).await
    })
    .await
}

/// Replicates every log in `fixtures/pairs`. File names start with both versions, as in
/// `3.4-to-3.7-`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_recorded_log_is_replicated() -> Result<()> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/pairs");
    let mut count = 0;
    let mut wrong = Vec::new();
    for file in std::fs::read_dir(directory)? {
        let path = file?.path();
        let name = path.file_stem().and_then(|name| name.to_str());
        let name = name.context("a name")?;
        let mut words = name.split('-');
        let mut next_version = || {
            let minor = words.find(|word| *word != "to");
            let mut all = Version::ALL.into_iter();
            all.find(|version| minor == Some(version.minor()))
        };
        let from = next_version().context("no first version")?;
        let to = next_version().context("no second version")?;
        let requests = replicate_log::requests(&Fixture::read(&path)?.log);
        ensure!(!requests.is_empty(), "{name} has no entries");
        let (found, _, _) = Box::pin(replicate_log::differences(from, to, &requests)).await?;
        wrong.extend(found.into_iter().map(|line| format!("{name}: {line}")));
        count += 1;
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    ensure!(count > 0, "there is no log");
    Ok(())
}
