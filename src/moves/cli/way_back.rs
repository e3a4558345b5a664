//! The last of a move's next steps: how the new primary gets a standby.

use std::io::{self, Write};

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::{Command, shell_word};
use etcd_syncer_config::{OLD_SITE, OptionOrigin, Setting, file_with_sites};

use crate::PromotionReport;

pub(super) const REJOIN: &str =
    "the primary has NO STANDBY: once the other site runs and has no clients, run";
const NEW_STREAM: &str = "these keys now have NO STANDBY: start a new stream from this cluster";
/// The name of the file with sites, if the move had no file.
const NEW_FILE: &str = "sites.yaml";

/// `settings` are the options that the operator has set, or the reason why they cannot be read.
pub(super) fn print(
    reports: &[PromotionReport],
    connections: &Connections,
    settings: Result<Vec<Setting>, Fatal>,
    out: &mut impl Write,
) -> io::Result<()> {
    if let Some(rejoin) = connections.rejoin_after_move() {
        writeln!(out, "- {REJOIN} `{rejoin}`")?;
        if !reports.iter().all(|report| report.is_planned) {
            return Ok(());
        }
        let remove = connections.connect(Command::syncer("remove"));
        return writeln!(out, "- or, to finish a migration and give up that site, run `{remove}`");
    }
    match (reports, settings) {
        ([report], Ok(settings)) if report.can_rejoin => {
            print_conversion(report, connections, settings, out)
        }
        ([report], Err(error)) if report.can_rejoin => writeln!(
            out,
            "- the primary has NO STANDBY: follow the runbook rejoin.md. The configuration cannot \
             be converted to sites: {}",
            error.message.cause()
        ),
        _ => writeln!(out, "- {NEW_STREAM}"),
    }
}

fn print_conversion(
    report: &PromotionReport,
    connections: &Connections,
    mut settings: Vec<Setting>,
    out: &mut impl Write,
) -> io::Result<()> {
    if let Some((name, value)) = report.source_option.clone()
        && settings.iter().all(|setting| setting.name != name)
    {
        let source = OptionOrigin::Default;
        settings.push(Setting { name: name.to_owned(), value: Some(value), source });
    }
    let path = connections.config.as_ref().map(|file| file.path.display().to_string());
    let path = path.as_deref().unwrap_or(NEW_FILE);
    let rejoin = Command::syncer("rejoin").arg(OLD_SITE).option("config", path);
    let path = shell_word(path);
    writeln!(
        out,
        "- the primary has NO STANDBY. To make the old primary its standby:\n  \
         1. save the file below as {path}, and add any other options of your instance. You can \
         rename the sites only now\n  \
         2. restart each instance with that file, its own peer URL, and no --primary-* or \
         --standby-* options\n  \
         3. once the old primary runs and has no clients, run `{rejoin}`\n\n{}",
        file_with_sites(&settings)
    )
}
