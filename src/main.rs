//! The `etcd-syncer` binary: runs the command line, and converts the outcome to an exit code.

use std::process::ExitCode;

use etcd_syncer_command::standard_error;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long the allocator keeps free pages. Its default raises a restore's peak by a quarter.
const PURGE_DELAY_MILLISECONDS: std::ffi::c_long = 10;

fn main() -> ExitCode {
    mimalloc::option_set(
        mimalloc::sys::mi_option_purge_delay,
        PURGE_DELAY_MILLISECONDS,
    );
    let code = match etcd_syncer::cli::main() {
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
