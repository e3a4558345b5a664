//! Lets a running process follow the rotation of a password that is stored in a file.

use std::fmt;
use std::sync::Arc;

use etcd_syncer_base::etcd::secret::Secret;
use tokio::sync::watch;

/// Clones share the accepted password.
#[derive(Clone)]
pub struct PasswordFile {
    read: Arc<dyn Fn() -> Option<Secret> + Send + Sync>,
    accepted: watch::Sender<Option<Secret>>,
}

impl PasswordFile {
    /// `read` returns `None` while the file is unusable.
    pub fn new(read: impl Fn() -> Option<Secret> + Send + Sync + 'static) -> Self {
        Self { read: Arc::new(read), accepted: watch::Sender::default() }
    }

    pub(super) fn read(&self) -> Option<Secret> {
        (self.read)()
    }

    /// `None` until the cluster has accepted a password other than the one read at start-up.
    pub(super) fn accepted(&self) -> Option<Secret> {
        self.accepted.borrow().clone()
    }

    pub(super) fn note_accepted(&self, password: Secret) {
        if self.accepted.send_replace(Some(password.clone())) != Some(password) {
            tracing::info!("logged in with the new password in the password file");
        }
    }
}

impl fmt::Debug for PasswordFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PasswordFile").finish_non_exhaustive()
    }
}
