//! `etcd-syncer allow-deletions`, and `check` for a stream from ZooKeeper.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use super::{ask, report};
use crate::client::{Role, aloud};
use crate::config::{Client, StandbyArgs, StreamName};
use crate::etcd::plural::counted;
use crate::exit::{Exit, Fatal};
use crate::zookeeper::check::{Finding, compare};
use crate::zookeeper::client::Ensemble;
use crate::zookeeper::request::{Request, scope_of};

/// The lag that still counts as in sync.
const PATIENCE: Duration = Duration::from_secs(5);
const REPAIR_PATIENCE: Duration = Duration::from_secs(30);
const KEYS_SHOWN: usize = 10;

#[derive(Debug, clap::Args)]
pub(super) struct AllowDeletions {
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    stream: StreamName,
    /// Do not ask.
    #[arg(long)]
    yes: bool,
}

pub(super) fn allow_deletions(args: AllowDeletions) -> Result<Exit, Fatal> {
    let standby = args
        .standby
        .check()
        .map_err(|error| Fatal::new(Exit::Usage, error))?;
    let (runtime, stream) = (super::runtime()?, &args.stream.name);
    let standby = runtime.block_on(aloud("connecting", standby.connect(Role::STANDBY)))?;
    runtime.block_on(scope_of(&standby, stream))?;
    let question =
        format!("Delete every key of stream {stream:?} whose node is missing in ZooKeeper now?");
    if !args.yes && !ask::is_confirmed(&question)? {
        return Err(Fatal::new(Exit::Failed, "nothing was changed"));
    }
    report::say(&runtime.block_on(Request::AllowDeletions.send(&standby, stream))?)?;
    Ok(Exit::Ok)
}

#[derive(Debug, serde::Serialize)]
struct Report {
    scope: String,
    nodes: usize,
    zxid: i64,
    /// Complete lists.
    keys: BTreeMap<Finding, Vec<String>>,
    seconds: f64,
}

impl Report {
    fn verdict(&self) -> (Exit, &'static str) {
        if self.keys.keys().any(|finding| finding.is_difference()) {
            let text =
                "DIFFERENT: see `etcd-syncer status`; if that is in sync, mend it with --repair";
            (Exit::Failed, text)
        } else if self.keys.contains_key(&Finding::Unreadable) {
            (
                Exit::CannotTell,
                "NOT ALL NODES WERE COMPARED: check --zookeeper-user and its password",
            )
        } else if self.keys.contains_key(&Finding::Shadowed) {
            (Exit::Ok, "equal, but for the keys of other writers")
        } else {
            (Exit::Ok, "equal")
        }
    }
}

/// Sends the requests for a repair, if any, and compares.
pub(super) async fn check(
    ensemble: &Ensemble,
    standby: &Client,
    stream: &str,
    requests: &[Request],
    as_json: bool,
) -> Result<Exit, Fatal> {
    let began = Instant::now();
    let standby = standby.connect(Role::STANDBY).await?;
    let scope = scope_of(&standby, stream).await?;
    for request in requests {
        Box::pin(request.send(&standby, stream)).await?;
    }
    let patience = if requests.is_empty() {
        PATIENCE
    } else {
        REPAIR_PATIENCE
    };
    let found = Box::pin(compare(ensemble, &standby, (stream, &scope), patience)).await?;
    let mut report = Report {
        scope: scope.prefixes().to_string(),
        nodes: found.nodes,
        zxid: found.zxid,
        keys: BTreeMap::new(),
        seconds: began.elapsed().as_secs_f64(),
    };
    for (key, finding) in found.findings {
        let key = String::from_utf8_lossy(&key).into_owned();
        report.keys.entry(finding).or_default().push(key);
    }
    report::print(&report, as_json, print)?;
    Ok(report.verdict().0)
}

fn print(report: &Report, out: &mut impl Write) -> io::Result<()> {
    let Report {
        scope,
        zxid,
        seconds,
        ..
    } = report;
    let nodes = counted(report.nodes, "node");
    writeln!(
        out,
        "compared {nodes} ({scope}) in {seconds:.1} s, up to zxid {zxid:#x}"
    )?;
    for (finding, keys) in &report.keys {
        let text = match finding {
            Finding::Missing => "missing in etcd",
            Finding::Extra => "of this stream without a node",
            Finding::Value => "with another value than the node",
            Finding::Unreadable => "whose node may not be read",
            Finding::Shadowed => "of other writers in the place of a node",
            Finding::Foreign => "of other streams or with a lease, without a node",
            Finding::Leftover => "left over or written by hand, without a node",
        };
        writeln!(out, "{} {text}:", counted(keys.len(), "key"))?;
        for key in keys.iter().take(KEYS_SHOWN) {
            writeln!(out, "  {}", key.escape_debug())?;
        }
        if keys.len() > KEYS_SHOWN {
            writeln!(out, "  and more: --json lists all")?;
        }
    }
    writeln!(out, "{}", report.verdict().1)
}
