//! `make bench`: compares each mode of etcd-syncer with `etcdctl make-mirror` in one run.
//!
//! 1. **Copy** (`copy`). Each tool in turn copies a filled primary, whose log is compacted, into an
//!    empty standby.
//! 2. **Follow** (`follow`). Each mode replicates two loads, each between new clusters. Every put
//!    is a new key, so no tool can save work by skipping overwritten values.
//! 3. **Recover** (`recover`). The exact replay of a backlog, compared with 64 ordinary clients of
//!    the same standby, and the duration of a promotion.
//! 4. **Large** (`large`). The slowest put and the pause of a switchover, by the size of the
//!    database.
//! 5. **Restore** (`restore`). A restore from the archive, beside `replay` and etcdbrctl.
//! 6. **Archive** (`archive`). A day's log from a distant store, and the cost of archiving.
//! 7. **Undo** (`undo`). `history` and `undo` of a deleted prefix, beside `restore`.
//! 8. **Feed change** (`feed_change`). The slowest put while the archive changes to a watch.
//! 9. **Lease turnover** (`lease_turnover`). The pause of a switchover while leases end and begin.
//! 10. **Encryption** (`encryption`). A restore with encryption, beside one without.
//! 11. **Archive age** (`archive_age`). The costs of an archive of 70 days, beside one of a day.
//! 12. **Registrations** (`registrations`). The time for many keys that look like one lock's.
//! 13. **Moves** (`moves`). Switchovers and failovers, and the padding of an empty standby.
//!
//! The primary, the standby, the tool and the writers share one machine's CPUs.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "for a person")]

mod archive;
mod archive_age;
mod args;
mod copy;
mod encryption;
mod feed_change;
mod follow;
mod large;
mod lease_turnover;
mod load;
mod markers;
mod moves;
mod recover;
mod registrations;
mod report;
mod restore;
mod results;
mod setup;
mod tool;
mod undo;

use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Parser;

use args::{Args, Part};
use results::{Figures, Follow};
use setup::Setup;
use tool::{Kind, programs};

fn main() -> ExitCode {
    let args = Args::parse();
    // Cargo starts this program in its package, but the user's paths are relative to the Makefile.
    if let Err(error) = std::env::set_current_dir(etcd_syncer_harness::repository()) {
        eprintln!("cannot enter the repository: {error}");
        return ExitCode::FAILURE;
    }
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("cannot start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let done = runtime.block_on(etcd_syncer_harness::unless_interrupted(run(&args)));
    runtime.shutdown_background();
    match done {
        Ok(Some(())) => ExitCode::SUCCESS,
        Ok(None) => {
            eprintln!("\ninterrupted: all processes are stopped and their directories removed");
            ExitCode::from(130)
        }
        Err(error) => {
            eprintln!("\nthe benchmark failed: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn follow_all(args: &Args, setup: &Setup) -> Result<Vec<Follow>> {
    let mut rows = Vec::new();
    for load in &args.loads {
        for kind in &args.modes {
            let baseline = args.baseline.as_deref().filter(|_| *kind != Kind::Mirror);
            for program in programs(baseline) {
                rows.push(Box::pin(follow::run(setup, *load, *kind, program)).await?);
            }
        }
    }
    Ok(rows)
}

/// Prints progress to stderr and results to stdout.
async fn run(args: &Args) -> Result<()> {
    let setup = Setup::new(args).await?;
    let mut copy = Vec::new();
    let mut follow = Vec::new();
    let mut recover = None;
    if args.parts.contains(&Part::Copy) {
        copy = Box::pin(copy::run(&setup)).await?;
    }
    if args.parts.contains(&Part::Follow) {
        follow = Box::pin(follow_all(args, &setup)).await?;
    }
    if args.parts.contains(&Part::Recover) {
        recover = Some(Box::pin(recover::run(&setup)).await?);
    }
    let mut large = Vec::new();
    if args.parts.contains(&Part::Large) {
        for shape in &args.shapes {
            large.push(Box::pin(large::run(&setup, *shape)).await?);
        }
    }
    let mut restore = Vec::new();
    if args.parts.contains(&Part::Restore) {
        let baseline = args.baseline.as_deref();
        restore = Box::pin(restore::run(&setup, args.etcdbrctl.as_deref(), baseline)).await?;
    }
    let mut restore_day = Vec::new();
    if args.parts.contains(&Part::RestoreDay) {
        restore_day = Box::pin(archive::restore_day(&setup, args.baseline.as_deref())).await?;
    }
    let mut encryption = Vec::new();
    if args.parts.contains(&Part::Encryption) {
        encryption = Box::pin(encryption::run(&setup)).await?;
    }
    let mut archive_costs = Vec::new();
    if args.parts.contains(&Part::ArchiveCosts) {
        archive_costs = Box::pin(archive::instance_costs(&setup, args.baseline.as_deref())).await?;
    }
    let mut archive_age = Vec::new();
    if args.parts.contains(&Part::ArchiveAge) {
        archive_age = Box::pin(archive_age::run(&setup)).await?;
    }
    let mut undo = Vec::new();
    if args.parts.contains(&Part::Undo) {
        undo = Box::pin(undo::run(&setup, args.baseline.as_deref())).await?;
    }
    let mut feed_change = None;
    if args.parts.contains(&Part::FeedChange) {
        feed_change = Some(Box::pin(feed_change::run(&setup)).await?);
    }
    let mut lease_turnover = Vec::new();
    if args.parts.contains(&Part::LeaseTurnover) {
        lease_turnover = Box::pin(lease_turnover::run(&setup)).await?;
    }
    let mut registrations = Vec::new();
    if args.parts.contains(&Part::Registrations) {
        registrations = Box::pin(registrations::run(&setup, args.baseline.as_deref())).await?;
    }
    let mut moves = Vec::new();
    if args.parts.contains(&Part::Moves) {
        moves = Box::pin(moves::run(&setup, args.baseline.as_deref())).await?;
    }
    let figures = Figures {
        moves,
        registrations,
        lease_turnover,
        feed_change,
        undo,
        restore_day,
        encryption,
        archive_costs,
        archive_age,
        restore,
        conditions: setup.conditions,
        copy,
        follow,
        recover,
        large,
    };
    print_results(args, &figures)
}

fn print_results(args: &Args, figures: &Figures) -> Result<()> {
    println!("{}", report::tables(figures));
    if let Some(path) = &args.json {
        let text = serde_json::to_string_pretty(figures).context("cannot write JSON")?;
        std::fs::write(path, text + "\n")
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}
