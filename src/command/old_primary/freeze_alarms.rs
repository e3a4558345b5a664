//! Freezes and unfreezes a primary by raising and clearing etcd alarms, and determines from a list
//! of alarms whether a cluster is frozen.
//!
//! A freeze is a NOSPACE and a CORRUPT alarm for the same invented member id. Only CORRUPT stops
//! all changes to keys and leases. On etcd up to 3.5, a NOSPACE alarm that the primary raises later
//! by itself would replace CORRUPT and allow deletes again, unless NOSPACE is already active.

use etcd_client::{AlarmAction, AlarmType};
use etcd_syncer_base::etcd::ids::MemberId;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_config::{Fencing, UncheckedAuth};
use etcd_syncer_model::pipeline::freeze;
use etcd_syncer_model::pipeline::resolve::Rules;
use etcd_syncer_net::client::{Cluster, MemberClients};
use itertools::Itertools as _;

/// The alarms that freeze a cluster. In this order, no write gets through afterwards on any etcd
/// version.
const FREEZE: [AlarmType; 2] = [AlarmType::Nospace, AlarmType::Corrupt];

/// Raises both alarms for `member`. Once this returns, no key or lease changes in the cluster.
pub async fn raise(cluster: &Cluster, member: MemberId) -> Result<(), Fatal> {
    cluster.set_alarms(AlarmAction::Activate, member, FREEZE).await
}

/// Like `raise`, for a cluster that may still have one alarm of an earlier freeze.
pub async fn raise_again(cluster: &Cluster, member: MemberId) -> Result<(), Fatal> {
    // On etcd up to 3.5, a new alarm has no effect while an older one of its type is active.
    if nospace_lifts_corrupt(&cluster.status().await?.version) {
        clear_all(cluster).await?;
    }
    raise(cluster, member).await
}

/// Clears the alarms of these member ids. If no other alarm remains, the cluster accepts writes.
pub async fn clear(cluster: &Cluster, members: &[MemberId]) -> Result<(), Fatal> {
    for member in members {
        let both = [AlarmType::Corrupt, AlarmType::Nospace];
        cluster.set_alarms(AlarmAction::Deactivate, *member, both).await?;
    }
    Ok(())
}

/// Clears every freeze, including those with only one alarm left. From etcd 3.6 on, a single
/// remaining alarm still rejects writes.
pub async fn clear_all(cluster: &Cluster) -> Result<(), Fatal> {
    let members = half_frozen_by(&cluster.alarms().await?);
    clear(cluster, &members).await
}

/// The version of a member that checks no permissions once an alarm is raised, if there is one.
pub async fn unchecked_auth_version(cluster: &Cluster) -> Result<Option<String>, Fatal> {
    let members = MemberClients::new(cluster.endpoints().to_vec(), cluster.session());
    let mut versions =
        Vec::from_iter(members.survey_statuses().await.values().map(|it| it.version.clone()));
    if versions.is_empty() {
        versions.push(cluster.status().await?.version);
    }
    Ok(versions.into_iter().find(|version| {
        let rules = Version::parse(version).and_then(|version| Rules::of(version).ok());
        rules.map_or(nospace_lifts_corrupt(version), |rules| !rules.alarms_keep_auth)
    }))
}

/// The reason not to freeze `cluster`, if that would open it to anyone.
pub async fn auth_hazard(
    cluster: &Cluster,
    unchecked: UncheckedAuth,
) -> Result<Option<Message>, Fatal> {
    if unchecked.is_accepted {
        return Ok(None);
    }
    let Some(version) = unchecked_auth_version(cluster).await? else {
        return Ok(None);
    };
    let hazard = message![
        format!(
            "etcd {} checks no permissions while it is frozen, so anyone who can connect to it \
             could read its keys and make itself root",
            version.escaped()
        ),
        hint = "upgrade it to 3.5.36 or later",
        hint = "or, if only trusted clients can connect to it, set --accept-unchecked-auth for this \
                command and for `run`"
    ];
    Ok(cluster.is_auth_enabled().await?.then(|| hazard.with_id("freeze-disables-auth")))
}

/// Fails if freezing `cluster` would open it to anyone.
pub async fn require_auth_kept(cluster: &Cluster, unchecked: UncheckedAuth) -> Result<(), Fatal> {
    auth_hazard(cluster, unchecked).await?.map_or(Ok(()), |why| Err(Fatal::new(Cause::Failed, why)))
}

/// The question for the operator, if it is unknown whether a watch of `primary` has all keys.
pub async fn fencing_doubt(primary: &Cluster, fencing: Fencing) -> Option<Message> {
    let is_proxy = fencing == Fencing::IfAllClients && primary.try_member_list().await == Ok(None);
    is_proxy.then(|| {
        message![
            "the primary is behind grpc-proxy, whose --namespace may hide keys, and a failover \
             would freeze the clients of those keys too",
            hint = "set --fence-primary=false if the proxy has a namespace, and otherwise \
                    --fence-primary=true"
        ]
    })
}

/// True for etcd up to 3.5, where each alarm change replaces a member's whole apply chain, so that
/// clearing NOSPACE lifts CORRUPT as well. Also true for an unparsable version.
pub fn nospace_lifts_corrupt(version: &str) -> bool {
    Version::parse(version).is_none_or(|version| version.major_minor() < (3, 6))
}

/// True for the alarm of a full member, as opposed to the same alarm of a freeze.
pub fn is_out_of_space((member, kind): &(MemberId, AlarmType)) -> bool {
    *kind == AlarmType::Nospace && !freeze::is_member(*member)
}

/// The member ids whose alarms prevent all changes to keys in a member of this version.
pub fn write_blocking_members(alarms: &[(MemberId, AlarmType)], version: &str) -> Vec<MemberId> {
    let can_unfreeze = nospace_lifts_corrupt(version);
    // A CORRUPT alarm that etcd raised itself is effective alone on every version.
    let is_effective = |member: &MemberId| {
        !can_unfreeze || !freeze::is_member(*member) || frozen_by(alarms).contains(member)
    };
    let corrupt = alarms.iter().filter(|(_, kind)| *kind == AlarmType::Corrupt);
    corrupt.map(|(member, _)| *member).filter(is_effective).collect()
}

/// The member ids of freezes with both alarms. etcd up to 3.5 accepts writes once either is
/// cleared.
pub fn frozen_by(alarms: &[(MemberId, AlarmType)]) -> Vec<MemberId> {
    let mut members = half_frozen_by(alarms);
    members.retain(|member| FREEZE.iter().all(|kind| alarms.contains(&(*member, *kind))));
    members
}

/// The member ids of freezes with at least one alarm.
pub fn half_frozen_by(alarms: &[(MemberId, AlarmType)]) -> Vec<MemberId> {
    let members = alarms.iter().map(|(member, _)| *member).filter(|id| freeze::is_member(*id));
    members.sorted().dedup().collect()
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::ClusterId;

    use super::*;

    #[test]
    fn a_primary_is_frozen_by_both_alarms_of_one_member() {
        let [first, second] = [1, 2].map(|random| freeze::member(ClusterId(1), "s", random));
        let [no_space, corrupt] = FREEZE;
        for (alarms, whole, half) in [
            (vec![(first, no_space), (first, corrupt)], vec![first], vec![first]),
            (vec![(first, no_space)], vec![], vec![first]),
            (vec![(first, corrupt)], vec![], vec![first]),
            (vec![(first, no_space), (second, corrupt)], vec![], vec![first, second]),
            (vec![(MemberId(7), no_space), (MemberId(7), corrupt)], vec![], vec![]),
        ] {
            assert_eq!(frozen_by(&alarms), whole, "{alarms:?}");
            assert_eq!(half_frozen_by(&alarms), half, "{alarms:?}");
        }
        for (alarms, up_to_3_5, from_3_6) in [
            (vec![(first, no_space), (first, corrupt)], true, true),
            (vec![(first, corrupt)], false, true),
            (vec![(first, no_space)], false, false),
            (vec![(MemberId(7), corrupt)], true, true),
        ] {
            let found = ["3.5.36", "3.6.17"]
                .map(|version| !write_blocking_members(&alarms, version).is_empty());
            assert_eq!(found, [up_to_3_5, from_3_6], "{alarms:?}");
        }
    }
}
