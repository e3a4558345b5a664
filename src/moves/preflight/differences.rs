//! Lists the ways in which the promoted standby would differ from the primary. `promote` and
//! `switch` print them before they prompt for confirmation. Neither cluster is changed.

use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_command::probes::standby_members::{find_divergence, find_missing};
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::Failure;
use etcd_syncer_replica::promoted_user;
use etcd_syncer_replica::standby::shared::{Copies, KeySample};
use etcd_syncer_replica::standby::{Auth as _, EtcdStandby};
use itertools::Itertools as _;

use super::{changed_users, other_tenants};
use crate::context::assessment::Assessment;
use crate::context::clusters::Clusters;
use crate::report::caveat::Caveat;
use crate::steps::refuse_stray_writes;

const RESTORED: &str = "the primary has a different history, as after a restore: nothing is \
                        recovered from its members";

const SHARED_USERS: &str =
    "a shared stream does not replicate users: clients must log in as users of the standby";
const POLLED_USERS: &str = "users are as of the watch source's last poll, unless a member provides \
                            a snapshot. Without role root, a watch source replicates no users";

/// `is_planned` is true for a switchover, which reads the users of a watched primary itself.
pub(crate) async fn caveats(
    clusters: &Clusters,
    assessment: &Assessment,
    is_planned: bool,
) -> Result<Vec<Caveat>, Fatal> {
    let scope = assessment.checkpoint.checked_scope()?;
    let mut caveats = Vec::new();
    if scope.is_shared() && !assessment.is_open() {
        let mut standby = clusters.standby().await?;
        let keys = shadowed(&mut standby, clusters, &scope).await?;
        caveats.extend(keys.map(|text| Caveat::loss("keys", text)));
    }
    if assessment.promotion.is_some() {
        return Ok(caveats);
    }
    if let Some(found) = find_divergence(&clusters.serving_standby_members()).await {
        if is_planned && assessment.primary.accepts_writes() {
            return Err(Fatal::new(Cause::Failed, found));
        }
        caveats.push(Caveat::new("standby", found));
    }
    let is_restored = assessment.has_other_history();
    if is_restored {
        caveats.push(Caveat::new("primary", RESTORED));
    }
    for member in assessment.primary.corrupt_members() {
        let endpoint = member.endpoint;
        let text = message!["a CORRUPT alarm names {endpoint}: nothing is recovered from it"];
        caveats.push(Caveat::new("primary", text));
    }
    // A switchover has already waited for the repair of stray writes, unless the primary was
    // frozen.
    if !is_planned || assessment.checkpoint.frozen.is_some() {
        let stray_writes = refuse_stray_writes::caveat(clusters).await?;
        caveats.extend(stray_writes.map(|text| Caveat::new("keys", text)));
    } else {
        caveats.extend(degraded_standby(clusters).await);
    }
    let mut tenant_caveats = None;
    if !scope.is_shared() && !scope.is_whole() {
        tenant_caveats = match other_tenants::users(clusters, assessment).await {
            // A failover does not stop because a caveat cannot be determined.
            Err(error) if !is_planned => {
                let text = message!["could not check the standby's users: ", error];
                Some(vec![Caveat::new("users", text)])
            }
            found => found?,
        };
    }
    if scope.is_shared() || assessment.checkpoint.source.traits().polls_users_and_leases {
        let mut standby = clusters.standby().await?;
        let users = if scope.is_shared() {
            standby.is_auth_enabled().await?.then(|| SHARED_USERS.to_owned())
        } else if is_planned && tenant_caveats.is_some() {
            None
        } else if is_planned {
            removed_users_caveat(clusters, &mut standby).await?
        } else {
            standby.is_auth_enabled().await?.then(|| POLLED_USERS.to_owned())
        };
        caveats.extend(users.map(|text| Caveat::new("users", text)));
    }
    if scope.is_whole() {
        caveats.extend(Box::pin(changed_users::check(clusters, assessment, is_planned)).await?);
    }
    caveats.extend(tenant_caveats.into_iter().flatten());
    Ok(caveats)
}

/// Warns of members that are down, because a switchover can wait for their repair.
async fn degraded_standby(clusters: &Clusters) -> Option<Caveat> {
    // The preflight checks have just read through a single endpoint.
    if clusters.standby.endpoints.len() == 1 || clusters.failing_standby_endpoints.is_empty() {
        let missing = find_missing(&clusters.standby.members()).await;
        return missing.map(|text| Caveat::new("standby", text));
    }
    let failing = clusters.failing_standby_endpoints.join(", ");
    let text = message![
        "the standby serves no reads at {failing}. With a member down, it tolerates fewer \
         failures, and etcd may refuse to add the learner for replication back",
        hint = "repair the standby first, unless the switchover is urgent"
    ];
    Some(Caveat::new("standby", text))
}

/// Warns about keys of a shared scope that another client wrote in the standby. A promotion keeps
/// those, but takes over the keys of other streams.
async fn shadowed(
    standby: &mut EtcdStandby,
    clusters: &Clusters,
    scope: &Scope,
) -> Result<Option<Message>, Failure> {
    let landmarks = clusters.landmarks(standby).await.renamed(|key| scope.to_standby(key));
    let copies = Copies::of(&clusters.stream);
    let cluster = standby.cluster();
    let survey = copies.survey(cluster, scope.standby_ranges(), &landmarks).await?;
    let mut owned = copies.owned(cluster, &survey.shadowed).await?;
    owned.retain(|_, key| !key.owner.is_stream());
    let keys = KeySample::of(owned.keys());
    Ok((keys.count > 0).then(|| {
        message![
            "THE PRIMARY'S VALUE AND LEASE ARE LOST for {keys}, because another client owns the \
             same key in the standby",
            hint = "to keep the primary's value, first delete that key in the standby"
        ]
    }))
}

/// Lists the standby's users that a switchover would remove. A watch without role root leaves the
/// standby's users unchanged, but a switchover replaces them with the primary's.
async fn removed_users_caveat(
    clusters: &Clusters,
    standby: &mut EtcdStandby,
) -> Result<Option<String>, Fatal> {
    let primary_users = clusters.connect_primary().await?.users().await?;
    if primary_users.is_empty() {
        return Ok(None);
    }
    let own_user = &clusters.standby.user;
    let mut removed = standby.users().await?;
    removed.retain(|user| {
        !primary_users.contains(user) && user != own_user && *user != promoted_user(own_user)
    });
    Ok((!removed.is_empty()).then(|| {
        let names = removed.iter().map(|user| user.in_quotes()).join(", ");
        format!("the primary's users and passwords replace the standby's. THIS REMOVES {names}")
    }))
}
