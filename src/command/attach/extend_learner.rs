//! Registers the URL of another instance for the stream's existing learner.

use super::primary::PrimaryMembers;
use super::{Added, AttachOptions, Preflight};
use crate::config::Config;
use crate::etcd::command_hints::update_keeps_learner;
use crate::etcd::ids::{ClusterId, MemberId};
use crate::etcd::member::Member;
use crate::exit::{Cause, Fatal};
use crate::ledger::checkpoint::StreamRecord;
use crate::replica::{Signal, read_record};

/// The change of a learner that lacks some of the instances' URLs.
#[derive(Clone, Debug)]
pub struct Extension {
    pub member: MemberId,
    /// The old URLs, and then the new ones.
    pub urls: Vec<String>,
    /// The learner must be removed and added again, because `member update` would make it a voter.
    pub is_replaced: bool,
}

impl Extension {
    /// `None` if the learner has all of `urls`.
    pub(super) fn of(learner: &Member, urls: &[String], primary: &PrimaryMembers) -> Option<Self> {
        let missing = urls.iter().filter(|url| !learner.has_peer_url(url));
        let urls: Vec<String> = learner.peer_urls.iter().chain(missing).cloned().collect();
        // Every member applies the update, so every member's version must be known.
        let voters = primary.members.iter().filter(|it| !it.is_learner).count();
        let safe = primary
            .voters
            .iter()
            .filter(|it| update_keeps_learner(it.version));
        (urls.len() > learner.peer_urls.len()).then(|| Self {
            member: learner.id,
            urls,
            is_replaced: safe.count() < voters,
        })
    }
}

/// The stream's learner: by one of `urls`, or else by what the standby knows.
pub(super) async fn find<'a>(
    config: &Config,
    primary: &'a PrimaryMembers,
    urls: &[String],
) -> Option<&'a Member> {
    // A learner with a name is an etcd member that is being added.
    let learners = primary.members.iter().filter(|it| it.is_learner);
    let learners: Vec<&Member> = learners.filter(|it| it.name.is_empty()).collect();
    let with = |url: &String| learners.iter().find(|it| it.has_peer_url(url));
    if let Some(learner) = urls.iter().find_map(with) {
        return Some(learner);
    }
    learners.first().filter(|_| config.has_standby())?;
    let (recorded, is_connected) = stream_learner(config, primary.cluster).await?;
    match learners[..] {
        // An idle, aligned standby has not recorded the learner yet.
        [only] if is_connected => Some(only),
        _ => learners.into_iter().find(|it| it.id == recorded),
    }
}

/// The learner in the checkpoint, and whether an instance is now connected as a learner. The checks
/// of the standby report any error.
async fn stream_learner(config: &Config, primary: ClusterId) -> Option<(MemberId, bool)> {
    let (mut standby, stream) = (config.standby_client(None), &config.replica.stream);
    standby.cluster().find_reachable_endpoint().await.ok()?;
    let (Ok(StreamRecord::Following(at)), _) = read_record(&mut standby, stream).await.ok()??
    else {
        return None;
    };
    let is_connected = at.source.traits().has_raft_index
        && Signal::LeaderContact
            .is_raised(&mut standby, stream)
            .await
            .ok()?
        && !Signal::Watching
            .is_raised(&mut standby, stream)
            .await
            .ok()?;
    (at.primary == primary).then(|| (at.member.stored_id(), is_connected))
}

impl AttachOptions {
    pub async fn extend(&self, known: &Preflight, extension: &Extension) -> Result<Added, Fatal> {
        let no_client = || Fatal::new(Cause::Failed, "no client connection to the primary");
        let cluster = &known.connection.as_ref().ok_or_else(no_client)?.cluster;
        let (mut member, urls) = (extension.member, extension.urls.clone());
        if extension.is_replaced {
            cluster.remove_member(member).await?;
            let adding = self.add_with(cluster, &urls).await;
            member = adding.map_err(|error| {
                error.followed_by(format!(
                    "; hint: the old learner was removed: run this command again with \
                     --replica-peer-urls={}",
                    crate::text::shell_word(&urls.join(","))
                ))
            })?;
        } else {
            cluster.set_peer_urls(member, &urls).await?;
        }
        Ok(Added {
            member,
            urls,
            unreached_by: Vec::new(),
        })
    }
}
