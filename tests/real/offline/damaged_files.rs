//! Fuzzes the readers of WAL and snap files with damaged copies of real files. Each read must
//! either fail or return correct data.

use std::io::{self, Cursor};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use etcd_syncer_base::etcd::pb::raftpb;
use etcd_syncer_base::etcd::wal::{Segment, SegmentName, Segments, Wal, WalEnd, WalError};
use etcd_syncer_harness::{Cluster, Version, Workload, bound, on};
use etcd_syncer_source::files::offline::{SnapFile, SnapName};
use fastrand::Rng;

const FILES: usize = 1000;
/// How much all mutations of one file may raise the peak memory of the test process.
const MEMORY_KIB: u64 = 200 << 10;

/// Damages a file at random. Returns whether the result may look like an intact, shorter file.
fn mutate(random: &mut Rng, bytes: &mut Vec<u8>) -> bool {
    let mut shorter = false;
    for _ in 0..random.usize(1..=3) {
        if bytes.is_empty() {
            return true;
        }
        let at = random.usize(..bytes.len());
        let word = at / 8 * 8;
        match random.usize(..9) {
            0 => bytes[at] ^= 1 << random.u8(..8),
            1 => bytes[at] = random.u8(..),
            2 => {
                bytes.truncate(at);
                shorter = true;
            }
            3 => {
                bytes[word..].fill(0);
                shorter = true;
            }
            4 => {
                let sector = at / 512 * 512;
                let end = bytes.len().min(sector + 512);
                bytes[sector..end].fill(0);
            }
            5 => {
                // Overwrite what may be a length field with a small value, one within the file's
                // size, or any value.
                let length = match random.usize(..3) {
                    0 => random.u64(..64),
                    1 => random.u64(..bytes.len() as u64),
                    _ => random.u64(..),
                };
                let end = bytes.len().min(word + 8);
                bytes[word..end].copy_from_slice(&length.to_le_bytes()[..end - word]);
            }
            6 => {
                let end = bytes.len().min(word + 8 * random.usize(1..20));
                bytes.drain(word..end);
                shorter = true;
            }
            7 => {
                let end = bytes.len().min(word + 8 * random.usize(1..20));
                let again = bytes[word..end].to_vec();
                bytes.splice(word..word, again);
            }
            _ => {
                let end = bytes.len().min(at + random.usize(1..40));
                random.fill(&mut bytes[at..end]);
            }
        }
    }
    shorter
}

/// The peak resident memory of the test process.
fn peak_kib() -> Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let digits = line.context("no VmHWM")?.trim().trim_end_matches(" kB");
    Ok(digits.trim().parse()?)
}

/// Runs `check` on mutated copies of `file`, and returns how many it accepted.
fn each(seed: u64, file: &[u8], check: impl Fn(Vec<u8>, bool) -> Result<bool>) -> Result<usize> {
    let mut random = Rng::with_seed(seed);
    let before = peak_kib()?;
    let mut accepted = 0;
    for number in 0..FILES {
        let mut bytes = file.to_vec();
        let shorter = mutate(&mut random, &mut bytes);
        let started = Instant::now();
        let result = check(bytes, shorter).with_context(|| format!("file {number}"))?;
        accepted += usize::from(result);
        let took = started.elapsed();
        let limit = bound(Duration::from_secs(2));
        ensure!(took < limit, "file {number} took {took:?}");
    }
    // The kernel's figure is approximate, and can decrease.
    let more = peak_kib()?.saturating_sub(before);
    ensure!(more < MEMORY_KIB, "{more} KiB more");
    Ok(accepted)
}

/// Returns a stopped member's WAL file, without most of its trailing zeros, and a snap file.
async fn files(version: Version) -> Result<(SegmentName, Vec<u8>, SnapName, Vec<u8>)> {
    let builder = Cluster::builder(version).snapshot_count(100);
    let mut cluster = builder.start().await?;
    Workload::new(9).operations(400).run(&cluster).await?;
    cluster.stop(0).await?;
    let member = cluster.data_dir(0)?.join("member");
    let mut wal = None;
    for entry in std::fs::read_dir(member.join("wal"))? {
        let entry = entry?;
        let name = entry.file_name().into_string().unwrap_or_default();
        if let Some(name) = SegmentName::parse(&name) {
            wal = Some((name, std::fs::read(entry.path())?));
        }
    }
    let (name, mut log) = wal.context("no log")?;
    let end = log.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    log.truncate((end + 2048) / 8 * 8);
    let mut snap = None;
    for entry in std::fs::read_dir(member.join("snap"))? {
        let entry = entry?;
        let name = entry.file_name().into_string().unwrap_or_default();
        if let Some(name) = SnapName::parse(&name) {
            snap = Some((name, std::fs::read(entry.path())?));
        }
    }
    let (snap_name, snap) = snap.context("no snapshot")?;
    Ok((name, log, snap_name, snap))
}

/// A log of one file.
struct FileInMemory {
    name: SegmentName,
    bytes: Bytes,
}

impl Segments for FileInMemory {
    type Reader = Cursor<Bytes>;

    fn names(&self) -> Result<Vec<SegmentName>, WalError> {
        Ok(vec![self.name])
    }

    fn open(&self, _: SegmentName) -> io::Result<Segment<Self::Reader>> {
        Ok(Segment { length: self.bytes.len() as u64, reader: Cursor::new(self.bytes.clone()) })
    }

    fn location(&self) -> String {
        "memory".to_owned()
    }
}

fn entries(name: SegmentName, bytes: Vec<u8>) -> Result<(Vec<raftpb::Entry>, WalEnd)> {
    let wal = Wal::open(FileInMemory { name, bytes: Bytes::from(bytes) })?;
    let entries = wal.all_entries().collect::<Result<Vec<_>, _>>()?;
    Ok((entries, wal.end().clone()))
}

fn check_wal(
    name: SegmentName,
    whole: &[raftpb::Entry],
    bytes: Vec<u8>,
    shorter: bool,
) -> Result<bool> {
    let Ok((found, end)) = entries(name, bytes) else {
        return Ok(false);
    };
    let all = found.len() == whole.len();
    ensure!(found == whole[..found.len()], "the entries differ");
    ensure!(
        all || shorter || end != WalEnd::Clean,
        "only {} entries were read, and no damage was reported",
        found.len()
    );
    Ok(true)
}

async fn mutated(version: Version) -> Result<()> {
    let (name, log, snap_name, snap) = files(version).await?;
    let (whole, end) = entries(name, log.clone())?;
    ensure!(end == WalEnd::Clean && whole.len() > 200, "{} entries", whole.len());
    let accepted = each(1, &log, |bytes, shorter| check_wal(name, &whole, bytes, shorter))?;
    ensure!((50..950).contains(&accepted), "{accepted} logs were read");

    let intact = SnapFile::decode(snap_name, Bytes::from(snap.clone()))?;
    ensure!(intact.members.len() == 1 && intact.members[0].peer_urls.len() == 1);
    let accepted =
        each(2, &snap, |bytes, _| match SnapFile::decode(snap_name, Bytes::from(bytes)) {
            Ok(found) if found == intact => Ok(true),
            Ok(found) => bail!("different content: {found:?}"),
            Err(_) => Ok(false),
        })?;
    ensure!(accepted < 100, "{accepted} snapshots were read");
    Ok(())
}

#[tokio::test]
async fn damaged_wal_and_snap_files_fail_or_are_read_correctly() -> Result<()> {
    on(&[Version::V3_4], mutated).await
}
