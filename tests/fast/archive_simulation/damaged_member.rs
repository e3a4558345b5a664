//! Simulates a damaged member of a primary with three voters, alone and with the other faults. A
//! restore must be right, or it must warn. So must a failover, unless it refuses the state.

use std::time::Duration;

use etcd_syncer_archive::read::{LaterWrites, Reader, ResponseLimits};
use etcd_syncer_archive::{Keep, Target, Timeline};
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Revision};
use etcd_syncer_model::ledger::checkpoint::{Checkpoint, RecordedLearner};
use etcd_syncer_model::pipeline::scope::Prefixes;
use object_store::ObjectStoreExt as _;
use tokio::time::sleep;

use super::site::Site;
use super::store::Health;
use super::world::{Fault, HOUR, MINUTE, World, lose_data_dir, write};
use super::{FAULTS, RECOVERY, RETENTION, seeds};

const SECOND: Duration = Duration::from_secs(1);
/// Each seed restores hundreds of states, which takes about five seconds.
const SEEDS_MAX: usize = 250;
const DISTRUSTED: [&str; 1] = ["archive-member-differs"];

#[derive(Debug, PartialEq, Eq)]
enum Restored {
    Right,
    RightWithWarning,
    WrongWithWarning,
    Refused,
}

impl World {
    async fn with_three_members(seed: u64, can_watch: bool) -> Self {
        println!("seed {seed}");
        let mut world = Self::new(seed, RETENTION);
        world.site.primary.lock().set_voters(3);
        world.site.primary.lock().compact();
        if can_watch {
            // After a longer pause, the log would count as stopped.
            world.pause_max = 5 * SECOND;
        }
        world.reconfigure(|site| site.can_watch = can_watch).await;
        world.pass(3 * MINUTE).await;
        world.check_recovered().await;
        world
    }

    /// Damages member 1, which is the first choice for a snapshot or a watch, and waits until the
    /// rotation has found it.
    async fn with_distrusted_member(can_watch: bool) -> Self {
        let mut world = Self::with_three_members(0, can_watch).await;
        world.damage_first_member_of(3);
        world.pass(RETENTION).await;
        assert_eq!(world.reported(), DISTRUSTED);
        assert_eq!(world.damaged_snapshots(), 1);
        world
    }

    fn damaged_snapshots(&self) -> usize {
        self.site.primary.lock().damaged_snapshots
    }

    /// Panics if the state is the damaged member's, and the restore does not warn.
    async fn judge(&self, timeline: Option<Timeline>, target: Target) -> Restored {
        let Ok(reader) = Reader::open_for(target, self.bucket.open(), timeline, None).await else {
            return Restored::Refused;
        };
        let Ok(restored) = Box::pin(reader.state_at(target)).await else {
            return Restored::Refused;
        };
        match (restored.past.state.key(b"schema"), restored.reached.standing.doubt()) {
            (Some(_), None) => Restored::Right,
            (Some(_), Some(_)) => Restored::RightWithWarning,
            (None, Some(_)) => Restored::WrongWithWarning,
            (None, None) => {
                let bases = reader.catalog.bases.iter().map(ToString::to_string);
                let names = Vec::from_iter(
                    bases.chain(reader.catalog.notes.iter().map(ToString::to_string)),
                );
                panic!("{target:?} is wrong without a warning: {:?} {names:#?}", restored.reached)
            }
        }
    }

    /// Reads the last state as a failover does for a standby that is behind a gap. Panics if that
    /// state is the damaged member's, and the failover neither warns nor refuses.
    async fn judge_failover(&self, timeline: Timeline) -> Restored {
        let checkpoint = Checkpoint {
            member: RecordedLearner::Member(self.site.primary.lock().learner),
            ..Checkpoint::initial(timeline.cluster, [0; 32], Prefixes::default())
        };
        let limits = ResponseLimits { first: SECOND, later: SECOND };
        let archive = LaterWrites::open(self.bucket.open(), &checkpoint, limits).await.unwrap();
        let remainders = match timeline.is_watch() {
            true => archive.watches_after(Revision(1)).await.unwrap(),
            false => archive.logs_after(RaftIndex(0)).await.unwrap(),
        };
        let Some(remainder) = remainders.iter().find(|found| found.timeline == timeline) else {
            return Restored::Refused;
        };
        let Some(state) = archive.last_state(remainder).await.unwrap() else {
            return Restored::Refused;
        };
        let Ok(doubt) = state.check_standing() else {
            return Restored::Refused;
        };
        let Ok(restored) = Box::pin(archive.restore(state)).await else {
            return Restored::Refused;
        };
        match (restored.past.state.key(b"schema"), doubt) {
            (Some(_), None) => Restored::Right,
            (Some(_), Some(_)) => Restored::RightWithWarning,
            (None, Some(_)) => Restored::WrongWithWarning,
            (None, None) => panic!("a failover installs {state:?} without a warning"),
        }
    }

    /// Restores the state of each base, and the latest state of each timeline.
    async fn judge_all(&self) {
        let catalog = self.catalog().await;
        for base in catalog.bases.iter().chain(&catalog.long_term) {
            self.judge(Some(base.timeline), Target::Time(base.content.time)).await;
        }
        for timeline in catalog.timelines() {
            self.judge(Some(timeline), Target::Latest).await;
            self.judge_failover(timeline).await;
        }
    }

    /// Restores the latest state every 200 ms, and returns the results without repetitions.
    async fn judge_closely(&mut self, duration: Duration) -> Vec<Restored> {
        let mut results = Vec::new();
        for _ in 0..duration.as_millis() / 200 {
            self.site.record();
            sleep(SECOND / 5).await;
            let timeline = self
                .catalog()
                .await
                .bases
                .iter()
                .max_by_key(|base| base.content.time)
                .map(|base| base.timeline);
            results.push(self.judge(timeline, Target::Latest).await);
            if let Some(timeline) = timeline {
                self.judge_failover(timeline).await;
            }
        }
        results.dedup();
        results
    }

    async fn check_one_right_history(&self) {
        let status = self.site.status();
        assert!(status.errors.is_empty() && status.rivals.is_empty(), "{status:?}");
        assert_eq!(self.judge(None, Target::Latest).await, Restored::Right, "{status:?}");
        let timeline = status.restorable.unwrap().timeline;
        assert_eq!(self.judge_failover(timeline).await, Restored::Right);
    }
}

#[tokio::test(start_paused = true)]
async fn random_faults_with_a_damaged_member_restore_the_right_state_or_warn() {
    for seed in seeds(0..3).take(SEEDS_MAX) {
        let mut world = World::with_three_members(seed, false).await;
        world.reconfigure(|site| site.keep = Keep::parse("daily=3").unwrap()).await;
        for _ in 0..10 {
            if world.random.bool() {
                world.inject(Fault::DamagedMember).await;
            }
            let fault = world.random.choice(FAULTS).unwrap();
            world.inject(fault).await;
            if fault == Fault::RestoredPrimary {
                world.site.primary.lock().set_voters(3);
            }
            world.judge_closely(5 * SECOND).await;
            if world.random.u8(..3) == 0 {
                world.inject(Fault::Restart).await;
            }
            world.judge_all().await;
            world.pass(RECOVERY).await;
            world.judge_all().await;
            world.check_one_right_history().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_distrusted_member_sends_no_base_after_any_fault_until_it_is_replaced() {
    let mut world = World::with_distrusted_member(false).await;
    for fault in FAULTS.into_iter().filter(|fault| *fault != Fault::RestoredPrimary) {
        world.inject(fault).await;
        world.pass(RECOVERY).await;
        assert!(world.reported().contains(&DISTRUSTED[0]), "{fault:?}");
        world.check_one_right_history().await;
    }
    assert_eq!(world.damaged_snapshots(), 1);
    world.site.primary.lock().replace_damaged(MemberId(4));
    world.pass(MINUTE).await;
    world.reconfigure(lose_data_dir).await;
    assert!(!world.reported().contains(&DISTRUSTED[0]));
}

#[tokio::test(start_paused = true)]
async fn a_watch_avoids_a_distrusted_member() {
    let mut world = World::with_distrusted_member(true).await;
    world.site.end_log();
    world.pass(2 * MINUTE).await;
    assert_eq!(world.site.primary.lock().watched, Some(MemberId(2)));
    assert_eq!(world.damaged_snapshots(), 1);
    assert_eq!(world.reported(), DISTRUSTED);
    world.check_one_right_history().await;
}

#[tokio::test(start_paused = true)]
async fn a_first_base_of_a_damaged_member_is_outvoted_and_the_history_stays_one() {
    let new_log: fn(&mut Site) = lose_data_dir;
    let watch: fn(&mut Site) = |_| ();
    for (change, is_watch) in [(new_log, false), (watch, true)] {
        let mut world = World::with_three_members(0, is_watch).await;
        world.damage_first_member_of(3);
        world.restart(SECOND, change).await;
        if is_watch {
            world.site.end_log();
        }
        let results = world.judge_closely(MINUTE).await;
        assert!(results.contains(&Restored::WrongWithWarning), "{results:?}");
        world.pass(2 * MINUTE).await;
        assert_eq!(world.reported(), ["archive-contradicted"]);
        assert_eq!(world.site.primary.lock().watched, is_watch.then_some(MemberId(2)));
        world.judge_all().await;
        world.check_one_right_history().await;
        world.pass(2 * HOUR).await;
        assert_eq!(world.reported(), DISTRUSTED);
        assert_eq!(world.damaged_snapshots(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_base_that_waits_in_the_spool_is_confirmed_after_a_restart() {
    let mut world = World::with_three_members(0, true).await;
    world.damage_first_member_of(3);
    world.set_health(Health::Down);
    world.site.end_log();
    world.pass(2 * MINUTE).await;
    assert_eq!(world.damaged_snapshots(), 1);
    world.site.kill().await;
    world.set_health(Health::Up);
    world.site.start_without_log(true);
    let results = world.judge_closely(MINUTE).await;
    assert!(results.contains(&Restored::WrongWithWarning), "{results:?}");
    world.pass(2 * MINUTE).await;
    world.check_one_right_history().await;
}

#[tokio::test(start_paused = true)]
async fn the_only_reachable_member_serves_with_a_warning_until_another_confirms_it() {
    let mut world = World::with_distrusted_member(false).await;
    world.site.primary.lock().set_voters(1);
    world.inject(Fault::UnknownEntry).await;
    // The first base of the range expires meanwhile.
    for _ in 0..3 {
        world.pass(RETENTION).await;
        assert_eq!(world.reported(), [DISTRUSTED[0], "archive-base-unconfirmed"]);
        assert_eq!(world.judge(None, Target::Latest).await, Restored::WrongWithWarning);
        assert_eq!(world.judge_failover(world.site.timeline()).await, Restored::Refused);
    }

    // The member is repaired in place, so its next base is right.
    world.site.primary.lock().damaged = None;
    world.inject(Fault::UnknownEntry).await;
    world.pass(5 * MINUTE).await;
    assert_eq!(world.judge(None, Target::Latest).await, Restored::RightWithWarning);
    world.site.primary.lock().set_voters(3);
    world.pass(2 * MINUTE).await;
    assert!(world.reported().is_empty());
    world.check_one_right_history().await;
}

#[tokio::test(start_paused = true)]
async fn a_failover_refuses_a_state_while_one_member_stands_against_one() {
    let mut world = World::with_three_members(0, false).await;
    world.damage_first_member_of(2);
    world.inject(Fault::LostDataDir).await;
    world.pass(3 * MINUTE).await;
    let timeline = world.site.timeline();
    assert_eq!(world.judge(Some(timeline), Target::Latest).await, Restored::WrongWithWarning);
    assert_eq!(world.judge_failover(timeline).await, Restored::Refused);

    world.site.primary.lock().set_voters(3);
    world.pass(3 * MINUTE).await;
    world.check_one_right_history().await;
}

#[tokio::test(start_paused = true)]
async fn a_failover_uses_a_healthy_members_base_after_a_gap_before_it_is_confirmed() {
    let mut world = World::with_three_members(0, false).await;
    world.inject(Fault::LostDataDir).await;
    let mut results = Vec::new();
    for _ in 0..300 {
        write(&world.site.primary, &mut world.random);
        world.site.record();
        sleep(SECOND / 5).await;
        results.push(world.judge_failover(world.site.timeline()).await);
    }
    results.dedup();
    assert_eq!(results, [Restored::Refused, Restored::RightWithWarning, Restored::Right]);
}

#[tokio::test(start_paused = true)]
async fn a_failover_prefers_a_trusted_base_and_its_log_to_a_base_that_was_not_compared() {
    let mut world = World::with_three_members(0, false).await;
    world.damage_first_member_of(3);
    while world.damaged_snapshots() == 0 {
        assert!(world.began.elapsed() < HOUR);
        world.pass(SECOND).await;
    }
    world.pass(MINUTE).await;
    world.site.kill().await;
    // This leaves what the store has if the instance is lost just after the damaged base's upload.
    let catalog = world.catalog().await;
    let mut notes = catalog.notes.iter().map(ToString::to_string);
    let differs = notes.find(|note| note.ends_with("_differs")).unwrap();
    let (_, checksum) = differs.trim_end_matches("_differs").rsplit_once('/').unwrap();
    let newest_first = catalog.bases.iter().rev().map(ToString::to_string);
    let later = newest_first.take_while(|base| !base.contains(checksum));
    let notes = catalog.notes.iter().map(ToString::to_string);
    let findings = notes.filter(|note| *note == differs || note.contains("_distrusted_"));
    for base in later {
        world.bucket.objects.delete(&format!("v1/{base}").into()).await.unwrap();
    }
    let directory = if world.bucket.key_path().is_some() { "v2/encrypted" } else { "v2" };
    for note in findings {
        world.bucket.objects.delete(&format!("{directory}/{note}").into()).await.unwrap();
    }
    assert_eq!(world.judge(None, Target::Latest).await, Restored::WrongWithWarning);
    assert_eq!(world.judge_failover(world.site.timeline()).await, Restored::Right);
}
