//! Compares what the two clusters offer to clients: how they connect and log in, the APIs, and the
//! users. A switchover refuses to lock an application out, and a failover warns.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::plan::auth::{Name, Names, ROOT, list_of_names};
use etcd_syncer_net::client::Role;
use etcd_syncer_net::tls::http_client::HttpCall;
use etcd_syncer_net::tls::{ServerProfile, Target};
use etcd_syncer_replica::promoted_user;
use futures_util::future::{join, join_all};
use itertools::Itertools as _;

use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::caveat::Caveat;

/// The subject of the caveats that stop a switchover. The final report repeats them.
pub(crate) const SUBJECT: &str = "lockout";

const RESPONSE_WITHIN: Duration = Duration::from_secs(3);
const RESPONSE_BYTES_MAX: usize = 64 << 10;
const NOT_FOUND: u16 = 404;

/// What one endpoint offers.
struct Offer {
    endpoint: String,
    server: ServerProfile,
    /// `None` if the port serves no HTTP, as with `--listen-client-http-urls`.
    has_gateway: Option<bool>,
    /// Auth is enabled, and takes no user name from a client certificate.
    needs_password: bool,
}

/// The offers of the endpoints that respond. Other checks report the rest.
async fn read_offers(cluster: &ClusterConfig, role: Role, failing: &[String]) -> Vec<Offer> {
    let tls = cluster.session.tls();
    let without_password =
        cluster.cluster(role, Duration::ZERO).with_session(cluster.session.without_login());
    let endpoints = cluster.endpoints.iter().filter(|endpoint| !failing.contains(endpoint));
    let offers = endpoints.map(async |endpoint| {
        let server = ServerProfile::read(endpoint, tls).await.ok()?;
        // The gateway rejects this method, so nothing is read.
        let call = HttpCall::get("/v3/kv/range");
        let reply = call.send(tls, endpoint, RESPONSE_WITHIN, RESPONSE_BYTES_MAX).await;
        let has_gateway = reply.ok().map(|reply| reply.status.as_u16() != NOT_FOUND);
        let client = without_password.member(endpoint);
        let needs_password = client.read(b"-").await.is_err_and(|it| it.requires_login());
        Some(Offer { endpoint: endpoint.clone(), server, has_gateway, needs_password })
    });
    join_all(offers).await.into_iter().flatten().collect()
}

/// A lost primary offers nothing to compare.
pub(crate) async fn compare_endpoints(clusters: &Clusters, assessment: &Assessment) -> Vec<Caveat> {
    let primary = clusters.primary.as_ref().filter(|_| assessment.primary.has_quorum());
    let Some(primary) = primary.filter(|it| it.session.network().is_none()) else {
        return Vec::new();
    };
    let failing = &clusters.failing_standby_endpoints;
    let old = read_offers(primary, Role::PRIMARY, &[]);
    let (old, new) = join(old, read_offers(&clusters.standby, Role::STANDBY, failing)).await;
    let mut lockouts = vec![missing_gateway(&old, &new), certificate_required(&old, &new)];
    // Other standbys have an administrator, who decides how clients log in.
    let is_copy = assessment.checkpoint.checked_scope().is_ok_and(|scope| scope.is_whole());
    let client = primary.cluster(Role::PRIMARY, Duration::ZERO);
    if let Some(text) = password_required(&old, &new)
        && is_copy
        && client.is_auth_enabled().await != Ok(false)
    {
        lockouts.push(Some(text));
    }
    let mut settings = vec![other_scheme(&old, &new), other_issuers(&old, &new)];
    let route = clusters.handover.application_endpoint.as_ref();
    match route.and_then(|route| host_of(&route.url)) {
        Some(host) => lockouts.push(missing_name(&old, &new, &host)),
        None => settings.push(other_names(primary, &old, &new)),
    }
    if !clusters.handover.are_clients_reconfigured {
        let hint = "if the clients get the standby's own address and TLS settings, pass \
                    --clients-reconfigured";
        lockouts.extend(settings.into_iter().map(|text| Some(text?.with_hint(hint))));
    }
    lockouts.into_iter().flatten().map(|text| Caveat::new(SUBJECT, text)).collect()
}

fn host_of(url: &str) -> Option<String> {
    let url = if url.contains("://") { url.to_owned() } else { format!("https://{url}") };
    Some(Target::parse(&url).ok()?.host)
}

fn endpoints_that(offers: &[Offer], condition: impl Fn(&Offer) -> bool) -> Option<String> {
    let endpoints = offers.iter().filter(|it| condition(it)).map(|it| &it.endpoint).join(", ");
    Some(endpoints).filter(|endpoints| !endpoints.is_empty())
}

/// If the primary lacks the name too, a proxy ends the applications' TLS connections.
fn missing_name(old: &[Offer], new: &[Offer], host: &str) -> Option<Message> {
    endpoints_that(old, |offer| offer.server.matches(host))?;
    let lacking = endpoints_that(new, |offer| !offer.server.matches(host))?;
    Some(message![
        format!(
            "applications connect to {}, but the standby has no certificate with that name at \
             {lacking}",
            host.escaped()
        ),
        hint = "add the name to the certificates of the standby's members"
    ])
}

/// Without `--application-endpoint`, any name of the whole primary may be the applications'.
fn other_names(primary: &ClusterConfig, old: &[Offer], new: &[Offer]) -> Option<Message> {
    let own = Vec::from_iter(primary.endpoints.iter().filter_map(|url| host_of(url)));
    let is_lost = |name: &&str| {
        old.iter().all(|offer| offer.server.matches(name))
            && new.iter().any(|offer| !offer.server.matches(name))
            && !own.iter().any(|host| host == name)
    };
    let lost =
        old.first()?.server.dns_names().filter(is_lost).map(|name| name.escaped()).join(", ");
    (!lost.is_empty()).then(|| {
        message![
            "the standby's certificates lack names that the primary's have: {lost}",
            hint = "set --application-endpoint, so that the applications' name is checked"
        ]
    })
}

fn other_scheme(old: &[Offer], new: &[Offer]) -> Option<Message> {
    let has_tls = old.first()?.server.has_tls();
    let differing = endpoints_that(new, |offer| offer.server.has_tls() != has_tls)?;
    let scheme = if has_tls { "https" } else { "http" };
    Some(message!["the primary serves {scheme}, but the standby does not at {differing}"])
}

fn other_issuers(old: &[Offer], new: &[Offer]) -> Option<Message> {
    let trusted = old.first()?.server.accepted_issuers.as_ref()?;
    let lacking = endpoints_that(new, |offer| {
        offer.server.accepted_issuers.as_ref().is_some_and(|it| it.is_disjoint(trusted))
    })?;
    Some(message![
        "the standby accepts none of the primary's client certificates at {lacking}",
        hint = "add the applications' CA to the --trusted-ca-file of its members"
    ])
}

fn certificate_required(old: &[Offer], new: &[Offer]) -> Option<Message> {
    endpoints_that(old, |offer| offer.server.has_tls() && offer.server.accepted_issuers.is_none())?;
    let strict = endpoints_that(new, |offer| offer.server.accepted_issuers.is_some())?;
    Some(message![
        "the primary admits clients without a certificate, but the standby does not at {strict}",
        hint = "restart its members without --client-cert-auth and --trusted-ca-file"
    ])
}

fn password_required(old: &[Offer], new: &[Offer]) -> Option<Message> {
    endpoints_that(old, |offer| offer.server.accepted_issuers.is_some() && !offer.needs_password)?;
    let lacking = endpoints_that(new, |offer| offer.needs_password)?;
    Some(message![
        "the primary logs clients in by their certificates, but the standby does not at {lacking}",
        hint = "restart its members with --client-cert-auth"
    ])
}

fn missing_gateway(old: &[Offer], new: &[Offer]) -> Option<Message> {
    endpoints_that(old, |offer| offer.has_gateway == Some(true))?;
    let lacking = endpoints_that(new, |offer| offer.has_gateway == Some(false))?;
    Some(message![
        "the primary serves the JSON API under /v3, but the standby does not at {lacking}",
        hint = "restart its members with enable-grpc-gateway: true"
    ])
}

/// The caveat about `users`, who lack a role in the standby that has access to the moved keys.
pub(crate) fn missing_roles(clusters: &Clusters, users: &BTreeSet<String>) -> Option<Caveat> {
    // The standby's administrator has its own root.
    let users = applications(clusters, users.iter().filter(|user| *user != ROOT))?;
    let text = message![
        "the standby lacks {users}, or their roles for the moved keys",
        hint = "create them in the standby, or replicate all users with --users=all"
    ];
    Some(Caveat::new(SUBJECT, text))
}

/// Lists the users that are not etcd-syncer's own. `None` if there are none.
fn applications<'a>(
    clusters: &Clusters,
    users: impl Iterator<Item = &'a String>,
) -> Option<String> {
    let logins = clusters.primary.iter().chain([&clusters.standby]).map(|cluster| &cluster.user);
    let own = Vec::from_iter(logins.flat_map(|user| [user.clone(), promoted_user(user)]));
    let users: Names = users.filter(|user| !own.contains(user)).cloned().map(Name::User).collect();
    (!users.is_empty()).then(|| list_of_names(&users))
}

/// Stops a switchover. The users in `locked_out` have passwords that were not replicated.
pub(crate) fn require_none(
    clusters: &Clusters,
    caveats: &[Caveat],
    locked_out: &BTreeSet<String>,
) -> Result<(), Fatal> {
    let passwords = applications(clusters, locked_out.iter()).map(|users| {
        message![
            "the standby lacks the password of {users}",
            hint = "`etcd-syncer status` shows the reason and the remedy for each"
        ]
    });
    let mut found = caveats.iter().filter(|it| it.subject == SUBJECT).map(|it| it.text.clone());
    match found.next().or(passwords) {
        Some(why) if !clusters.handover.forces_switchover => Err(fatal![
            Cause::Failed,
            "the switchover would lock clients out: ",
            why,
            hint = "if no client depends on that, pass --force"
        ]
        .with_id("clients-locked-out")),
        Some(_) | None => Ok(()),
    }
}
