//! The checks with which the reconciler stops a stream, before it would leave the standby less
//! protected than the primary, or delete the standby's own users.

use std::time::Duration;

use etcd_syncer_base::text::{Message, ToMessage as _};
use etcd_syncer_model::pipeline::plan::auth::{
    AuthCall, AuthNotReplicated, CannotEnable, Name, Plan, Store, check_login, check_own_names,
    names_of,
};
use etcd_syncer_model::pipeline::resolve::{AuthState, Login};
use tokio::time::Instant;

use super::{AuthReconciler, read_failed};
use crate::standby::{Auth, Failure};
use crate::{WriteError, promoted_user};

/// How often to check that a standby whose users are not replicated still has auth enabled.
const RECHECK_PERIOD: Duration = Duration::from_secs(300);

impl AuthReconciler {
    /// True if the standby has auth enabled. With `root`, that user must also have this option,
    /// unless others use the standby.
    pub(crate) async fn is_enabled<S: Auth>(
        &mut self,
        standby: &mut S,
        root: Option<Login>,
    ) -> Result<bool, WriteError> {
        let root = root.filter(|_| self.tenancy.is_none());
        loop {
            match read_protection(standby, root).await {
                Ok(is_enabled) => {
                    self.write_error.send_replace(None);
                    return Ok(is_enabled);
                }
                Err(failure) => self.recover(standby, read_failed(failure)).await?,
            }
        }
    }

    /// For a stream that does not replicate the users of a primary with auth.
    pub(crate) async fn require_enabled<S: Auth>(
        &mut self,
        standby: &mut S,
        obstacle: CannotEnable,
    ) -> Result<(), WriteError> {
        if !self.is_enabled(standby, None).await? {
            return Err(WriteError::Unsafe(self.publish_obstacle(&Store::default(), obstacle)));
        }
        if obstacle == CannotEnable::NotAllUsers {
            self.recheck_at = Some(Instant::now() + RECHECK_PERIOD);
        }
        Ok(())
    }

    /// Stops the checks that [`Self::require_enabled`] has scheduled.
    pub(crate) fn cancel_recheck(&mut self) {
        self.recheck_at = None;
    }

    pub(super) fn check_protection(
        &self,
        primary: &AuthState,
        store: &Store,
        plan: &Plan,
    ) -> Result<(), Message> {
        if !primary.is_enabled() {
            return Ok(());
        }
        if let Some(obstacle) = plan.shortfall.enable {
            return Err(self.publish_obstacle(store, obstacle));
        }
        if !store.enabled && !plan.calls.contains(&AuthCall::Enable) {
            return Err(self.publish_obstacle(store, CannotEnable::NotAllUsers));
        }
        check_login(primary, &self.own_user, self.access)
    }

    /// Refuses the stream's first plan if it deletes a name that the primary does not have.
    pub(super) fn check_own_names(
        &mut self,
        wanted: &AuthState,
        plan: &Plan,
    ) -> Result<(), Message> {
        if !self.spares_own_names {
            return Ok(());
        }
        let deleted = plan.calls.iter().filter_map(|call| {
            if let AuthCall::DeleteUser { name } = call {
                Some(Name::User(name.clone()))
            } else if let AuthCall::DeleteRole { name } = call {
                Some(Name::Role(name.clone()))
            } else {
                None
            }
        });
        let replicated = names_of(wanted);
        let own = deleted.filter(|name| !replicated.contains(name)).collect();
        check_own_names(own, &[promoted_user(&self.own_user)])?;
        self.spares_own_names = false;
        Ok(())
    }

    fn publish_obstacle(&self, store: &Store, obstacle: CannotEnable) -> Message {
        self.publish(store, AuthNotReplicated { enable: Some(obstacle), ..Default::default() });
        obstacle.to_message()
    }
}

async fn read_protection<S: Auth>(standby: &mut S, root: Option<Login>) -> Result<bool, Failure> {
    match (standby.is_auth_enabled().await?, root) {
        (true, Some(root)) => Ok(standby.root_has_password().await? != (root == Login::NoPassword)),
        (is_enabled, _) => Ok(is_enabled),
    }
}
