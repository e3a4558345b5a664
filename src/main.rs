//! The `etcd-syncer` binary: runs the command line, and converts the outcome to an exit code.

use std::io::Write;
use std::process::ExitCode;

fn main() -> ExitCode {
    let code = match etcd_syncer::cli::main() {
        Ok(exit) => exit.code(),
        Err(fatal) => {
            let message = fatal.message.to_lines();
            // If standard error is closed, there is nowhere left to report that.
            let _ = writeln!(std::io::stderr(), "etcd-syncer: {message}");
            fatal.cause.exit_code()
        }
    };
    ExitCode::from(code)
}
