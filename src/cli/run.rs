//! The entry point of `etcd-syncer run`: sets up logging, status and signal handling, and starts
//! the daemon.

use std::sync::Arc;
use std::time::Duration;

use crate::command::switchover::check_hook;
use crate::config::{FenceArgs, HookArgs, LogFormat, RunArgs};
use crate::etcd::command_hints::ConfigFile;
use crate::exit::{Exit, Fatal};
use crate::source::Control;
use crate::status::{ArchiveSetup, Board, Events};

/// How long the shutdown waits for blocking file operations.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Options of `run`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    hook: HookArgs,
    #[command(flatten)]
    fence: FenceArgs,
}

pub(super) fn main(args: Args, file: Option<ConfigFile>) -> Result<Exit, Fatal> {
    let (mut config, hook) = (args.run.check()?, args.hook.hook());
    config.fences_primary = args.fence.fence_primary;
    let events = Events::default();
    super::signals_and_logging::start_log(config.log_format, config.log_level, events.clone());
    let (runtime, log_format) = (super::runtime()?, config.log_format);
    let ended = runtime.block_on(async {
        let mut hook_error = None;
        if let Some(hook) = &hook
            && let Err(error) = check_hook(hook).await
        {
            let warning = format!("a promotion on this host would not move the clients: {error}");
            tracing::warn!(event = "hook-cannot-run", "{warning}");
            hook_error = Some(warning);
        }
        let scope = config.replica.scope.prefixes().to_string();
        let mut board = Board::new(&config.replica.stream, scope, config.tls_configs());
        board.url = config.url();
        board.source_name = config.source.name();
        board.peer_port = config.standby.peer_port.clone();
        board.events = events;
        board.archive_setup = config.archive.as_ref().map(|it| ArchiveSetup {
            url: it.store.location.to_string(),
            has_standby: config.has_standby(),
        });
        board.checks.send_modify(|it| it.hook_error = hook_error);
        board.check_every = config.replica.check_every.filter(|_| config.has_standby());
        board.connections = config.connections();
        board.connections.config = file;
        let control = Control::new(board);
        super::snapshot_progress::watch(Arc::clone(control.board()));
        let may_end = crate::daemon::until_safe_to_stop(Arc::clone(&control));
        let stop = super::signals_and_logging::stop_on_signals(may_end)?;
        Box::pin(crate::daemon::run(config, control, stop)).await
    });
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    match (ended, log_format) {
        // A collector of JSON lines would drop the one line that explains the exit.
        (Err(Fatal { cause, message, .. }), LogFormat::Json) => {
            tracing::error!(event = message.id(), reason = %message, "exiting");
            Ok(Exit::Stopped(cause))
        }
        (ended, LogFormat::Json | LogFormat::Text) => ended,
    }
}
