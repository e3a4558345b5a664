//! Simulates the real archiver, catalog and reader over weeks, on an in-memory store and a paused
//! clock. `world` has the faults, and `checks` the properties. `feeds` has the same for changes
//! between the log and a watch, `keeping` for the threats to the older states, `lasting_damage` for
//! those that outlast a process or a base, and `keys` for the mistakes with a key file.
//! `damaged_member` combines a damaged member with the other faults.
//! `read_costs` has the reads of a command and of a start, and `summaries` those of a long archive.
//!
//! `ETCD_SYNCER_TEST_SEEDS=10..20` chooses the seeds of the random runs.

mod bucket;
mod checks;
mod damaged_member;
mod feeds;
mod keeping;
mod keys;
mod lasting_damage;
mod primary;
mod read_costs;
mod site;
mod store;
mod summaries;
mod watch;
mod world;

use std::ops::Range;
use std::time::Duration;

use etcd_syncer_archive::Target;
use etcd_syncer_base::etcd::pb::etcdpb::{Compare, TxnRequest, compare};

use primary::{Primary, ROLE_ADD, TXN};
use store::Health;
use world::{Fault, HOUR, Harm, MINUTE, World, lose_data_dir};

const RETENTION: Duration = Duration::from_secs(1800);
/// Includes a complete listing.
const RECOVERY: Duration = Duration::from_secs(1000);

const FAULTS: [Fault; 22] = [
    Fault::Clock(3),
    Fault::Clock(-1),
    Fault::Clock(0),
    Fault::BrieflyWrongClock(720),
    Fault::BrieflyWrongClock(1),
    Fault::BrieflyWrongClock(-3),
    Fault::Restart,
    Fault::DaysOfDowntime,
    Fault::LostSpool,
    Fault::LostDataDir,
    Fault::NewLearner,
    Fault::Segment(Harm::Lost),
    Fault::Segment(Harm::Truncated),
    Fault::Segment(Harm::Overwritten),
    Fault::Base(Harm::Lost),
    Fault::Base(Harm::Truncated),
    Fault::Base(Harm::Overwritten),
    Fault::UnknownEntry,
    Fault::Store(Health::Down),
    Fault::Store(Health::Full),
    Fault::RestoredPrimary,
    Fault::DaysOfDowntime,
];
/// After these, a plain restore must ask for the rest of the run.
const OTHER_CLUSTERS: [Fault; 3] =
    [Fault::EmptiedPrimary, Fault::ForeignCluster, Fault::CopyForTest];

fn seeds(default: Range<u64>) -> Range<u64> {
    std::env::var("ETCD_SYNCER_TEST_SEEDS").map_or(default, |text| {
        let (first, end) = text.split_once("..").unwrap();
        first.parse().unwrap()..end.parse().unwrap()
    })
}

async fn started(seed: u64, retention: Duration) -> World {
    println!("seed {seed}");
    let mut world = World::new(seed, retention);
    world.pass(5 * MINUTE).await;
    world.check_recovered().await;
    world
}

async fn survive(world: &mut World, fault: Fault) {
    world.inject(fault).await;
    world.pass(MINUTE).await;
    world.check_reported_time().await;
    world.pass(RECOVERY).await;
    world.check_recovered().await;
}

/// Some faults coincide with a restart or a step of the clock.
async fn survive_random_fault(world: &mut World) {
    world.is_idle = world.random.u8(..4) == 0;
    let fault = match world.random.u8(..20) {
        0 => world.random.choice(OTHER_CLUSTERS),
        _ => world.random.choice(FAULTS),
    };
    if world.random.u8(..4) == 0 {
        let companions = [Fault::Clock(720), Fault::Clock(0), Fault::Restart];
        let companion = world.random.choice(companions).unwrap();
        world.inject(companion).await;
    }
    survive(world, fault.unwrap()).await;
}

#[tokio::test(start_paused = true)]
async fn each_fault_is_survived() {
    let mut world = started(0, RETENTION).await;
    for fault in FAULTS {
        survive(&mut world, fault).await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_fault_is_survived_with_encryption() {
    let mut world = started(1, RETENTION).await;
    for fault in FAULTS {
        survive(&mut world, fault).await;
    }
}

#[tokio::test(start_paused = true)]
async fn another_cluster_is_neither_expired_nor_taken_for_the_latest() {
    for fault in OTHER_CLUSTERS {
        let mut world = started(0, 5 * MINUTE).await;
        // The other cluster's times are then later than the primary's.
        world.inject(Fault::Clock(-1)).await;
        survive(&mut world, fault).await;
        survive(&mut world, Fault::LostDataDir).await;
    }
}

#[tokio::test(start_paused = true)]
async fn random_faults_are_survived() {
    for seed in seeds(0..2) {
        let mut world = started(seed, RETENTION).await;
        for _ in 0..12 {
            survive_random_fault(&mut world).await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "a part of `make soak`"]
async fn two_weeks_of_recording_stay_within_the_retention() {
    let mut world = started(seeds(0..1).start, 4 * HOUR).await;
    for _ in 0..14 * 12 {
        survive_random_fault(&mut world).await;
        world.pass(2 * HOUR).await;
    }
    world.is_idle = false;
    world.pass(30 * HOUR).await;
    world.check_recovered().await;
    let bases = world.catalog().await.bases;
    let own = bases.iter().filter(|base| base.timeline == world.site.timeline());
    assert!(own.count() <= 5, "{bases:?}");
}

#[tokio::test(start_paused = true)]
async fn a_full_store_is_freed_even_for_a_new_timeline() {
    for has_lost_data_dir in [false, true] {
        let mut world = started(0, RETENTION).await;
        world.pass(20 * MINUTE).await;
        world.set_health(Health::Full);
        if has_lost_data_dir {
            world.restart(MINUTE, lose_data_dir).await;
        }
        assert_eq!(world.catalog().await.bases.len(), 2);
        world.pass(HOUR).await;
        assert!(world.check_deletions().await > 0);
        assert_eq!(world.catalog().await.bases.len(), 1);
        world.restore(None, Target::Latest).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_gap_at_the_very_end_is_listed() {
    let mut world = started(0, RETENTION).await;
    world.inject(Fault::UnknownEntry).await;
    // The next base waits for a confirmation, which never comes.
    world.site.record();
    let lost = world.site.clock.now();
    tokio::time::sleep(MINUTE).await;
    let status = world.site.status();
    assert!(status.needs_base && status.obstacle.is_some(), "{status:?}");
    world.check_reported_time().await;
    let gaps = world.catalog().await.gaps();
    assert!(gaps.len() == 1 && (gaps[0].from..=gaps[0].until).contains(&lost), "{gaps:?}");
}

#[tokio::test(start_paused = true)]
async fn an_undecidable_change_of_roles_does_not_block_the_keys() {
    let mut world = started(0, RETENTION).await;
    // A name that is not UTF-8.
    world.site.primary.lock().append(ROLE_ADD, &vec![0xff_u8]);
    world.site.primary.lock().put("later", "value");
    world.site.record();
    tokio::time::sleep(MINUTE).await;
    let (state, reached) = world.restore(None, Target::Latest).await.unwrap();
    assert!(state == world.site.primary.lock().state && reached.users_until.is_some());
    world.pass(MINUTE).await;
    assert_eq!(world.restore(None, Target::Latest).await.unwrap().1.users_until, None);
}

#[tokio::test(start_paused = true)]
async fn an_ordering_of_values_is_verified_without_a_base() {
    let mut world = started(0, RETENTION).await;
    let value_is_greater = Compare {
        result: 1,
        target: 3,
        key: "schema".into(),
        target_union: Some(compare::TargetUnion::Value("0".into())),
        ..Compare::default()
    };
    let txn = TxnRequest { compare: vec![value_is_greater], ..TxnRequest::default() };
    world.site.primary.lock().append(TXN, &txn);
    world.pass(2 * MINUTE).await;
    world.check_recovered().await;
    assert_eq!(world.catalog().await.bases.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn constant_undecidable_entries_do_not_fill_the_store_with_bases() {
    let mut world = started(0, 24 * HOUR).await;
    while world.began.elapsed() < HOUR {
        world.inject(Fault::UnknownEntry).await;
        world.pass(MINUTE / 6).await;
    }
    let bases = world.catalog().await.bases.len();
    assert!((5..20).contains(&bases), "{bases}");
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_is_refilled_with_identical_keys_is_not_linked() {
    let mut world = World::new(0, RETENTION);
    let secret = world.site.primary.lock().learner.0;
    world.is_idle = true;
    world.pass(MINUTE).await;
    world.site.primary.lock().put("orders", "many");
    world.pass(MINUTE).await;
    let refilled = Primary::from_template(secret);
    refilled.lock().learner.0 += 1;
    (0..5).for_each(|_| refilled.lock().put("heartbeat", ""));
    world.replace_primary(refilled).await;
    world.has_other_history = true;
    world.pass(2 * MINUTE).await;
    world.check_recovered().await;
}
