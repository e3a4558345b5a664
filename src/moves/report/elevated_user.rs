//! A user that has more permissions in the promoted standby than on the primary. Pure.

use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_model::pipeline::plan::auth::{ROOT, StandbyLogin};
use etcd_syncer_model::pipeline::resolve::AuthState;
use itertools::Itertools as _;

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
    pub(crate) fn find(primary: &AuthState, name: &str, access: StandbyLogin) -> Option<Self> {
        let user = primary.users().get(name)?;
        let is_root = user.roles.iter().any(|role| role == ROOT);
        (access == StandbyLogin::Certificate && primary.is_enabled() && !is_root)
            .then(|| Self { name: name.to_owned(), roles: user.roles.clone() })
    }

    pub fn warning(&self) -> Message {
        let roles = self.roles.iter().map(|role| role.in_quotes()).join(", ");
        message![
            format!(
                "user {} has roles [{roles}] on the primary, but has role root in the standby \
                 because --standby-cert has its name",
                self.name.in_quotes()
            ),
            hint = "once etcd-syncer has exited, grant the user those roles and revoke root",
            hint = "to avoid this, issue a separate certificate for etcd-syncer"
        ]
    }
}
