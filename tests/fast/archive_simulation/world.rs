//! Lets time pass, injects faults, and records what really happened.

use std::sync::atomic::Ordering;
use std::time::Duration;

use etcd_syncer_archive::{Catalog, Timeline};
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::time::Timestamp;
use fastrand::Rng;
use object_store::ObjectStoreExt as _;
use object_store::path::Path;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::bucket::Bucket;
use super::primary::{Primary, State, UNKNOWN_REQUEST};
use super::site::Site;
use super::store::Health;

pub(super) const MINUTE: Duration = Duration::from_secs(60);
pub(super) const HOUR: Duration = Duration::from_secs(3600);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(25);

/// A state of the primary that the instance has received.
pub(super) struct Observation {
    pub(super) at: Instant,
    /// By the instance's clock.
    pub(super) time: Timestamp,
    pub(super) timeline: Timeline,
    pub(super) index: RaftIndex,
    pub(super) state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Sets the clock's error, in hours.
    Clock(i64),
    /// The same, for a few minutes.
    BrieflyWrongClock(i64),
    Restart,
    DaysOfDowntime,
    LostSpool,
    LostDataDir,
    NewLearner,
    Segment(Harm),
    Base(Harm),
    UnknownEntry,
    /// Replaces the member that is damaged, if any, and damages a random one.
    DamagedMember,
    Store(Health),
    RestoredPrimary,
    EmptiedPrimary,
    ForeignCluster,
    CopyForTest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Harm {
    Lost,
    Truncated,
    Overwritten,
}

pub(super) struct World {
    pub(super) random: Rng,
    pub(super) bucket: Bucket,
    pub(super) site: Site,
    pub(super) observations: Vec<Observation>,
    /// A cluster that the primary does not continue has written to the archive.
    pub(super) has_other_history: bool,
    pub(super) is_idle: bool,
    /// The longest time between two rounds of writes.
    pub(super) pause_max: Duration,
    pub(super) began: Instant,
    /// Another cluster with the same archive.
    neighbour: Option<Site>,
}

impl World {
    pub(super) fn new(seed: u64, retention: Duration) -> Self {
        let mut random = Rng::with_seed(seed);
        let bucket = Bucket::for_seed(seed);
        let primary = Primary::from_template(random.u64(2..));
        let began = Instant::now();
        Self {
            site: Site::new(primary, bucket.view(), retention, began),
            random,
            bucket,
            observations: Vec::new(),
            has_other_history: false,
            is_idle: false,
            pause_max: PAUSE_MAX,
            began,
            neighbour: None,
        }
    }

    pub(super) async fn pass(&mut self, duration: Duration) {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            for site in [&mut self.site].into_iter().chain(&mut self.neighbour) {
                if !self.is_idle {
                    write(&site.primary, &mut self.random);
                }
                site.record();
            }
            self.observe();
            let pause = self.random.u64(500..self.pause_max.as_millis() as u64);
            sleep(Duration::from_millis(pause)).await;
        }
    }

    fn observe(&mut self) {
        let model = self.site.primary.lock();
        self.observations.push(Observation {
            at: Instant::now(),
            // The archive rounds times up.
            time: Timestamp(self.site.clock.now().0 + 1),
            timeline: self.site.timeline(),
            index: model.index(),
            state: model.state.clone(),
        });
    }

    pub(super) async fn catalog(&self) -> Catalog {
        self.bucket.open().list().await.unwrap()
    }

    pub(super) fn set_health(&self, health: Health) {
        *self.site.store.health.lock().unwrap() = health;
    }

    pub(super) async fn inject(&mut self, fault: Fault) {
        println!("{} {fault:?}, idle: {}", self.site.clock.now(), self.is_idle);
        let unique = self.random.u64(2..);
        let a_while = MINUTE * self.random.u32(1..40);
        let recent_state = self.observations[self.observations.len() - 5].state.clone();
        match fault {
            Fault::Clock(hours) => {
                self.site.clock_error.store(hours * 3_600_000, Ordering::Relaxed)
            }
            Fault::BrieflyWrongClock(hours) => {
                let before = self.site.clock_error.swap(hours * 3_600_000, Ordering::Relaxed);
                self.pass(a_while / 10).await;
                self.site.clock_error.store(before, Ordering::Relaxed);
            }
            Fault::Restart => self.restart(a_while / 10, |_| ()).await,
            Fault::DaysOfDowntime => self.restart(a_while * 500, |_| ()).await,
            Fault::LostSpool => {
                self.set_health(Health::Down);
                self.pass(a_while / 10).await;
                self.restart(MINUTE, |site| site.data_dir = TempDir::new().unwrap()).await;
                self.set_health(Health::Up);
            }
            Fault::LostDataDir => self.restart(a_while / 10, lose_data_dir).await,
            Fault::NewLearner => self.restart(a_while, |site| replace_learner(site, unique)).await,
            Fault::Segment(harm) => {
                let catalog = self.catalog().await;
                let own = catalog
                    .segments
                    .iter()
                    .rev()
                    .filter(|segment| segment.timeline == self.site.timeline());
                let recent = own.take(self.random.usize(1..40)).last();
                self.harm(recent.map(ToString::to_string), harm).await;
            }
            Fault::Base(harm) => {
                let catalog = self.catalog().await;
                let newest =
                    catalog.bases.iter().rfind(|base| base.timeline == self.site.timeline());
                self.harm(newest.map(ToString::to_string), harm).await;
            }
            Fault::UnknownEntry => self.site.primary.lock().append(UNKNOWN_REQUEST, &1_u32),
            Fault::DamagedMember => {
                let mut model = self.site.primary.lock();
                model.replace_damaged(MemberId(unique));
                // The first voter is the first choice for a snapshot.
                let count = self.random.usize(1..=model.voters.len());
                model.damaged = self.random.choice(&model.voters[..count]).copied();
            }
            Fault::Store(health) => {
                self.set_health(health);
                self.pass(a_while).await;
                self.set_health(Health::Up);
            }
            Fault::RestoredPrimary => {
                self.replace_primary(Primary::restored(recent_state, unique)).await
            }
            Fault::EmptiedPrimary => {
                self.replace_primary(Primary::from_template(unique)).await;
                self.check_deletions().await;
                self.site.timelines = vec![self.site.timeline()];
                self.has_other_history = true;
            }
            Fault::ForeignCluster => self.share_archive(Primary::from_template(unique)).await,
            Fault::CopyForTest => self.share_archive(Primary::restored(recent_state, unique)).await,
        }
    }

    pub(super) async fn restart(&mut self, downtime: Duration, meanwhile: impl FnOnce(&mut Site)) {
        self.site.kill().await;
        write(&self.site.primary, &mut self.random);
        sleep(downtime).await;
        meanwhile(&mut self.site);
        self.site.start();
    }

    pub(super) async fn replace_primary(&mut self, primary: Primary) {
        let replace = |site: &mut Site| {
            site.primary = primary;
            site.begin_timeline();
        };
        self.restart(MINUTE, replace).await;
    }

    async fn harm(&self, name: Option<String>, harm: Harm) {
        let Some(name) = name else { return };
        println!("  {name}");
        let path = Path::from(format!("v1/{name}"));
        let mut content =
            self.bucket.objects.get(&path).await.unwrap().bytes().await.unwrap().to_vec();
        match harm {
            Harm::Lost => return self.bucket.objects.delete(&path).await.unwrap(),
            Harm::Truncated => content.truncate(content.len() / 2),
            Harm::Overwritten => content.fill(0),
        }
        self.bucket.objects.put(&path, content.into()).await.unwrap();
    }

    async fn share_archive(&mut self, primary: Primary) {
        let store = self.bucket.view();
        self.neighbour = Some(Site::new(primary, store, 2 * MINUTE, self.began));
        self.pass(8 * MINUTE).await;
        let mut neighbour = self.neighbour.take().unwrap();
        neighbour.kill().await;
        let deleted = neighbour.store.deleted.lock().unwrap();
        let own = neighbour.timeline().to_string();
        assert!(!deleted.is_empty());
        assert_eq!(deleted.iter().find(|name| !name.contains(&own)), None);
        self.has_other_history = true;
    }
}

pub(super) fn lose_data_dir(site: &mut Site) {
    site.data_dir = TempDir::new().unwrap();
    site.begin_timeline();
}

fn replace_learner(site: &mut Site, id: u64) {
    let former = std::mem::replace(&mut site.primary.lock().learner, MemberId(id));
    site.primary.lock().removed.push(former);
    site.begin_timeline();
}

pub(super) fn write(primary: &Primary, random: &mut Rng) {
    for _ in 0..random.usize(..3) {
        let key = format!("key{}", random.u8(..6));
        match random.u8(..4) {
            0 => primary.lock().delete(&key),
            _ => primary.lock().put(&key, &random.u32(..).to_string()),
        }
    }
}
