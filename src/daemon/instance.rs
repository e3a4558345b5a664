//! The state of a running instance, shared by the other files of the daemon.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use super::data_dir::DataDir;
use crate::archive::write::Archiver;
use crate::exit::{Cause, Fatal};
use crate::ledger::checkpoint::Holder;
use crate::replica::Metrics;
use crate::replica::lock::Lock;
use crate::source::{Context, Environment, OpenSource};
use crate::standby::EtcdStandby;

/// The state that lives as long as the process.
pub struct Instance {
    pub(super) env: Environment,
    pub(super) source: Box<dyn OpenSource>,
    pub(super) metrics: Metrics,
    pub(super) data_dir: DataDir,
}

/// The state of an instance while it holds the lock.
pub(super) struct ActiveInstance {
    pub(super) cx: Context,
    pub(super) metrics: Metrics,
    /// Cancelled on shutdown and after a promotion. Unlike `cx.stop`, it outlives the loss of the
    /// lock, so a halt remains visible.
    pub(super) quit: CancellationToken,
    pub(super) holder: Holder,
}

impl Instance {
    /// Locks the data directory, starts any archive, and adds the instance's metrics to `registry`.
    pub fn new(
        env: Environment,
        source: Box<dyn OpenSource>,
        registry: &prometheus::Registry,
    ) -> Result<Self, Fatal> {
        let data_dir = DataDir::lock(&env.config.data_dir)?;
        if let Some(settings) = env.config.archive.clone() {
            let archiver =
                Archiver::start(settings, &env.config.data_dir, env.board().archive.clone())?;
            env.control.archiver.get_or_init(|| archiver);
        }
        let failed = |error| Fatal::new(Cause::Failed, format!("cannot register metrics: {error}"));
        Ok(Self {
            env,
            source,
            metrics: Metrics::register(registry).map_err(failed)?,
            data_dir,
        })
    }

    /// Without a standby there is no lock.
    pub(super) fn activate(&self, lock: Option<&Lock<EtcdStandby>>) -> ActiveInstance {
        let quit = self.env.shutdown.child_token();
        ActiveInstance {
            cx: Context {
                config: Arc::clone(&self.env.config),
                control: Arc::clone(&self.env.control),
                stop: quit.child_token(),
                standby_endpoint: lock.map_or("", |it| it.standby().endpoint()).to_owned(),
            },
            metrics: self.metrics.clone(),
            quit,
            holder: lock.map(Lock::holder).cloned().unwrap_or_default(),
        }
    }
}
