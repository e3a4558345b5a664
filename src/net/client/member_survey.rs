//! Puts one question to every member that the configured endpoints lead to, and reports the voters
//! that have not responded.
//!
//! Advertised client URLs are not used: from this host, they may lead to another cluster that was
//! made from the same template, and that has the same IDs.

use std::collections::BTreeMap;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::member::Member;
use etcd_syncer_base::etcd::url::canonical;
use etcd_syncer_base::text::{Escape as _, Message, join_by_cause};
use futures_util::future::{BoxFuture, join_all};
use itertools::Itertools as _;
use tokio::time::Instant;

use super::{Cluster, Failure, MemberClients, MemberStatus, Responder};

/// Simultaneous connections also spread over the members of a balancer that counts connections.
const CONNECTIONS_PER_ROUND: usize = 5;
const ROUNDS_MAX: usize = 5;
/// No further round starts after this time, which a member that hangs uses up.
const REPEAT_FOR: Duration = Duration::from_secs(2);

/// A value, and the member that the response itself names as its origin.
#[derive(Clone, Debug)]
pub struct FromMember<T> {
    pub member: MemberId,
    pub value: T,
}

type Asked<'a, T> = BoxFuture<'a, Result<FromMember<T>, Failure>>;

/// Queries the member that a client leads to.
pub trait Question<T>: Fn(&Cluster) -> Asked<'_, T> + Send + Sync {}

impl<T, F: Fn(&Cluster) -> Asked<'_, T> + Send + Sync> Question<T> for F {}

#[derive(Clone, Debug)]
pub struct AtEndpoint<T> {
    pub endpoint: String,
    pub value: T,
}

#[derive(Clone, Debug)]
pub struct MemberSurvey<T> {
    pub responses: BTreeMap<MemberId, AtEndpoint<T>>,
    /// The last error of each endpoint that had one.
    pub errors: BTreeMap<String, Message>,
    /// `None` if no endpoint has listed the members, as behind grpc-proxy.
    pub voters: Option<Vec<Member>>,
    /// An endpoint has responded with a list that is not its cluster's. False if it has failed.
    pub is_through_proxy: bool,
}

impl<T> Default for MemberSurvey<T> {
    fn default() -> Self {
        Self {
            responses: BTreeMap::new(),
            errors: BTreeMap::new(),
            voters: None,
            is_through_proxy: false,
        }
    }
}

impl<T> MemberSurvey<T> {
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.responses.values().map(|response| &response.value)
    }

    /// The listed voters that have not responded.
    pub fn missing(&self) -> impl Iterator<Item = &Member> {
        let voters = self.voters.iter().flatten();
        voters.filter(|voter| !self.responses.contains_key(&voter.id))
    }

    /// True if the voters are known, and each has responded.
    pub fn is_complete(&self) -> bool {
        self.voters.is_some() && self.missing().next().is_none()
    }

    pub fn describe_errors(&self) -> Message {
        let errors = self.errors.iter();
        join_by_cause(errors.map(|(endpoint, why)| (endpoint.as_str(), why.clone())))
    }

    /// Returns the clients that got a response.
    async fn add_round<'a>(
        &mut self,
        clients: Vec<&'a Cluster>,
        question: &impl Question<T>,
    ) -> Vec<&'a Cluster> {
        let requests = Vec::from_iter(clients.iter().map(|client| question(client)));
        let mut responding = Vec::new();
        for (client, result) in clients.into_iter().zip(join_all(requests).await) {
            let endpoint = client.endpoint().to_owned();
            match result {
                Ok(FromMember { member, value }) => {
                    self.responses.insert(member, AtEndpoint { endpoint, value });
                    responding.push(client);
                }
                Err(failure) => {
                    self.errors.insert(endpoint, failure.detail());
                    client.switch_endpoint();
                }
            }
        }
        responding
    }

    async fn list_voters(&mut self, clients: &[&Cluster]) {
        for client in clients {
            match client.try_member_list().await {
                Ok(Some(mut members)) => {
                    members.retain(|member| !member.is_learner);
                    self.voters = Some(members);
                    return;
                }
                Ok(None) => self.is_through_proxy = true,
                Err(failure) => tracing::debug!(%failure, "cannot list the members"),
            }
        }
    }

    /// True if exactly one voter advertises the URL, which therefore leads to no other.
    fn is_direct(&self, endpoint: &str) -> bool {
        let voters = self.voters.iter().flatten();
        let urls = voters.flat_map(|voter| &voter.client_urls);
        urls.filter(|url| canonical(url) == canonical(endpoint)).count() == 1
    }
}

/// Lists members by name, or by ID until they have started.
pub fn member_names<'a>(members: impl IntoIterator<Item = &'a Member>) -> String {
    let name = |member: &Member| match member.name.as_str() {
        "" => member.id.to_string(),
        name => name.escaped(),
    };
    members.into_iter().map(name).join(", ")
}

impl MemberClients {
    /// Queries each endpoint. While a voter is missing, repeats the question on new connections to
    /// the endpoints that may lead to several members.
    pub fn survey<'a, T: Send + Sync + 'static>(
        &'a self,
        question: impl Question<T> + 'a,
    ) -> BoxFuture<'a, MemberSurvey<T>> {
        Box::pin(async move {
            let question = &question;
            let mut survey = MemberSurvey::default();
            let mut shared = survey.add_round(self.each().collect(), question).await;
            survey.list_voters(&shared).await;
            shared.retain(|client| !survey.is_direct(client.endpoint()));
            let began = Instant::now();
            for _ in 0..ROUNDS_MAX {
                if survey.is_complete() || began.elapsed() > REPEAT_FOR {
                    break;
                }
                let known = survey.responses.len();
                let targets = shared.iter().cycle().take(CONNECTIONS_PER_ROUND);
                let clients = Vec::from_iter(targets.map(|client| client.another_connection()));
                survey.add_round(clients.iter().collect(), question).await;
                // Further rounds are only for a balancer that chooses at random.
                let voters = survey.voters.as_ref().map_or(0, Vec::len);
                if survey.responses.len() == known && voters <= self.each().count() {
                    break;
                }
            }
            survey
        })
    }

    pub fn survey_statuses(&self) -> BoxFuture<'_, MemberSurvey<MemberStatus>> {
        self.survey(|client| {
            Box::pin(async {
                let value = client.try_status().await?;
                Ok(FromMember { member: value.member, value })
            })
        })
    }

    /// See [`Cluster::identify`].
    pub fn survey_identities(&self) -> BoxFuture<'_, MemberSurvey<Responder>> {
        self.survey(|client| Box::pin(async { Ok(client.identify().await?.into()) }))
    }
}

impl From<Responder> for FromMember<Responder> {
    fn from(value: Responder) -> Self {
        let member = value.member;
        Self { member, value }
    }
}
