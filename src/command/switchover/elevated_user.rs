//! Detects a user that would have more permissions in the promoted standby than on the primary.
//! `promote` and `switch` warn about it before and after the promotion.

use itertools::Itertools as _;

use super::assessment::Assessment;
use super::clusters::Clusters;
use crate::exit::Fatal;
use crate::pipeline::plan::auth::{ROOT, StandbyLogin};
use crate::pipeline::resolve::AuthState;
use crate::standby::Auth as _;
use crate::text::Escape as _;

/// A user of the primary whose name is also the common name of etcd-syncer's certificate. In the
/// standby that user has role root, and a promotion cannot replace it, so an application with the
/// same certificate gains root access.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct ElevatedUser {
    pub name: String,
    /// The user's roles on the primary.
    pub roles: Vec<String>,
}

impl ElevatedUser {
    pub(super) fn find(primary: &AuthState, name: &str, access: StandbyLogin) -> Option<Self> {
        let user = primary.users().get(name)?;
        let is_root = user.roles.iter().any(|role| role == ROOT);
        (access == StandbyLogin::Certificate && primary.is_enabled() && !is_root).then(|| Self {
            name: name.to_owned(),
            roles: user.roles.clone(),
        })
    }

    #[must_use]
    pub fn warning(&self) -> String {
        let roles = self.roles.iter().map(|role| role.in_quotes()).join(", ");
        format!(
            "user {} has roles [{roles}] on the primary, but has role root in the standby because \
             --standby-cert has its name; hint: once etcd-syncer has exited, grant the user those \
             roles and revoke root; hint: to avoid this, issue a separate certificate for \
             etcd-syncer",
            self.name.in_quotes()
        )
    }
}

/// Finds the elevated user before a promotion, using the ledger of the running stream.
pub(super) async fn elevated_user(
    clusters: &Clusters,
    assessment: &Assessment,
) -> Result<Option<ElevatedUser>, Fatal> {
    let (config, checkpoint) = (&clusters.standby, &assessment.checkpoint);
    let has_users = checkpoint.is_consistent() && !checkpoint.scope.mode.is_shared();
    if config.access != StandbyLogin::Certificate || assessment.promotion.is_some() || !has_users {
        return Ok(None);
    }
    let (mut standby, _) = clusters.standby().await?;
    if !standby.is_auth_enabled().await? {
        return Ok(None);
    }
    let ledger = clusters.ledger();
    let recorded = ledger.read(&mut standby, &clusters.stream).await?;
    let primary = recorded.state.auth();
    Ok(ElevatedUser::find(primary, &config.user, config.access))
}
