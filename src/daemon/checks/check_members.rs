//! Checks continuously what only each single member can show: that it runs, and has the same data,
//! a supported version, harmless tokens and a valid certificate. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::text::Message;
use etcd_syncer_command::probes::login_tokens::{TokenRisk, gap_warning, version_warning};
use etcd_syncer_command::probes::proxy_leases::find_blocked_renewals;
use etcd_syncer_command::probes::standby_members::{find_divergence, find_missing};
use etcd_syncer_command::probes::standby_version::find_unsupported_version;
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_net::client::{Failure, MemberClients};
use etcd_syncer_replica::standby::Auth as _;
use etcd_syncer_status::{InstanceFacts, Risk};

use super::check_clusters::pause;

const FIRST_CHECK_AFTER: Duration = Duration::from_secs(1);
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// A member counts as missing only if it still is after this time, which outlasts an election.
const CONFIRMED_AFTER: Duration = Duration::from_secs(3);
/// With auth, each test of a token costs every member a line in its log. The interval only grows to
/// this limit, because replication enables auth shortly after the start.
const TOKENS_EVERY_MAX: Duration = Duration::from_secs(240);
const HANDSHAKE_EVERY: Duration = Duration::from_secs(60);

/// Each new connection records its server's certificate, which an old connection cannot renew.
pub(crate) async fn refresh_certificates(config: &Config, facts: &InstanceFacts) -> Infallible {
    pause(facts, FIRST_CHECK_AFTER).await;
    loop {
        for cluster in config.primary.iter().chain(&config.standby) {
            if cluster.session.tls().is_some() {
                cluster.members().survey_identities().await;
            }
        }
        pause(facts, HANDSHAKE_EVERY).await;
    }
}

pub(crate) async fn standby_members(
    standby: &ClusterConfig,
    config: &Config,
    facts: &InstanceFacts,
) -> Infallible {
    let has_learner = config.source.learner().is_some();
    let members = standby.members();
    pause(facts, FIRST_CHECK_AFTER).await;
    loop {
        let divergence = find_divergence(&members).await;
        let unsupported = find_unsupported_version(&members).await;
        let renewal_error = find_blocked_renewals(&members).await;
        facts.checks.send_modify(|checks| {
            checks.set(Risk::StandbyMembers, divergence);
            checks.set(Risk::StandbyVersion, unsupported.filter(|_| has_learner));
            checks.standby.renewal_error = renewal_error;
        });
        let mut missing = find_missing(&members).await;
        if missing.is_some() {
            pause(facts, CONFIRMED_AFTER).await;
            missing = find_missing(&members).await;
        }
        facts.checks.send_modify(|checks| checks.set(Risk::StandbyDegraded, missing));
        pause(facts, CHECK_EVERY).await;
    }
}

pub(crate) async fn login_tokens(
    standby: &ClusterConfig,
    config: &Config,
    facts: &InstanceFacts,
) -> Infallible {
    let mut interval = FIRST_CHECK_AFTER;
    loop {
        pause(facts, interval).await;
        match find_hanging_tokens(standby, config, facts).await {
            Ok(found) => facts.checks.send_modify(|checks| checks.set(Risk::LoginTokens, found)),
            // Other checks report a cluster that does not respond.
            Err(failure) => tracing::debug!(%failure, "cannot check the tokens, retrying"),
        }
        interval = (interval * 3 / 2).min(TOKENS_EVERY_MAX);
    }
}

async fn find_hanging_tokens(
    standby: &ClusterConfig,
    config: &Config,
    facts: &InstanceFacts,
) -> Result<Option<Message>, Failure> {
    // Only an active learner knows the primary's index without a request.
    let primary_index = match (facts.committed(), &config.primary) {
        (0, Some(primary)) => index_of(&primary.members()).await?,
        (0, None) => return Ok(None),
        (committed, _) => RaftIndex(committed),
    };
    let members = standby.members();
    let gap = gap_warning(index_of(&members).await?, primary_index);
    let warning = match TokenRisk::find(&members, gap.is_some()).await {
        Some(TokenRisk::OutdatedVersion(lowest)) => Some(version_warning(lowest)),
        Some(TokenRisk::LowIndex) => gap,
        // This warning raises an alert, so it needs certainty. The check is repeated.
        Some(TokenRisk::LowIndexUnlessJwt) | None => None,
    };
    let Some(warning) = warning else {
        return Ok(None);
    };
    let mut standby = standby.open_without_retries();
    standby.cluster().find_reachable_endpoint().await?;
    Ok(standby.is_auth_enabled().await?.then_some(warning))
}

async fn index_of(members: &MemberClients) -> Result<RaftIndex, Failure> {
    let status = members.first_response(|member| member.try_status()).await;
    status.map(|status| status.committed)
}
