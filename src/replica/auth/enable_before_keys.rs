//! Enables the standby's auth ahead of the primary's log, so that no key is ever written into an
//! open standby while the primary has auth.

use etcd_syncer_base::etcd::ids::RaftIndex;
use etcd_syncer_model::pipeline::plan::auth::{CannotEnable, ROOT, check_login, with_auth_enabled};
use etcd_syncer_model::pipeline::resolve::{AuthState, Login};

use crate::standby::{Auth, Standby};
use crate::{Replica, WriteError};

/// A primary that has auth enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrimaryAuth {
    /// The source will deliver the users. `root` is how that user logs in.
    Replicated { root: Login },
    /// The source may not read the users.
    Hidden,
}

impl<S: Standby + Auth> Replica<S> {
    /// Makes sure that the standby has auth enabled, and keeps it enabled while the stream is below
    /// the index `from`, whatever the entries up to there say.
    pub async fn expect_auth(
        &mut self,
        primary: PrimaryAuth,
        from: RaftIndex,
    ) -> Result<(), WriteError> {
        self.control.current_from.send_replace(from);
        let known = self.state().auth().clone();
        self.enable_auth_early(&known, primary).await
    }

    /// Runs before the first key of a snapshot, whose users are written only after the last.
    pub(crate) async fn protect_for_snapshot(
        &mut self,
        known: &AuthState,
        snapshot: &AuthState,
    ) -> Result<(), WriteError> {
        let Some(root) = snapshot.users().get(ROOT).filter(|_| snapshot.is_enabled()) else {
            return Ok(());
        };
        if self.options.has_users() {
            check_login(snapshot, &self.options.user, self.options.access)
                .map_err(WriteError::Unsafe)?;
        }
        self.enable_auth_early(known, PrimaryAuth::Replicated { root: root.login }).await
    }

    /// `known` has the users that the stream has replicated so far.
    async fn enable_auth_early(
        &mut self,
        known: &AuthState,
        primary: PrimaryAuth,
    ) -> Result<(), WriteError> {
        let is_empty = self.checkpoint.index == RaftIndex(0) && self.is_streaming();
        let standby = self.writer.standby();
        let root = match primary {
            _ if !self.options.has_users() => {
                return self.auth.require_enabled(standby, CannotEnable::NotAllUsers).await;
            }
            PrimaryAuth::Hidden => {
                return self.auth.require_enabled(standby, CannotEnable::HiddenUsers).await;
            }
            PrimaryAuth::Replicated { root } => root,
        };
        // Root's option can be changed only while auth is disabled, so before the first key.
        let goal = is_empty.then_some(root);
        if self.auth.is_enabled(standby, goal).await? {
            return Ok(());
        }
        self.writer.check_fence().await?;
        self.auth.set_guard(self.writer.written_at().unwrap_or_default());
        self.auth.set_outdated(false);
        let digest_key = self.pipeline.state().digest_key();
        let enabled = with_auth_enabled(known, root);
        self.auth.reconcile_to(self.writer.standby(), &enabled, digest_key).await
    }
}
