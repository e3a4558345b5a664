//! Implements `etcd-syncer status`, which shows either one running instance or all streams of a
//! standby. For each of the two views, one submodule collects the data and one formats it.

mod instance_fetch;
mod instance_text;
mod overview_fetch;
mod overview_text;

use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::parser::ValueSource;

use super::output::{ignore_broken_pipe, output_error};
use super::parse::Sources;
use super::terminal::Screen;
use crate::config::{PrimaryArgs, STATUS_ADDRESS, STATUS_URL, StandbyArgs};
use crate::exit::{Exit, Fatal};
use crate::status::Page;
use overview_fetch::Clusters;

/// Options of `status`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Status address of the process to ask. With --standby-endpoints, the writer of each stream
    /// is also looked for at this port of its own host.
    #[arg(
        long,
        env = "ETCD_SYNCER_LISTEN_STATUS",
        default_value = STATUS_ADDRESS,
        value_parser = STATUS_URL,
        value_name = "ADDR"
    )]
    listen_status: String,
    /// CAs that sign its certificate; with this it is asked over TLS.
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Certificate to show to it.
    #[arg(long, value_name = "FILE", requires = "cacert", requires = "key")]
    cert: Option<PathBuf>,
    /// Key of that certificate.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Ask again every second, until interrupted.
    #[arg(long, conflicts_with = "json")]
    watch: bool,
    /// Print everything that there is to know, as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    primary: PrimaryArgs,
}

const REFRESH: Duration = Duration::from_secs(1);
/// The ANSI sequence that moves the cursor to the top left and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[J";

pub(super) fn main(args: &Args, sources: &Sources) -> Result<Exit, Fatal> {
    // Only the flag selects the overview: the file and environment of `run` also set this option.
    let source = sources.matches.value_source("standby_endpoints");
    let clusters = (source == Some(ValueSource::CommandLine)).then(|| Clusters::of(args));
    let clusters = clusters.transpose()?;
    let (runtime, mut out) = (super::runtime()?, io::stdout());
    loop {
        let answer = runtime.block_on(Box::pin(render(args, clusters.as_ref())));
        if !args.watch {
            let (text, exit) = answer?;
            ignore_broken_pipe(writeln!(out, "{text}"))?;
            return Ok(exit);
        }
        let text = answer.map_or_else(|fatal| fatal.to_string(), |(text, _)| text);
        let clear = if out.is_terminal() { CLEAR } else { "" };
        let written = writeln!(out, "{clear}{text}");
        if written.is_err() {
            return ignore_broken_pipe(written).map(|()| Exit::Ok);
        }
        std::thread::sleep(REFRESH);
    }
}

/// The text to print, and the exit code.
async fn render(args: &Args, clusters: Option<&Clusters>) -> Result<(String, Exit), Fatal> {
    let screen = Screen::of_stdout();
    if let Some(clusters) = clusters {
        let overview = Box::pin(clusters.overview(args)).await?;
        let text = if args.json {
            serde_json::to_string_pretty(&overview).map_err(|error| output_error(error.into()))?
        } else {
            overview.lines(screen)
        };
        return Ok((text, overview.exit()));
    }
    let (body, page) = Box::pin(instance_fetch::fetch(args, &args.listen_status)).await?;
    let text = if args.json {
        String::from_utf8_lossy(&body).into_owned()
    } else {
        instance_text::of(&page, screen)
    };
    Ok((text, exit(&page)))
}

/// The exit code tells scripts whether the standby is in sync.
fn exit(page: &Page) -> Exit {
    match page.not_in_sync {
        None => Exit::Ok,
        Some(_) => Exit::Failed,
    }
}
