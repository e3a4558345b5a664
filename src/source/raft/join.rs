//! Finds this instance in the primary's member list, and retries for as long as that can help. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_base::command_hints::{ConnectionFlags, Connections};
use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::etcd::url::first_shared;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Message, ToMessage as _, message};
use etcd_syncer_config::{Config, RaftSettings};
use etcd_syncer_net::backoff::Backoff;
use etcd_syncer_net::client::MemberClients;
use etcd_syncer_net::client::auth_session::AuthSession;
use etcd_syncer_net::peer::member_lookup::{self, Enrollment, JoinError, Lookup};
use etcd_syncer_net::peer::{Transport, member_queries};
use etcd_syncer_replica::ContactError;
use etcd_syncer_status::{InstanceFacts, Reach};
use tokio::time::sleep;

use super::join_advice::NotListed;
use super::shared_state::ActiveLearner;
use crate::Stop;
use crate::raft::learner::LearnerEnd;

/// How long a member may take to respond to a request for the member list.
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
const FIRST_WAIT: Duration = Duration::from_millis(200);
const LONGEST_WAIT: Duration = Duration::from_secs(3);

/// Keeps looking up this member's identity, so that the transport of a passive instance can respond
/// to the queries that every member receives.
pub(super) async fn keep_identity_current(
    peers: &RaftSettings,
    transport: &Transport,
    facts: &InstanceFacts,
) -> Infallible {
    loop {
        let found = match look_up_and_publish(peers, facts).await {
            Ok(Lookup::Found(found)) => Some(found),
            Err(JoinError::Voter { found, .. }) => Some(*found),
            // The active instance reports the error.
            Ok(Lookup::NotListed { .. }) | Err(_) => None,
        };
        if let Some(found) = found {
            transport.set_identity(found.identity, found.members, found.versions);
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
        peer_urls: us.map_or(config.learner_urls(), |us| us.peer_urls.join(",")),
        ..connections_to(config, &members).await
    }
}

/// The error for a process whose member was removed.
pub(super) async fn removed(config: &Config, transport: &Transport, why: String) -> Fatal {
    let connections = connections(config, transport).await;
    let message = connections.complete(&LearnerEnd::Removed(why));
    Fatal::new(Cause::Removed, message)
}

impl ActiveLearner<'_> {
    /// Waits until the primary lists this instance as a learner or a voter. Meanwhile yields the
    /// lock to any passive instance that can take over.
    pub(super) async fn join(&self) -> Result<Enrollment, Stop> {
        let mut backoff = Backoff::new(FIRST_WAIT, LONGEST_WAIT);
        loop {
            let request = look_up_and_publish(self.peers, self.context.facts());
            let lookup = self.context.unless_stopped(request).await.ok_or(Stop::Cancelled)?;
            if let Err(JoinError::NoAnswer(_) | JoinError::NotDiscovered(_)) = &lookup
                && let Some(Some(found)) =
                    self.context.unless_stopped(self.find_through_inbound_peers()).await
            {
                return Ok(found);
            }
            let is_unlisted = matches!(lookup, Ok(Lookup::NotListed { .. }));
            let waiting_for = match lookup {
                Ok(Lookup::Found(found)) if found.versions.is_some() => return Ok(found),
                Ok(Lookup::Found(_)) => "no member of the primary reports its etcd version".into(),
                // The previously active instance has had the voter removed.
                Ok(Lookup::NotListed { .. }) if *self.transport.is_voter().borrow() => {
                    let why = "it had been promoted to a voter".to_owned();
                    return Err(removed(&self.context.config, &self.transport, why).await.into());
                }
                Ok(Lookup::NotListed { cluster, members }) => {
                    let advice = self.why_not_listed(cluster, &members);
                    self.context.unless_stopped(advice).await.ok_or(Stop::Cancelled)?
                }
                Err(JoinError::Voter { found, .. }) => return Ok(*found),
                Err(error) => match join_cause(&error) {
                    Some(cause) => return Err(Fatal::new(cause, error).into()),
                    None => error.to_message(),
                },
            };
            self.context.cannot_join(&waiting_for);
            if is_unlisted && self.context.facts().checks.borrow().others.can_take_over {
                tracing::info!("releasing the lock, because a passive instance can take over");
                return Err(Stop::Yield);
            }
            self.context.unless_stopped(sleep(backoff.next_wait())).await.ok_or(Stop::Cancelled)?;
        }
    }

    /// Why the members would reject this instance's server certificate, or else how to add it.
    async fn why_not_listed(&self, cluster: ClusterId, members: &[Member]) -> Message {
        if let Some(tls) = &self.peers.tls
            && let Some(why) = tls.check_own_certificate(None).await
        {
            return message![
                "the primary's members would reject this learner: ",
                why,
                hint = "fix the certificate before you add the learner to the primary"
            ]
            .with_id("own-certificate-unfit");
        }
        how_to_add(&self.context.config, self.peers, cluster, members, false).await
    }

    /// Compares the URLs, because the standby may refuse the login before it reports its cluster
    /// id.
    pub(super) fn check_standby_is_not_primary(&self, joined: &Enrollment) -> Result<(), Fatal> {
        let cluster = joined.identity.cluster;
        same_cluster(&self.context.config, cluster, &joined.members).map_or(Ok(()), Err)
    }
}

/// Why the primary does not list this instance as its learner, and how to add it.
async fn how_to_add(
    config: &Config,
    peers: &RaftSettings,
    cluster: ClusterId,
    members: &[Member],
    is_waiting: bool,
) -> Message {
    let has_learner = members.iter().any(|member| member.is_learner);
    let mut version = None;
    if has_learner && let Some(url) = peers.urls.known().first() {
        let versions = member_queries::fetch_version(peers.tls.as_ref(), url, JOIN_TIMEOUT).await;
        version = versions.ok().map(|versions| versions.server);
    }
    let not_listed = NotListed {
        cluster,
        members,
        url: &peers.advertise,
        listen_port: peers.listen.port(),
        version,
        is_waiting,
        connections: &connections_to(config, members).await,
    };
    not_listed.to_message()
}

/// Why a passive instance could not take over, judging by the primary's member list.
pub(super) async fn why_cannot_take_over(config: &Config, peers: &RaftSettings) -> Option<Message> {
    match look_up(peers).await {
        Ok(Lookup::NotListed { cluster, members }) => {
            Some(how_to_add(config, peers, cluster, &members, true).await)
        }
        Ok(Lookup::Found(_)) => None,
        Err(error) => join_cause(&error).map(|_| error.to_message()),
    }
}

/// How an operator reaches the primary to change its members.
async fn connections_to(config: &Config, members: &[Member]) -> Connections {
    let known = config.primary.as_ref();
    let mut flags =
        known.map_or_else(ConnectionFlags::default, |known| known.connection_flags.clone());
    if flags.endpoints.is_empty() {
        let urls = members.iter().flat_map(|member| &member.client_urls);
        flags.endpoints = urls.cloned().collect();
    }
    let session =
        known.map(|known| known.session.clone()).unwrap_or_else(|| AuthSession::new(None));
    let members = MemberClients::new(flags.endpoints.clone(), &session);
    flags.user = members.requires_password().await.then(|| "root".to_owned());
    Connections { primary: flags, ..config.connections() }
}

/// Replaces a refused login to the standby with a clearer error, if the standby is the primary.
pub(super) async fn explain_refusal(
    config: &Config,
    peers: &RaftSettings,
    refused: Fatal,
) -> Fatal {
    if refused.cause != Cause::StandbyRefuses {
        return refused;
    }
    for url in &peers.urls.get(None).await.unwrap_or_default() {
        let listing = member_queries::fetch_members(peers.tls.as_ref(), url, JOIN_TIMEOUT).await;
        if let Ok(listing) = listing
            && let Some(same) = same_cluster(config, listing.cluster, &listing.members)
        {
            return same;
        }
    }
    refused
}

/// The cause of an error in joining. `None` if a retry can succeed.
fn join_cause(error: &JoinError) -> Option<Cause> {
    match error {
        JoinError::Misconfigured(fatal) => Some(fatal.cause),
        JoinError::NotDiscovered(_) => None,
        JoinError::Voter { .. } => Some(Cause::NotALearner),
        // If every URL responds, but not as a peer does, the URLs are wrong: client URLs, for
        // example.
        JoinError::NoAnswer(causes) => {
            causes.0.iter().all(|failed| !failed.error.is_temporary()).then_some(Cause::NotAPeer)
        }
    }
}

/// Finds the learner with this instance's advertised URL.
pub async fn look_up(peers: &RaftSettings) -> Result<Lookup, JoinError> {
    let tls = peers.tls.as_ref();
    let own_url = &peers.advertise;
    let urls = peers.urls.get(None).await.map_err(JoinError::NotDiscovered)?;
    let found = member_lookup::find_self(tls, &urls, own_url, JOIN_TIMEOUT).await;
    // The members may have been replaced. The next attempt uses the new ones.
    if found.is_err()
        && let Err(error) = peers.urls.refresh().await
    {
        tracing::debug!(%error, "keeping the known peer URLs of the primary");
    }
    found
}

async fn look_up_and_publish(
    peers: &RaftSettings,
    facts: &InstanceFacts,
) -> Result<Lookup, JoinError> {
    let found = look_up(peers).await;
    let reach = match &found {
        Err(JoinError::NoAnswer(causes)) if causes.has_rejection() => {
            Reach::Rejecting(causes.to_message())
        }
        Err(JoinError::NoAnswer(causes)) => Reach::Silent(causes.to_message()),
        Err(JoinError::NotDiscovered(why)) => Reach::Silent(why.clone().without_id()),
        Ok(_) | Err(_) => Reach::Serving,
    };
    facts.checks.send_modify(|checks| checks.primary_peers = reach);
    found
}

/// The error for a standby endpoint that is a client URL of one of the primary's members.
fn same_cluster(config: &Config, primary: ClusterId, members: &[Member]) -> Option<Fatal> {
    let client_urls = members.iter().flat_map(|member| &member.client_urls);
    let same = ContactError::same_cluster(primary);
    first_shared(&config.standby.as_ref()?.endpoints, client_urls)
        .map(|_| Fatal::new(Cause::SameCluster, same))
}
