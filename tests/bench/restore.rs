//! The benchmark's "restore" part: restores one history from the archive, with `replay` and with
//! Gardener's etcdbrctl, and measures the memory of a restore with ten times the log.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, ensure};
use etcd_syncer_archive::write::{
    self, Archiver, LogSource, Recorder, Settings, SnapshotMember, Snapshots,
};
use etcd_syncer_archive::{KeyFile, Location, Policy, Store};
use etcd_syncer_base::etcd::ids::{MemberId, Term};
use etcd_syncer_base::etcd::log_position::{LogPosition, MemberIds};
use etcd_syncer_base::etcd::pb::etcdpb::PutRequest;
use etcd_syncer_base::exit::{Cause, Fatal};
use etcd_syncer_base::text::Message;
use etcd_syncer_base::time::{Clock, Timestamp};
use etcd_syncer_harness::{
    Archive, Cluster, Process, STREAM, assert_identical, binary, flush_archive, read_keys,
};
use etcd_syncer_model::pipeline::CommittedEntry;
use etcd_syncer_model::pipeline::entry::Committed;
use serde::Serialize;

use crate::load::{self, Until};
use crate::setup::Setup;

pub(crate) const PREFIX: &str = "load/";
/// How often each key is overwritten after the base.
const ROUNDS: u64 = 10;
/// How often a baseline and this version take turns.
const BASELINE_RUNS: usize = 3;
/// More than etcdbrctl's default period of deltas.
const DELTA_WITHIN: Duration = Duration::from_secs(25);

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Restore {
    pub(crate) what: &'static str,
    pub(crate) revisions: u64,
    pub(crate) seconds: f64,
    pub(crate) peak_rss_bytes: u64,
}

/// Runs a command to its end.
pub(crate) async fn measure(
    what: &'static str,
    revisions: u64,
    command: Command,
    archive: &Archive,
) -> Result<Restore> {
    let started = Instant::now();
    let mut peak_rss_bytes = 0;
    let mut process = Process::spawn(what, command, &archive.path("command.log"))?;
    while process.exit_status()?.is_none() {
        // The process may exit between the two calls.
        peak_rss_bytes = process.peak_rss_bytes().unwrap_or(peak_rss_bytes);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let is_success = process.exit_status()?.is_some_and(|status| status.success());
    ensure!(is_success, "{what}: {}", process.log_excerpt());
    let seconds = started.elapsed().as_secs_f64();
    eprintln!("restore: {what}, {seconds:.1} s");
    Ok(Restore { what, revisions, seconds, peak_rss_bytes })
}

pub(crate) async fn restore(archive: &Archive, revisions: u64) -> Result<Restore> {
    restore_by("`restore`", binary(), archive, revisions).await
}

async fn restore_by(
    what: &'static str,
    program: &str,
    archive: &Archive,
    revisions: u64,
) -> Result<Restore> {
    let mut command = Command::new(program);
    command.args(["restore", "--force", "--stream", STREAM, "--archive", &archive.url]);
    command.env("ETCD_SYNCER_ARCHIVE_KEY_FILE", &archive.key_file);
    command.arg(archive.path("restored.db"));
    measure(what, revisions, command, archive).await
}

fn gardener(program: &Path, archive: &Archive, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(args).args(["--storage-provider=Local", "--store-container=gardener"]);
    command.env("HOME", archive.path("")).current_dir(archive.path(""));
    command
}

pub(crate) async fn run(
    setup: &Setup,
    etcdbrctl: Option<&Path>,
    baseline: Option<&str>,
) -> Result<Vec<Restore>> {
    let primary = setup.standby().extra_args(["--max-wals=0"]);
    let mut primary = primary.start().await?;
    let archive = Archive::in_directory()?;
    let revisions = setup.conditions.keys * ROUNDS;
    Box::pin(record_history(setup, &primary, &archive, etcdbrctl)).await?;
    let expected = read_keys(&primary.client().await?).await?;
    primary.stop(0).await?;

    let mut compared = Vec::new();
    for program in baseline.into_iter().cycle().take(BASELINE_RUNS) {
        compared.push(restore_by("`restore`, baseline", program, &archive, revisions).await?);
        compared.push(restore(&archive, revisions).await?);
    }
    let mut cluster = setup.standby().start().await?;
    let file = restore(&archive, revisions).await?;
    let started = Instant::now();
    cluster.restore(&archive.path("restored.db")).await?;
    let seconds = file.seconds + started.elapsed().as_secs_f64();
    let serving = Restore { what: "`restore`, etcdutl and the start of etcd", seconds, ..file };
    let (_, restored) = read_keys(&cluster.client().await?).await?;
    assert_identical(&expected, &(expected.0, restored))?;

    cluster = setup.standby().start().await?;
    let mut replay = Command::new(binary());
    replay.args(["replay", "--standby-endpoints", &cluster.endpoints()]);
    replay.arg("--snapshot").arg(archive.path("base.db")).arg("--wal").arg(primary.data_dir(0)?);
    let mut rows = vec![file, serving, measure("`replay`", revisions, replay, &archive).await?];
    drop(cluster);
    rows.extend(compared);
    if let Some(program) = etcdbrctl {
        let command = gardener(program, &archive, &["restore", "--data-dir=gardener.etcd"]);
        rows.push(measure("`etcdbrctl restore`", revisions, command, &archive).await?);
    }
    extend_log(setup, &archive, 9 * revisions, 50_000).await?;
    rows.push(restore(&archive, 10 * revisions).await?);
    let file = etcd_syncer_model::snapshot::DbFile::open(&archive.path("restored.db"))?;
    let keys = etcd_syncer_model::snapshot::read(file)?.keys;
    let reached = keys.iter().map(|key| key.modified.0).max().context("no keys")?;
    ensure!(reached == expected.0 + i64::try_from(9 * revisions)?, "revision {reached}");
    Ok(rows)
}

async fn record_history(
    setup: &Setup,
    primary: &Cluster,
    archive: &Archive,
    etcdbrctl: Option<&Path>,
) -> Result<()> {
    let keys = Until::Keys(setup.conditions.keys);
    setup.write(primary, PREFIX, keys).await?;
    let args = ["snapshot", "--schedule=0 0 1 1 *", "--endpoints", &primary.endpoints()];
    let deltas = etcdbrctl.map(|program| {
        Process::spawn("etcdbrctl", gardener(program, archive, &args), &archive.path("deltas.log"))
    });
    let deltas = deltas.transpose()?;
    let mut syncer = archive.attach(primary, None, &[]).await?;
    primary.save(0, &archive.path("base.db")).await?;
    for _ in 0..ROUNDS {
        setup.write(primary, PREFIX, keys).await?;
    }
    flush_archive(&mut syncer, primary).await?;
    ensure!(
        archive.files("base")?.len() == 1,
        "a later base shortens the restore: {}",
        syncer.log()?
    );
    if let Some(mut deltas) = deltas {
        tokio::time::sleep(DELTA_WITHIN).await;
        ensure!(deltas.exit_status()?.is_none(), "{}", deltas.log_excerpt());
    }
    Ok(())
}

/// A generated log has no cluster from which a base could be taken.
struct NoPrimary;

#[async_trait::async_trait]
impl Snapshots for NoPrimary {
    async fn choose_member(&self, _attempt: usize) -> Result<Box<dyn SnapshotMember>, Fatal> {
        Err(Fatal::new(Cause::Failed, "the log is generated"))
    }
}

/// Appends generated puts, because an instance would take another base long before. Each segment
/// has `per_segment` of them at most, and is dated four seconds after the previous one.
pub(crate) async fn extend_log(
    setup: &Setup,
    archive: &Archive,
    puts: u64,
    per_segment: u64,
) -> Result<()> {
    let location = Location::parse(&archive.url).map_err(Error::msg)?;
    let mut store = Store::open(&location, STREAM).map_err(Error::msg)?;
    if Path::new(&archive.key_file).is_absolute() {
        let read = |path: &Path| std::fs::read_to_string(path).map_err(Message::plain);
        let file = KeyFile::open(archive.key_file.clone().into(), read);
        store = store.encrypted_by(file.map_err(Error::msg)?);
    }
    let last = store.list().await?.segments.pop_last().context("no segment")?;
    let time = Arc::new(AtomicU64::new(last.content.time.0));
    let shown = Arc::clone(&time);
    let settings = Settings {
        store,
        policy: Policy::of_period(Policy::OFF),
        spool_bytes_max: u64::MAX,
        clock: Clock(Arc::new(move || Timestamp(shown.load(Ordering::Relaxed)))),
    };
    let instance = write::Setup { has_learner: true, has_standby: false };
    // The archiver is not started, so it uploads only in `finish`.
    let archiver = Archiver::new(settings, &archive.path("data"), instance, Default::default())?;
    let index = last.content.last;
    let term = Term(2);
    let end = LogPosition {
        index,
        term,
        fingerprint: None,
        members: MemberIds { voters: vec![MemberId(1)], learners: Vec::new() },
    };
    let source =
        LogSource { timeline: last.timeline, learner: MemberId(2), snapshots: Arc::new(NoPrimary) };
    let versions = last.content.versions.context("not a segment of a log")?;
    let mut recorder = Recorder::new(archiver.clone(), source, end, versions);
    let padding = vec![0; setup.conditions.value_bytes.saturating_sub(8)];
    for number in 0..puts {
        let put = PutRequest {
            key: format!("{PREFIX}{:09}", number % setup.conditions.keys).into(),
            value: [&load::value(8)[..], &padding].concat().into(),
            ..PutRequest::default()
        };
        // The header with a request ID, and the put, as fields of etcd's InternalRaftRequest.
        let mut data = vec![0xa2, 0x06, 2, 0x08, 1];
        prost::encoding::message::encode(4, &put, &mut data);
        let entry =
            Committed { index: recorder.end.index.next(), term, kind: 0, data: data.into() };
        recorder.append(&[CommittedEntry { entry, members: None }]);
        if number % per_segment == 0 {
            time.fetch_add(4000, Ordering::Relaxed);
            archiver.finish().await;
        }
    }
    archiver.finish().await;
    Ok(())
}
