//! Randomized fault schedules. A seed determines two clusters, one or two instances, rounds of
//! combined faults, and a final `switch` or `promote`. The submodules generate the schedule, run
//! its processes, inject the faults and check the results. The consistency checker's clients record
//! throughout.
//!
//! The `deployed_` tests add load balancers, grpc-proxy, TLS with auth, and rolling member
//! replacement. All tests require root, for a tmpfs. `with_shifted_clocks` also needs libfaketime.
//!
//! Each etcd version runs new seeds for `ETCD_SYNCER_TEST_MINUTES`. `ETCD_SYNCER_TEST_SEED` replays
//! one schedule, with the same faults and requests but not the same interleaving.

mod deployment;
mod disk_and_clock;
mod faults;
mod final_move;
mod history;
mod member_replacement;
mod plan;
mod stage;
mod sync_monitor;
mod users;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Source, Version, on};
use tokio::time::sleep;

use self::deployment::Deployment;
use self::plan::{Ending, Fault, Round, Schedule, Setup, Side};
use self::stage::Stage;
use crate::settings::{optional_setting, setting, sized};

/// The default of `ETCD_SYNCER_TEST_MINUTES`.
const MINUTES: u64 = 3;

/// Counts of faults, comparisons and endings, by name.
#[derive(Clone, Default)]
struct Tally(Arc<Mutex<BTreeMap<String, usize>>>);

impl Tally {
    fn add(&self, name: impl Into<String>, count: usize) {
        *self.0.lock().unwrap().entry(name.into()).or_default() += count;
    }

    fn print(&self) {
        for (name, count) in self.0.lock().unwrap().iter() {
            println!("{count:>8}  {name}");
        }
    }
}

async fn play_rounds(stage: &mut Stage, schedule: &Schedule) -> Result<()> {
    stage.wait_in_sync().await?;
    for round in &schedule.rounds {
        let now = humantime::format_rfc3339_seconds(std::time::SystemTime::now());
        println!("  {now} {round:?}");
        for fault in &round.faults {
            let injected = Box::pin(stage.inject(*fault)).await;
            injected.with_context(|| format!("inject {fault:?}"))?;
            stage.tally.add(format!("fault: {}", fault.kind()), 1);
            sleep(round.stagger).await;
        }
        sleep(round.hold).await;
        for fault in round.faults.iter().rev() {
            sleep(round.stagger).await;
            let healed = Box::pin(stage.heal(*fault)).await;
            healed.with_context(|| format!("heal {fault:?}"))?;
        }
        stage.wait_for_clusters().await?;
        if let Some(rest) = round.rest {
            stage.wait_in_sync().await?;
            Box::pin(stage.compare_users()).await?;
            sleep(rest).await;
            stage.compare_histories().await?;
        }
        stage.check_tasks()?;
    }
    for syncer in &stage.syncers {
        // An instance that has just restarted has no status yet, and nothing to count.
        if let Ok(status) = syncer.status().await {
            let proposed = status["ordered_writes"]["proposed"].as_u64().unwrap_or(0);
            stage.tally.add("proposals since the last start", usize::try_from(proposed)?);
        }
    }
    Box::pin(stage.finish(schedule.ending)).await
}

async fn play(version: Version, schedule: &Schedule, tally: &Tally) -> Result<()> {
    let mut stage = Box::pin(Stage::start(version, schedule, tally.clone())).await?;
    let played = Box::pin(play_rounds(&mut stage, schedule)).await;
    if !schedule.setup.is_ordered {
        for kind in schedule.setup.deployment.kinds() {
            tally.add(kind, 1);
        }
    }
    tally.add("warnings of outdated endpoints", stage.outdated_warnings()?);
    for syncer in &mut stage.syncers {
        disk_and_clock::kill(syncer)?;
        let fallbacks = syncer.events("ordered-writes-fallback")?.len();
        tally.add("fallbacks to the client API", fallbacks);
        tally.add("snapshots installed", syncer.installations()?.len());
        let merges = syncer.events("merging-revisions")?.len();
        tally.add("merges", merges);
    }
    if played.is_err() {
        println!("  logs are in {}", stage.save_logs()?.display());
    }
    played
}

async fn play_seeds(version: Version, draw: fn(u64) -> Schedule) -> Result<()> {
    let replayed = optional_setting::<u64>("SEED")?;
    let minutes = setting("MINUTES", sized(MINUTES, 0))?;
    let started = Instant::now();
    let tally = Tally::default();
    let mut failed = Vec::new();
    loop {
        let seed = replayed.unwrap_or_else(|| fastrand::u32(..).into());
        let schedule = draw(seed);
        println!("etcd {version}: {:?}, {:?}", schedule.setup, schedule.ending);
        if let Err(error) = play(version, &schedule, &tally).await {
            println!("FAILED on {version} with ETCD_SYNCER_TEST_SEED={seed}: {error:#}");
            failed.push(seed);
        }
        tally.add("schedules", 1);
        if replayed.is_some() || started.elapsed() >= Duration::from_mins(minutes) {
            break;
        }
    }
    println!("etcd {version}, {:.0?}:", started.elapsed());
    tally.print();
    ensure!(failed.is_empty(), "failed seeds: {failed:?}");
    Ok(())
}

#[tokio::test]
async fn on_3_4() -> Result<()> {
    play_seeds(Version::V3_4, Schedule::draw).await
}

#[tokio::test]
async fn on_3_5() -> Result<()> {
    play_seeds(Version::V3_5, Schedule::draw).await
}

#[tokio::test]
async fn on_3_6() -> Result<()> {
    play_seeds(Version::V3_6, Schedule::draw).await
}

#[tokio::test]
async fn on_3_7() -> Result<()> {
    play_seeds(Version::V3_7, Schedule::draw).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_ordered_writes() -> Result<()> {
    on(sized(&Version::ALL, &[Version::V3_6]), async |version| {
        play_seeds(version, Schedule::draw_ordered).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_shifted_clocks() -> Result<()> {
    on(sized(&Version::ALL, &[Version::V3_6]), async |version| {
        play_seeds(version, Schedule::draw_with_shifted_clocks).await
    })
    .await
}

async fn play_deployments(draw: fn(u64) -> Schedule) -> Result<()> {
    on(sized(&Version::ALL, &[Version::V3_6]), async |version| play_seeds(version, draw).await)
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deployed_with_a_learner() -> Result<()> {
    play_deployments(|seed| Schedule::draw_deployed(Source::Raft, seed)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deployed_with_a_watch() -> Result<()> {
    play_deployments(|seed| Schedule::draw_deployed(Source::Watch, seed)).await
}

/// A joining voter lists the learner as a voter until it has caught up. If etcd-syncer trusted that
/// list, it would remove itself from the cluster.
#[tokio::test]
async fn the_learner_stays_while_voters_join() -> Result<()> {
    let round = |_| Round {
        faults: vec![Fault::ExtraMember(Side::Primary)],
        stagger: Duration::ZERO,
        hold: Duration::from_secs(3),
        rest: Some(Duration::ZERO),
    };
    let schedule = Schedule {
        setup: Setup {
            seed: 1,
            primary_members: 1,
            standby_members: 1,
            syncers: 1,
            compacts_log: true,
            has_primary_endpoints: true,
            is_aligned: true,
            exact_replay_max: "30s",
            is_ordered: false,
            deployment: Deployment::PLAIN,
            slowdown: 1,
        },
        rounds: (0..4).map(round).collect(),
        ending: Ending::Switch,
    };
    play(Version::V3_6, &schedule, &Tally::default()).await
}
