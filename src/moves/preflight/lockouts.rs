//! Compares what the two clusters offer to clients: the names in their certificates, their APIs,
//! and their users. A switchover refuses to lock an application out, and a failover warns.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::plan::auth::{Name, Names, ROOT, list_of_names};
use etcd_syncer_net::tls::http_client::HttpCall;
use etcd_syncer_net::tls::{ServerNames, Target};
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
    names: ServerNames,
    /// `None` if the port serves no HTTP, as with `--listen-client-http-urls`.
    has_gateway: Option<bool>,
}

/// The offers of the endpoints that respond. Other checks report the rest.
async fn read_offers(cluster: &ClusterConfig, failing: &[String]) -> Vec<Offer> {
    let tls = cluster.session.tls();
    let endpoints = cluster.endpoints.iter().filter(|endpoint| !failing.contains(endpoint));
    let offers = endpoints.map(async |endpoint| {
        let names = ServerNames::read(endpoint, tls).await.ok()?;
        // The gateway rejects this method, so nothing is read.
        let call = HttpCall::get("/v3/kv/range");
        let reply = call.send(tls, endpoint, RESPONSE_WITHIN, RESPONSE_BYTES_MAX).await;
        let has_gateway = reply.ok().map(|reply| reply.status.as_u16() != NOT_FOUND);
        Some(Offer { endpoint: endpoint.clone(), names, has_gateway })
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
    let (old, new) = join(read_offers(primary, &[]), read_offers(&clusters.standby, failing)).await;
    let route = clusters.handover.application_endpoint.as_ref();
    let names = match route.and_then(|route| host_of(&route.url)) {
        Some(host) => missing_name(&old, &new, &host).map(|text| Caveat::new(SUBJECT, text)),
        None => other_names(primary, &old, &new).map(|text| Caveat::new("route", text)),
    };
    let gateway = missing_gateway(&old, &new).map(|text| Caveat::new(SUBJECT, text));
    names.into_iter().chain(gateway).collect()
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
    endpoints_that(old, |offer| offer.names.matches(host))?;
    let lacking = endpoints_that(new, |offer| !offer.names.matches(host))?;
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
        old.iter().all(|offer| offer.names.matches(name))
            && new.iter().any(|offer| !offer.names.matches(name))
            && !own.iter().any(|host| host == name)
    };
    let lost = old.first()?.names.dns_names().filter(is_lost).map(|name| name.escaped()).join(", ");
    (!lost.is_empty()).then(|| {
        message![
            "the standby's certificates lack names that the primary's have: {lost}",
            hint = "set --application-endpoint, so that the applications' name is checked"
        ]
    })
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
