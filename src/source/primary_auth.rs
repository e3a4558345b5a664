//! Finds out whether a running primary has auth enabled, and has the standby protected before a
//! source writes its first key. IO.

use std::time::Duration;

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_base::exit::Halt;
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_model::pipeline::plan::auth::{ROOT, check_login};
use etcd_syncer_model::pipeline::resolve::Login;
use etcd_syncer_net::client::{Cluster, Failure, Role};
use etcd_syncer_replica::standby::{Auth as _, EtcdStandby, read_users_of};
use etcd_syncer_replica::{PrimaryAuth, Replica, WriteError};

use crate::{Context, Stop};

const RETRY_EVERY: Duration = Duration::from_secs(1);

/// How user root logs in, or `None` if auth is disabled. Needs no login.
pub(crate) async fn root_login(primary: &Cluster) -> Result<Option<Login>, Failure> {
    let anonymous = primary.with_session(primary.session().without_login());
    if !anonymous.is_auth_enabled().await? {
        return Ok(None);
    }
    let has_password = anonymous.has_password(ROOT).await?;
    Ok(Some(if has_password { Login::Password } else { Login::NoPassword }))
}

/// Refuses an application's certificate before its user gets role root. If the primary's users
/// cannot be read, the replica does so when the source delivers that user.
async fn check_own_login(context: &Context) -> Result<(), Message> {
    let options = &context.config.replica;
    let Some(primary) = context.primary_config().filter(|_| options.has_users()) else {
        return Ok(());
    };
    let primary = primary.cluster(Role::PRIMARY, Duration::ZERO);
    let reading = async {
        primary.find_reachable_endpoint().await?;
        read_users_of(&primary).await
    };
    match reading.await {
        Ok(users) => check_login(&users.to_state(), &options.user, options.access),
        Err(failure) => {
            tracing::debug!(%failure, "cannot read the primary's users");
            Ok(())
        }
    }
}

/// Repeats `query` until it has a result, unless the standby has auth enabled anyway.
pub(crate) async fn protect_standby<F>(
    context: &Context,
    replica: &mut Replica<EtcdStandby>,
    query: impl Fn() -> F,
) -> Result<(), Stop>
where
    F: Future<Output = Result<Option<PrimaryAuth>, Message>>,
{
    let protecting = async {
        loop {
            let why = match query().await {
                Ok(None) => return Ok(()),
                Ok(Some(primary)) => {
                    check_own_login(context).await.map_err(WriteError::Unsafe)?;
                    return replica.expect_auth(primary, RaftIndex(u64::MAX)).await;
                }
                Err(why) => why.without_id(),
            };
            if replica.standby().is_auth_enabled().await == Ok(true) {
                return Ok(());
            }
            context.cannot_join(&message![
                "waiting to learn whether the primary has auth enabled, because the standby has \
                 not: ",
                why,
                hint = "or enable auth in the standby"
            ]);
            tokio::time::sleep(RETRY_EVERY).await;
        }
    };
    let protected = context.unless_stopped(Box::pin(protecting)).await.ok_or(Stop::Cancelled)?;
    protected.map_err(|error| Stop::Halt(Halt::new(error.cause(), &error)))
}
