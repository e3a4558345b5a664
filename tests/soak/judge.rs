//! Clients record their requests and watches across switch-overs, promotions and ways back, and a
//! checker judges the record. Both are the Go program in `clients/judge/`.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_client::GetOptions;
use serde::Deserialize;
use serde_json::Value;

use crate::harness::{Cluster, Syncer, Version, attach, eventually, report};
use crate::program::{Program, go};

const JUDGE: &str = "clients/judge";
/// The default of `ETCD_SYNCER_TEST_MOVES`.
const MOVES: usize = 20;
const BURST: &str = "burst 10s";
const PAUSE: Duration = Duration::from_secs(30);
const SOON: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug)]
enum Move {
    Switch,
    /// The primary is killed first.
    Promote,
}

#[derive(Clone, Copy, Debug)]
enum Disturbance {
    /// The clients run at full speed.
    Burst,
    /// The standby is stopped while the clients go on.
    Pause,
}

/// The moves between one pair of clusters. Each but the first follows a `switch --back`.
const TOUR: [Move; 4] = [Move::Switch, Move::Switch, Move::Promote, Move::Switch];
const DISTURBANCES: [Disturbance; 2] = [Disturbance::Burst, Disturbance::Pause];

#[derive(Debug, Deserialize)]
struct Verdict {
    writes: u64,
    reported_lost: u64,
    reads: u64,
    old_reads: u64,
    events: u64,
    compacted_reads: u64,
    compacted_watches: u64,
    /// Old reads with the right values, and mod revisions that a reported merge has changed.
    #[serde(skip)]
    renumbered_reads: u64,
    violations: BTreeMap<String, Finding>,
}

#[derive(Debug, Deserialize)]
struct Finding {
    count: u64,
    example: String,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} writes ({} reported lost), {} reads ({} old), {} events; compacted: {} reads, {} \
             watches",
            self.writes,
            self.reported_lost,
            self.reads,
            self.old_reads,
            self.events,
            self.compacted_reads,
            self.compacted_watches
        )?;
        if self.renumbered_reads > 0 {
            write!(
                f,
                "; {} old reads with merged mod revisions",
                self.renumbered_reads
            )?;
        }
        for (kind, Finding { count, example }) in &self.violations {
            write!(f, "; VIOLATION {count} x {kind} ({example})")?;
        }
        Ok(())
    }
}

struct Pair {
    clients: Program,
    syncer: Syncer,
    /// The syncer of the other direction, once that has run.
    reverse: Option<Syncer>,
    primary: Cluster,
    standby: Cluster,
    /// A move has reported merged revisions, and so announced other mod revisions.
    has_merged: bool,
}

impl Pair {
    async fn start() -> Result<Self> {
        let cluster = || Cluster::builder(Version::V3_6).no_fsync().start();
        let (primary, standby) = tokio::try_join!(cluster(), cluster())?;
        let mut clients = Program::start(JUDGE, &[primary.client_address(0)?]).await?;
        let syncer = attach(&primary, &standby, &[]).await?;
        clients.ask("begin").await?;
        Ok(Self {
            clients,
            syncer,
            reverse: None,
            has_merged: false,
            primary,
            standby,
        })
    }

    async fn run(&self, verb: &str, args: &[&str]) -> Result<Value> {
        let urls = self.primary.client_endpoints().join(",");
        let args = [&["--yes", "--primary-endpoints", &urls], args].concat();
        report(verb, &self.standby, &args).await
    }

    /// Makes the old primary the standby, under load.
    async fn turn_around(&mut self) -> Result<()> {
        self.syncer.kill()?;
        std::mem::swap(&mut self.primary, &mut self.standby);
        self.clients.ask("begin").await?;
        let folder = tempfile::tempdir()?;
        let dir = format!("--dir={}", folder.path().display());
        self.run("switch", &["--back", &dir]).await?;
        let next = match self.reverse.take() {
            Some(mut syncer) => syncer.respawn().map(|()| syncer)?,
            None => attach(&self.primary, &self.standby, &[]).await?,
        };
        self.reverse = Some(std::mem::replace(&mut self.syncer, next));
        Ok(())
    }

    async fn disturb(&mut self, disturbance: Disturbance) -> Result<()> {
        let in_sync = |status: &Value| status["not_in_sync"].is_null();
        self.syncer.wait_status("in sync", SOON, in_sync).await?;
        match disturbance {
            Disturbance::Burst => self.clients.ask(BURST).await.map(drop),
            Disturbance::Pause => {
                self.standby.pause(0)?;
                tokio::time::sleep(PAUSE).await;
                self.standby.resume(0)
            }
        }
    }

    /// Opens the standby. Returns the report, and the number of attempts: a standby that is far
    /// behind may be refused.
    async fn open(&mut self, kind: Move) -> Result<(Value, u32)> {
        let verb = match kind {
            Move::Switch => "switch",
            Move::Promote => self.primary.kill(0).map(|()| "promote")?,
        };
        let mut attempts = 0;
        let opened = eventually("the standby is open", SOON, async || {
            attempts += 1;
            self.run(verb, &[]).await
        });
        Ok((opened.await?, attempts))
    }

    /// Moves the clients to the open standby, and judges their record.
    async fn judge(&mut self, kind: Move, report: &Value) -> Result<Verdict> {
        let order = format!("move {}", self.standby.client_address(0)?);
        match kind {
            Move::Switch => drop(self.clients.ask(&order).await?),
            Move::Promote => {
                let kept = &report["revision"];
                self.clients.ask(&format!("{order} {kept}")).await?;
                // The checker reads its history.
                self.primary.restart(0).await?;
            }
        }
        let mut verdict: Verdict = serde_json::from_value(self.clients.ask("verdict").await?)?;
        self.has_merged |= report["clients"] == "merged";
        if self.has_merged {
            let announced = verdict
                .violations
                .remove("other mod revision in an old read");
            verdict.renumbered_reads = announced.map_or(0, |finding| finding.count);
        }
        if report["clients"] == "same" && verdict.compacted_watches > 0 {
            let finding = Finding {
                count: verdict.compacted_watches,
                example: "the report says that watches go on".to_owned(),
            };
            verdict
                .violations
                .insert("unannounced compaction".to_owned(), finding);
        }
        Ok(verdict)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moves_mislead_no_client() -> Result<()> {
    let moves = std::env::var("ETCD_SYNCER_TEST_MOVES");
    let moves = moves.ok().map_or(Ok(MOVES), |count| count.parse())?;
    let mut failed = Vec::new();
    for (tour, first) in (1..=moves).step_by(TOUR.len()).enumerate() {
        let mut pair = Box::pin(Pair::start()).await?;
        let disturbances = DISTURBANCES.into_iter().cycle().skip(tour);
        for ((number, kind), disturbance) in (first..=moves).zip(TOUR).zip(disturbances) {
            if number > first {
                Box::pin(pair.turn_around()).await?;
            }
            pair.disturb(disturbance).await?;
            let started = Instant::now();
            let (report, attempts) = pair.open(kind).await?;
            let took = started.elapsed();
            let verdict = pair.judge(kind, &report).await?;
            println!(
                "move {number}: {kind:?} after {disturbance:?} in {took:.1?} (attempt {attempts}), \
                 clients {}: {verdict}",
                report["clients"]
            );
            if !verdict.violations.is_empty() {
                failed.push(number);
            }
        }
    }
    ensure!(failed.is_empty(), "violations in moves {failed:?}");
    Ok(())
}

/// Gives the key that was written last the state that it had before.
async fn drop_last_write(primary: &Cluster, standby: &Cluster) -> Result<()> {
    let (mut primary, mut standby) = (primary.client().await?, standby.client().await?);
    let keys = primary
        .get("judge/0", Some(GetOptions::new().with_prefix()))
        .await?;
    let last = keys.kvs().iter().max_by_key(|kv| kv.mod_revision());
    let last = last.context("the clients wrote nothing")?;
    let earlier = GetOptions::new().with_revision(last.mod_revision() - 1);
    match primary.get(last.key(), Some(earlier)).await?.kvs() {
        [previous] => drop(standby.put(last.key(), previous.value(), None).await?),
        _ => drop(standby.delete(last.key(), None).await?),
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_write_is_found() -> Result<()> {
    for dropped in [0, 1] {
        let mut pair = Box::pin(Pair::start()).await?;
        tokio::time::sleep(Duration::from_secs(3)).await;
        let (report, _) = pair.open(Move::Switch).await?;
        if dropped == 1 {
            drop_last_write(&pair.primary, &pair.standby).await?;
        }
        let verdict = pair.judge(Move::Switch, &report).await?;
        println!("{dropped} dropped on purpose: {verdict}");
        let lost = verdict.violations.get("lost write");
        assert_eq!(lost.map_or(0, |lost| lost.count), dropped);
    }
    Ok(())
}

#[tokio::test]
async fn each_kind_of_violation_is_found() -> Result<()> {
    go(JUDGE, &["test", "-trimpath", "-vet=off"]).await
}
