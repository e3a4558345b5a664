//! Lets the instances of a stream inform each other through the standby: a passive instance signals
//! whether it could take over, and the active one answers with the stream's state. IO.
//!
//! Each signal is a lease without keys, which creates no revision and expires with its sender. The
//! instances need not reach each other's status addresses.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::LeaseId;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::{Cluster, Failure, Role};
use etcd_syncer_replica::standby::lock_lease_id;
use etcd_syncer_source::Identity;
use etcd_syncer_status::{Board, Health, InstanceFacts, Others, Page, Phase, State, waiting_lease};
use tokio::time::{Instant, sleep, timeout};

const EXCHANGE_EVERY: Duration = Duration::from_secs(1);
const TTL_SECONDS: i64 = 3;
/// `status` reads this lease, also while the standby elects a leader.
const WAITING_TTL_SECONDS: i64 = 10;
/// Each rejected login costs the standby a bcrypt hash and a line in its log.
const AFTER_REFUSAL: Duration = Duration::from_secs(20);
/// A takeover does not wait longer for the revocation, because the leases expire anyway.
const REVOKE_TIMEOUT: Duration = Duration::from_millis(200);

/// With [`EXCHANGE_EVERY`], the TTL of the previous report.
const LATE_AFTER: Duration = Duration::from_secs(2);
const CAN_TAKE_OVER: &str = "can-take-over";
const CANNOT_TAKE_OVER: &str = "cannot-take-over";
const PORT_BLOCKED: &str = "port-blocked";

pub(crate) struct InstanceSignals {
    standby: Cluster,
    stream: String,
    /// The leases that this instance may have granted.
    raised: Vec<LeaseId>,
    /// When the active instance's report was last read, unless a later attempt has failed.
    report_read_at: Option<Instant>,
}

#[derive(Clone, Copy)]
struct SignalLease {
    id: LeaseId,
    ttl_seconds: i64,
}

/// One round of a passive instance: it sends its signals, and reads the active instance's report.
struct Exchange {
    sent: Result<(), Failure>,
    report: Result<Others, Failure>,
}

impl InstanceSignals {
    pub(crate) fn new(standby: &ClusterConfig, stream: &str) -> Self {
        Self {
            standby: standby.cluster(Role::STANDBY, Duration::ZERO),
            stream: stream.to_owned(),
            raised: Vec::new(),
            report_read_at: None,
        }
    }

    /// Runs while the instance at `url` waits for the lock.
    pub(crate) async fn as_passive(
        &mut self,
        facts: &InstanceFacts,
        identity: Identity,
        url: &str,
    ) -> Infallible {
        // Clients do not know each other's URLs, so they share one lease.
        let url = if identity == Identity::Client { "" } else { url };
        let waiting =
            SignalLease { id: waiting_lease(&self.stream, url), ttl_seconds: WAITING_TTL_SECONDS };
        loop {
            // Sleeps first, so that a short wait after a restart leaves no trace.
            sleep(EXCHANGE_EVERY).await;
            if !matches!(*facts.phase.borrow(), Phase::Waiting(_)) {
                publish(facts, Others::default());
                continue;
            }
            let ability = if Health::of(facts, Instant::now()).is_ready() {
                CAN_TAKE_OVER
            } else {
                CANNOT_TAKE_OVER
            };
            let earlier = facts.checks.borrow().others.state;
            let wanted = vec![waiting, self.signal(ability)];
            let exchange = async {
                Exchange {
                    sent: self.raise_only(wanted).await,
                    report: self.read_current_report(earlier).await,
                }
            };
            let Exchange { sent, report } = forget_report_if_late(facts, exchange).await;
            publish(facts, report.clone().unwrap_or_default());
            self.handle_failure(report.and(sent)).await;
        }
    }

    /// Runs while the instance holds the lock. Signals nothing unless a passive instance runs.
    pub(crate) async fn as_active(&mut self, board: &Board) -> Infallible {
        loop {
            sleep(EXCHANGE_EVERY).await;
            let found = self.are_raised([CAN_TAKE_OVER, CANNOT_TAKE_OVER]).await;
            let [can_take_over, cannot_take_over] = found.clone().unwrap_or_default();
            let since = board.facts.checks.borrow().others.alone_since;
            let is_alone = found == Ok([false; 2]);
            let others = Others {
                can_take_over,
                cannot_take_over,
                alone_since: is_alone.then(|| since.unwrap_or_else(Instant::now)),
                ..Others::default()
            };
            publish(&board.facts, others);
            let mut wanted = Vec::new();
            if can_take_over || cannot_take_over {
                let page = Page::of(board, Instant::now());
                wanted.push(page.verdict.state.name());
                wanted.extend(page.is_port_blocked().then_some(PORT_BLOCKED));
            }
            let wanted = wanted.iter().map(|name| self.signal(name));
            let result = self.raise_only(wanted.collect()).await;
            self.handle_failure(found.and(result)).await;
        }
    }

    /// Must follow [`Self::as_passive`] and [`Self::as_active`].
    pub(crate) async fn withdraw(self, facts: &InstanceFacts) {
        facts.checks.send_modify(|checks| checks.others = Others::default());
        let revocation = self.standby.revoke(&self.raised);
        if !self.raised.is_empty() && timeout(REVOKE_TIMEOUT, revocation).await != Ok(Ok(())) {
            tracing::debug!("cannot revoke the instance's signals, leaving them to expire");
        }
    }

    /// No stream name contains NUL, so this cannot collide with a lock's lease.
    fn lease(&self, name: &str) -> LeaseId {
        lock_lease_id(&format!("{}\0instance\0{name}", self.stream))
    }

    fn signal(&self, name: &str) -> SignalLease {
        SignalLease { id: self.lease(name), ttl_seconds: TTL_SECONDS }
    }

    async fn are_raised<const N: usize>(&self, names: [&str; N]) -> Result<[bool; N], Failure> {
        let leases = names.map(|name| self.lease(name));
        let found = self.standby.describe_leases(&leases).await?;
        Ok(std::array::from_fn(|at| matches!(found.get(at), Some(Some(_)))))
    }

    /// After an outage, etcd renews every lease, including the report of an instance that has
    /// stopped. Any gap between two reads may hide an outage, so "in sync" is then revoked. An
    /// instance that is still in sync reports it again within [`EXCHANGE_EVERY`].
    async fn read_current_report(&mut self, earlier: Option<State>) -> Result<Others, Failure> {
        let previous = self.report_read_at.take();
        let mut report = self.read_report(earlier).await?;
        let read_at = Instant::now();
        let follows_gap = previous.is_none_or(|at| read_at - at >= EXCHANGE_EVERY + LATE_AFTER);
        if follows_gap && report.state.is_some() {
            let in_sync = self.lease(State::InSync.name());
            self.standby.revoke(&[in_sync]).await?;
            report.state.take_if(|state| *state == State::InSync);
        }
        self.report_read_at = Some(read_at);
        Ok(report)
    }

    /// Reads all states only if the `earlier` one has ended.
    async fn read_report(&self, earlier: Option<State>) -> Result<Others, Failure> {
        let names = [earlier.unwrap_or(State::InSync).name(), PORT_BLOCKED];
        let [is_same, is_port_blocked] = self.are_raised(names).await?;
        let mut state = earlier.filter(|_| is_same);
        if state.is_none() {
            let leases = Vec::from_iter(State::reported().map(|state| self.lease(state.name())));
            let found = self.standby.describe_leases(&leases).await?;
            state = State::reported().zip(found).find_map(|(state, lease)| lease.map(|_| state));
        }
        Ok(Others { state, is_port_blocked, ..Others::default() })
    }

    /// Raises the new signals before it revokes the old ones, so that a reader always finds one. A
    /// full standby grants no lease, but still revokes them.
    async fn raise_only(&mut self, wanted: Vec<SignalLease>) -> Result<(), Failure> {
        let leases: Vec<LeaseId> = wanted.iter().map(|lease| lease.id).collect();
        self.raised.retain(|lease| !leases.contains(lease));
        let outdated = self.raised.clone();
        // Until they are revoked, the outdated leases stay on the list for the next attempt.
        self.raised.extend(&leases);
        let mut results = Vec::new();
        if !leases.is_empty() {
            let ttls = self.standby.renew(&leases).await?;
            let missing: Vec<_> = wanted
                .into_iter()
                .zip(ttls)
                .filter(|(_, ttl)| ttl.is_none())
                .map(|(lease, _)| (lease.id, lease.ttl_seconds))
                .collect();
            results = self.standby.grant(&missing).await;
        }
        if !outdated.is_empty() {
            self.standby.revoke(&outdated).await?;
        }
        self.raised = leases;
        results.into_iter().collect()
    }

    async fn handle_failure(&self, result: Result<(), Failure>) {
        let Err(failure) = result else {
            return;
        };
        // The checks of the standby report its outage.
        tracing::debug!(error = %failure, "cannot exchange signals with the other instances");
        self.standby.switch_endpoint();
        if failure.is_login_rejected() {
            sleep(AFTER_REFUSAL).await;
        }
    }
}

/// A request can outlast an outage of the standby without failing. The previous report must not
/// count as current meanwhile.
async fn forget_report_if_late(
    facts: &InstanceFacts,
    exchange: impl Future<Output = Exchange>,
) -> Exchange {
    let mut exchange = std::pin::pin!(exchange);
    if let Ok(result) = timeout(LATE_AFTER, &mut exchange).await {
        return result;
    }
    publish(facts, Others::default());
    exchange.await
}

fn publish(facts: &InstanceFacts, others: Others) {
    facts.checks.send_modify(|checks| {
        let now = (others.state == Some(State::InSync)).then(Instant::now);
        checks.others = Others { last_in_sync: now.or(checks.others.last_in_sync), ..others };
    });
}
