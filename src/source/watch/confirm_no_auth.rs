//! Keeps the writes that follow the primary's `auth enable` out of a standby without auth. IO.
//!
//! etcd neither cancels an open watch then, nor sends an event. So while the primary has no auth, a
//! revision with keys in scope is written only once a later read has found auth still disabled.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::events::RevisionEvents;
use super::shared_state::KnownAuth;
use super::{Interruption, WatchProgress, WatchedPrimary};

/// One read confirms all revisions that were received before it, so this limits their rate.
const READ_EVERY: Duration = Duration::from_millis(10);
const RETRY_EVERY: Duration = Duration::from_millis(200);
const CONFIRMED_WITHIN: Duration = Duration::from_secs(5);

impl WatchedPrimary {
    /// Confirms revisions as they arrive, so that those buffered during a copy can still be written
    /// if the primary is then lost.
    pub(super) async fn confirm_no_auth(&self) -> Infallible {
        let primary = self.with_own_connection();
        let mut progress = self.progress.subscribe();
        loop {
            // `self` keeps the sender alive.
            drop(progress.wait_for(|it| it.auth.is_unknown_at(it.last_in_scope)).await);
            let received = self.progress.borrow().last_in_scope;
            let found = match primary.cluster.has_enabled_auth().await {
                Ok(false) => KnownAuth::DisabledUntil(received),
                Ok(true) => KnownAuth::JustEnabled,
                Err(failure) => {
                    tracing::debug!(%failure, "cannot query the primary's auth, retrying");
                    primary.cluster.switch_endpoint();
                    sleep(RETRY_EVERY).await;
                    continue;
                }
            };
            self.progress.send_modify(|progress| {
                if progress.auth != KnownAuth::Enabled {
                    progress.auth = found;
                }
            });
            sleep(READ_EVERY).await;
        }
    }

    /// Waits until `revisions` may be written. After an error, only those remain that may.
    pub(super) async fn keep_confirmed(
        &self,
        revisions: &mut Vec<RevisionEvents>,
    ) -> Result<(), Interruption> {
        let Some(last) = revisions.iter().rfind(|group| group.touches(&self.scope)) else {
            return Ok(());
        };
        let last = last.revision;
        let mut progress = self.progress.subscribe();
        let is_known = |progress: &WatchProgress| !progress.auth.is_unknown_at(last);
        // The state below shows a timeout too.
        drop(timeout(CONFIRMED_WITHIN, progress.wait_for(is_known)).await);
        let auth = self.progress.borrow().auth;
        match auth {
            KnownAuth::JustEnabled => {
                revisions.clear();
                Err(Interruption::AuthEnabled)
            }
            KnownAuth::DisabledUntil(confirmed) if confirmed < last => {
                revisions.retain(|group| group.revision <= confirmed);
                Err(Interruption::Unreachable("cannot confirm that auth is still disabled".into()))
            }
            KnownAuth::DisabledUntil(_) | KnownAuth::Enabled => Ok(()),
        }
    }
}
