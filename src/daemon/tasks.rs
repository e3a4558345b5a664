//! Starts the background tasks that run beside the life cycle, on active and passive instances.
//! They end when the roles change, and start again for the new direction.
//!
//! Work that needs the lock belongs to the life cycle: see `claim_standby` and `lifecycle`. The
//! archive's tasks outlast a direction, and [`etcd_syncer_archive::write`] lists them.

use std::convert::Infallible;
use std::future::pending;

use etcd_syncer_config::ClusterConfig;
use etcd_syncer_source::Context;
use etcd_syncer_status::{Board, poll_standby_space};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tracing::Instrument as _;

use super::checks::{
    check_application_endpoint, check_clusters, check_members, check_primary, check_v2_keys,
};
use super::lease_signals::readers_signal;
use super::process::return_memory;
use super::{flush_standby_log, known_members, note_in_sync};

/// Runs all tasks until the future is dropped.
pub(super) async fn run(context: &Context) -> Infallible {
    let config = &*context.config;
    let control = &*context.control;
    let facts = context.facts();
    // A separate token, so that a rejected password does not stop requests that need no login.
    let checked = config.primary.as_ref().map(|primary| ClusterConfig {
        session: primary.session.as_user(&primary.user),
        ..primary.clone()
    });
    let mut tasks = Tasks::default();
    tasks.add("certificates", check_members::refresh_certificates(config, facts));
    tasks.add("v2-keys", check_v2_keys::check(config, facts));
    tasks.add("application-endpoint", check_application_endpoint::run(config, facts));
    tasks.add("known-members", known_members::record(context));
    tasks.add("return-memory", return_memory::while_idle(facts));
    if let Some(primary) = &config.primary {
        tasks.add("primary-reach", check_clusters::primary_reach(primary, control));
    }
    if let Some(primary) = &checked {
        tasks.add("primary-access", check_clusters::primary_access(primary, config, control));
        if config.standby.is_none() {
            tasks.add("has-clients", check_primary::has_clients(primary, config, control));
        }
    }
    if let Some(standby) = &config.standby {
        tasks.add("may-freeze", check_primary::may_freeze(checked.as_ref(), config, control));
        tasks.add("in-sync", note_in_sync::run(facts, &control.replica));
        tasks.add("readers-signal", readers_signal::publish(standby, context));
        tasks.add("standby-reach", check_clusters::standby_reach(standby, facts));
        tasks.add("standby-access", check_clusters::standby_access(standby, config, facts));
        tasks.add("standby-members", check_members::standby_members(standby, config, facts));
        tasks.add("standby-space", poll_space(standby, context.board()));
        tasks.add("passive-scope", check_clusters::passive_scope(standby, config, control));
        tasks.add("login-tokens", check_members::login_tokens(standby, config, facts));
        tasks.add("v2-keys-signal", check_v2_keys::signal(standby, config, facts));
        tasks.add("flush-standby-log", flush_standby_log::after_each_installation(standby, facts));
    }
    match tasks.0.next().await {
        Some(never) => never,
        None => pending().await,
    }
}

async fn poll_space(standby: &ClusterConfig, board: &Board) -> Infallible {
    poll_standby_space(board, standby.open_without_retries().cluster()).await
}

#[derive(Default)]
struct Tasks<'a>(FuturesUnordered<BoxFuture<'a, Infallible>>);

impl<'a> Tasks<'a> {
    /// At level debug, each of the task's log lines has its name.
    fn add(&mut self, name: &'static str, task: impl Future<Output = Infallible> + Send + 'a) {
        self.0.push(Box::pin(task.instrument(tracing::debug_span!("task", name))));
    }
}
