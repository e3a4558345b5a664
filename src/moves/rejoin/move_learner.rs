//! Moves the stream's learner from the old primary to the new one.

use etcd_syncer_base::etcd::url::canonical;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::ledger::checkpoint::{RecordedLearner, StreamRecord};
use etcd_syncer_net::client::Role;

use super::learner::Learner;
use super::options::RejoinOptions;

/// The instances as of the primary's promotion.
struct RecordedInstances {
    learner: RecordedLearner,
    /// Empty if an interrupted or aborted move was the last writer before the promotion.
    urls: Vec<String>,
}

impl RejoinOptions {
    /// The old learner is removed last, because it lists the URLs of all instances. A rebuilt site
    /// has none, but the promotion has recorded the instances too. Returns false if no list was
    /// found.
    pub(super) async fn move_learner(&self, learner: &dyn Learner) -> Result<bool, Fatal> {
        let standby = self.standby.connect(Role::STANDBY).await?;
        let members = standby.member_list().await?;
        let RecordedInstances { learner: recorded_id, urls: recorded } =
            self.recorded_instances().await?;
        let old = members.iter().find(|member| {
            let mut urls = learner.urls().iter().chain(&recorded);
            let is_recorded = recorded_id == RecordedLearner::Member(member.id);
            member.is_learner && (is_recorded || urls.any(|url| member.has_peer_url(url)))
        });
        let urls = old.map_or(&recorded, |old| &old.peer_urls);
        // A list without this instance is from before the instances were moved.
        let is_current = urls.iter().any(|url| learner.urls().contains(&canonical(url)));
        let urls = if is_current { &urls[..] } else { &[] };
        learner.attach(urls).await?;
        if let Some(old) = old {
            standby.remove_member(old.id).await?;
        }
        if is_current && (old.is_some() || urls.len() > 1) {
            return Ok(true);
        }
        // The primary may have kept its learner, as when only the standby was lost.
        let primary = self.primary.connect(Role::PRIMARY).await?;
        Ok(primary.member_list().await?.iter().any(|member| {
            let mut urls = learner.urls().iter();
            member.peer_urls.len() > 1 && urls.any(|url| member.has_peer_url(url))
        }))
    }

    async fn recorded_instances(&self) -> Result<RecordedInstances, Fatal> {
        let primary = self.as_standby(&self.primary);
        let mut keys = primary.standby().await?;
        let record = primary.record(&mut keys).await?;
        let checkpoint = record.as_ref().map(StreamRecord::checkpoint);
        let holder = checkpoint.and_then(|checkpoint| checkpoint.holder.clone());
        Ok(RecordedInstances {
            learner: checkpoint.map_or(RecordedLearner::None, |checkpoint| checkpoint.member),
            urls: holder.map_or_else(Vec::new, |holder| [vec![holder.url], holder.others].concat()),
        })
    }
}
