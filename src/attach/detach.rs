//! Implements `etcd-syncer detach`: finds etcd-syncer's learner and removes it from the primary.
//! Never removes a voter.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::{MemberId, as_text};
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::Role;
use etcd_syncer_net::tls::Target;
use tokio::net::TcpStream;
use tokio::time::timeout;

const CONNECTS_WITHIN: Duration = Duration::from_secs(2);

pub(crate) const NO_SUCH_MEMBER: &str = "no-such-member";

#[derive(Clone, Debug)]
pub struct DetachOptions {
    pub primary: ClusterConfig,
    /// The learner's id, if `--member` is set.
    pub member: Option<MemberId>,
    /// The learner's advertised peer URL, if it is configured.
    pub url: Option<String>,
}

#[derive(Clone, Debug, serde::Serialize)]
pub struct FoundLearner {
    #[serde(serialize_with = "as_text")]
    pub member: MemberId,
    pub peer_urls: Vec<String>,
    /// True if the operator specified the learner by id or URL; false if it was inferred.
    pub is_certain: bool,
    /// True if a process still listens at one of the learner's URLs.
    pub is_alive: bool,
}

impl DetachOptions {
    /// Finds the learner, or returns `None` if the primary has none.
    pub async fn find(&self) -> Result<Option<FoundLearner>, Fatal> {
        let cluster = self.primary.connect(Role::PRIMARY).await?;
        let members = cluster.member_list().await?;
        let chosen = choose(&members, self.member, self.url.as_deref())
            .map_err(|why| Fatal::new(Cause::Usage, why))?;
        let Some(Selected { member, is_certain }) = chosen else {
            return Ok(None);
        };
        let mut is_alive = false;
        for url in &member.peer_urls {
            is_alive = is_alive || listens(url).await;
        }
        Ok(Some(FoundLearner {
            member: member.id,
            peer_urls: member.peer_urls.clone(),
            is_certain,
            is_alive,
        }))
    }

    /// Removes the learner.
    ///
    /// # Errors
    /// If the learner has become a voter in the meantime, or the primary rejects the request.
    pub async fn remove(&self, found: &FoundLearner) -> Result<(), Fatal> {
        let cluster = self.primary.connect(Role::PRIMARY).await?;
        let members = cluster.member_list().await?;
        // The learner may have been promoted since it was found.
        choose(&members, Some(found.member), None).map_err(|why| Fatal::new(Cause::Usage, why))?;
        cluster.remove_member(found.member).await
    }
}

struct Selected<'a> {
    member: &'a Member,
    /// True if the member matched by id or URL.
    is_certain: bool,
}

/// Selects the learner to remove.
fn choose<'a>(
    members: &'a [Member],
    id: Option<MemberId>,
    url: Option<&str>,
) -> Result<Option<Selected<'a>>, Message> {
    let has_url = |member: &&Member| url.is_some_and(|url| member.has_peer_url(url));
    let named = match id {
        Some(id) => {
            let named = members.iter().find(|member| member.id == id);
            let absent = || message!["the primary has no member {id}"].with_id(NO_SUCH_MEMBER);
            Some(named.ok_or_else(absent)?)
        }
        None => members.iter().find(has_url),
    };
    if let Some(member) = named {
        let id = member.id;
        if !member.is_learner {
            return Err(message![
                format!(
                    "member {id} ({:?}) is a voter, and detach never removes voters, because that \
                     changes how many failures the primary tolerates",
                    member.name.escaped()
                ),
                hint = "if this is etcd-syncer's learner (it has no name) and was promoted by \
                        mistake, see the runbook promoted-to-voter.md"
            ]);
        }
        return Ok(Some(Selected { member, is_certain: true }));
    }
    // etcd-syncer's learner never has a name. Nor does a new etcd member before its first start.
    let mut learners = members.iter().filter(|member| member.is_learner && member.name.is_empty());
    match (learners.next(), learners.next()) {
        (Some(first), Some(second)) => Err(message![
            format!("the primary has several learners, such as {} and {}", first.id, second.id),
            hint = "select one with --member"
        ]),
        (only, _) => Ok(only.map(|member| Selected { member, is_certain: false })),
    }
}

async fn listens(url: &str) -> bool {
    let Ok(target) = Target::parse(url) else {
        return false;
    };
    let connecting = TcpStream::connect((target.host.as_str(), target.port));
    matches!(timeout(CONNECTS_WITHIN, connecting).await, Ok(Ok(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str, is_learner: bool) -> Member {
        Member {
            id: MemberId(id),
            peer_urls: vec![format!("http://h{id}:1")],
            name: name.to_owned(),
            client_urls: Vec::new(),
            is_learner,
        }
    }

    #[test]
    fn only_the_intended_learner_is_chosen_and_never_a_voter() {
        let voters = [member(1, "a", false), member(2, "", false)];
        let with = |more: &[Member]| [&voters[..], more].concat();
        let ours = with(&[member(3, "", true)]);
        let named = with(&[member(3, "new", true)]);
        let two = with(&[member(3, "", true), member(4, "", true)]);
        let url = |id: u64| Some(format!("http://h{id}:1/"));
        for (members, id, url, expected) in [
            (&ours, None, None, Ok(Some((3, false)))),
            (&ours, None, url(3), Ok(Some((3, true)))),
            (&ours, None, url(9), Ok(Some((3, false)))),
            (&ours, Some(3), None, Ok(Some((3, true)))),
            (&ours, Some(2), None, Err("is a voter")),
            (&ours, None, url(2), Err("is a voter")),
            (&ours, Some(9), None, Err("no member 9")),
            (&named, None, None, Ok(None)),
            (&named, Some(3), None, Ok(Some((3, true)))),
            (&two, None, None, Err("several learners")),
            (&two, None, url(4), Ok(Some((4, true)))),
        ] {
            let chosen = choose(members, id.map(MemberId), url.as_deref());
            let found = chosen
                .map(|found| found.map(|selected| (selected.member.id.0, selected.is_certain)));
            match (found, expected) {
                (Err(why), Err(words)) => assert!(why.contains(words), "{why}"),
                (found, expected) => assert_eq!(found, expected.map_err(Message::from)),
            }
        }
    }
}
