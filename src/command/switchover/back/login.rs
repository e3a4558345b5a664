//! Creates the stream's user in the old primary, which has only ever known the primary's user.

use etcd_client::UserAddOptions;

use super::options::RejoinOptions;
use crate::client::{Failure, Role};
use crate::command::switchover::step_timings::Steps;
use crate::config::ClusterConfig;
use crate::exit::Fatal;
use crate::replica::promoted_user;
use crate::text::Escape as _;

pub(super) const OLD_PRIMARY: Role = Role::STANDBY.with_name("old primary");

impl RejoinOptions {
    /// If the old primary rejects the standby's login and accepts the primary's, uses the latter
    /// until `create_login`. Changes nothing.
    pub(in crate::command::switchover) async fn find_login(&mut self) {
        let is_rejected = match self.as_standby(&self.standby).connect_standby().await {
            // The request may have succeeded as the user of the client certificate.
            Ok((client, _, _)) => client.session.has_rejected_password(),
            Err(failure) => matches!(failure, Failure::Refused(_)),
        };
        if !is_rejected {
            return;
        }
        let admin = ClusterConfig {
            user: self.primary.user.clone(),
            session: self.standby.session.with_login_of(&self.primary.session),
            ..self.standby.clone()
        };
        // Otherwise the next step reports that the standby's login is rejected.
        if self.as_standby(&admin).standby().await.is_ok() {
            self.admin = Some(admin);
        }
    }

    /// For a site that becomes the primary. If the other site's user has its name, the site gets
    /// the user that a promotion would create.
    pub(in crate::command::switchover) async fn create_primary_login(
        &self,
        steps: &mut Steps<'_>,
    ) -> Result<(), Fatal> {
        let Err(error) = self.create_login(steps).await else {
            return Ok(());
        };
        let mut promoted = self.clone();
        promoted.standby.user = promoted_user(&self.standby.user);
        promoted.standby.session = self.standby.session.as_user(&promoted.standby.user);
        promoted.create_login(steps).await.or(Err(error))
    }

    /// Safe to repeat. Never changes the password of an existing user.
    pub(super) async fn create_login(&self, steps: &mut Steps<'_>) -> Result<(), Fatal> {
        let Some(admin) = &self.admin else {
            return Ok(());
        };
        let (admin, _, _) = self.as_standby(admin).connect_standby().await?;
        let old = admin.connect(OLD_PRIMARY).await?;
        let user = self.standby.user.as_str();
        let password = self.standby.session.credentials();
        let password = password.map(|it| String::from_utf8_lossy(it.password.expose()));
        let password = password.as_deref();
        let adding = old.call_with_retry(|to| async move {
            let options = password
                .is_none()
                .then(|| UserAddOptions::new().with_no_pwd());
            let mut auth = to.client.auth_client();
            auth.user_add(user, password.unwrap_or_default(), options)
                .await
        });
        let failed = |failure: &Failure| old.fatal("create --standby-user in", failure);
        match adding.await {
            Err(failure) if !failure.reason().contains("already exists") => {
                return Err(failed(&failure));
            }
            Ok(_) | Err(_) => {}
        }
        // A user of the same name with another password is not etcd-syncer's, and gets no role.
        let own = self.standby.starting_at(old.endpoint());
        let own = own.cluster(OLD_PRIMARY, self.standby.timeout);
        let connection = own.connection_without_login().await?;
        own.log_in(&connection).await.map_err(|it| failed(&it))?;
        let granting = old.call_with_retry(|to| async move {
            to.client.auth_client().user_grant_role(user, "root").await
        });
        granting.await.map_err(|it| failed(&it))?;
        let site = self.standby.site().unwrap_or("the old primary");
        let what = format!("created user {} in {site}", user.in_quotes());
        steps.progress("login-created", what);
        Ok(())
    }
}
