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
//! 14. **Lag** (`lag`). Each set-up under each load, to a distant standby.
//! 15. **Reading** (`reading`). `history` and `show` for a snapshot, beside etcd's own tools.
//! 16. **Exact copy** (`exact_copy`). A first copy of a million revisions, and the pause of a
//!     switchover with 50,000 leased keys.
//!
//! The primary, the standby, the tool and the writers share one machine's CPUs.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "for a person")]

mod archive;
mod archive_age;
mod args;
mod copy;
mod encryption;
mod exact_copy;
mod feed_change;
mod follow;
mod lag;
mod large;
mod lease_turnover;
mod load;
mod markers;
mod moves;
mod reading;
mod recover;
mod registrations;
mod report;
mod restore;
mod results;
mod setup;
mod tool;
mod traffic;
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
    let baseline = args.baseline.as_deref();
    let mut figures = Figures { conditions: setup.conditions.clone(), ..Figures::default() };
    for part in &args.parts {
        let setup = &setup;
        match part {
            Part::Copy => figures.copy = Box::pin(copy::run(setup)).await?,
            Part::Follow => figures.follow = Box::pin(follow_all(args, setup)).await?,
            Part::Lag => figures.lag = Box::pin(lag::run(args, setup)).await?,
            Part::Recover => figures.recover = Some(Box::pin(recover::run(setup)).await?),
            Part::Large => {
                for shape in &args.shapes {
                    figures.large.push(Box::pin(large::run(setup, *shape)).await?);
                }
            }
            Part::Restore => {
                let etcdbrctl = args.etcdbrctl.as_deref();
                figures.restore = Box::pin(restore::run(setup, etcdbrctl, baseline)).await?;
            }
            Part::RestoreDay => {
                figures.restore_day = Box::pin(archive::restore_day(setup, baseline)).await?;
            }
            Part::Encryption => figures.encryption = Box::pin(encryption::run(setup)).await?,
            Part::ArchiveCosts => {
                figures.archive_costs = Box::pin(archive::instance_costs(setup, baseline)).await?;
            }
            Part::ArchiveAge => figures.archive_age = Box::pin(archive_age::run(setup)).await?,
            Part::Undo => figures.undo = Box::pin(undo::run(setup, baseline)).await?,
            Part::Reading => figures.reading = Box::pin(reading::run(setup)).await?,
            Part::FeedChange => {
                figures.feed_change = Some(Box::pin(feed_change::run(setup)).await?);
            }
            Part::LeaseTurnover => {
                figures.lease_turnover = Box::pin(lease_turnover::run(setup)).await?;
            }
            Part::Registrations => {
                figures.registrations = Box::pin(registrations::run(setup, baseline)).await?;
            }
            Part::ExactCopy => {
                figures.first_copies = Box::pin(exact_copy::first_copies(setup, baseline)).await?;
            }
            Part::LeasedPause => {
                figures.leased_pauses = Box::pin(exact_copy::pauses(setup, baseline)).await?;
            }
            Part::Moves => figures.moves = Box::pin(moves::run(setup, baseline)).await?,
        }
    }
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
