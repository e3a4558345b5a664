//! Replaces a cluster's members one by one during a fault schedule, as Cluster API and managed
//! upgrades do.

use std::time::Duration;

use anyhow::{Result, ensure};
use etcd_client::{AlarmAction, AlarmType};
use etcd_syncer_harness::{Cluster, Source, Syncer, eventually};
use tokio::time::sleep;

use super::faults::kill;
use super::plan::Side;
use super::stage::{PATIENCE, Stage};

/// How long a new member and the member that it replaces both run. The watch source reads the
/// member list every 2 s.
const OVERLAP: Duration = Duration::from_secs(5);

/// Removes a member, then lists alarms to create another log entry. etcd persists its commit index
/// only with the next entry; if the remaining one of two voters were killed before that, it would
/// wait forever for the removed member's vote.
pub(super) async fn remove_durably(cluster: &mut Cluster, member: usize) -> Result<()> {
    cluster.remove_member(cluster.member_id(member)?).await?;
    eventually("an entry follows the removal", PATIENCE, async || {
        let mut client = cluster.client().await?;
        client.alarm(AlarmAction::Get, AlarmType::None, None).await?;
        Ok(())
    })
    .await
}

impl Stage {
    /// If bit `n` of `kills` is set, the instances are down while member `n` is replaced.
    pub(super) async fn replace_members(&mut self, side: Side, kills: u8) -> Result<()> {
        // The watch source keeps the member list only in memory. After a restart it needs a
        // configured member, so the operator has to update the configuration.
        let needs_config = side == Side::Primary && self.setup.deployment.watches_members();
        if needs_config {
            self.wait_in_sync().await?;
        }
        let warnings = self.outdated_warnings()?;
        let members = self.cluster(side).current_members();
        for (step, &old) in members.iter().enumerate() {
            let is_last = step + 1 == members.len();
            let is_killed = kills >> step & 1 == 1 && !(needs_config && is_last);
            if is_killed {
                self.syncers.iter_mut().try_for_each(kill)?;
            }
            self.replace_member(side, old).await?;
            if is_killed {
                self.syncers.iter_mut().try_for_each(Syncer::respawn)?;
            }
            self.tally.add(format!("members replaced: {side:?}"), 1);
        }
        if needs_config {
            self.wait_in_sync().await?;
            ensure!(
                self.outdated_warnings()? > warnings,
                "no warning that --primary-endpoints is outdated"
            );
            let args = self.syncer_args(&self.primary.client_endpoints())?;
            for syncer in &mut self.syncers {
                kill(syncer)?;
                syncer.respawn_with(&args)?;
            }
        } else if side == Side::Primary && self.setup.deployment.source == Source::Raft {
            // Restart although none of the configured peer URLs belongs to a member any more.
            self.syncers.iter_mut().try_for_each(kill)?;
            self.syncers.iter_mut().try_for_each(Syncer::respawn)?;
        }
        Ok(())
    }

    async fn replace_member(&mut self, side: Side, old: usize) -> Result<()> {
        let new = self.add_member(side).await?;
        self.restart_front(side)?;
        sleep(OVERLAP).await;
        let cluster = self.cluster(side);
        // With two voters, a leader that removes itself can leave the other without a quorum.
        if cluster.leader().await? == old {
            cluster.move_leader(new).await?;
        }
        remove_durably(cluster, old).await?;
        if let Some(url) = self.client_urls.get(&side).cloned() {
            let first = self.cluster(side).client_endpoints().swap_remove(0);
            self.proxies.redirect(&url, &first)?;
        }
        self.restart_front(side)?;
        self.wait_for_clusters().await
    }

    pub(super) fn outdated_warnings(&self) -> Result<usize> {
        let count = |syncer: &Syncer| Ok(syncer.events("primary-endpoints-outdated")?.len());
        self.syncers.iter().map(count).sum()
    }
}
