//! The arguments and the report of `etcd-syncer drill`, which rehearses a restore from the archive
//! and a failover to the standby, whichever are configured.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use etcd_syncer_base::command_hints::{ConfigFile, Connections};
use etcd_syncer_base::exit::{Cause, Exit, Fatal, fatal};
use etcd_syncer_command::console::output;
use etcd_syncer_command::console::unix_signals::stop_on_signals;
use etcd_syncer_command::local_etcd::Workplace;
use etcd_syncer_config::StandbyArgs;
use etcd_syncer_history::Rehearsed;
use etcd_syncer_history::cli::drill as backup;
use etcd_syncer_history::cli::options::ReaderArgs;
use etcd_syncer_moves::{PromotionReport, cli as moves};

/// Options of `drill`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Directory that contains etcd and etcdutl. [default: search PATH]
    #[arg(long, value_name = "DIR")]
    etcd_dir: Option<PathBuf>,
    /// Directory for the temporary copies. Needs three times the size of the database. [default:
    /// TMPDIR, the data directory, or /tmp]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Fail if the archive's latest state is older than this.
    #[arg(long, default_value = "10m", value_parser = etcd_syncer_config::period, value_name = "TIME")]
    max_age: Duration,
    /// Print every step with its duration.
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    reader: ReaderArgs,
    #[command(flatten)]
    standby: StandbyArgs,
}

#[derive(Default, serde::Serialize)]
struct Report {
    backup: Option<Rehearsed>,
    #[serde(flatten)]
    failover: Option<PromotionReport>,
}

pub(super) fn main(
    args: &Args,
    file: Option<&ConfigFile>,
    connections: &mut Connections,
) -> Result<Exit, Fatal> {
    if let Some(dir) = &args.dir {
        // The reader of the archive has temporary files too.
        let _is_first = tempfile::env::override_temp_dir(dir);
    }
    let workplace = Workplace {
        dir: args.dir.clone().unwrap_or_else(tempfile::env::temp_dir),
        etcd_dir: args.etcd_dir.clone(),
    };
    let stream = &args.reader.stream.name;
    let is_only_archive = args.reader.has_archive() && args.standby.endpoints().is_empty();
    let standby = (!is_only_archive).then(|| args.standby.clone().check()).transpose()?;
    if let Some(standby) = &standby {
        *connections = standby.connections(None, stream);
    }
    let rehearsing = async {
        let mut report = Report::default();
        if args.reader.has_archive() {
            let restoring = backup::rehearse(&args.reader, args.max_age, &workplace, file);
            report.backup = Some(Box::pin(restoring).await?);
        }
        if let Some(standby) = standby {
            let promoting = moves::drill(standby, stream.clone(), &workplace, args.verbose);
            report.failover = Some(promoting.await?);
        }
        Ok(report)
    };
    let report = etcd_syncer_command::runtime()?.block_on(async {
        let stop = stop_on_signals(std::future::ready(()))?;
        stop.run_until_cancelled(rehearsing).await.unwrap_or_else(|| {
            Err(fatal![Cause::Failed, "interrupted: the copy was deleted, and nothing was changed"])
        })
    })?;
    output::print(&report, args.reader.json, print)?;
    Ok(Exit::Ok)
}

fn print(report: &Report, out: &mut Vec<u8>) -> io::Result<()> {
    if let Some(rehearsed) = &report.backup {
        backup::print(rehearsed, out)?;
    }
    match &report.failover {
        Some(promotion) => moves::print_drill(promotion, out),
        None => writeln!(out, "\nThis was a rehearsal: the copy was deleted."),
    }
}
