//! Verifies that the standby has not diverged: every second, compares the revisions that the
//! primary's members report at their client URLs with the replicated revision at the same index.
//! IO.

use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use etcd_syncer_base::exit::{Cause, Halt};
use etcd_syncer_base::text::message;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::{Failure, MemberClients, StatusReading};
use etcd_syncer_net::peer::Transport;
use etcd_syncer_replica::RevisionVerifier;
use etcd_syncer_status::InstanceFacts;
use tokio::time::Instant;

use super::discover_urls;
use super::shared_state::ActiveLearner;
use crate::Control;
use crate::control::MemberUrls;

const PERIOD: Duration = Duration::from_secs(1);
/// A round takes longer only if this instance was suspended, and its readings are then stale.
const ROUND_MAX: Duration = Duration::from_secs(4);

/// How often to try the URLs in the member list while no known client URL responds.
const SEARCH_EVERY: Duration = Duration::from_secs(10);
/// The member logs a line for each denied request.
const RETRY_DENIED_AFTER: Duration = Duration::from_secs(60);

/// Runs until the future is dropped.
pub(super) async fn watch(
    client: ClusterConfig,
    primary: ClusterId,
    transport: Transport,
    control: Arc<Control>,
) {
    let facts = control.facts();
    let discovered = &control.discovered_endpoints;
    // An earlier session may have discovered the URLs.
    let connect = || control.with_discovered(client.clone()).members();
    let mut members = connect();
    let mut searched_at: Option<Instant> = None;
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut history = facts.replica.history.subscribe();
    let mut phase = control.phase();
    let mut proof = RevisionVerifier::default();
    loop {
        ticks.tick().await;
        publish_members(&transport, &client, primary, &control);
        let durable = history.borrow().last();
        let queried_at = Instant::now();
        let readings = match read_status(&members, primary, facts).await {
            Ok(readings) => readings,
            Err(denied) => {
                if facts.proof.send_replace(None).is_some() {
                    tracing::warn!(
                        reason = denied.reason(),
                        "revisions are not compared with the primary: etcd 3.6.0 to 3.6.11 report \
                         a member's status only to role root"
                    );
                }
                tokio::time::sleep(RETRY_DENIED_AFTER).await;
                continue;
            }
        };
        if readings.is_empty() && searched_at.is_none_or(|at| at.elapsed() > SEARCH_EVERY) {
            searched_at = Some(Instant::now());
            let found = discover_urls::client_urls(&transport, &client, primary).await;
            if let Some(urls) = found.filter(|urls| *urls != *discovered.borrow()) {
                warn_of_outdated_endpoints(&urls);
                discovered.send_replace(urls);
                members = connect();
                continue;
            }
        }
        if let Some(head) = readings.iter().map(|reading| reading.second.revision).max() {
            control.replica.primary_revision.send_replace(head);
        }
        let committed = readings.iter().map(|reading| reading.second.committed);
        if let Some(committed) = committed.max() {
            // Entries that the standby is still missing after the wait are compared in a later
            // round.
            let caught_up = history.wait_for(|history| history.last() >= committed);
            let _late = tokio::time::timeout(PERIOD, caught_up).await;
        }
        if phase.has_changed().unwrap_or_default() {
            phase.mark_unchanged();
            // Earlier results do not apply to the state that a snapshot has installed.
            proof = RevisionVerifier::default();
        }
        if queried_at.elapsed() <= ROUND_MAX {
            let followed = facts.replica.history.borrow();
            proof.note(Instant::now(), &followed, durable, &readings);
        }
        facts.proof.send_replace(Some(proof.clone()));
    }
}

/// Advertised URLs count only if one of them is in use. Otherwise they may be internal to the
/// primary's network, and lead elsewhere from here.
fn publish_members(
    transport: &Transport,
    client: &ClusterConfig,
    cluster: ClusterId,
    control: &Control,
) {
    let urls = discover_urls::advertised_urls(transport, client);
    let in_use = control.with_discovered(client.clone()).endpoints;
    if urls.iter().any(|url| in_use.contains(url)) {
        control.primary_members.send_replace(Some(MemberUrls { cluster, urls }));
    }
}

/// Reads the members' status. A rejected login is published, and yields no readings.
async fn read_status(
    members: &MemberClients,
    primary: ClusterId,
    facts: &InstanceFacts,
) -> Result<Vec<StatusReading>, Failure> {
    let (result, rejection) = match members.read(primary).await {
        Err(failure) if failure.is_login_rejected() => {
            (Ok(Vec::new()), Some(failure.detail().without_id()))
        }
        Ok(readings) if !readings.is_empty() => (Ok(readings), members.rejected_password_warning()),
        result => (result, None),
    };
    facts.primary_login_error.send_replace(rejection);
    result
}

impl ActiveLearner<'_> {
    /// Waits until the standby is known to have diverged from the primary.
    pub(super) async fn wait_for_divergence(&self) -> Option<Halt> {
        let mut proof = self.context.facts().proof.subscribe();
        let known = |proof: &Option<RevisionVerifier>| {
            let difference = proof.as_ref().and_then(RevisionVerifier::difference);
            difference.map(|difference| Halt::new(Cause::Halted, difference))
        };
        let found = proof.wait_for(|proof| known(proof).is_some()).await;
        found.ok().and_then(|proof| known(&proof))
    }
}

fn warn_of_outdated_endpoints(urls: &[String]) {
    let message = message![
        "--primary-endpoints is outdated, or a proxy there is down: using the members' own URLs",
        hint = "update the option or repair the proxy, because promote and switch use only the \
                configured URLs"
    ];
    tracing::warn!(event = "primary-endpoints-outdated", members = urls.join(","), "{message}");
}
