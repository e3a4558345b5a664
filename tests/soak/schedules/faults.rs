//! Injects and heals the faults of a schedule on its running `Stage`.

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Cluster, Syncer, Version, eventually};

use super::disk_and_clock;
use super::member_replacement::remove_durably;
use super::plan::{Fault, Process, Side};
use super::stage::{PATIENCE, Stage, workload};
use crate::fault_proxy::Condition;

const DEFAULT_QUOTA: u64 = 2 << 30;

impl Stage {
    pub(super) async fn inject(&mut self, fault: Fault) -> Result<()> {
        match fault {
            Fault::Link(route, direction, condition) => {
                self.proxies.set(route, direction, condition)
            }
            Fault::Kill(Process::Syncer(number)) => kill(&mut self.syncers[number])?,
            Fault::Stop(Process::Syncer(number)) => self.syncers[number].pause()?,
            Fault::Kill(Process::Member(side, nth)) => self.on_member(side, nth, Cluster::kill)?,
            Fault::Stop(Process::Member(side, nth)) => self.on_member(side, nth, Cluster::pause)?,
            Fault::MoveLeader(side) => {
                let leader = self.cluster(side).leader().await?;
                let members = self.cluster(side).current_members();
                let nth = members.partition_point(|member| *member <= leader);
                let next = members[nth % self.setup.members(side)];
                self.cluster(side).move_leader(next).await?;
            }
            Fault::KillStandbyLeader => {
                let leader = self.standby.leader().await?;
                self.standby.kill(leader)?;
                self.killed_leader = Some(leader);
            }
            Fault::ExtraMember(side) => {
                let member = self.add_member(side).await?;
                self.cluster(side).move_leader(member).await?;
            }
            Fault::ReplaceLearner => {
                self.syncers.iter_mut().try_for_each(kill)?;
                self.primary.remove_member(self.learner).await?;
                self.add_learner().await?;
                self.syncers.iter_mut().try_for_each(Syncer::respawn)?;
            }
            Fault::Upgrade(side) => self.upgrade(side).await?,
            Fault::Quota(side) => restart_with_quota(self.cluster(side), 1)?,
            Fault::DiskFull(number) => self.hosts[number].fill_disk()?,
            Fault::Clock(number, offset) => self.hosts[number].set_clock(offset)?,
            Fault::Burst(requests) => {
                let burst = workload(self.setup.seed ^ requests as u64).operations(requests);
                burst.run(&self.primary).await?;
            }
            Fault::Compact => self.compact().await?,
            Fault::KillProxy(side) => self.fronts.get_mut(&side).context("no proxy")?.kill(),
            Fault::ChangeUsers(seed) => self.change_users(seed).await?,
            Fault::ReplaceMembers(side, kills) => self.replace_members(side, kills).await?,
        }
        Ok(())
    }

    pub(super) async fn heal(&mut self, fault: Fault) -> Result<()> {
        match fault {
            Fault::Link(route, direction, _) => self.proxies.set(route, direction, Condition::Open),
            Fault::Kill(Process::Syncer(number)) => self.syncers[number].respawn()?,
            Fault::Stop(Process::Syncer(number)) => self.syncers[number].resume()?,
            Fault::Kill(Process::Member(side, nth)) => self.on_member(side, nth, Cluster::spawn)?,
            Fault::Stop(Process::Member(side, nth)) => {
                self.on_member(side, nth, Cluster::resume)?
            }
            Fault::KillProxy(side) => self.restart_front(side)?,
            Fault::KillStandbyLeader => {
                let killed = self.killed_leader.take().context("no leader was killed")?;
                self.standby.spawn(killed)?;
            }
            Fault::ExtraMember(side) => {
                self.wait_for_clusters().await?;
                let cluster = self.cluster(side);
                // With two voters, a leader that removes itself can leave the other without a
                // quorum.
                cluster.move_leader(cluster.current_members()[0]).await?;
                remove_durably(cluster, cluster.size() - 1).await?;
            }
            Fault::Quota(side) => {
                let cluster = self.cluster(side);
                restart_with_quota(cluster, DEFAULT_QUOTA)?;
                eventually("no alarm is left", PATIENCE, async || {
                    let disarmed = cluster.etcdctl(&["alarm", "disarm"]).await?;
                    ensure!(disarmed.trim().is_empty(), "{disarmed}");
                    Ok(())
                })
                .await?;
            }
            Fault::DiskFull(number) => self.hosts[number].free_disk()?,
            Fault::Clock(number, _) => self.hosts[number].set_clock(0)?,
            Fault::MoveLeader(_)
            | Fault::ReplaceLearner
            | Fault::Upgrade(_)
            | Fault::Burst(_)
            | Fault::ChangeUsers(_)
            | Fault::ReplaceMembers(..)
            | Fault::Compact => {}
        }
        Ok(())
    }

    fn on_member(
        &mut self,
        side: Side,
        nth: usize,
        act: fn(&mut Cluster, usize) -> Result<()>,
    ) -> Result<()> {
        let cluster = self.cluster(side);
        let member = cluster.current_members()[nth];
        act(cluster, member)
    }

    pub(super) async fn add_member(&mut self, side: Side) -> Result<usize> {
        let member = self.cluster(side).add_member().await?;
        if side == Side::Primary {
            let url = self.primary.peer_urls().pop().context("no member")?;
            self.advertise_proxy(member, &url).await?;
        }
        Ok(member)
    }

    async fn upgrade(&mut self, side: Side) -> Result<()> {
        let next = Version::ALL.into_iter().find(|next| *next > self.version);
        let next = next.unwrap_or(self.version);
        for member in running(self.cluster(side))? {
            // Kill the member: a graceful shutdown would wait for the streams of a paused instance.
            self.cluster(side).kill(member)?;
            self.cluster(side).spawn_as(member, next).await?;
            self.wait_for_clusters().await?;
        }
        Ok(())
    }

    async fn compact(&mut self) -> Result<()> {
        self.compare_histories().await?;
        let mut client = self.primary.client().await?;
        eventually("the primary is compacted", PATIENCE, async || {
            self.primary_history.update(&self.primary).await?;
            self.recorders.archive().await?;
            client.compact(self.primary_history.last, None).await?;
            Ok(())
        })
        .await
    }
}

/// Kills the instance. Fails if it has already exited, because the restart would hide that.
pub(super) fn kill(syncer: &mut Syncer) -> Result<()> {
    let ended = syncer.exit_status()?;
    ensure!(ended.is_none(), "an instance exited with {ended:?}");
    disk_and_clock::kill(syncer)
}

fn running(cluster: &mut Cluster) -> Result<Vec<usize>> {
    let mut members = Vec::new();
    for member in 0..cluster.size() {
        if cluster.is_running(member)? {
            members.push(member);
        }
    }
    Ok(members)
}

fn restart_with_quota(cluster: &mut Cluster, bytes: u64) -> Result<()> {
    cluster.add_arg(&format!("--quota-backend-bytes={bytes}"));
    for member in running(cluster)? {
        cluster.kill(member)?;
        cluster.spawn(member)?;
    }
    Ok(())
}
