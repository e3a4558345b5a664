//! Creates etcd-syncer's user in a cluster that only knows the other cluster's user: an old primary
//! before its rejoin, or a site that was restored from the other site's data.

use etcd_client::UserAddOptions;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::Escape as _;
use etcd_syncer_command::stream::standby_login::StandbyLogins;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_net::client::{Failure, KnownError, Role};

use crate::report::step_timings::StepLog;

pub(crate) const OLD_PRIMARY: Role = Role::STANDBY.with_name("old primary");

#[derive(Clone, Debug)]
pub(crate) struct BorrowedLogin {
    /// The cluster with its configured login, which it rejects.
    own: ClusterConfig,
    /// The same cluster with the other cluster's login, which it accepts.
    pub(crate) admin: ClusterConfig,
}

impl BorrowedLogin {
    /// `None` unless `cluster` rejects its own login and accepts that of `other`. If it rejects
    /// both, the caller's next request reports that.
    pub(crate) async fn find(cluster: &ClusterConfig, other: &ClusterConfig) -> Option<Box<Self>> {
        let is_rejected = match log_in(cluster).await {
            // The request may have succeeded as the user of the client certificate.
            Ok(config) => config.session.has_rejected_password(),
            Err(failure) => matches!(failure, Failure::Refused(_)),
        };
        if !is_rejected {
            return None;
        }
        let admin = ClusterConfig {
            user: other.user.clone(),
            session: cluster.session.with_login_of(&other.session),
            ..cluster.clone()
        };
        log_in(&admin).await.ok()?;
        Some(Box::new(Self { own: cluster.clone(), admin }))
    }

    /// Like `create_user`, for a site that becomes the primary. If the other site's user has the
    /// same name, the site gets the user that a promotion would create.
    pub(crate) async fn create_primary_user(&self, steps: &mut StepLog<'_>) -> Result<(), Fatal> {
        let Err(error) = self.create_user(steps).await else {
            return Ok(());
        };
        let promoted = Self { own: self.own.as_promoted_user(), ..self.clone() };
        promoted.create_user(steps).await.or(Err(error))
    }

    /// Creates the cluster's own user with role root. This is safe to repeat, and never changes the
    /// password of an existing user.
    pub(crate) async fn create_user(&self, steps: &mut StepLog<'_>) -> Result<(), Fatal> {
        let admin = log_in(&self.admin).await?;
        let cluster = admin.connect(OLD_PRIMARY).await?;
        let user = self.own.user.as_str();
        let password = self
            .own
            .session
            .credentials()
            .map(|login| String::from_utf8_lossy(login.password.expose()));
        let password = password.as_deref();
        let adding = cluster.call_with_retry(|connection| async move {
            let options = password.is_none().then(|| UserAddOptions::new().with_no_pwd());
            let mut auth = connection.client.auth_client();
            auth.user_add(user, password.unwrap_or_default(), options).await
        });
        let failed = |failure: &Failure| cluster.fatal("create --standby-user in", failure);
        match adding.await {
            Err(failure) if !failure.is(KnownError::USER_ALREADY_EXISTS) => {
                return Err(failed(&failure));
            }
            Ok(_) | Err(_) => {}
        }
        // A user of the same name with another password is not etcd-syncer's, and gets no role.
        let own = self.own.starting_at(cluster.endpoint()).cluster(OLD_PRIMARY, self.own.timeout);
        let connection = own.connection_without_login().await?;
        own.log_in(&connection).await.map_err(|failure| failed(&failure))?;
        cluster
            .call_with_retry(|connection| async move {
                connection.client.auth_client().user_grant_role(user, "root").await
            })
            .await
            .map_err(|failure| failed(&failure))?;
        let site = self.own.site().unwrap_or("the old primary");
        let what = format!("created user {} in {site}", user.in_quotes());
        steps.progress("login-created", what);
        Ok(())
    }
}

/// Returns the configuration with the login and the endpoint that have worked.
async fn log_in(cluster: &ClusterConfig) -> Result<ClusterConfig, Failure> {
    Ok(StandbyLogins::default().connect(cluster).await?.config)
}
