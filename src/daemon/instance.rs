//! The state of a running instance, shared by the other files of the daemon.

use std::sync::Arc;

use etcd_syncer_archive::write::{self, Archiver, Setup};
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_config::{ClusterConfig, Config};
use etcd_syncer_model::ledger::checkpoint::Holder;
use etcd_syncer_replica::Metrics;
use etcd_syncer_replica::lock::Lock;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_source::{Context, Control, OpenSource};
use etcd_syncer_status::{ArchiveSetup, Board};
use tokio_util::sync::CancellationToken;

use super::data_dir::DataDir;

/// One direction's replication or guard. All but `context` lives as long as the process.
#[derive(Clone)]
pub struct Instance {
    /// Its `stop` is cancelled on shutdown, and at the end of this direction's turn.
    pub(super) context: Context,
    pub(super) source: Arc<dyn OpenSource>,
    pub(super) metrics: Metrics,
    pub(super) data_dir: Arc<DataDir>,
}

/// The state of an instance while it holds the lock.
pub(super) struct ActiveInstance {
    pub(super) context: Context,
    /// Its first endpoint has granted the lock.
    pub(super) standby: ClusterConfig,
    pub(super) metrics: Metrics,
    /// Cancelled on shutdown and after a promotion. Unlike `context.stop`, it outlives the loss of
    /// the lock, so a halt remains visible.
    pub(super) quit: CancellationToken,
    pub(super) holder: Holder,
}

impl Instance {
    /// Locks the data directory, starts any archive, and adds the instance's metrics to `registry`.
    pub fn new(
        context: Context,
        source: Box<dyn OpenSource>,
        registry: &prometheus::Registry,
    ) -> Result<Self, Fatal> {
        let data_dir = DataDir::lock(&context.config.data_dir)?;
        if let Some(settings) = context.config.archive.clone() {
            let setup = Setup {
                has_learner: context.config.source.learner().is_some(),
                has_standby: context.config.standby.is_some(),
            };
            let status = context.facts().archive.clone();
            let archiver = Archiver::new(settings, &context.config.data_dir, setup, status)?;
            write::start(&archiver)?;
            context.control.archiver.get_or_init(|| archiver);
        }
        let failed = |error| fatal![Cause::Failed, "cannot register metrics: {error}"];
        Ok(Self {
            context,
            source: source.into(),
            metrics: Metrics::register(registry).map_err(failed)?,
            data_dir: Arc::new(data_dir),
        })
    }

    /// A successor with a fresh status, which can be stopped by itself.
    pub(super) fn in_direction(&self, config: &Config) -> Self {
        // A token of the last turn may belong to a user or a cluster that no longer exists.
        for cluster in config.primary.iter().chain(&config.standby) {
            cluster.session.forget_login();
        }
        let control = Control::new(board_for(config, self.context.board()));
        if let Some(archiver) = self.context.control.archiver.get() {
            control.archiver.get_or_init(|| Arc::clone(archiver));
        }
        let context = Context::new(config.clone(), control, self.context.stop.child_token());
        Self { context, ..self.clone() }
    }

    pub(super) fn activate(
        &self,
        standby: &ClusterConfig,
        lock: &Lock<EtcdStandby>,
    ) -> ActiveInstance {
        let quit = self.context.stop.child_token();
        ActiveInstance {
            context: self.context.with_stop(quit.child_token()),
            standby: standby.starting_at(lock.standby().endpoint()),
            metrics: self.metrics.clone(),
            quit,
            holder: lock.holder().clone(),
        }
    }
}

/// An empty board for one direction, with the parts of `process` that outlast a direction.
pub fn board_for(config: &Config, process: &Board) -> Board {
    let scope = config.replica.scope.prefixes().to_string();
    let mut board = Board::new(&config.replica.stream, scope, config.tls_configs());
    board.url = config.url();
    board.facts.source_name = config.source.name();
    board.peer_port = config.standby_peer_port().cloned();
    board.facts.archive_setup = config.archive.as_ref().map(|archive| ArchiveSetup {
        url: archive.store.location.to_string(),
        has_standby: config.standby.is_some(),
    });
    board.check_every = config.replica.check_every.filter(|_| config.standby.is_some());
    board.facts.connections = config.connections();

    board.facts.connections.config.clone_from(&process.facts.connections.config);
    board.facts.started = process.facts.started;
    board.events = process.events.clone();
    board.facts.archive = process.facts.archive.clone();
    board.changed_settings = process.changed_settings.clone();
    board.facts.sites = process.facts.sites.clone();
    let hook_error = process.facts.checks.borrow().hook_error.clone();
    board.facts.checks.send_modify(|checks| checks.hook_error = hook_error);
    board
}
