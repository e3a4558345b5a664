//! `check` with `--zookeeper-servers`: compares the tree with the standby, and prints the result.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use etcd_syncer_base::exit::{Exit, Fatal};
use etcd_syncer_base::text::plural::pluralize;
use etcd_syncer_base::text::{Escape as _, Message, message};
use etcd_syncer_command::console::output;
use etcd_syncer_config::ClusterConfig;
use etcd_syncer_model::pipeline::scope::Scope;
use etcd_syncer_net::client::Role;
use etcd_syncer_net::zookeeper::Ensemble;
use etcd_syncer_replica::OwnerlessKeys;
use etcd_syncer_replica::standby::EtcdStandby;
use etcd_syncer_source::zookeeper::check::{Finding, compare};
use etcd_syncer_source::zookeeper::operator_requests::{Request, describe, no_stream, scope_of};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The lag that still counts as in sync.
const LAG_MAX: Duration = Duration::from_secs(5);
const REPAIR_LAG_MAX: Duration = Duration::from_secs(30);
const KEYS_SHOWN: usize = 10;

#[derive(Debug, serde::Serialize)]
struct Report {
    scope: String,
    nodes: usize,
    zxid: i64,
    /// All affected keys for each kind of finding.
    keys: BTreeMap<Finding, Vec<String>>,
    seconds: f64,
    /// True if the stream does not exist yet.
    is_preview: bool,
    /// True while keys in the stream's scope have no owner.
    is_undecided: bool,
    /// The state of the running instance, if keys differ.
    process: Option<Message>,
}

impl Report {
    fn has_differences(&self) -> bool {
        self.keys.keys().any(|finding| finding.is_difference())
    }

    fn exit(&self) -> Exit {
        if self.has_differences() {
            Exit::Negative
        } else if self.is_undecided
            || self.keys.contains_key(&Finding::Unreadable)
            || self.nodes == 0
        {
            Exit::Unknown
        } else {
            Exit::Ok
        }
    }

    fn verdict(&self) -> Message {
        if self.has_differences() && self.is_preview {
            "DIFFERENT: the initial copy will write the missing keys".into()
        } else if self.has_differences() {
            message![
                "DIFFERENT: the standby does not match ZooKeeper",
                hint = "run `etcd-syncer status`, and if the stream is in sync, use --repair"
            ]
        } else if self.is_undecided {
            message!["SOME KEYS HAVE NO OWNER", hint = "see `etcd-syncer status`"]
        } else if self.keys.contains_key(&Finding::Unreadable) {
            message![
                "NOT ALL NODES WERE COMPARED",
                hint = "check --zookeeper-user and its password"
            ]
        } else if self.nodes == 0 {
            message!["NO NODE WAS FOUND", hint = "check --zookeeper-prefix and the chroot"]
        } else if self.keys.contains_key(&Finding::Shadowed) {
            "equal, except for the keys of other clients".into()
        } else {
            "equal".into()
        }
    }
}

/// Sends the repair requests, if any, and then compares the ZooKeeper tree with the standby.
pub(super) async fn check(
    ensemble: &Ensemble,
    given: Scope,
    standby: &ClusterConfig,
    stream: &str,
    requests: &[Request],
    as_json: bool,
) -> Result<Exit, Fatal> {
    let started = Instant::now();
    let standby = standby.connect(Role::STANDBY).await?;
    let stored = scope_of(&standby, stream).await?;
    match &stored {
        None if !requests.is_empty() => return Err(no_stream()),
        Some(scope) if scope.prefixes() != given.prefixes() => {
            tracing::warn!("using the stream's prefixes, not {}", given.prefixes())
        }
        Some(_) | None => {}
    }
    let existing_stream = stored.is_some().then_some(stream);
    let scope = stored.unwrap_or(given);
    for request in requests {
        request.send(&standby, stream, &CancellationToken::new()).await?;
    }
    let lag_max = if requests.is_empty() { LAG_MAX } else { REPAIR_LAG_MAX };
    let found = compare(ensemble, &standby, existing_stream, &scope, lag_max).await?;
    let mut records = EtcdStandby::new(standby.another_connection());
    let ownerless = OwnerlessKeys::read(&mut records, stream, &scope).await?;
    let mut report = Report {
        is_undecided: existing_stream.is_some()
            && (ownerless.count() > 0 || ownerless.is_incomplete()),
        scope: scope.prefixes().to_string(),
        nodes: found.nodes,
        zxid: found.zxid,
        keys: BTreeMap::new(),
        is_preview: existing_stream.is_none(),
        process: None,
        seconds: started.elapsed().as_secs_f64(),
    };
    for (key, finding) in found.findings {
        let key = String::from_utf8_lossy(&key).into_owned();
        report.keys.entry(finding).or_default().push(key);
    }
    if !report.is_preview && report.has_differences() {
        report.process =
            Some(describe(&standby, stream).await.unwrap_or_else(|error| error.message));
    }
    output::print(&report, as_json, print)?;
    Ok(report.exit())
}

fn print(report: &Report, out: &mut impl Write) -> io::Result<()> {
    let Report { scope, zxid, seconds, .. } = report;
    let nodes = pluralize(report.nodes, "node");
    writeln!(out, "compared {nodes} ({scope}) in {seconds:.1} s, up to zxid {zxid:#x}")?;
    for (finding, keys) in &report.keys {
        let text = match finding {
            Finding::Missing => "missing in etcd",
            Finding::Extra => "of this stream without a node",
            Finding::Value => "with a different value than the node",
            Finding::Unreadable => "whose node cannot be read (permission denied)",
            Finding::Shadowed => "of other clients, conflicting with a node",
            Finding::Foreign => "of other streams or with a lease, without a node",
            Finding::Leftover => "left over or written manually, without a node",
        };
        writeln!(out, "{} {text}:", pluralize(keys.len(), "key"))?;
        for key in keys.iter().take(KEYS_SHOWN) {
            writeln!(out, "  {}", key.escaped())?;
        }
        if keys.len() > KEYS_SHOWN {
            writeln!(out, "  and more: --json lists all keys")?;
        }
    }
    if report.is_preview {
        writeln!(out, "the stream does not exist yet: keys that it would adopt count as equal")?;
    }
    if let Some(state) = &report.process {
        writeln!(out, "{}", state.with_hint_lines())?;
    }
    writeln!(out, "{}", report.verdict().with_hint_lines())
}

#[cfg(test)]
mod tests {
    use etcd_syncer_harness::report_wording::{Cases, printed};

    use super::*;

    /// A comparison of 30 nodes, with this many keys for each finding.
    fn report(findings: &[(Finding, usize)]) -> Report {
        let keys = |count| (0..count).map(|number| format!("/app/{number}")).collect();
        Report {
            scope: "--zookeeper-prefix=/app".to_owned(),
            nodes: 30,
            zxid: 0x1_0000_002a,
            keys: findings.iter().map(|&(finding, count)| (finding, keys(count))).collect(),
            seconds: 0.5,
            is_preview: false,
            is_undecided: false,
            process: None,
        }
    }

    #[test]
    fn report_of_a_check() {
        use Finding::{Extra, Foreign, Leftover, Missing, Shadowed, Unreadable, Value};
        let mut cases = Cases::default();
        let mut case = |heading: &str, report: Report| {
            let heading = format!("{heading} (exit code {})", report.exit().code());
            cases.add(&heading, &printed(|out| print(&report, out)));
        };
        case("no difference", report(&[]));
        case("keys of others without a node", report(&[(Foreign, 1), (Leftover, 1)]));
        case("another client has a node's key", report(&[(Shadowed, 1)]));
        case("a node is unreadable", report(&[(Unreadable, 1)]));
        case("no node in scope", Report { nodes: 0, ..report(&[]) });
        let mut different = report(&[(Missing, KEYS_SHOWN + 1), (Extra, 1), (Value, 2)]);
        different.process = Some(message!["the instance's state", hint = "its remedy"]);
        case("11 keys are missing, 1 is extra, 2 differ", different);
        let mut preview = report(&[]);
        preview.keys.insert(Missing, vec!["/app/\u{1b}[2J".to_owned()]);
        preview.is_preview = true;
        case("no stream yet; a missing key has a control character", preview);
        cases.assert("check_zookeeper");
    }
}
