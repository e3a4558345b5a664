//! The checks of `attach` for what would surprise an operator only during a move: the consequences
//! of the primary's age, and of the endpoints through which each cluster is reached.

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_command::old_primary::client_activity::ClientActivity;
use etcd_syncer_command::probes::login_tokens::{CURE, TokenRisk, gap_warning, version_warning};
use etcd_syncer_command::probes::proxy_leases::find_blocked_renewals;
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_net::client::Role;
use etcd_syncer_net::peer::member_flags::Flags;
use futures_util::future::join_all;

use crate::checklist::Checklist;
use crate::primary::RESPONSE_TIMEOUT;

const USE_MEMBERS: &str = "use the client URLs of the members, or of a TCP load balancer";

pub(super) async fn check(config: &Config, standby: &ClusterConfig, report: &mut Checklist<'_>) {
    if let Some(found) = find_blocked_renewals(&standby.members()).await {
        report.error("standby", found, None);
    }
    let Some(primary) = &config.primary else {
        return;
    };
    check_as_primary(config, primary, report).await;
    if config.topology().is_pair() {
        check_as_primary(config, standby, report).await;
    }
    match find_hanging_tokens(primary, standby).await {
        Ok(None) => {}
        Ok(Some(found)) => report.warning("tokens", found, None),
        Err(error) => {
            let found = message!["cannot tell whether password logins survive a move: ", error];
            report.warning("tokens", found, None);
        }
    }
}

/// Checks a cluster that is the primary or may become it, and that may later have to rejoin.
async fn check_as_primary(config: &Config, cluster: &ClusterConfig, report: &mut Checklist<'_>) {
    let name = cluster.connection_flags.host().unwrap_or_default();
    let members = cluster.members();
    let lists = join_all(members.each().map(|client| client.try_member_list())).await;
    if config.source.learner().is_some() && lists.contains(&Ok(None)) {
        let found = format!(
            "grpc-proxy hides the members of {name}, so an archive of its log, detach and rejoin \
             would fail"
        );
        let remedy = format!("{USE_MEMBERS}, or set --source=watch");
        report.warning("endpoints", found, Some(remedy.into()));
    }
    if !config.replica.scope.is_whole() && !config.topology().is_pair() {
        return;
    }
    if let Some(found) = find_blocked_renewals(&members).await {
        report.warning("endpoints", found, None);
    }
    let activity = ClientActivity::read(&members).await;
    if let Some(why) = activity.blind_spot(&activity) {
        let found = format!("after a move, clients that stay on {name} would go unnoticed: {why}");
        let remedy = "to switch over from that cluster, or to let it rejoin, you must check for \
                      clients yourself, and pass --force";
        report.warning("endpoints", found, Some(remedy.into()));
    }
}

async fn find_hanging_tokens(
    primary: &ClusterConfig,
    standby: &ClusterConfig,
) -> Result<Option<Message>, Fatal> {
    let primary = primary.connect(Role::PRIMARY).await?;
    let standby_index = standby.connect(Role::STANDBY).await?.index().await?;
    let gap = gap_warning(standby_index, primary.index().await?);
    let Some(risk) = TokenRisk::find(&standby.members(), gap.is_some()).await else {
        return Ok(None);
    };
    // A seed has auth disabled until replication starts, so the primary's setting counts.
    if !primary.is_auth_enabled().await? {
        return Ok(None);
    }
    Ok(match risk {
        TokenRisk::OutdatedVersion(lowest) => Some(version_warning(lowest)),
        TokenRisk::LowIndex => gap,
        TokenRisk::LowIndexUnlessJwt if shows_jwt_flag(standby).await => None,
        TokenRisk::LowIndexUnlessJwt => gap.map(|gap| {
            message!["unless the standby's members use JWT, ", gap.cause(), hint = CURE]
        }),
    })
}

/// A member shows only its command line, and neither its environment nor its configuration file.
async fn shows_jwt_flag(standby: &ClusterConfig) -> bool {
    let fetch =
        async |url: &String| Flags::fetch(standby.session.tls(), url, RESPONSE_TIMEOUT).await;
    let responses = join_all(standby.endpoints.iter().map(fetch)).await;
    responses.iter().all(|flags| {
        let kind = flags.as_ref().ok().and_then(|it| it.value("auth-token"));
        kind.is_some_and(|kind| kind.starts_with("jwt"))
    })
}
