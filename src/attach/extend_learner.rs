//! Makes the stream's existing learner usable: registers the URL of another instance, or replaces
//! the learner.

use etcd_syncer_base::command_hints::update_keeps_learner;
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_config::Config;
use etcd_syncer_net::client::Cluster;

use super::learner_use::{self, StandbyStream};
use super::primary::PrimaryMembers;
use super::{Added, AttachOptions};

/// The change of a learner that cannot be used as it is.
#[derive(Clone, Debug)]
pub(super) struct Extension {
    pub(super) member: MemberId,
    /// The old URLs, and then the new ones.
    pub(super) urls: Vec<String>,
    /// `None` if it is enough to update the learner's URLs.
    pub(super) replacement: Option<Replacement>,
}

/// Why a learner must be removed and added again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replacement {
    /// It needs another URL, and `member update` would make it a voter.
    UpdateMakesVoter,
    /// It has acknowledged entries that only the archive has, and that a leader never resends.
    RanWithoutStandby,
    /// It has acknowledged entries that a named site lost when it was restored or seeded again.
    /// With a flat file, such a learner may belong to another stream, and is not replaced.
    AheadOfStandby,
    /// A named site waits for a resync, and a leader starts over only with a new learner.
    BlocksResync,
}

impl Extension {
    /// `None` if the learner has all of `urls`, and can feed the standby.
    pub(super) async fn plan(
        config: &Config,
        primary: &PrimaryMembers,
        learner: &Member,
        urls: &[String],
    ) -> Option<Self> {
        let missing = urls.iter().filter(|url| !learner.has_peer_url(url));
        let urls: Vec<String> = learner.peer_urls.iter().chain(missing).cloned().collect();
        // Every member applies the update, so every member's version must be known.
        let voters = primary.members.iter().filter(|member| !member.is_learner).count();
        let safe =
            primary.voters.iter().filter(|voter| update_keeps_learner(voter.version)).count();
        let replacement = if learner_use::ran_without_standby(config, primary, learner.id).await {
            Some(Replacement::RanWithoutStandby)
        } else if let Some(replacement) = replacement_for_site(config, primary, learner.id).await {
            Some(replacement)
        } else if urls.len() > learner.peer_urls.len() {
            (safe < voters).then_some(Replacement::UpdateMakesVoter)
        } else {
            return None;
        };
        Some(Self { member: learner.id, urls, replacement })
    }
}

/// Why the leader would not send a named standby what it needs. The members were queried before
/// the checkpoint is read, so a running instance cannot appear to be behind.
async fn replacement_for_site(
    config: &Config,
    primary: &PrimaryMembers,
    learner: MemberId,
) -> Option<Replacement> {
    if !config.topology().is_pair() {
        return None;
    }
    let stream = StandbyStream::read(config, primary.cluster).await?;
    let checkpoint = stream.checkpoint.as_ref();
    let acknowledged = primary.acknowledged_by(learner);
    if checkpoint.is_some_and(|checkpoint| checkpoint.resync) {
        // A learner that has acknowledged nothing may be receiving the snapshot right now.
        return (acknowledged != Some(RaftIndex(0))).then_some(Replacement::BlocksResync);
    }
    (acknowledged? > learner_use::resume_index(checkpoint)?).then_some(Replacement::AheadOfStandby)
}

/// The stream's learner: by one of `urls`, or else by what the standby knows.
pub(super) async fn find<'a>(
    config: &Config,
    primary: &'a PrimaryMembers,
    urls: &[String],
) -> Option<&'a Member> {
    // A learner with a name is an etcd member that is being added.
    let learners: Vec<&Member> = primary
        .members
        .iter()
        .filter(|member| member.is_learner && member.name.is_empty())
        .collect();
    let with_url = |url: &String| learners.iter().find(|learner| learner.has_peer_url(url));
    if let Some(learner) = urls.iter().find_map(with_url) {
        return Some(learner);
    }
    learners.first()?;
    let stream = StandbyStream::read(config, primary.cluster).await?;
    let recorded = stream.checkpoint?.member.stored_id();
    // An idle, aligned standby has not recorded the learner yet.
    let connected = learner_use::connected_learner(config, &learners).await;
    let id = connected.unwrap_or(recorded);
    learners.into_iter().find(|learner| learner.id == id)
}

impl AttachOptions {
    pub(super) async fn extend(
        &self,
        cluster: &Cluster,
        extension: &Extension,
    ) -> Result<Added, Fatal> {
        let mut member = extension.member;
        let urls = extension.urls.clone();
        if extension.replacement.is_some() {
            cluster.remove_member(member).await?;
            member = self.add_with(cluster, &urls).await.map_err(|error| {
                error.with_hint(format!(
                    "the old learner was removed: run this command again with \
                     --replica-peer-urls={}",
                    etcd_syncer_base::text::shell_word(&urls.join(","))
                ))
            })?;
        } else {
            cluster.set_peer_urls(member, &urls).await?;
        }
        Ok(Added { member, urls, unreached_by: Vec::new() })
    }
}
