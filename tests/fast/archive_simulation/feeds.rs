//! Changes between the log and a watch, with one or two instances. The checks compare by revision,
//! whichever timeline has it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_archive::read::{
    KeyChanges, Observer, Reader, Resumption, Selection, history, verify,
};
use etcd_syncer_archive::{Feed, Target};
use etcd_syncer_base::etcd::ids::Revision;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::time::Timestamp;
use fastrand::Rng;
use itertools::Itertools as _;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::bucket::Bucket;
use super::checks::restore;
use super::primary::{Primary, State, UNKNOWN_REQUEST};
use super::seeds;
use super::site::Site;
use super::store::Health;
use super::world::{HOUR, MINUTE, write};

const SECOND: Duration = Duration::from_secs(1);
/// A base takes no simulated time.
const RESTORABLE_WITHIN: Duration = Duration::from_secs(30);
const SAMPLES: usize = 8;

struct Written {
    time: Timestamp,
    state: State,
}

struct Pair {
    random: Rng,
    bucket: Bucket,
    primary: Primary,
    instances: Vec<Site>,
    has_learner: bool,
    /// The instance that receives the log.
    active: Option<usize>,
    written: BTreeMap<i64, Written>,
    /// The restorable time must be fresh from then on.
    settled_at: Instant,
    /// A fault has occurred that may leave a gap.
    may_have_gaps: bool,
}

#[derive(Default)]
pub(super) struct Revisions(pub(super) Vec<i64>);

impl Observer for Revisions {
    fn observe(&mut self, changes: &KeyChanges) -> Result<(), Fatal> {
        self.0.push(changes.revision.0);
        Ok(())
    }

    fn resume(&mut self, _: &Resumption<'_>) {}
}

impl Pair {
    async fn start(seed: u64, instances: usize, has_learner: bool, retention: Duration) -> Self {
        println!("seed {seed}, {instances} instances");
        fastrand::seed(seed);
        let bucket = Bucket::for_seed(seed);
        let primary = Primary::from_template(7);
        primary.lock().compact();
        let began = Instant::now();
        let mut pair = Self {
            random: Rng::with_seed(seed),
            bucket,
            primary,
            instances: Vec::new(),
            has_learner,
            active: None,
            written: BTreeMap::new(),
            settled_at: began + RESTORABLE_WITHIN,
            may_have_gaps: false,
        };
        for _ in 0..instances {
            let store = pair.bucket.view();
            let mut site = Site::stopped(pair.primary.clone(), store, retention, began);
            site.can_watch = true;
            site.start_without_log(has_learner);
            pair.instances.push(site);
        }
        pair.resume_log(false);
        pair.pass(2 * MINUTE).await;
        pair
    }

    fn stop_log(&mut self) {
        if let Some(active) = self.active.take() {
            self.instances[active].end_log();
        }
    }

    /// `is_compacted` is true if the leader sends a snapshot in place of the missed entries.
    fn resume_log(&mut self, is_compacted: bool) {
        if !self.has_learner || self.active.is_some() {
            return;
        }
        let checkpoint = self.instances.iter().map(|site| site.recorded).max().unwrap();
        let active = self.random.usize(..self.instances.len());
        let site = &mut self.instances[active];
        site.recorded = if is_compacted { self.primary.lock().index() } else { checkpoint };
        site.begin_log();
        self.active = Some(active);
    }

    async fn restart(&mut self, instance: usize, loses_data_dir: bool) {
        if self.active == Some(instance) {
            self.stop_log();
        }
        let site = &mut self.instances[instance];
        site.kill().await;
        if loses_data_dir {
            site.data_dir = TempDir::new().unwrap();
        }
        site.start_without_log(self.has_learner);
        self.settled_at = Instant::now() + RESTORABLE_WITHIN;
    }

    async fn pass(&mut self, duration: Duration) {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            self.primary.lock().put("heartbeat", "");
            self.note_state();
            write(&self.primary, &mut self.random);
            self.note_state();
            self.instances.iter_mut().for_each(Site::record);
            sleep(Duration::from_millis(self.random.u64(1000..2000))).await;
            self.check_is_fresh();
        }
    }

    fn note_state(&mut self) {
        let state = self.primary.lock().state.clone();
        let time = self.instances[0].clock.now();
        self.written.entry(state.revision).or_insert(Written { time, state });
    }

    fn check_is_fresh(&self) {
        let statuses = self.instances.iter().map(Site::status).collect_vec();
        let until = statuses.iter().filter_map(|status| Some(status.restorable?.until)).max();
        let age = self.instances[0].clock.now().since(until.unwrap_or_default());
        assert!(
            age <= RESTORABLE_WITHIN || Instant::now() < self.settled_at,
            "{age:?}: {statuses:#?}"
        );
    }

    fn gapless_since(&self) -> Timestamp {
        let active = &self.instances[self.active.unwrap()];
        active.status().restorable.unwrap().from
    }

    fn open_watches(&self) -> usize {
        Arc::strong_count(&self.primary.lock().watches) - 1
    }

    async fn inject_fault(&mut self) {
        let instance = self.random.usize(..self.instances.len());
        let fault = self.random.u8(..10);
        println!("{} fault {fault} of {instance}", self.instances[0].clock.now());
        match fault {
            0..=2 => self.stop_log(),
            3 | 4 => {
                let is_compacted = self.random.bool();
                // Unless a watch runs, the entries in the leader's snapshot are in no archive.
                self.may_have_gaps |= is_compacted && self.open_watches() == 0;
                self.resume_log(is_compacted);
            }
            5 | 6 => {
                let loses_data_dir = fault == 6;
                self.may_have_gaps |= loses_data_dir && self.has_learner;
                self.restart(instance, loses_data_dir).await;
            }
            7 => {
                self.primary.lock().compact();
                self.may_have_gaps = true;
            }
            8 => {
                self.primary.lock().append(UNKNOWN_REQUEST, &1_u32);
                self.may_have_gaps = true;
            }
            _ => {
                self.settled_at = Instant::now() + 3 * MINUTE;
                self.may_have_gaps = true;
                self.set_health(Health::Down);
                self.pass(MINUTE).await;
                self.set_health(Health::Up);
            }
        }
    }

    fn set_health(&self, health: Health) {
        for site in &self.instances {
            *site.store.health.lock().unwrap() = health;
        }
    }

    /// Once the feed has settled, one instance records, and reports no problem.
    fn check_settled(&self) {
        let statuses = self.instances.iter().map(Site::status).collect_vec();
        let feed = self.active.map_or(Feed::Events, |_| Feed::Log);
        let feeds = statuses.iter().filter_map(|status| status.feed).collect_vec();
        assert_eq!(feeds, [feed], "{statuses:#?}");
        assert_eq!(self.open_watches(), usize::from(feed == Feed::Events));
        for status in &statuses {
            assert!(status.errors.is_empty(), "{status:?}");
            assert!(
                status.is_written_elsewhere || !status.needs_base && status.rivals.is_empty(),
                "{status:?}"
            );
        }
    }

    /// Each state within `retention` is restored, or lies in a listed gap.
    async fn check_archive(&mut self, retention: Duration) {
        let reader = Reader::open(self.bucket.open(), None, None).await.unwrap();
        let gaps = reader.catalog.gaps();
        assert!(gaps.is_empty() || self.may_have_gaps, "{gaps:?}");
        let now = self.instances[0].clock.now();
        let (latest, _) = restore(&self.bucket, None, Target::Latest).await.unwrap();
        let latest = &self.written[&latest.revision];
        assert!(now.since(latest.time) < 10 * SECOND, "{}", latest.time);

        let since = now.minus(retention).max(reader.catalog.usable_ranges()[0].from());
        let is_in_gap = |time: Timestamp| {
            gaps.iter().any(|gap| gap.from.minus(5 * SECOND) <= time && time <= gap.until)
        };
        let expected = self.written.values().filter(|written| {
            since < written.time && written.time < latest.time && !is_in_gap(written.time)
        });
        let expected = expected.collect_vec();
        for written in self.random.choose_multiple(&expected, SAMPLES) {
            let revision = Target::Revision(Revision(written.state.revision));
            let (state, _) = restore(&self.bucket, None, revision).await.unwrap();
            assert_eq!(state, written.state);
            let (state, reached) =
                restore(&self.bucket, None, Target::Time(written.time)).await.unwrap();
            let found = self.written.range(..=state.revision).next_back().unwrap().1;
            let complete_until = reached.complete_until.unwrap_or(written.time);
            let next = self.written.range(state.revision + 1..).next().unwrap().1;
            assert!(found.time <= written.time && !reached.is_time_ambiguous, "{reached:?}");
            assert!(complete_until.since(next.time) <= 4 * SECOND, "{}: {reached:?}", next.time);
        }

        let mut listed = Revisions::default();
        let everything = Selection::new(&[], &[]).unwrap();
        let problems = history(&reader, &everything, Timestamp(0), &mut listed).await.unwrap();
        assert!(problems.is_empty() || self.may_have_gaps, "{problems:?}");
        assert!(listed.0.is_sorted_by(|one, next| one < next), "{:?}", listed.0);
        for written in expected {
            let revision = written.state.revision;
            assert!(
                listed.0.binary_search(&revision).is_ok(),
                "{revision} at {}: {gaps:?}",
                written.time
            );
        }
        let problems = verify(&reader).await;
        assert!(problems.is_empty() || self.may_have_gaps, "{problems:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_instance_relies_on_another_while_the_store_is_down() {
    let mut pair = Pair::start(0, 3, false, HOUR).await;
    pair.check_settled();
    pair.settled_at = Instant::now() + 3 * MINUTE;
    pair.set_health(Health::Down);
    pair.pass(MINUTE / 2).await;
    for site in &pair.instances {
        assert!(!site.status().errors.is_empty(), "{:?}", site.status());
    }
    pair.set_health(Health::Up);
    pair.pass(3 * MINUTE).await;
    pair.check_settled();
}

#[tokio::test(start_paused = true)]
async fn a_watch_stands_in_for_the_log_without_a_gap() {
    for (instances, is_compacted) in [(1, false), (1, true), (2, false), (2, true)] {
        let mut pair = Pair::start(0, instances, true, HOUR).await;
        pair.check_settled();
        assert_eq!(pair.primary.lock().snapshots, 1);
        let since = pair.gapless_since();
        pair.stop_log();
        pair.pass(MINUTE).await;
        for instance in 0..instances {
            pair.restart(instance, false).await;
        }
        pair.pass(MINUTE).await;
        pair.check_settled();
        pair.check_archive(HOUR).await;
        pair.resume_log(is_compacted);
        pair.pass(MINUTE).await;
        pair.check_archive(HOUR).await;
        pair.pass(4 * MINUTE).await;
        pair.check_settled();
        pair.check_archive(HOUR).await;
        assert_eq!(pair.primary.lock().snapshots, 3);
        assert_eq!(pair.gapless_since(), since);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_before_the_log_has_taken_over_leaves_no_gap() {
    let mut pair = Pair::start(0, 1, true, HOUR).await;
    pair.stop_log();
    pair.pass(MINUTE).await;
    pair.resume_log(true);
    pair.pass(20 * SECOND).await;
    pair.restart(0, false).await;
    pair.resume_log(false);
    pair.pass(4 * MINUTE).await;
    pair.check_settled();
    pair.check_archive(HOUR).await;
    assert_eq!(pair.primary.lock().snapshots, 3);
}

#[tokio::test(start_paused = true)]
async fn a_standby_that_fails_every_minute_causes_at_most_three_bases() {
    for instances in [1, 2] {
        let mut pair = Pair::start(0, instances, true, HOUR).await;
        for _ in 0..20 {
            pair.stop_log();
            pair.pass(30 * SECOND).await;
            pair.resume_log(true);
            pair.pass(30 * SECOND).await;
        }
        pair.pass(5 * MINUTE).await;
        pair.check_settled();
        pair.check_archive(HOUR).await;
        assert!(pair.primary.lock().snapshots <= 3);
    }
}

/// The store is still down afterwards.
async fn lose_primary_with_spooled_base() -> Pair {
    let mut pair = Pair::start(0, 1, true, HOUR).await;
    pair.settled_at = Instant::now() + HOUR;
    pair.set_health(Health::Down);
    pair.stop_log();
    pair.pass(20 * SECOND).await;
    sleep(20 * SECOND).await;
    assert_eq!(pair.primary.lock().snapshots, 2);
    pair.instances[0].can_watch = false;
    pair.restart(0, false).await;
    pair
}

#[tokio::test(start_paused = true)]
async fn a_spooled_base_is_uploaded_although_another_cluster_has_replaced_the_primary() {
    let pair = lose_primary_with_spooled_base().await;
    let (archived, _) = restore(&pair.bucket, None, Target::Latest).await.unwrap();
    let store = pair.bucket.view();
    let mut successor = Site::stopped(Primary::restored(archived, 8), store, HOUR, Instant::now());
    successor.clock = pair.instances[0].clock.clone();
    sleep(MINUTE).await;
    successor.start();
    for _ in 0..30 {
        successor.primary.lock().put("restored", "");
        successor.record();
        sleep(SECOND).await;
    }
    pair.set_health(Health::Up);
    sleep(MINUTE).await;
    let lost = pair.primary.lock().state.clone();
    let revision = Target::Revision(Revision(lost.revision));
    let (state, _) = restore(&pair.bucket, None, revision).await.unwrap();
    assert_eq!(state, lost);
    let (latest, _) = restore(&pair.bucket, None, Target::Latest).await.unwrap();
    assert_eq!(latest, successor.primary.lock().state);
}

#[tokio::test(start_paused = true)]
async fn a_base_that_is_uploaded_after_the_loss_of_the_primary_continues_the_history() {
    let pair = lose_primary_with_spooled_base().await;
    pair.set_health(Health::Up);
    sleep(MINUTE).await;
    let (latest, _) = restore(&pair.bucket, None, Target::Latest).await.unwrap();
    assert_eq!(latest, pair.primary.lock().state);
}

#[tokio::test(start_paused = true)]
async fn the_timelines_of_both_feeds_expire() {
    let retention = 10 * MINUTE;
    let mut pair = Pair::start(0, 1, true, retention).await;
    pair.stop_log();
    pair.pass(22 * MINUTE).await;
    pair.check_archive(retention).await;
    let store = pair.bucket.open();
    assert!(store.list().await.unwrap().timelines().iter().all(|timeline| timeline.is_watch()));
    pair.resume_log(true);
    pair.pass(8 * MINUTE).await;
    pair.check_archive(retention).await;
    pair.pass(18 * MINUTE).await;
    pair.check_archive(retention).await;
    assert!(store.list().await.unwrap().timelines().iter().all(|timeline| !timeline.is_watch()));
}

#[tokio::test(start_paused = true)]
async fn random_changes_of_feed_are_survived() {
    for seed in seeds(0..3) {
        let instances = 1 + usize::from(seed % 2 == 1);
        let retention = if seed % 5 < 3 { HOUR } else { 10 * MINUTE };
        let mut pair = Pair::start(seed, instances, seed % 3 != 2, retention).await;
        for _ in 0..10 {
            pair.inject_fault().await;
            let pause = pair.random.choice([2, 15, 40, 40, 240]).unwrap();
            pair.pass(pause * SECOND).await;
        }
        pair.pass(14 * MINUTE).await;
        pair.check_settled();
        pair.check_archive(retention).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_takes_over_reads_no_base_that_has_expired() {
    let mut pair = Pair::start(0, 2, true, 2 * MINUTE).await;
    pair.pass(20 * MINUTE).await;
    let bases = pair.bucket.open().list().await.unwrap().bases;
    let passive = 1 - pair.active.unwrap();
    pair.instances[passive].store.downloaded.lock().unwrap().clear();

    pair.instances[passive].recorded = pair.instances[1 - passive].recorded;
    pair.restart(1 - passive, false).await;
    pair.instances[passive].begin_log();
    pair.active = Some(passive);
    pair.pass(MINUTE).await;
    let mut read = pair.instances[passive].store.downloaded.lock().unwrap().clone();
    read.retain(|name| name.contains("/base/"));
    let later = pair.bucket.open().list().await.unwrap().bases;
    let exists = |name: &String| bases.union(&later).any(|base| name.ends_with(&base.to_string()));
    assert!(!read.is_empty() && read.iter().all(exists), "{read:?}");
}
