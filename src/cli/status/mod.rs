//! Implements `etcd-syncer status`, which shows either one running instance, or a table of all
//! streams of one or more standbys. For each view, one submodule collects the data and one formats
//! it.

mod headline;
mod identity;
mod instance_fetch;
mod instance_text;
mod overview_fetch;
mod overview_text;
mod problem;
mod wait;

use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::parser::ValueSource;
use etcd_syncer_base::exit::{Cause, Exit, Fatal};
use etcd_syncer_base::text::{Message, message};
use etcd_syncer_command::arguments::option_sources::Sources;
use etcd_syncer_command::console::output::{
    error_json, ignore_broken_pipe, output_error, print_json,
};
use etcd_syncer_command::console::terminal::Screen;
use etcd_syncer_command::sites::direction::Pair;
use etcd_syncer_command::sites::table::site_table;
use etcd_syncer_config::{PrimaryArgs, STATUS_ADDRESS, STATUS_URL, StandbyArgs, StreamName};
use etcd_syncer_net::client::log_if_slow;
use etcd_syncer_status::SitePage;
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::Instant;

use super::parse;
use identity::Expected;
use instance_fetch::{Response, StatusClient};
use instance_text::Detail;
use overview_fetch::{ExpectedStream, Standby};

/// Options of `status`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Configuration files of streams. Lists all streams of their standbys, and reports a
    /// configured stream that never started.
    #[arg(value_name = "FILE", conflicts_with = "all_streams")]
    files: Vec<PathBuf>,
    /// List all streams of the configured standby. Implied by --standby-endpoints on the command
    /// line.
    #[arg(long)]
    all_streams: bool,
    #[command(flatten)]
    address: Address,
    /// CA certificates that verify the instance's status certificate. Enables TLS.
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate for the status address.
    #[arg(long, value_name = "FILE", requires = "cacert", requires = "key")]
    cert: Option<PathBuf>,
    /// Private key for --cert.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Refresh every second, until interrupted.
    #[arg(long, conflicts_with_all = ["json", "wait"])]
    watch: bool,
    /// Wait until the command can exit with code 0. With a time limit, as in --wait=5m, print the
    /// status and fail after that time.
    #[arg(
        long,
        num_args = 0..=1,
        require_equals = true,
        value_parser = etcd_syncer_config::period,
        value_name = "TIME"
    )]
    wait: Option<Option<Duration>>,
    /// Also show the log's indexes and headroom, the last check, and recent events.
    #[arg(long)]
    verbose: bool,
    /// Print all details as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    primary: PrimaryArgs,
}

#[derive(Debug, clap::Args)]
struct Address {
    /// Status address of the instance to query. For the table of streams, this port is also tried
    /// on the host of each instance.
    #[arg(
        long,
        env = "ETCD_SYNCER_LISTEN_STATUS",
        default_value = STATUS_ADDRESS,
        value_parser = STATUS_URL,
        value_name = "ADDR"
    )]
    listen_status: String,
    /// The instances' advertised addresses. With --cacert, and a --listen-status on all interfaces,
    /// the one with this host's name, or else the first, is queried: the certificate has its name.
    #[arg(
        long,
        env = "ETCD_SYNCER_ADVERTISE_STATUS",
        value_delimiter = ',',
        value_parser = STATUS_URL,
        value_name = "ADDR,.."
    )]
    advertise_status: Vec<String>,
}

impl Address {
    /// The address at which to query the instance on the host named `host`.
    fn of_instance(&self, has_tls: bool, host: &str) -> &str {
        let listen = self.listen_status.parse::<SocketAddr>();
        let has_no_name = has_tls && listen.is_ok_and(|address| address.ip().is_unspecified());
        let label = |name: &str| name.split(['.', ':']).next().map(str::to_owned);
        let mut advertised = self.advertise_status.iter();
        let own = advertised
            .find(|address| label(address) == label(host))
            .or(self.advertise_status.first())
            .filter(|_| has_no_name);
        own.unwrap_or(&self.listen_status)
    }
}

/// The options that are read from each FILE.
#[derive(Debug, clap::Args)]
struct ConfiguredStream {
    #[command(flatten)]
    stream: StreamName,
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    standby: StandbyArgs,
}

enum View {
    Instance(Expected),
    Standby(Box<Standby>),
    Files(Vec<Standby>),
}

struct Rendered {
    text: String,
    exit: Exit,
    /// What `--wait` waits for in a single instance.
    reason: Option<Message>,
}

const OTHER_INSTANCE: &str = "other-instance";
const REFRESH: Duration = Duration::from_secs(1);
const INSTANCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The ANSI sequence that moves the cursor to the top left and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[J";

pub(super) fn main(args: &Args, sources: &Sources) -> Result<Exit, Fatal> {
    let view = view(args, sources)?;
    let client = StatusClient::new(args)?;
    let runtime = etcd_syncer_command::runtime()?;
    let mut out = io::stdout();
    let mut waiting = wait::Reporter::default();
    let began = Instant::now();
    loop {
        let rendered = runtime.block_on(render(args, &view, &client));
        if args.wait.is_some_and(|limit| limit.is_none_or(|limit| began.elapsed() < limit))
            && let Some(reason) = reason_to_wait(&rendered)
        {
            if let Some(line) = waiting.line(reason, Instant::now()) {
                ignore_broken_pipe(writeln!(io::stderr(), "{line}"))?;
            }
            std::thread::sleep(wait::POLL_EVERY);
            continue;
        }
        if !args.watch {
            let Rendered { text, exit, .. } = match rendered {
                Ok(rendered) => rendered,
                Err(error) => return Err(runtime.block_on(print_roles(error, args, sources))?),
            };
            ignore_broken_pipe(writeln!(out, "{text}"))?;
            return Ok(exit);
        }
        let text =
            rendered.map_or_else(|fatal| fatal.message.with_hint_lines(), |rendered| rendered.text);
        let clear = if out.is_terminal() { CLEAR } else { "" };
        let written = writeln!(out, "{clear}{text}");
        if written.is_err() {
            return ignore_broken_pipe(written).map(|()| Exit::Ok);
        }
        std::thread::sleep(REFRESH);
    }
}

/// `None` if nothing is left to wait for, or if waiting cannot help.
fn reason_to_wait(rendered: &Result<Rendered, Fatal>) -> Option<Message> {
    match rendered {
        Ok(rendered) if matches!(rendered.exit, Exit::Ok) => None,
        Ok(rendered) => {
            let of_table = || message!["not all streams are in sync, or one has a problem"];
            Some(rendered.reason.clone().unwrap_or_else(of_table))
        }
        Err(error) if error.message.id() == Some(OTHER_INSTANCE) => None,
        Err(error) => Some(error.message.clone()),
    }
}

/// Without an instance, the operator still needs to know which site is the primary. Returns the
/// command's error, which has a known result if both sites accept writes.
async fn print_roles(mut error: Fatal, args: &Args, sources: &Sources) -> Result<Fatal, Fatal> {
    let mut sites = Vec::new();
    let text = match Pair::of(sources) {
        Ok(None) => return Ok(error),
        Ok(Some(mut pair)) => {
            let survey = pair.survey().await;
            let advice = pair.connections.complete(&pair.advice(&survey)).with_hint_lines();
            let mut headline = "";
            if survey.has_split_brain() {
                error.cause = Cause::Failed;
                headline = "SPLIT BRAIN: both clusters accept writes, and ";
            }
            let both = SitePage::both(&survey);
            let table = site_table(&both);
            sites.extend(both);
            format!("{headline}{advice}\n\n{table}\n")
        }
        Err(error) => message!["cannot read the roles: ", error].with_hint_lines(),
    };
    if args.json {
        print_json(&json!({ "error": error_json(&error), "sites": sites }))?;
    } else {
        ignore_broken_pipe(writeln!(io::stdout(), "{text}"))?;
    }
    Ok(error)
}

fn view(args: &Args, sources: &Sources) -> Result<View, Fatal> {
    let mut words = args.files.iter().filter(|file| !file.exists()).filter_map(|it| it.to_str());
    if let Some(time) = words.find(|word| etcd_syncer_config::period(word).is_ok()) {
        let error =
            message!["there is no file {time}", hint = "for a time limit, write --wait={time}"];
        return Err(Fatal::new(Cause::Usage, error));
    }
    if !args.files.is_empty() {
        return standbys_of(&args.files).map(View::Files);
    }
    // Only the flag selects the table: the file and environment of `run` also set this option.
    let source = sources.matches.value_source("standby_endpoints");
    if !args.all_streams && source != Some(ValueSource::CommandLine) {
        return Ok(View::Instance(expected(args, sources)));
    }
    let primary = args.primary.clone().check(args.standby.min_version())?;
    let standby = Standby::new(&args.standby.clone().check()?, primary.as_ref());
    Ok(View::Standby(Box::new(standby)))
}

/// An address on the command line selects its instance, whatever the file describes.
fn expected(args: &Args, sources: &Sources) -> Expected {
    let address = sources.matches.value_source("listen_status");
    if sources.config_file.is_none() || address == Some(ValueSource::CommandLine) {
        return Expected::default();
    }
    let mut clusters = [args.primary.endpoints(), args.standby.endpoints()];
    // Such an instance reports only the site to which it writes.
    if sources.file.writes_to_primary() {
        clusters = [clusters.concat(), clusters.concat()];
    }
    Expected {
        stream: sources.stream(),
        clusters,
        has_archive: sources.whole_file.value("archive").is_some(),
        is_chosen: sources.matches.contains_id("config"),
    }
}

/// Files that have an endpoint in common share a standby, which is read with the first file's
/// credentials.
fn standbys_of(files: &[PathBuf]) -> Result<Vec<Standby>, Fatal> {
    let mut standbys: Vec<Standby> = Vec::new();
    for path in files {
        let file: ConfiguredStream = parse::from_file(path, &super::command())?;
        let config = file
            .standby
            .check()
            .map_err(|error| error.with_detail(&format!(" (in {})", path.display())))?;
        let is_same = |standby: &&mut Standby| {
            let mut endpoints = standby.endpoints().iter();
            endpoints.any(|url| config.endpoints.contains(url))
        };
        let stream =
            ExpectedStream { name: file.stream.name, status_address: file.address.listen_status };
        if let Some(standby) = standbys.iter_mut().find(is_same) {
            standby.expected.push(stream);
        } else {
            let mut standby = Standby::new(&config, None);
            standby.expected.push(stream);
            standbys.push(standby);
        }
    }
    Ok(standbys)
}

async fn render(args: &Args, view: &View, client: &StatusClient) -> Result<Rendered, Fatal> {
    let screen = Screen::of_stdout();
    let address = &args.address.listen_status;
    match view {
        View::Instance(expected) => {
            let system = rustix::system::uname();
            let has_tls = args.cacert.is_some();
            let host = system.nodename().to_string_lossy();
            let address = args.address.of_instance(has_tls, &host);
            let Response { body, page } =
                client.fetch_after_move(address, INSTANCE_TIMEOUT).await?;
            let mut warnings = Vec::new();
            if let Some(mismatch) = expected.mismatch(&page.stream, &page.endpoints) {
                let message = message![
                    "the instance at {address} ",
                    mismatch,
                    hint = "give each stream its own --listen-status",
                    hint = "if you have changed the configuration, restart the instance"
                ];
                if expected.is_chosen {
                    return Err(Fatal::new(Cause::CannotTell, message).with_id(OTHER_INSTANCE));
                }
                warnings.push(message);
            } else if expected.has_archive && page.archive.is_none() {
                warnings.push(message![
                    "the file has an archive, but this instance does not archive",
                    hint = "restart the instance with this file"
                ]);
            }
            let text = if args.json {
                String::from_utf8_lossy(&body).into_owned()
            } else {
                let detail = if args.verbose { Detail::Verbose } else { Detail::Brief };
                instance_text::of(&page, &warnings, detail, screen)
            };
            let problem = problem::of(&page).or_else(|| warnings.pop());
            let reason = page.not_in_sync.or(problem);
            let exit = if reason.is_some() { Exit::Negative } else { Exit::Ok };
            Ok(Rendered { text, exit, reason })
        }
        View::Standby(standby) => {
            let overview =
                log_if_slow("reading the streams", standby.overview(client, address)).await?;
            let text = if args.json { pretty(&overview)? } else { overview.table(screen) };
            Ok(Rendered { text, exit: overview.exit(), reason: None })
        }
        View::Files(standbys) => render_standbys(args, standbys, client).await,
    }
}

/// An unreachable standby is reported in its place, and does not hide the others.
async fn render_standbys(
    args: &Args,
    standbys: &[Standby],
    client: &StatusClient,
) -> Result<Rendered, Fatal> {
    let address = &args.address.listen_status;
    let queries = standbys.iter().map(|standby| standby.overview(client, address));
    let overviews = log_if_slow("reading the streams", join_all(queries)).await;
    let mut tables = Vec::new();
    let mut objects = Vec::new();
    let mut exits = Vec::new();
    for (standby, overview) in standbys.iter().zip(overviews) {
        match overview {
            Ok(overview) => {
                tables.push(overview.table(Screen::of_stdout()));
                exits.push(overview.exit());
                objects.push(json!(overview));
            }
            Err(error) => {
                tables.push(error.message.with_hint_lines());
                exits.push(Exit::Unknown);
                objects.push(json!({"endpoints": standby.endpoints(), "error": error.message}));
            }
        }
    }
    let text =
        if args.json { pretty(&json!({ "standbys": objects }))? } else { tables.join("\n\n") };
    Ok(Rendered { text, exit: exits.into_iter().fold(Exit::Ok, Exit::or_worse), reason: None })
}

fn pretty(value: &impl serde::Serialize) -> Result<String, Fatal> {
    serde_json::to_string_pretty(value).map_err(|error| output_error(error.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_tls_an_instance_on_all_interfaces_is_queried_by_its_advertised_name() {
        let queried = |listen: &str, has_tls, host| {
            let address = Address {
                listen_status: listen.to_owned(),
                advertise_status: ["pod-0.svc:1", "pod-1.svc:1"].map(str::to_owned).into(),
            };
            address.of_instance(has_tls, host).to_owned()
        };
        assert_eq!(queried("0.0.0.0:1", true, "pod-1"), "pod-1.svc:1");
        assert_eq!(queried("[::]:1", true, "other"), "pod-0.svc:1");
        assert_eq!(queried("0.0.0.0:1", false, "pod-1"), "0.0.0.0:1");
        assert_eq!(queried("10.0.0.1:1", true, "pod-1"), "10.0.0.1:1");
    }
}
