//! Holds the standby's peer URLs, and tracks whether ordered writes are available or have fallen
//! back to the client API.
//!
//! All clients in a process share one [`PeerPort`], so that a failure is logged once and delays
//! only one write. Retries run in the background, so that an unresponsive peer port does not block
//! writes through the client API.

use std::sync::{Arc, Weak};
use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::text::{Message, ToMessage as _, message};
use etcd_syncer_net::backoff::Backoff;
use etcd_syncer_net::client::{Cluster, Failure, PeerUrls};
use etcd_syncer_net::tls::Tls;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::leader::{Leader, LeaderError, Member, read_login};
use super::proof;
use super::validation::Limits;

const FIRST_RETRY: Duration = Duration::from_millis(100);
const LONGEST_RETRY: Duration = Duration::from_secs(5);
/// The longest wait for a port that is not configured. Such a port may stay closed, and each
/// attempt adds to the members' logs.
const LONGEST_DEFAULT_RETRY: Duration = Duration::from_secs(300);

#[derive(Clone, Debug)]
pub struct PeerPort(Arc<Shared>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortChoice {
    /// The operator expects ordered writes, so a fallback is a warning.
    Configured,
    /// The port is used if it works.
    Default,
}

#[derive(Debug)]
struct Shared {
    urls: PeerUrls,
    tls: Option<Tls>,
    choice: PortChoice,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    status: OrderedStatus,
    /// Known once the standby has reported it.
    cluster: Option<ClusterId>,
    is_retrying: bool,
    backoff: Backoff,
}

/// The state of ordered writes, as reported by `/status`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct OrderedStatus {
    /// Why the client API is used instead. `None` while ordered writes work.
    pub fallback: Option<Message>,
    /// The number of times that writes fell back to the client API.
    pub fallbacks: u64,
    /// Transactions that were applied as proposals.
    pub proposed: u64,
}

impl PeerPort {
    pub fn new(urls: PeerUrls, tls: Option<Tls>, choice: PortChoice) -> Self {
        let longest_retry = match choice {
            PortChoice::Configured => LONGEST_RETRY,
            PortChoice::Default => LONGEST_DEFAULT_RETRY,
        };
        let state = Mutex::new(State {
            status: OrderedStatus::default(),
            cluster: None,
            is_retrying: false,
            backoff: Backoff::new(FIRST_RETRY, longest_retry),
        });
        Self(Arc::new(Shared { urls, tls, choice, state }))
    }

    pub fn urls(&self) -> &PeerUrls {
        &self.0.urls
    }

    pub fn tls(&self) -> Option<&Tls> {
        self.0.tls.as_ref()
    }

    pub fn choice(&self) -> PortChoice {
        self.0.choice
    }

    pub fn status(&self) -> OrderedStatus {
        self.0.state.lock().status.clone()
    }

    /// The status, unless the port is unusable and not configured.
    pub fn reported_status(&self) -> Option<OrderedStatus> {
        let is_configured = self.0.choice == PortChoice::Configured;
        Some(self.status()).filter(|status| is_configured || status.fallback.is_none())
    }

    /// Finds the leader without writing a key, so that a wrong URL or certificate is reported
    /// before the first burst of writes.
    pub async fn probe(&self, standby: &Cluster, id: ClusterId) {
        self.0.state.lock().cluster = Some(id);
        let proving = async { proof::by_lease(&mut self.find_leader(id).await?, standby).await };
        match proving.await {
            Ok(()) => {}
            // This says nothing about the port, and each connection for writes has its own proof.
            Err(error @ LeaderError::NoProof(_)) => tracing::debug!(%error, "the probe has ended"),
            Err(error) => self.fall_back(&error),
        }
    }

    /// One error for each URL that does not reach a member of `cluster`.
    pub async fn unreachable(&self, cluster: ClusterId) -> Vec<Message> {
        let urls = match self.urls().get(None).await {
            Ok(urls) => urls,
            Err(error) => return vec![error.without_id()],
        };
        let members = urls.iter().map(|url| Member::connect(url, self.tls(), cluster));
        let members = futures_util::future::join_all(members).await;
        let errors = members.into_iter().filter_map(Result::err);
        errors.map(|error| error.to_message()).collect()
    }

    pub(super) fn is_available(&self) -> bool {
        !self.0.state.lock().is_retrying
    }

    /// The only source of a [`Leader`], so nothing is proposed on an unproven connection.
    pub(super) async fn connect(&self, cluster: &Cluster) -> Result<Leader, LeaderError> {
        let status = cluster.try_status().await?;
        let (Some(id), Some(version)) = (status.leader, status.parsed_version()) else {
            return Err(Failure::NotApplied("no leader is reported".into()).into());
        };
        self.0.state.lock().cluster = Some(status.cluster);
        // A promotion deletes the configured user, so only the writer's login is known to work.
        let urls = self.urls().get(Some(cluster)).await;
        let urls = urls.map_err(not_discovered)?;
        let member = Member::find_leader(&urls, self.tls(), status.cluster).await?;
        let mut leader = Leader {
            id,
            term: status.term.0,
            limits: Limits::default(),
            login: read_login(cluster).await?,
            cluster: status.cluster,
            version,
            member,
            used: Instant::now(),
        };
        Box::pin(proof::prove(&mut leader, cluster, &status.alarms)).await?;
        Ok(leader)
    }

    pub(super) fn note_applied(&self, transactions: usize) {
        let mut state = self.0.state.lock();
        state.status.proposed += transactions as u64;
        state.backoff.reset();
        state.recover();
    }

    pub(super) fn fall_back(&self, error: &LeaderError) {
        let mut state = self.0.state.lock();
        if state.status.fallback.replace(error.to_message()).is_none() {
            state.status.fallbacks += 1;
            match self.0.choice {
                PortChoice::Configured => tracing::warn!(
                    event = "ordered-writes-fallback",
                    reason = %error,
                    "ordered writes failed: falling back to the standby's client API, and retrying"
                ),
                PortChoice::Default => tracing::info!(
                    reason = %error,
                    "the standby's peer port is unusable, so all writes use the client API"
                ),
            }
        }
        if !std::mem::replace(&mut state.is_retrying, true) {
            let was_unreachable = matches!(error, LeaderError::NotFound(_));
            tokio::spawn(retry(Arc::downgrade(&self.0), was_unreachable));
        }
    }

    async fn find_leader(&self, cluster: ClusterId) -> Result<Member, LeaderError> {
        let urls = self.urls().get(None).await.map_err(not_discovered)?;
        Member::find_leader(&urls, self.tls(), cluster).await
    }
}

impl State {
    fn recover(&mut self) {
        if self.status.fallback.take().is_some() {
            tracing::info!("ordered writes through the standby's peer port have resumed");
        }
    }
}

/// Makes the peer port available again once the leader responds. That ends the fallback if the
/// leader was unreachable. After any other failure, only an applied proposal ends it.
async fn retry(shared: Weak<Shared>, mut was_unreachable: bool) {
    while let Some(port) = shared.upgrade().map(PeerPort) {
        let wait = port.0.state.lock().backoff.next_wait();
        tokio::time::sleep(wait).await;
        // The members may have been replaced.
        if let Err(error) = port.urls().refresh().await {
            tracing::debug!(%error, "keeping the known peer URLs of the standby");
        }
        let cluster = port.0.state.lock().cluster;
        if let Some(cluster) = cluster
            && let Err(error) = port.find_leader(cluster).await
        {
            port.0.state.lock().status.fallback = Some(error.to_message());
            was_unreachable = true;
            continue;
        }
        let mut state = port.0.state.lock();
        state.is_retrying = false;
        if was_unreachable {
            state.recover();
        }
        return;
    }
}

fn not_discovered(error: Message) -> LeaderError {
    LeaderError::NotFound(message!["cannot discover the standby's peer URLs: ", error].without_id())
}
