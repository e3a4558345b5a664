//! Simulates the threats to an archive's older states: damaged members, the rules of a bucket, and
//! changed retentions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use etcd_syncer_archive::write::confirm_retention;
use etcd_syncer_archive::{Keep, Policy, Target};
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::text::Message;
use etcd_syncer_base::time::Timestamp;
use futures_util::TryStreamExt as _;
use object_store::{ObjectStore as _, ObjectStoreExt as _};

use super::primary::Primary;
use super::site::Site;
use super::store::Health;
use super::world::{HOUR, MINUTE, World, lose_data_dir};
use super::{RETENTION, seeds, started};

const DAY_MILLISECONDS: u64 = 24 * 3600 * 1000;
const TYPO: Duration = Duration::from_secs(60);

impl World {
    /// The identifiers of the errors and warnings in the status.
    pub(super) fn reported(&self) -> Vec<&'static str> {
        let status = self.site.status();
        let messages = status.errors.values().chain(status.warnings.values());
        messages.filter_map(Message::id).collect()
    }

    pub(super) fn damage_first_member_of(&self, members: u64) {
        let mut model = self.site.primary.lock();
        model.set_voters(members);
        model.damaged = Some(MemberId(1));
    }

    pub(super) async fn check_latest_has_schema(&self, expected: bool) {
        let (state, _) = self.restore(None, Target::Latest).await.unwrap();
        assert_eq!(state.keys.contains_key(&b"schema"[..]), expected);
    }

    pub(super) async fn reconfigure(&mut self, change: impl FnOnce(&mut Site)) {
        self.restart(MINUTE / 6, change).await;
        self.pass(2 * MINUTE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn another_member_refutes_a_damaged_one() {
    let mut world = started(0, RETENTION).await;
    world.damage_first_member_of(3);
    // The damaged member has sent the first base, so its next turn is the third.
    world.pass(27 * MINUTE).await;
    assert_eq!(world.reported(), ["archive-member-differs"]);
    assert_eq!(world.site.primary.lock().snapshots, 4);
    world.check_recovered().await;
    world.site.primary.lock().replace_damaged(MemberId(4));
    world.pass(MINUTE).await;
    assert!(world.reported().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_unsettled_difference_keeps_the_agreed_base_and_the_alert() {
    let mut world = started(0, RETENTION).await;
    let agreed = world.catalog().await.bases.pop_first().unwrap();
    world.damage_first_member_of(1);
    for _ in 0..2 {
        world.pass(40 * MINUTE).await;
        world.reconfigure(|_| ()).await;
        assert_eq!(world.reported(), ["archive-base-differs"]);
        assert!(world.catalog().await.bases.contains(&agreed));
        world.check_latest_has_schema(true).await;
    }
    assert_eq!(world.site.primary.lock().snapshots, 6);
    world.site.primary.lock().set_voters(2);
    world.pass(3 * MINUTE).await;
    assert_eq!(world.reported(), ["archive-member-differs"]);
    world.check_recovered().await;
}

#[tokio::test(start_paused = true)]
async fn two_members_outvote_the_log() {
    let mut world = World::new(0, RETENTION);
    world.site.primary.lock().set_voters(3);
    world.pass(5 * MINUTE).await;
    world.site.primary.lock().state.keys.remove(&b"schema"[..]);
    world.pass(12 * MINUTE).await;
    assert_eq!(world.reported(), ["archive-contradicted"]);
    world.check_latest_has_schema(false).await;
    world.pass(HOUR).await;
    assert!(world.reported().is_empty());
    world.check_recovered().await;
}

#[tokio::test(start_paused = true)]
async fn a_much_shorter_retention_waits_even_on_a_rebuilt_host() {
    let mut world = started(0, RETENTION).await;
    world.pass(20 * MINUTE).await;
    let mistype = |site: &mut Site| {
        site.retention = TYPO;
        lose_data_dir(site);
    };
    world.reconfigure(mistype).await;
    assert_eq!(world.reported(), ["archive-retention-shortened"]);
    assert_eq!(world.check_deletions().await, 0);
    world.reconfigure(|site| site.retention = RETENTION).await;
    assert!(world.reported().is_empty());

    world.reconfigure(|site| site.retention = TYPO).await;
    tokio::time::advance(Policy::SHORTENING_DELAY - 6 * MINUTE).await;
    world.pass(2 * MINUTE).await;
    assert_eq!(world.reported(), ["archive-retention-shortened"]);
    let oldest = world.catalog().await.bases.pop_first().unwrap();
    world.pass(5 * MINUTE).await;
    assert!(!world.catalog().await.bases.contains(&oldest));
    world.reconfigure(|_| ()).await;
    assert!(world.reported().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_confirmation_frees_a_store_that_does_not_say_that_it_is_full() {
    let mut world = started(0, RETENTION).await;
    world.pass(12 * MINUTE).await;
    let data_dir = world.site.data_dir.path().to_owned();
    assert!(!confirm_retention(&data_dir).await.unwrap());
    world.reconfigure(|site| site.retention = TYPO).await;
    world.set_health(Health::ReadOnly);
    world.pass(2 * MINUTE).await;
    assert_eq!(world.check_deletions().await, 0);
    assert_eq!(world.catalog().await.bases.len(), 2);
    assert!(confirm_retention(&data_dir).await.unwrap());
    world.pass(MINUTE).await;
    assert_eq!(world.catalog().await.bases.len(), 1);
    world.set_health(Health::Up);
    world.pass(6 * MINUTE).await;
    world.reconfigure(|_| ()).await;
    assert!(world.reported().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_much_shorter_retention_waits_in_an_archive_without_notes_of_it() {
    let mut world = started(0, Policy::OFF).await;
    for _ in 0..3 {
        world.site.clock_error.fetch_add(DAY_MILLISECONDS.cast_signed(), Ordering::Relaxed);
        world.pass(3 * MINUTE).await;
    }
    let objects = Arc::clone(&world.bucket.objects);
    let stored: Vec<_> = objects.list(None).try_collect().await.unwrap();
    for note in stored.iter().filter(|object| object.location.as_ref().contains("/retention/")) {
        objects.delete(&note.location).await.unwrap();
    }
    world.reconfigure(|site| site.retention = TYPO).await;
    assert_eq!(world.reported(), ["archive-retention-shortened"]);
    assert_eq!(world.check_deletions().await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_full_store_is_freed_step_by_step_while_a_shorter_retention_waits() {
    let mut world = started(0, RETENTION).await;
    world.pass(25 * MINUTE).await;
    world.reconfigure(|site| site.retention = TYPO).await;
    let bases = world.catalog().await.bases.len();
    for other_failure in [Health::Down, Health::ReadOnly] {
        world.set_health(other_failure);
        world.pass(3 * MINUTE / 2).await;
        world.set_health(Health::Up);
        world.pass(MINUTE / 2).await;
        assert_eq!(world.catalog().await.bases.len(), bases);
    }
    world.set_health(Health::Full);
    while world.catalog().await.bases.len() == bases {
        world.pass(Duration::from_secs(1)).await;
        assert!(world.began.elapsed() < 40 * MINUTE);
    }
    world.set_health(Health::Up);
    world.pass(MINUTE).await;
    assert_eq!(world.catalog().await.bases.len(), bases - 1);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_or_cold_oldest_base_is_reported_until_it_is_back() {
    let mut world = started(0, RETENTION).await;
    world.pass(12 * MINUTE).await;
    let began = world.site.status().oldest;
    let name = format!("v1/{}", world.catalog().await.bases.first().unwrap());
    let path = name.as_str().into();
    let content = world.bucket.objects.get(&path).await.unwrap().bytes().await.unwrap();
    for is_cold in [true, false] {
        if is_cold {
            *world.site.store.cold.lock().unwrap() = Some(name.clone());
        } else {
            world.bucket.objects.delete(&path).await.unwrap();
        }
        world.pass(MINUTE).await;
        assert_eq!(world.reported(), ["archive-history-lost"]);
        assert!(world.site.status().oldest > began);
        *world.site.store.cold.lock().unwrap() = None;
        world.bucket.objects.put(&path, content.clone().into()).await.unwrap();
        world.pass(MINUTE).await;
        assert!(world.reported().is_empty() && world.site.status().oldest == began);
    }
}

#[tokio::test(start_paused = true)]
async fn cold_bases_replace_themselves_and_still_expire() {
    let mut world = started(0, RETENTION).await;
    let first = world.catalog().await.bases.pop_first().unwrap();
    *world.site.store.cold.lock().unwrap() = Some(first.to_string());
    world.pass(2 * MINUTE).await;
    assert_eq!(world.catalog().await.bases.len(), 2);
    world.pass(50 * MINUTE).await;
    assert!(!world.catalog().await.bases.contains(&first));
    assert!(world.reported().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_refused_deletion_is_only_a_warning() {
    let mut world = started(0, RETENTION).await;
    world.site.store.is_locked.store(true, Ordering::Relaxed);
    world.pass(HOUR).await;
    assert_eq!(world.reported(), ["archive-expiry-failed"]);
    world.check_recovered().await;
    world.reconfigure(|site| site.retention = Policy::OFF).await;
    assert!(world.reported().is_empty());
}

/// The clock skips most of each day, so the retention of ten recorded minutes spans five days.
#[tokio::test(start_paused = true)]
async fn a_year_keeps_what_was_promised_and_no_more() {
    let retention = 10 * MINUTE;
    let keep = Keep::parse("daily=7,weekly=4,monthly=6").unwrap();
    let configure = |site: &mut Site| {
        site.retention = retention;
        site.keep = keep;
    };
    let mut world = started(seeds(0..1).start, retention).await;
    world.site.primary.lock().set_voters(3);
    world.reconfigure(configure).await;
    let mut days = Vec::new();
    for day in 1..=365 {
        world.site.clock_error.fetch_add(DAY_MILLISECONDS.cast_signed(), Ordering::Relaxed);
        days.push(world.site.clock.now());
        let is_calm = day % 30 > 25;
        match world.random.u8(..if is_calm { 1 } else { 16 }) {
            0 => {
                world.site.primary.lock().replace_damaged(MemberId(1000 + day));
                world.site.store.is_locked.store(false, Ordering::Relaxed);
                *world.site.store.cold.lock().unwrap() = None;
            }
            1 => {
                let mut model = world.site.primary.lock();
                model.damaged = Some(model.voters[0]);
            }
            2 => world.site.store.is_locked.store(true, Ordering::Relaxed),
            3 => {
                let oldest = world.catalog().await.bases.pop_first().unwrap();
                *world.site.store.cold.lock().unwrap() = Some(oldest.to_string());
            }
            4 => {
                let forget = |site: &mut Site| {
                    site.retention = TYPO;
                    site.keep = Keep::default();
                };
                world.reconfigure(forget).await;
                world.restart(MINUTE / 6, configure).await;
            }
            _ => {}
        }
        world.pass(2 * MINUTE).await;
        world.check_deletions().await;
        check_long_term_bases(&world, &days).await;
        if day % 30 == 29 {
            world.pass(6 * MINUTE).await;
            check_size_and_points(&world).await;
        }
    }
}

async fn check_long_term_bases(world: &World, days: &[Timestamp]) {
    let stored = world.catalog().await.long_term;
    let day = |time: Timestamp| format!("{:08}", time.0 / DAY_MILLISECONDS);
    let week = |time: Timestamp| format!("{:08}", (time.0 / DAY_MILLISECONDS + 3) / 7);
    let month = |time: Timestamp| time.to_string()[..7].to_owned();
    let rules: [(usize, &dyn Fn(Timestamp) -> String); 3] = [(7, &day), (4, &week), (6, &month)];
    for (count, period_of) in rules {
        let covered = BTreeSet::from_iter(stored.iter().map(|base| period_of(base.content.time)));
        let periods = BTreeSet::from_iter(days.iter().copied().map(period_of));
        for period in periods.iter().rev().take(count) {
            assert!(covered.contains(period), "{period} is not in {covered:?}");
        }
    }
}

async fn check_size_and_points(world: &World) {
    let catalog = world.catalog().await;
    let objects =
        [catalog.long_term.len(), catalog.bases.len(), catalog.segments.len(), catalog.notes.len()];
    let bounds = [7 + 4 + 6 + 1, 10, 120, 30];
    assert!(objects.iter().zip(bounds).all(|(count, bound)| *count <= bound), "{objects:?}");
    let points = catalog.long_term_points();
    assert!(!points.is_empty());
    for point in points {
        let time = point.content.time;
        let (state, _) = world.restore(None, Target::Time(time)).await.unwrap();
        let mut seen = world.observations.iter();
        let seen = seen.find(|seen| seen.index == point.content.index).unwrap();
        assert_eq!(state, seen.state, "{point}");
    }
}

/// An archive with one long-term base for each of four days, and the log of only the last.
pub(super) async fn with_long_term_bases(retention: Duration, keep: &str) -> World {
    let mut world = started(0, retention).await;
    let keep = Keep::parse(keep).unwrap();
    world.reconfigure(|site| site.keep = keep).await;
    for _ in 0..3 {
        skip_a_day(&mut world).await;
    }
    world
}

pub(super) async fn skip_a_day(world: &mut World) {
    let error = &world.site.clock_error;
    error.fetch_add(DAY_MILLISECONDS.cast_signed(), Ordering::Relaxed);
    world.pass(25 * MINUTE).await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_from_a_long_term_base_continues_the_history() {
    let mut world = with_long_term_bases(10 * MINUTE, "daily=9").await;
    let base = world.catalog().await.long_term.into_iter().nth(1).unwrap();
    let target = Target::Revision(base.content.revision);
    let (state, _) = world.restore(None, target).await.unwrap();
    world.replace_primary(Primary::restored(state, 77)).await;
    world.pass(3 * MINUTE).await;
    assert!(world.site.status().rivals.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_long_term_base_that_is_lost_during_a_restart_is_reported() {
    let mut world = with_long_term_bases(10 * MINUTE, "daily=9").await;
    let oldest = world.catalog().await.long_term.pop_first().unwrap();
    let path = format!("v4/{oldest}").into();
    world.bucket.objects.delete(&path).await.unwrap();
    world.reconfigure(|_| ()).await;
    assert_eq!(world.reported(), ["archive-history-lost"]);
    // A further restart accepts the loss.
    world.reconfigure(|_| ()).await;
    assert!(world.reported().is_empty());
}

#[tokio::test(start_paused = true)]
async fn without_a_retention_nothing_expires_and_only_the_oldest_states_may_go() {
    let mut world = with_long_term_bases(Policy::OFF, "daily=1").await;
    let catalog = world.catalog().await;
    assert_eq!(catalog.long_term.len(), 4);
    let path = format!("v1/{}", catalog.bases.first().unwrap()).into();
    world.bucket.objects.delete(&path).await.unwrap();
    world.pass(2 * MINUTE).await;
    assert!(world.reported().is_empty());

    let recent = catalog.segments.iter().nth_back(5).unwrap();
    let path = format!("v1/{recent}").into();
    world.bucket.objects.delete(&path).await.unwrap();
    world.pass(5 * MINUTE).await;
    assert_eq!(world.reported(), ["archive-history-lost"]);
}

#[tokio::test(start_paused = true)]
async fn a_longer_policy_is_noted_although_the_store_refuses_deletions() {
    let mut world = with_long_term_bases(10 * MINUTE, "daily=1").await;
    world.site.store.is_locked.store(true, Ordering::Relaxed);
    skip_a_day(&mut world).await;
    for (keep, is_shortened) in [("daily=30", false), ("daily=1", true)] {
        let keep = Keep::parse(keep).unwrap();
        world.reconfigure(|site| site.keep = keep).await;
        let reported = world.reported();
        assert_eq!(reported.contains(&"archive-retention-shortened"), is_shortened);
    }
}

#[tokio::test(start_paused = true)]
async fn the_warning_names_a_removed_archive_keep() {
    let mut world = with_long_term_bases(10 * MINUTE, "daily=9").await;
    world.reconfigure(|site| site.keep = Keep::default()).await;
    assert_eq!(world.reported(), ["archive-retention-shortened"]);
    let (_, warning) = world.site.status().warnings.pop_first().unwrap();
    let text = warning.with_hint_lines();
    let cause = "--archive-retention=10m without --archive-keep is much shorter than before";
    assert!(text.starts_with(cause), "{text}");
    let remedy = "restart the instance with --archive-retention=10m --archive-keep=daily=9";
    assert!(text.contains(remedy), "{text}");
}
