//! Meets the primary: finds this process among its members. Retries as long as that can help.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use super::App;
use super::join_advice::NotListed;
use crate::client::Members;
use crate::config::{Config, Peers};
use crate::daemon::claim::in_both;
use crate::etcd::auth_session::AuthSession;
use crate::etcd::backoff::Backoff;
use crate::etcd::command_hints::{Connections, Reached};
use crate::etcd::ids::ClusterId;
use crate::etcd::member::Member;
use crate::exit::{Exit, Fatal};
use crate::peer::member_lookup::{self, Enrollment, Lookup};
use crate::peer::{Transport, member_queries};
use crate::replica::ContactError;
use crate::source::raft::learner::LearnerEnd;
use crate::status::Phase;
use crate::text::{Message, ToMessage as _};

/// How long a member may take to answer a question about the membership.
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
const FIRST_WAIT: Duration = Duration::from_millis(200);
const LONGEST_WAIT: Duration = Duration::from_secs(3);

/// Finds out again and again which member of the primary we are, so that the transport can answer
/// the queries that every member gets.
pub(super) async fn introduce(peers: &Peers, transport: &Transport) -> Infallible {
    loop {
        let found = match look_up(peers).await {
            Ok(Lookup::Found(found)) => Some(found),
            Err(member_lookup::JoinError::Voter { found, .. }) => Some(*found),
            // The replica with the lock reports the error.
            Ok(Lookup::NotListed { .. }) | Err(_) => None,
        };
        if let Some(found) = found {
            transport.introduce(found.identity, found.members, found.versions);
        }
        sleep(LONGEST_WAIT).await;
    }
}

/// The options for suggested commands. A learner that is added again keeps all its URLs.
pub(super) async fn connections(config: &Config, transport: &Transport) -> Connections {
    let members = transport.members();
    let us = transport.identity().map(|identity| identity.us);
    let us = members.iter().find(|member| Some(member.id) == us);
    Connections {
        peer_urls: us.map_or(config.url(), |us| us.peer_urls.join(",")),
        primary: reached(config, &members).await,
        ..config.connections()
    }
}

/// The end of a process whose member was removed.
pub(super) async fn removed(config: &Config, transport: &Transport, why: String) -> Fatal {
    let connections = Box::pin(connections(config, transport)).await;
    let message = connections.complete(&LearnerEnd::Removed(why));
    Fatal::new(Exit::Removed, message)
}

impl App {
    /// Waits until the primary lists us, as a learner or as a voter; none if told to stop.
    pub(super) async fn join(&self) -> Result<Option<Enrollment>, Fatal> {
        let mut backoff = Backoff::new(FIRST_WAIT, LONGEST_WAIT);
        loop {
            let Some(lookup) = self.turn.unless_stopped(look_up(&self.peers)).await else {
                return Ok(None);
            };
            if let Err(member_lookup::JoinError::NoAnswer(_)) = &lookup
                && let Some(Some(found)) = self
                    .turn
                    .unless_stopped(Box::pin(self.find_through_callers()))
                    .await
            {
                return Ok(Some(found));
            }
            let waiting_for = match lookup {
                Ok(Lookup::Found(found)) if found.versions.is_some() => return Ok(Some(found)),
                Ok(Lookup::Found(_)) => {
                    "no member of the primary says which release of etcd it runs".into()
                }
                // The replica that wrote has had the voter removed, which this one saw while it
                // waited.
                Ok(Lookup::NotListed { .. }) if *self.transport.is_voter().borrow() => {
                    let why = "it had been made a voter".to_owned();
                    return Err(removed(&self.turn.config, &self.transport, why).await);
                }
                Ok(Lookup::NotListed { cluster, members }) => {
                    let advice = async {
                        match self.unfit_certificate().await {
                            Some(why) => why.into(),
                            None => {
                                how_to_add(&self.turn.config, &self.peers, cluster, &members, false)
                                    .await
                            }
                        }
                    };
                    match self.turn.unless_stopped(Box::pin(advice)).await {
                        Some(advice) => advice,
                        None => return Ok(None),
                    }
                }
                Err(member_lookup::JoinError::Voter { found, .. }) => return Ok(Some(*found)),
                Err(error) => match join_exit(&error) {
                    Some(exit) => return Err(Fatal::new(exit, error)),
                    None => error.to_message(),
                },
            };
            let phase = Phase::Joining(waiting_for.clone());
            // Each turn begins here again.
            if self.turn.board.phase.send_replace(phase.clone()) != phase {
                tracing::warn!("{waiting_for}");
            }
            if self
                .turn
                .unless_stopped(sleep(backoff.next_wait()))
                .await
                .is_none()
            {
                return Ok(None);
            }
        }
    }

    /// Why members would not connect to us, although they let us connect.
    async fn unfit_certificate(&self) -> Option<String> {
        let tls = self.peers.tls.as_ref()?;
        let why = tls.check_ours(None).await?;
        Some(format!(
            "members would refuse us: {why}; mend that before you add this program to the primary"
        ))
    }

    /// Refuses a standby that has a URL of the primary: it may not let us in to say who it is.
    pub(super) fn check_other_urls(&self, joined: &Enrollment) -> Result<(), Fatal> {
        let cluster = joined.identity.cluster;
        same_cluster(&self.turn.config, cluster, &joined.members).map_or(Ok(()), Err)
    }
}

/// Why the primary does not take this process for its learner, and how to fix that.
async fn how_to_add(
    config: &Config,
    peers: &Peers,
    cluster: ClusterId,
    members: &[Member],
    is_waiting: bool,
) -> Message {
    let has_learner = members.iter().any(|member| member.is_learner);
    let mut release = None;
    if has_learner && let Some(url) = peers.urls.first() {
        let versions = member_queries::fetch_version(peers.tls.as_ref(), url, JOIN_TIMEOUT).await;
        release = versions.ok().map(|versions| versions.server);
    }
    let not_listed = NotListed {
        cluster,
        members,
        url: &peers.advertise,
        stream: &config.replica.stream,
        release,
        is_waiting,
        primary: &reached(config, members).await,
    };
    not_listed.to_message()
}

/// Why a replica that waits could not take over, if the primary says so.
pub(super) async fn why_barred(config: &Config, peers: &Peers) -> Option<Message> {
    match look_up(peers).await {
        Ok(Lookup::NotListed { cluster, members }) => {
            Some(Box::pin(how_to_add(config, peers, cluster, &members, true)).await)
        }
        Ok(Lookup::Found(_)) => None,
        Err(error) => join_exit(&error).map(|_| error.to_message()),
    }
}

/// How an operator reaches the primary to change its members.
pub(super) async fn reached(config: &Config, members: &[Member]) -> Reached {
    let known = config.primary.as_ref();
    let mut reached = known.map_or_else(Reached::default, |known| known.reached.clone());
    if reached.endpoints.is_empty() {
        let urls = members.iter().flat_map(|member| &member.client_urls);
        reached.endpoints = urls.cloned().collect();
    }
    let session = known.map(|known| known.session.clone());
    let session = session.unwrap_or_else(|| AuthSession::new(None));
    let members = Members::new(reached.endpoints.clone(), &session);
    reached.user = members.want_user().await.then(|| "root".to_owned());
    reached
}

/// Why the standby does not let us in: it may be the primary.
pub(super) async fn unless_primary(config: &Config, peers: &Peers, refused: Fatal) -> Fatal {
    if refused.exit != Exit::StandbyRefuses {
        return refused;
    }
    for url in &peers.urls {
        let listing = member_queries::fetch_members(peers.tls.as_ref(), url, JOIN_TIMEOUT).await;
        if let Ok(listing) = listing
            && let Some(same) = same_cluster(config, listing.cluster, &listing.members)
        {
            return same;
        }
    }
    refused
}

/// The code with which an error of joining ends the process; none if waiting can help.
fn join_exit(error: &member_lookup::JoinError) -> Option<Exit> {
    match error {
        member_lookup::JoinError::NoUrls => Some(Exit::Usage),
        member_lookup::JoinError::DifferentClusters { .. } => Some(Exit::ClusterMismatch),
        member_lookup::JoinError::RunningMember { .. }
        | member_lookup::JoinError::Voter { .. }
        | member_lookup::JoinError::Ambiguous { .. } => Some(Exit::NotALearner),
        // If no member can be reached, one may be later. If each answers, and not as a
        // member does, the URLs are wrong: client URLs, for example.
        member_lookup::JoinError::NoAnswer(causes) => causes
            .0
            .iter()
            .all(|(_, cause)| !matches!(cause, member_queries::FetchError::Http(_)))
            .then_some(Exit::NotAPeer),
    }
}

async fn look_up(peers: &Peers) -> Result<Lookup, member_lookup::JoinError> {
    let (tls, ours) = (peers.tls.as_ref(), &peers.advertise);
    member_lookup::find_self(tls, &peers.urls, ours, JOIN_TIMEOUT).await
}

/// The error for a standby endpoint that is a client URL of one of the primary's members.
fn same_cluster(config: &Config, primary: ClusterId, members: &[Member]) -> Option<Fatal> {
    let theirs = members.iter().flat_map(|member| &member.client_urls);
    let same = ContactError::SameCluster(primary);
    in_both(&config.standby.endpoints, theirs).map(|_| Fatal::new(Exit::SameCluster, same))
}
