//! Finds and deletes etcd-syncer's users in the cluster that remains.

use std::collections::BTreeSet;
use std::time::Duration;

use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::plan::auth::{AuthCall, ROOT};
use etcd_syncer_net::client::{Cluster, Role};
use etcd_syncer_replica::promoted_user;
use etcd_syncer_replica::standby::{Auth as _, EtcdStandby};
use itertools::Itertools as _;

use crate::context::clusters::Clusters;

/// A login with another name may also be an administrator's or an application's.
const OWN_PREFIX: &str = "etcd-syncer";

#[derive(Debug, Default)]
pub(super) struct FoundUsers {
    pub(super) own: Vec<String>,
    /// The warnings about logins that are kept.
    pub(super) warnings: Vec<Message>,
}

/// `is_alone` is false if the cluster may have a backup or another standby with the same login:
/// the stream had only a part of the cluster, or the cluster has another learner.
pub(super) async fn find(
    clusters: &Clusters,
    cluster: &Cluster,
    is_alone: bool,
) -> Result<FoundUsers, Fatal> {
    let mut logins = BTreeSet::new();
    for config in clusters.primary.iter().chain([&clusters.standby]) {
        logins.insert(config.user.clone());
        logins.extend(config.session.certificate_user());
    }
    match cluster.users().await {
        Ok(existing) => Ok(classify(&logins, existing, is_alone)),
        Err(failure) if failure.is_permission_denied() => Ok(FoundUsers {
            own: Vec::new(),
            warnings: vec!["etcd-syncer's user is kept, because it lacks role root".into()],
        }),
        Err(failure) => Err(failure.into()),
    }
}

fn classify(logins: &BTreeSet<String>, existing: Vec<String>, is_alone: bool) -> FoundUsers {
    let mut found = FoundUsers::default();
    for user in existing.into_iter().filter(|user| user != ROOT) {
        let is_from_promotion = logins.iter().any(|login| promoted_user(login) == user);
        if !is_from_promotion && !logins.contains(&user) {
            continue;
        }
        if is_alone && (is_from_promotion || user.starts_with(OWN_PREFIX)) {
            found.own.push(user);
        } else {
            let user = user.in_quotes();
            found.warnings.push(message![
                "user {user} is kept, because others may log in with it",
                hint = "delete it unless a client, a backup or another stream uses it"
            ]);
        }
    }
    found
}

/// A user that deletes itself can send no further requests, so `login` is deleted last.
pub(super) async fn delete(
    standby: &mut EtcdStandby,
    users: &[String],
    login: Option<String>,
) -> Result<(), Fatal> {
    for user in users.iter().sorted_by_key(|user| Some(*user) == login.as_ref()) {
        let deletion = AuthCall::DeleteUser { name: user.clone() };
        standby.change_auth(&[deletion]).await.pop().transpose()?;
    }
    Ok(())
}

/// True if etcd reports that the certificate's user does not exist. It rejects the password of a
/// deleted user like a wrong one.
pub(super) async fn is_login_deleted(config: &ClusterConfig) -> bool {
    if config.session.credentials().is_some() || !config.user.starts_with(OWN_PREFIX) {
        return false;
    }
    let cluster = config.cluster(Role::STANDBY, Duration::from_secs(2));
    cluster.try_listing_users().await.is_err_and(|failure| failure.is_name_unknown())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_logins_with_the_own_name_and_users_from_a_promotion_are_deleted() {
        let logins = ["root", "admin", "etcd-syncer-host"].map(str::to_owned).into();
        let existing =
            ["admin", "admin-promoted", "app", "etcd-syncer-host", "etcd-syncer-other", "root"];
        let found = classify(&logins, existing.map(str::to_owned).into(), true);
        assert_eq!(found.own, ["admin-promoted", "etcd-syncer-host"]);
        assert_eq!(found.warnings.len(), 1);
        assert!(found.warnings[0].contains("user \"admin\" is kept"), "{found:?}");

        let among_tenants = classify(&logins, existing.map(str::to_owned).into(), false);
        assert!(among_tenants.own.is_empty(), "{among_tenants:?}");
        assert_eq!(among_tenants.warnings.len(), 3);
    }
}
