//! `etcd-syncer confirm-retention`: lets a running instance apply a much shorter retention at once.

use std::path::PathBuf;

use etcd_syncer_archive::write::confirm_retention;
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_command::console::output;

/// Options of `confirm-retention`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Data directory of the instance whose status announces the shorter retention.
    #[arg(long, env = "ETCD_SYNCER_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

pub fn main(args: &Args) -> Result<Exit, Fatal> {
    // The parser cannot require the option, because the configuration file is read afterwards.
    let Some(data_dir) = &args.data_dir else {
        return Err(fatal![
            Cause::Usage,
            "--data-dir is missing",
            hint = "pass it, or pass the instance's file with --config"
        ]);
    };
    let directory = data_dir.display();
    let runtime = etcd_syncer_command::runtime()?;
    let confirmed = runtime.block_on(confirm_retention(data_dir));
    let is_accepted = confirmed.map_err(|error| {
        fatal![
            Cause::Failed,
            "cannot reach an instance with an archive through {directory}: {error}",
            hint = "run the command from the status as root, on the instance's host"
        ]
    })?;
    if !is_accepted {
        return Err(fatal![
            Cause::Failed,
            "no instance in {directory} waits to apply a shorter retention",
            hint = "restart the instance with the new retention, and wait until its status \
                    announces the deletion"
        ]);
    }
    output::print_wrapped(
        "The shorter retention is in force, and the instance will delete the older states.",
    )?;
    Ok(Exit::Ok)
}
