//! Moves the stream's learner from the old primary to the new one.

use etcd_syncer_base::etcd::url::canonical;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_model::ledger::checkpoint::{RecordedLearner, StreamRecord};
use etcd_syncer_net::client::Role;

use super::learner::Learner;
use super::options::RejoinOptions;

impl RejoinOptions {
    /// The old learner is removed last, because it lists the URLs of all instances. A rebuilt site
    /// has none, but the promotion has recorded the instances too. Returns false if no list was
    /// found.
    pub(super) async fn move_learner(&self, learner: &dyn Learner) -> Result<bool, Fatal> {
        let standby = self.standby.connect(Role::STANDBY).await?;
        let members = standby.member_list().await?;
        let promoted = self.as_standby(&self.primary);
        let record = promoted.record(&mut promoted.standby().await?).await?;
        let last = record.as_ref().map(StreamRecord::checkpoint);
        // There is no holder if an interrupted or aborted move wrote last before the promotion.
        let holder = last.and_then(|last| last.holder.clone());
        let recorded =
            holder.map_or_else(Vec::new, |holder| [vec![holder.url], holder.others].concat());
        let old = members.iter().find(|member| {
            let mut urls = learner.urls().iter().chain(&recorded);
            let is_recorded =
                last.is_some_and(|last| last.member == RecordedLearner::Member(member.id));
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
}
