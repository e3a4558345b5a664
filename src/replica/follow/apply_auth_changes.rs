//! Decides when the replication loop changes the standby's users and roles.
//!
//! A batch with auth changes waits until the standby has them: the checkpoint must not pass data
//! that exists only in its entries, such as a password hash. Adding a user costs the standby one
//! password hash (about 60 ms); any other auth change costs one commit.
//!
//! Auth calls create no revision, but a checkpoint does. So an aligned standby gets a change of
//! users at once, and its checkpoint only with the primary's next revision.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::replication_loop::DEFER_MAX;
use crate::standby::{Auth, Leases, Standby};
use crate::{FollowEnd, Replica};

impl<S: Standby + Auth + Leases> Replica<S> {
    /// Applies the auth changes that an earlier instance did not finish, or was unable to make.
    pub(crate) async fn begin_auth(&mut self, stop: &CancellationToken) -> Result<(), FollowEnd> {
        if self.state().auth().is_used() {
            self.reconcile_auth_or_stop(stop).await?;
        }
        self.record_missing_passwords(stop).await
    }

    /// Compares the users and roles again, if that is due.
    pub(crate) async fn recheck_auth(&mut self, stop: &CancellationToken) -> Result<(), FollowEnd> {
        self.auth.set_write_access(*self.control.write_access.borrow());
        if self.auth.recheck_at().is_none_or(|at| at > Instant::now()) {
            return Ok(());
        }
        let cluster = self.writer.standby().client().filter(|_| self.options.has_users());
        if cluster.is_some_and(|cluster| self.auth.awaits_reread(cluster)) {
            return Ok(());
        }
        self.reconcile_auth_or_stop(stop).await?;
        self.record_missing_passwords(stop).await
    }

    /// Applies the auth changes of the deferred entries. Returns the time after which those entries
    /// must be written, if they cannot wait for a revision.
    pub(crate) async fn apply_deferred_auth(
        &mut self,
        stop: &CancellationToken,
    ) -> Result<Option<Duration>, FollowEnd> {
        let Some(last) =
            self.pipeline.open_updates().iter().rfind(|update| update.change.has_auth_changes())
        else {
            return Ok(None);
        };
        // After a restart, a source that polls cannot tell when it has caught up with the standby.
        if self.checkpoint.source.traits().polls_users_and_leases {
            return Ok(Some(DEFER_MAX));
        }
        if self.auth.note_deferred(last.position.index) {
            self.reconcile_auth_or_stop(stop).await?;
        }
        // A promotion must report the passwords that the standby lacks.
        Ok(self.ledger.needs_journal().then_some(Duration::ZERO))
    }

    /// Makes the standby's users and roles match the primary state.
    pub(crate) async fn reconcile_auth_or_stop(
        &mut self,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        // Safe to cancel: the next instance resumes before the entries that made these changes.
        tokio::select! {
            done = self.reconcile_auth() => Ok(done?),
            () = stop.cancelled() => Err(FollowEnd::Stopped),
        }
    }

    /// Records in the ledger whose passwords the standby is missing, if no batch has done so.
    async fn record_missing_passwords(
        &mut self,
        stop: &CancellationToken,
    ) -> Result<(), FollowEnd> {
        if self.ledger.needs_journal() {
            self.commit_or_stop(vec![self.batch(None)], stop).await?;
        }
        Ok(())
    }
}
