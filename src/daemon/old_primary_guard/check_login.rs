//! Checks that the guard's login could freeze the old primary again. Polling a frozen cluster needs
//! no role, and would not show that. IO.

use std::convert::Infallible;
use std::time::Duration;

use etcd_syncer_base::text::message;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::freeze::GuardPolicy;
use etcd_syncer_net::client::{Cluster, Failure, Role};
use tokio::time::sleep;

use super::GuardContext;
use super::duties::OldPrimaryFinding;
use super::examine::OldPrimaryMembers;

/// Each check costs the old primary a password hash, and a line in its log.
const CHECK_EVERY: Duration = Duration::from_secs(30);
/// An operator who has corrected the login waits for the warning to disappear.
const AFTER_DENIAL: Duration = Duration::from_secs(6);
const WHILE_UNREACHABLE: Duration = Duration::from_secs(1);

/// The last result stands while the old primary is unreachable.
pub(super) async fn run(
    context: &GuardContext<'_>,
    members: &OldPrimaryMembers,
    primary: &ClusterConfig,
) -> Infallible {
    if !primary.session.has_user() {
        return std::future::pending().await;
    }
    loop {
        let duties = *context.duties.borrow();
        let mut pause = WHILE_UNREACHABLE;
        if duties.policy != Some(GuardPolicy::Freeze) || duties.finding == OldPrimaryFinding::Reused
        {
            context.page.send_modify(|page| page.login_error = None);
        } else if let Some(member) = members.serving() {
            // A new session, because a token can outlast its password.
            let config = ClusterConfig {
                endpoints: vec![member.endpoint().to_owned()],
                session: primary.session.as_user(&primary.user),
                ..primary.clone()
            };
            let old = config.cluster(Role::PRIMARY, Duration::ZERO);
            let denial = Box::pin(denial(&old)).await;
            pause = denial.as_ref().map_or(CHECK_EVERY, |_| AFTER_DENIAL);
            publish(context, denial);
        }
        sleep(pause).await;
    }
}

async fn denial(old: &Cluster) -> Option<Failure> {
    let login = async { old.log_in(&old.connection_without_login().await?).await };
    match login.await {
        Err(failure) if failure.is_login_rejected() => Some(failure),
        // The guard's polls report an outage.
        Ok(_) | Err(_) => old.root_denial().await,
    }
}

fn publish(context: &GuardContext<'_>, denial: Option<Failure>) {
    let error = denial
        .map(|denial| message!["its login could not freeze the old primary: ", denial.detail()]);
    context.page.send_modify(|page| {
        if let Some(error) = error.as_ref().filter(|_| page.login_error.is_none()) {
            tracing::warn!(%error, "the guard is interrupted");
        }
        page.login_error = error;
    });
}
