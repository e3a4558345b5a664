//! Measures what an unavailable standby costs the primary's leader in memory, traffic and write
//! latency. Two baselines run concurrently under the same load: no learner, and a real etcd
//! learner.
//!
//! Any member costs the leader 5 to 7 MB for queues and buffers. etcd-syncer must not cost more
//! than a real learner, and its cost must not grow. The test measures the live heap, because Go's
//! garbage collector lets the heap grow to twice that size.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use etcd_syncer_harness::{Cluster, Syncer, Version, attach, clusters, http_get};

use crate::settings::{load_duration, sized};

const VALUE_BYTES: usize = 8 << 10;
const WRITES_PER_SECOND: u32 = 100;
/// The raft log in memory grows by this many entries between two compactions. Each sample is taken
/// halfway, so that samples of different clusters are comparable.
const SNAPSHOT_COUNT: u64 = 1_000;
/// The time until the raft log has reached its steady-state length.
const SETTLED_AFTER: Duration = Duration::from_secs(80);
/// The allowed overhead, as a fraction of the primary's traffic and throughput.
const SHARE_MAX: f64 = 0.1;

/// What happens to the standby once replication is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    NoLearner,
    /// The learner is a healthy etcd.
    Etcd,
    Paused,
    Killed,
    Full,
}

#[derive(Clone, Copy, Debug, Default)]
struct Memory {
    /// The live heap.
    heap_bytes: f64,
    resident_bytes: f64,
}

#[derive(Debug)]
struct Figures {
    case: Case,
    /// The medians of the first and the last third of the samples.
    first: Memory,
    last: Memory,
    /// Sent to the learner.
    sent_bytes: f64,
    writes: u64,
    /// The mean latency of a write.
    write_seconds: f64,
}

fn address(primary: &Cluster) -> Result<String> {
    primary.client_address(0)
}

/// Sums a metric of the primary's only member over all lines that contain `label`.
/// Measures memory right after a forced garbage collection.
async fn memory(primary: &Cluster) -> Result<Memory> {
    let profile = http_get(&address(primary)?, "/debug/pprof/heap?gc=1&debug=1").await?;
    let mut lines = profile.body.lines();
    let heap = lines.find_map(|line| line.strip_prefix("# HeapAlloc = "));
    Ok(Memory {
        heap_bytes: heap.context("a profile")?.parse()?,
        resident_bytes: primary.metric(0, "process_resident_memory_bytes ").await?,
    })
}

/// The sample with the median heap.
fn median(samples: &mut [Memory]) -> Memory {
    samples.sort_by(|one, other| one.heap_bytes.total_cmp(&other.heap_bytes));
    samples[samples.len() / 2]
}

async fn costs(version: Version, case: Case, duration: Duration) -> Result<Figures> {
    let flags = [
        "--auto-compaction-mode=revision",
        "--auto-compaction-retention=1000",
        "--quota-backend-bytes=8589934592",
        "--enable-pprof",
    ];
    let primary = Cluster::builder(version).snapshot_count(SNAPSHOT_COUNT);
    let small = (case == Case::Full).then_some("--quota-backend-bytes=16777216");
    let standby = Cluster::builder(version).extra_args(small);
    let (mut primary, mut standby) = clusters(primary.extra_args(flags), standby).await?;
    let mut _syncer: Option<Syncer> = None;
    match case {
        Case::NoLearner => {}
        Case::Etcd => primary.add_etcd_learner().await?,
        Case::Paused | Case::Killed | Case::Full => {
            _syncer = Some(attach(&primary, &standby, &[]).await?);
        }
    }
    // Connect only to the voter, because a learner rejects writes.
    let mut client = primary.client_of(0).await?;
    let members = client.member_list().await?;
    let learner = members.members().iter().find(|member| member.is_learner());
    let learner = learner.map_or("none".to_owned(), |found| format!("{:x}", found.id()));
    let sent = format!("etcd_network_peer_sent_bytes_total{{To=\"{learner}\"}}");
    match case {
        Case::Paused => standby.pause(0)?,
        Case::Killed => standby.kill(0)?,
        Case::NoLearner | Case::Etcd | Case::Full => {}
    }
    let started = Instant::now();
    let mut writes = 0;
    let mut samples = Vec::new();
    let mut waited = Duration::ZERO;
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / WRITES_PER_SECOND);
    while started.elapsed() < duration {
        ticks.tick().await;
        let key = format!("load/{}", writes % 1_000);
        let sent = Instant::now();
        client.put(key, vec![b'v'; VALUE_BYTES], None).await?;
        waited += sent.elapsed();
        writes += 1;
        if writes % SNAPSHOT_COUNT == SNAPSHOT_COUNT / 2 && started.elapsed() >= SETTLED_AFTER {
            samples.push(memory(&primary).await?);
        }
    }
    let third = samples.len() / 3;
    ensure!(third > 0, "{duration:?} is too short for three samples");
    Ok(Figures {
        case,
        first: median(&mut samples[..third]),
        last: median(&mut samples[2 * third..]),
        sent_bytes: primary.metric(0, &sent).await?,
        writes,
        write_seconds: waited.as_secs_f64() / writes as f64,
    })
}

async fn compare(version: Version) -> Result<()> {
    let duration = load_duration(sized(600, 300))?;
    let (alone, etcd, paused, killed, full) = tokio::try_join!(
        Box::pin(costs(version, Case::NoLearner, duration)),
        Box::pin(costs(version, Case::Etcd, duration)),
        Box::pin(costs(version, Case::Paused, duration)),
        Box::pin(costs(version, Case::Killed, duration)),
        Box::pin(costs(version, Case::Full, duration)),
    )?;
    println!("etcd {version}, {duration:?} of {WRITES_PER_SECOND} writes/s of {VALUE_BYTES} bytes");
    for figures in [&alone, &etcd, &paused, &killed, &full] {
        println!(
            "{:<10} heap {:>5.1} MB, then {:>5.1}; resident {:>6.1} MB, then {:>6.1}; sent to the \
             learner {:>6.1} MB; {} writes, {:.2} ms each",
            format!("{:?}", figures.case),
            figures.first.heap_bytes / 1e6,
            figures.last.heap_bytes / 1e6,
            figures.first.resident_bytes / 1e6,
            figures.last.resident_bytes / 1e6,
            figures.sent_bytes / 1e6,
            figures.writes,
            figures.write_seconds * 1e3,
        );
    }
    let written = alone.writes as f64 * VALUE_BYTES as f64;
    for figures in [paused, killed, full] {
        let heap = figures.last.heap_bytes;
        let baseline = alone.last.heap_bytes;
        ensure!(heap < etcd.last.heap_bytes * 1.02, "{figures:?}, {etcd:?}");
        let grown = (heap - figures.first.heap_bytes) - (baseline - alone.first.heap_bytes);
        ensure!(grown < baseline * 0.02, "the heap grows: {figures:?}, {alone:?}");
        ensure!(figures.sent_bytes < written * SHARE_MAX, "{figures:?}");
        ensure!(figures.writes as f64 > alone.writes as f64 * (1.0 - SHARE_MAX), "{figures:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unavailable_standby_does_not_affect_a_3_5_primary() -> Result<()> {
    compare(Version::V3_5).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unavailable_standby_does_not_affect_a_3_6_primary() -> Result<()> {
    compare(Version::V3_6).await
}
