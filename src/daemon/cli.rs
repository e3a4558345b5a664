//! The entry point of `etcd-syncer run`: sets up logging, status and signal handling, and starts
//! the daemon.

use std::io::IsTerminal as _;
use std::time::Duration;

use etcd_syncer_base::exit::{Exit, Fatal};
use etcd_syncer_base::text::message;
use etcd_syncer_command::arguments::hook_syntax::check_hook;
use etcd_syncer_command::arguments::option_sources::Sources;
use etcd_syncer_config::{Config, FenceArgs, Hook, HookArgs, LogFormat, RunArgs};
use etcd_syncer_source::Control;
use etcd_syncer_status::Board;

use crate::{Current, board_for};

/// How long the shutdown waits for blocking file operations.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Options of `run`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    hook: HookArgs,
    #[command(flatten)]
    fence: FenceArgs,
}

/// The validated options of one direction.
struct Checked {
    config: Config,
    hook: Option<Hook>,
}

impl Checked {
    fn of(sources: &Sources) -> Result<Self, Fatal> {
        let args: Args = sources.options()?;
        let mut config = args.run.check().map_err(|error| sources.locate(error))?;
        config.fencing = args.fence.fencing();
        config.unchecked_auth = args.fence.unchecked_auth;
        config.application_endpoint = args.hook.application_endpoint();
        Ok(Self { config, hook: args.hook.hook() })
    }
}

pub fn main(
    sources: &Sources,
    reverse: Option<&Sources>,
    file_options: clap::Command,
    commit: Option<&str>,
) -> Result<Exit, Fatal> {
    let Checked { config, hook } = Checked::of(sources)?;
    let reverse = reverse.map(Checked::of).transpose()?;
    let mut process = Board::new(&config.replica.stream, String::new(), Vec::new());
    process.facts.connections.config.clone_from(&sources.config_file);
    etcd_syncer_command::console::logging::start_log(
        config.process.log_format,
        config.process.log_level,
        process.events.clone(),
        commit,
    );
    super::process::watch_config_file::start(
        sources.as_written.clone(),
        file_options,
        process.changed_settings.clone(),
    );
    let runtime = etcd_syncer_command::runtime()?;
    let log_format = config.process.log_format;
    let result = runtime.block_on(async {
        // systemd counts death by SIGHUP as a clean exit, and would not restart the service.
        if !std::io::stdin().is_terminal() {
            etcd_syncer_command::console::unix_signals::survive_hangups(
                "a changed configuration needs a restart",
            )?;
        }
        for hook in hook.iter().chain(reverse.iter().flat_map(|reverse| &reverse.hook)) {
            if let Err(error) = check_hook(hook).await {
                let warning =
                    message!["a promotion on this host would not move the clients: ", error];
                tracing::warn!(event = "hook-cannot-run", "{warning}");
                process.facts.checks.send_modify(|checks| checks.hook_error = Some(warning));
            }
        }
        let current = Current::new(Control::new(board_for(&config, &process)));
        super::process::snapshot_progress::watch(current.clone());
        let safe_to_stop = crate::until_safe_to_stop(current.clone());
        let stop = etcd_syncer_command::console::unix_signals::stop_on_signals(safe_to_stop)?;
        let reverse = reverse.map(|reverse| reverse.config);
        crate::run(config, reverse, current, stop).await
    });
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    if let Err(error) = etcd_syncer_net::service_files::hand_over_pending() {
        tracing::warn!(%error, "cannot give the archive's last files to the service's user");
    }
    match (result, log_format) {
        // A collector of JSON lines would drop the one line that explains the exit.
        (Err(Fatal { cause, message, .. }), LogFormat::Json) => {
            tracing::error!(event = message.id(), reason = %message, "exiting");
            Ok(Exit::Stopped(cause))
        }
        (result, LogFormat::Json | LogFormat::Text) => result,
    }
}
