//! The safety checks of the clusters as a whole. IO.

use std::time::Duration;

use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_net::client::Cluster;
use etcd_syncer_source::zookeeper::session::with_protection_hints;
use etcd_syncer_status::FirstHop;

use super::subject::{Finding, Reached, Subject, Target};
use super::table::{CopyPath, Origin};
use crate::old_primary::freeze_alarms::fencing_doubt;
use crate::probes::v2_keys;

/// How long an endpoint may take to report its cluster ID.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The same when a stream resumes: a host that is down must not delay a takeover.
const RESUME_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) async fn one_standby(subject: &Subject<'_>) -> Result<(), Finding> {
    let Some(standby) = subject.standby().filter(|it| it.endpoints.len() > 1) else {
        return Ok(());
    };
    let timeout = if subject.path == CopyPath::LaterRun { RESUME_TIMEOUT } else { TIMEOUT };
    let mut clusters = standby.members().clusters(timeout).await.into_iter();
    let Some((_, first)) = clusters.next() else {
        return Ok(());
    };
    let Some((endpoint, other)) = clusters.find(|(_, cluster)| *cluster != first) else {
        return Ok(());
    };
    let error = fatal![
        Cause::ClusterMismatch,
        "--standby-endpoints belong to different clusters: {endpoint} to {other}, another endpoint \
         to {first}",
        hint = "specify endpoints of one cluster only"
    ];
    Err(Finding::Unsafe(error.with_id("standby-endpoints-of-two-clusters")))
}

/// A login that may read only a prefix sees no streams.
pub(super) async fn no_cycle(subject: &Subject<'_>) -> Result<(), Finding> {
    let Some(Reached { cluster: primary, .. }) = subject.reach_primary().await? else {
        return Ok(());
    };
    let options = subject.options;
    let is_pair = subject.standby().is_some_and(|standby| standby.topology().is_pair());
    let own_stream = is_pair.then_some(options.stream.as_str());
    let hops = match FirstHop::list(&primary, &options.scope, own_stream).await {
        Ok(hops) if !hops.is_empty() => hops,
        Err(failure) if !failure.is_access_denied() => {
            return Err(Finding::unknown(&primary, &failure));
        }
        Ok(_) | Err(_) => return Ok(()),
    };
    let Some(standby) = subject.reach_standby().await?.and_then(|standby| standby.id) else {
        return Ok(());
    };
    hops.iter().try_for_each(|hop| hop.check_no_cycle(standby)).map_err(Finding::Unsafe)
}

/// With auth in the primary, the check of auth applies instead.
pub(super) async fn admission(subject: &Subject<'_>) -> Result<(), Finding> {
    let tls = subject.primary.and_then(|primary| primary.session.tls());
    let has_credentials = subject.is_tree_protected || tls.is_some_and(|it| it.has_certificate());
    if !has_credentials || !is_standby_open(subject).await? {
        return Ok(());
    }
    let refusal = |why| Err(Finding::Unsafe(Fatal::new(Cause::StandbyRefuses, why)));
    let Some(Reached { cluster: primary, .. }) = subject.reach_primary().await? else {
        return refusal(with_protection_hints(
            "the stream has credentials for ZooKeeper, but anyone can read etcd",
        ));
    };
    let has_auth = primary.has_enabled_auth().await;
    if has_auth.map_err(|failure| Finding::unknown(&primary, &failure))?
        || admits_anyone(&primary).await?
    {
        return Ok(());
    }
    let or_auth = if subject.path == CopyPath::Seed { "" } else { ", or enable auth there" };
    let why = message![
        "the primary admits only clients with a certificate, but the standby is open to anyone",
        hint = "start the standby's members with TLS and --client-cert-auth{or_auth}"
    ];
    refusal(why.with_id("standby-without-client-certificates"))
}

async fn is_standby_open(subject: &Subject<'_>) -> Result<bool, Finding> {
    match subject.reach_standby().await? {
        Some(standby) => admits_anyone(&standby.cluster).await,
        None => Ok(matches!(subject.target, Target::Planned { is_open: true })),
    }
}

async fn admits_anyone(cluster: &Cluster) -> Result<bool, Finding> {
    cluster.admits_anyone().await.map_err(|failure| Finding::unknown(cluster, &failure))
}

pub(super) async fn freeze(subject: &Subject<'_>) -> Result<(), Finding> {
    const CANNOT_FREEZE: &str = "a failover could not freeze the old primary";
    const BY_HAND: &str = "if you will stop the old primary yourself, set --fence-primary=false";
    if !subject.fencing.applies_to(subject.options.scope.prefixes()) {
        return Ok(());
    }
    let refusal = |why: Message| Err(Finding::refusal(why.with_id("cannot-freeze-primary")));
    let Some(Reached { cluster: primary, .. }) = subject.reach_primary().await? else {
        return refusal(message![
            "{CANNOT_FREEZE}, because --primary-endpoints is missing",
            hint = "set it for `attach` and for `run`",
            hint = "{BY_HAND}"
        ]);
    };
    let is_pair = subject.primary.is_some_and(|primary| primary.topology().is_pair());
    // A learner sees all keys, and so does a site's own endpoint.
    if subject.origin == Origin::Watch
        && !is_pair
        && let Some(doubt) = fencing_doubt(&primary, subject.fencing).await
    {
        return refusal(doubt);
    }
    match primary.root_denial().await {
        None => Ok(()),
        Some(denial) => refusal(message![
            "{CANNOT_FREEZE}: ",
            denial.detail(),
            hint = "grant role root to --primary-user",
            hint = "{BY_HAND}"
        ]),
    }
}

/// An endpoint that serves no HTTP lists no keys. A learner then finds them in the log.
pub(super) async fn no_v2_keys(subject: &Subject<'_>) -> Result<(), Finding> {
    let Some(primary) = subject.primary else {
        return Ok(());
    };
    let found = v2_keys::find(&primary.session, &primary.endpoints).await;
    found.map_or(Ok(()), |why| Err(Finding::refusal(why)))
}
