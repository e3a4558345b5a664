//! The `etcd-syncer` binary: runs the command line, and converts the outcome to an exit code.

#[cfg(target_env = "gnu")]
mod name_service;

use std::process::ExitCode;

use etcd_syncer_base::exit::{Exit, Fatal};
use etcd_syncer_command::console::standard_error;

/// mimalloc restores a long log in two thirds of the time that glibc's allocator takes. jemalloc is
/// about as fast, but takes eight times as long to compile, and fixes the page size at build time,
/// which differs between Arm systems.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long the allocator keeps free pages. Its default raises a restore's peak by a quarter.
const PURGE_DELAY_MILLISECONDS: std::ffi::c_long = 10;

fn main() -> ExitCode {
    etcd_syncer_net::service_files::keep_new_files_private();
    mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, PURGE_DELAY_MILLISECONDS);
    let code = match run() {
        Ok(exit) => exit.code(),
        Err(fatal) => {
            let lines = format!("etcd-syncer: {}\n", fatal.message.to_lines());
            // If standard error is closed, there is nowhere left to report that.
            let _ = standard_error::write_lines(tracing::Level::ERROR, lines.as_bytes());
            fatal.cause.exit_code()
        }
    };
    ExitCode::from(code)
}

fn run() -> Result<Exit, Fatal> {
    #[cfg(target_env = "gnu")]
    name_service::use_built_in_services()
        .map_err(|error| Fatal::new(etcd_syncer_base::exit::Cause::Failed, error))?;
    etcd_syncer::cli::main()
}
