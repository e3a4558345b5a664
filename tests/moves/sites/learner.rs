//! Stands in for `attach`, whose checks need the primary's peer port. The simulated instances use a
//! watch, so the learner is only an entry in the list of members.

use async_trait::async_trait;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_moves::rejoin::Learner;
use etcd_syncer_net::client::Role;
use itertools::Itertools as _;

/// The peer URLs of the instance on whose host the commands run, and of a second instance.
pub(super) const URLS: [&str; 2] = ["http://first:2390", "http://second:2390"];

#[derive(Debug)]
pub(super) struct ListedLearner {
    primary: ClusterConfig,
    urls: Vec<String>,
}

impl ListedLearner {
    /// The configuration names only this instance, so a rejoin must find the second one.
    pub(super) fn of(primary: ClusterConfig) -> Self {
        let urls = vec![URLS[0].to_owned()];
        Self { primary, urls }
    }
}

#[async_trait(?Send)]
impl Learner for ListedLearner {
    fn urls(&self) -> &[String] {
        &self.urls
    }

    async fn check(&self) -> Result<(), Fatal> {
        let primary = self.primary.connect(Role::PRIMARY).await?;
        primary.member_list().await.map(drop)
    }

    async fn attach(&self, other_urls: &[String]) -> Result<(), Fatal> {
        let primary = self.primary.connect(Role::PRIMARY).await?;
        let members = primary.member_list().await?;
        let mut urls: Vec<&String> = self.urls.iter().chain(other_urls).collect();
        if let Some(existing) = members.iter().find(|member| member.is_learner) {
            if urls.iter().all(|url| existing.has_peer_url(url)) {
                return Ok(());
            }
            urls.extend(&existing.peer_urls);
            primary.remove_member(existing.id).await?;
        }
        let urls = urls.into_iter().unique().cloned().collect_vec();
        primary.add_learner(&urls).await.map(drop)
    }
}
