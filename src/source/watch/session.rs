//! The state of the watch source while its instance holds the lock, shared by `replicate`,
//! `command_signals` and `status`.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use etcd_syncer_config::WatchSettings;
use tokio::sync::Notify;

use super::primary::WatchedPrimary;
use crate::Context;

pub(super) struct WatchSession<'a> {
    pub(super) context: &'a Context,
    pub(super) primary: WatchedPrimary,
    pub(super) settings: WatchSettings,
    /// Has deferred updates written without waiting for the next revision.
    pub(super) flush: Arc<Notify>,
    /// Set for the following sessions, once the endpoints turn out to expose only a namespace.
    pub(super) is_namespace: &'a AtomicBool,
}
