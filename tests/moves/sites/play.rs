//! Plays random moves, each followed by mishaps, and by an operator who follows the advice.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::AlarmAction;
use etcd_syncer_fakes::fake_etcd::Member;
use etcd_syncer_model::pipeline::reserved;
use fastrand::Rng;
use tokio::time::{Instant, sleep, sleep_until};

use super::checks;
use super::commands::{Order, Verb, advice};
use super::network::{Fault, Injection};
use super::service::reboot;
use super::world::{BOTH, STREAM, World, is_standby_at};
use crate::random::pick;
use crate::world::Site;

/// How many commands the advice may take, once no fault is in effect.
const ATTEMPTS_MAX: usize = 6;
const SECOND: Duration = Duration::from_secs(1);

pub(super) struct Play<'a> {
    pub(super) world: &'a Arc<World>,
    rng: Rng,
    backups: Vec<Member>,
}

impl<'a> Play<'a> {
    /// Makes B the standby of A.
    pub(super) async fn begin(world: &'a Arc<World>) -> Self {
        world.cluster(Site::A).put("/first", "", 0).unwrap();
        let is_attached = Verb::Attach.to(Site::B).run(world, Duration::ZERO).await;
        require!(
            world,
            is_attached && checks::is_protected(world).await,
            "replication does not start"
        );
        Self { world, rng: Rng::with_seed(world.seed), backups: Vec::new() }
    }

    pub(super) async fn random_moves(&mut self) {
        // The long runs are rare, because they take much longer.
        for _ in 0..pick(&mut self.rng, &[1, 1, 1, 1, 2, 2, 2, 2, 3, 3, 4, 6]) {
            self.take_backups();
            self.mishaps(1).await;
            self.move_clients().await;
            self.take_backups();
            self.mishaps(3).await;
            self.recover().await;
            if !self.world.violations().is_empty() {
                return;
            }
        }
    }

    /// Checks the status, and follows the advice until the primary has a standby.
    pub(super) async fn recover(&mut self) {
        self.heal().await;
        checks::status_is_true(self.world).await;
        self.restore_pair().await;
    }

    async fn move_clients(&mut self) {
        let from = self.world.chosen();
        let verb = pick(
            &mut self.rng,
            &[Verb::Switch, Verb::Switch, Verb::Promote, Verb::Promote, Verb::Force],
        );
        if verb == Verb::Promote {
            tracing::info!("{from:?} is lost");
            self.world.cluster(from).stop();
        }
        self.run_with_faults(verb.to(from.other())).await;
    }

    /// Any command in any direction, as from the shell's history.
    fn any_order(&mut self) -> Order {
        let verbs =
            [Verb::Switch, Verb::Promote, Verb::Force, Verb::AsIs, Verb::Abort, Verb::Rejoin];
        pick(&mut self.rng, &verbs).to(pick(&mut self.rng, &BOTH))
    }

    async fn run_with_faults(&mut self, order: Order) {
        let world = self.world;
        if self.rng.bool() && world.state().healed_at < Instant::now() {
            world.state().skipped += 60 * SECOND;
        }
        for _ in 0..pick(&mut self.rng, &[0, 0, 0, 1, 1, 2]) {
            let calls = pick(&mut self.rng, &[40, 200]);
            world.state().faults.push_back(Injection {
                fault: pick(&mut self.rng, &Fault::ALL),
                hits_instance: self.rng.u8(..4) == 0,
                after: self.rng.usize(..calls),
            });
        }
        let second = (self.rng.u8(..4) == 0).then(|| self.any_order());
        let later_by = Duration::from_millis(self.rng.u64(..800));
        let hesitation = pick(&mut self.rng, &[0, 0, 3]) * SECOND;
        let interfering = async {
            if let Some(second) = second {
                sleep(later_by).await;
                second.run(world, hesitation).await;
            }
        };
        tokio::join!(order.run(world, Duration::ZERO), interfering);
        sleep(SECOND).await;
    }

    async fn mishaps(&mut self, most: usize) {
        let world = self.world;
        for _ in 0..self.rng.usize(..=most) {
            let site = pick(&mut self.rng, &BOTH);
            match self.rng.u8(..9) {
                0 => reboot(world),
                1 | 2 => self.start_sites(),
                3 if world.state().damaged.is_none() => self.clear_alarms(site),
                3..=5 => self.accident(site).await,
                _ => {
                    let order = self.any_order();
                    self.run_with_faults(order).await;
                }
            }
            self.write();
            sleep(Duration::from_millis(self.rng.u64(..1000))).await;
        }
    }

    /// Clients write to every cluster that they have ever been sent to.
    fn write(&mut self) {
        for site in BOTH {
            let mut cluster = self.world.cluster(site);
            if cluster.accepts_writes()
                && cluster.store.revision > 1
                && !is_standby_at(&cluster, site)
            {
                cluster
                    .put(&format!("/{}", self.rng.u8(..4)), &self.rng.u32(..).to_string(), 0)
                    .unwrap();
            }
        }
    }

    fn take_backups(&mut self) {
        self.backups.extend(BOTH.map(|site| self.world.cluster(site).clone()));
    }

    fn start_sites(&self) {
        for site in BOTH.into_iter().filter(|site| !self.world.cluster(*site).is_running) {
            tracing::info!("{site:?} returns");
            self.world.cluster(site).start();
        }
    }

    fn clear_alarms(&self, site: Site) {
        let mut cluster = self.world.cluster(site);
        for (member, kind) in cluster.alarms.clone() {
            cluster.alarm(AlarmAction::Deactivate, member, kind);
        }
    }

    /// Empties or restores a site, within the limits that the manual states: one accident between
    /// two rejoins, and none that erases the only record of a choice.
    async fn accident(&mut self, site: Site) {
        self.heal().await;
        let world = self.world;
        let backup = self.backups.get(self.rng.usize(..self.backups.len() * 3 / 2));
        let other = world.cluster(site.other());
        let is_unaware = !other.is_frozen() && !is_standby_at(&other, site.other());
        let would_win = backup.is_some_and(|backup| is_standby_at(backup, site))
            || other.value(&reserved::guard_key(STREAM)).is_some();
        let erases_choice = site == world.chosen() && is_unaware && would_win;
        if erases_choice || world.state().damaged.is_some() || !world.state().has_rejoined {
            return;
        }
        drop(other);
        self.damage(site, backup);
    }

    /// Restores a site from a backup, or else empties it.
    pub(super) fn damage(&self, site: Site, backup: Option<&Member>) {
        let world = self.world;
        world.state().has_rejoined = false;
        world.state().damaged = Some(site);
        if site == world.chosen() {
            world.state().erased = Some(world.cluster(site).store.clone());
        }
        tracing::info!("ACCIDENT: {site:?} gets {:x?}", backup.map(|backup| backup.cluster_id));
        match backup {
            Some(backup) => world.cluster(site).restore(backup),
            None => world.cluster(site).rebuild(),
        }
    }

    async fn heal(&self) {
        self.world.state().faults.clear();
        let healed_at = self.world.state().healed_at;
        sleep_until(healed_at.max(Instant::now())).await;
    }

    /// The first command meets faults too.
    async fn restore_pair(&mut self) {
        let world = self.world;
        self.start_sites();
        self.write();
        for attempt in 0..=ATTEMPTS_MAX {
            let choices = advice(world).await;
            if choices.is_empty() && checks::is_protected(world).await {
                world.state().damaged = None;
                world.state().erased = None;
                return;
            }
            // An instance may have found another history meanwhile.
            let Some(order) = self.rng.choice(choices) else {
                continue;
            };
            if attempt == 0 {
                self.run_with_faults(order).await;
                self.heal().await;
            } else {
                order.run(world, Duration::ZERO).await;
                sleep(SECOND).await;
            }
        }
        let reasons = Vec::from_iter(
            super::service::pages(world)
                .into_iter()
                .filter_map(|page| Some(page.not_in_sync?.to_string())),
        );
        require!(world, false, "the advice leads to no standby: {reasons:?}");
    }
}
