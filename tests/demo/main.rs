//! `make demo`: replicates a real etcd cluster to a seeded standby, kills the primary's leader
//! under load, undoes a deletion, switches over and back, and checks that a client kept its watch
//! and its lock. `steps` contains the sequence.
//!
//! Exits with 0 on success, with 1 if a step or a check fails, and with 130 if interrupted. One
//! future owns everything that is started, so dropping it kills the processes and deletes their
//! directories.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "terminal output")]

mod clients;
mod commands;
mod load;
mod screen;
mod steps;
mod switchover;
mod undo;

use std::process::ExitCode;

use clap::Parser;

/// Demonstrates replication and a round trip between two real etcd clusters on this machine.
#[derive(Debug, Parser)]
#[command(name = "demo")]
struct Args {
    /// The etcd version, from 3.4 to 3.7. The default is the newest available.
    #[arg(long, value_name = "X.Y")]
    etcd: Option<String>,
    /// How long to run the load on the primary, in seconds.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u64).range(6..))]
    seconds: u64,
    /// The number of standby members.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    standby_members: u8,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("cannot start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let done = runtime.block_on(etcd_syncer_harness::unless_interrupted(steps::run(&args)));
    runtime.shutdown_background();
    match done {
        Ok(Some(())) => ExitCode::SUCCESS,
        Ok(None) => {
            println!("\nInterrupted: all processes were stopped and their directories deleted.");
            ExitCode::from(130)
        }
        Err(error) => {
            eprintln!("\nThe demo failed: {error:#}");
            ExitCode::FAILURE
        }
    }
}
