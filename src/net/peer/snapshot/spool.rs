//! Writes incoming snapshot databases to the spool directory, for the snapshot route. IO.
//!
//! ```text
//! blocks --> thread: write .. write --> fsync --> rename .part to .db --> fsync directory
//! ```
//!
//! A `.part` file is incomplete; a `.db` file is complete and synced. A file is removed when its
//! [`SpoolFile`] is dropped, or at the next start if the process was killed.
//!
//! The leader keeps a bbolt read transaction open while it sends, which can make its database grow.
//! So the file is not synced until the whole body has arrived.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use etcd_syncer_base::text::{Message, message};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};

use super::progress::SnapshotOffer;
use crate::service_files;

pub(crate) const BLOCK_BYTES: usize = 1 << 20;

/// Blocks queued for the writer thread: 8 MiB per transfer, and few transfers run at once.
const BLOCKS_MAX: usize = 8;

const PARTIAL: &str = "part";
const COMPLETE: &str = "db";

fn abandoned() -> Message {
    message!["the transfer was abandoned"]
}

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Message {
    move |source| message![format!("cannot {what} {}: {source}", path.display())]
}

/// The file name of a transfer in the spool.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpoolName {
    pub(crate) offer: SnapshotOffer,
    /// A sequence number within this process, because a leader can send the same snapshot twice.
    pub(crate) number: u64,
}

impl SpoolName {
    fn path(self, directory: &Path, extension: &str) -> PathBuf {
        let Self { offer, number } = self;
        let term = offer.term;
        let index = offer.index;
        let from = offer.from;
        directory.join(format!("{term}-{index}-{from}-{number}.{extension}"))
    }

    /// Whether `path` has the name of a spool file, from any run of etcd-syncer.
    fn is_spool_file(path: &Path) -> bool {
        let is_number =
            |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_hexdigit());
        let is_ours = |stem: &str| stem.split('-').count() == 4 && stem.split('-').all(is_number);
        let extension = path.extension().and_then(|extension| extension.to_str());
        let stem = path.file_stem().and_then(|stem| stem.to_str());
        matches!(extension, Some(PARTIAL | COMPLETE)) && stem.is_some_and(is_ours)
    }
}

/// Readable by the owner only: the spool contains the primary's data and password hashes.
fn create_private_dir(directory: &Path) -> Result<(), Message> {
    service_files::create_private_directory(directory).map_err(io_error("create", directory))
}

/// Removes spool files left by an earlier run, and returns their number.
pub(crate) fn clear(directory: &Path) -> Result<usize, Message> {
    let mut count = 0;
    create_private_dir(directory)?;
    for entry in fs::read_dir(directory).map_err(io_error("list", directory))? {
        let path = entry.map_err(io_error("list", directory))?.path();
        if SpoolName::is_spool_file(&path) {
            fs::remove_file(&path).map_err(io_error("remove", &path))?;
            count += 1;
        }
    }
    Ok(count)
}

/// A database in the spool. Dropping this value removes the file.
#[derive(Debug)]
pub struct SpoolFile {
    path: PathBuf,
    bytes: u64,
}

impl SpoolFile {
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.path);
        // Removing a large file is slow.
        match Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(move || remove(&path))),
            Err(_) => remove(&path),
        }
    }
}

fn remove(path: &Path) {
    if let Err(error) = service_files::remove_if_present(path) {
        let path = path.display();
        tracing::warn!(%path, %error, "cannot remove a snapshot file");
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Spool {
    pub(crate) dir: PathBuf,
    pub(crate) free_bytes_min: u64,
}

/// A spool file that is being written by a dedicated thread.
#[derive(Debug)]
pub(crate) struct SpoolWriter {
    blocks: mpsc::Sender<Block>,
    done: JoinHandle<Result<SpoolFile, Message>>,
}

#[derive(Debug)]
enum Block {
    Data(Bytes),
    /// Marks the file as complete. If the queue closes without it, the file is discarded.
    End,
}

impl SpoolWriter {
    /// Dropping the writer before [`SpoolWriter::finish`] removes the file.
    pub(crate) fn begin(spool: Spool, name: SpoolName) -> Self {
        let (blocks, queue) = mpsc::channel(BLOCKS_MAX);
        let done = spawn_blocking(move || write(&spool, name, queue));
        Self { blocks, done }
    }

    /// Queues a block. An error comes from an earlier block, or from creating the file.
    ///
    /// # Cancel safety
    /// Not cancel safe: the block may be lost, which invalidates the file.
    pub(crate) async fn write(&mut self, block: Bytes) -> Result<(), Message> {
        if self.blocks.send(Block::Data(block)).await.is_ok() {
            return Ok(());
        }
        self.join().await.and(Err(abandoned()))
    }

    /// Waits until the whole file is synced under its final name.
    pub(crate) async fn finish(mut self) -> Result<SpoolFile, Message> {
        // If the thread has already exited, joining it returns the error.
        let _ = self.blocks.send(Block::End).await;
        self.join().await
    }

    async fn join(&mut self) -> Result<SpoolFile, Message> {
        (&mut self.done).await.unwrap_or_else(|_| Err(abandoned()))
    }
}

fn write(
    spool: &Spool,
    name: SpoolName,
    queue: mpsc::Receiver<Block>,
) -> Result<SpoolFile, Message> {
    let directory = &spool.dir;
    create_private_dir(directory)?;
    check_space(spool, 0)?;
    let path = name.path(directory, PARTIAL);
    let file = File::create_new(&path).map_err(io_error("create", &path))?;
    let mut spooled = SpoolFile { path, bytes: 0 };
    write_blocks(spool, &file, &mut spooled, queue)?;
    file.sync_all().map_err(io_error("sync", &spooled.path))?;
    drop(file);
    let whole = name.path(directory, COMPLETE);
    fs::rename(&spooled.path, &whole).map_err(io_error("rename", &spooled.path))?;
    spooled.path = whole;
    // The rename is durable only after the directory is synced.
    File::open(directory)
        .and_then(|directory| directory.sync_all())
        .map_err(io_error("sync", directory))?;
    Ok(spooled)
}

fn write_blocks(
    spool: &Spool,
    mut file: &File,
    spooled: &mut SpoolFile,
    mut queue: mpsc::Receiver<Block>,
) -> Result<(), Message> {
    loop {
        match queue.blocking_recv() {
            None => return Err(abandoned()),
            Some(Block::End) => return Ok(()),
            Some(Block::Data(block)) => {
                check_space(spool, spooled.bytes)?;
                if let Err(error) = file.write_all(&block) {
                    return Err(write_error(spool, spooled, error));
                }
                spooled.bytes += block.len() as u64;
            }
        }
    }
}

/// Reports a full disk like a nearly full one, because the remedy is the same.
fn write_error(spool: &Spool, spooled: &SpoolFile, error: io::Error) -> Message {
    let full = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];
    if !full.contains(&error.kind()) {
        return io_error("write", &spooled.path)(error);
    }
    no_space(spool, 0, spooled.bytes)
}

/// Called for each block, because the leader does not send the size of the database.
fn check_space(spool: &Spool, written_bytes: u64) -> Result<(), Message> {
    let directory = &spool.dir;
    let disk = rustix::fs::statvfs(directory)
        .map_err(|error| io_error("check the free space of", directory)(error.into()))?;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free_bytes >= spool.free_bytes_min {
        return Ok(());
    }
    Err(no_space(spool, free_bytes, written_bytes))
}

fn no_space(spool: &Spool, free_bytes: u64, written_bytes: u64) -> Message {
    let directory = spool.dir.display();
    let free_bytes_min = spool.free_bytes_min;
    let reserve = free_bytes_min >> 20;
    message![
        "the disk of {directory} is full: {free_bytes} bytes are free after {written_bytes} were \
         written, and {free_bytes_min} must remain free",
        hint = "free enough space there for the primary's whole database, plus a reserve of \
                {reserve} MiB"
    ]
}

#[cfg(test)]
mod tests {
    use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex, Term};

    use super::*;

    const NAME: SpoolName = SpoolName {
        offer: SnapshotOffer {
            from: MemberId(0x535b),
            term: Term(5),
            index: RaftIndex(1000),
            snapshot_term: Term(4),
        },
        number: 3,
    };

    fn spool(directory: &Path) -> Spool {
        Spool { dir: directory.join("spool"), free_bytes_min: 0 }
    }

    fn names(spool: &Spool) -> Vec<String> {
        let entries = fs::read_dir(&spool.dir).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    async fn until(mut holds: impl FnMut() -> bool) {
        while !holds() {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn file_is_renamed_when_complete_and_removed_on_drop() {
        let directory = tempfile::tempdir().unwrap();
        let spool = spool(directory.path());
        let mut writer = SpoolWriter::begin(spool.clone(), NAME);
        writer.write(Bytes::from_static(b"one ")).await.unwrap();
        until(|| spool.dir.exists() && !names(&spool).is_empty()).await;
        assert_eq!(names(&spool), ["5-1000-535b-3.part"]);
        writer.write(Bytes::from_static(b"two")).await.unwrap();
        let file = writer.finish().await.unwrap();
        assert_eq!(names(&spool), ["5-1000-535b-3.db"]);
        assert_eq!(file.path(), spool.dir.join("5-1000-535b-3.db"));
        assert_eq!(fs::read(file.path()).unwrap(), b"one two");
        assert_eq!(file.bytes(), 7);
        drop(file);
        until(|| names(&spool).is_empty()).await;
    }

    #[tokio::test]
    async fn unfinished_file_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let spool = spool(directory.path());
        let mut writer = SpoolWriter::begin(spool.clone(), NAME);
        writer.write(Bytes::from_static(b"one")).await.unwrap();
        until(|| spool.dir.exists() && !names(&spool).is_empty()).await;
        drop(writer);
        until(|| names(&spool).is_empty()).await;
    }

    #[tokio::test]
    async fn low_disk_space_is_reported_before_writing() {
        let directory = tempfile::tempdir().unwrap();
        let spool = Spool { free_bytes_min: u64::MAX, ..spool(directory.path()) };
        let error = SpoolWriter::begin(spool.clone(), NAME).finish().await.unwrap_err();
        assert!(error.contains(" is full: "), "{error}");
        assert!(error.to_string().contains("free enough space"), "{error}");
        assert!(names(&spool).is_empty());
    }

    #[test]
    fn enospc_is_reported_as_a_full_disk() {
        let directory = tempfile::tempdir().unwrap();
        let spool = spool(directory.path());
        fs::create_dir(&spool.dir).unwrap();
        let full = File::options().write(true).open("/dev/full").unwrap();
        let path = spool.dir.join("x.part");
        let mut spooled = SpoolFile { path, bytes: 0 };
        let (blocks, queue) = mpsc::channel(2);
        blocks.try_send(Block::Data(Bytes::from_static(b"x"))).unwrap();
        let error = write_blocks(&spool, &full, &mut spooled, queue).unwrap_err();
        assert!(error.contains(" is full: 0 bytes are free"), "{error}");
    }

    #[tokio::test]
    async fn spool_path_that_is_not_a_directory_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let spool = spool(directory.path());
        fs::write(&spool.dir, "a file").unwrap();
        let mut writer = SpoolWriter::begin(spool, NAME);
        let error = loop {
            // The first writes succeed because they are only queued.
            if let Err(error) = writer.write(Bytes::from_static(b"x")).await {
                break error.to_string();
            }
        };
        assert!(error.contains("create") && error.contains("spool"), "{error}");
    }

    #[test]
    fn clear_removes_only_spool_files() {
        let directory = tempfile::tempdir().unwrap();
        let spool = spool(directory.path());
        assert_eq!(clear(&spool.dir).unwrap(), 0);
        for name in [
            "5-1000-535b-3.part",
            "5-1000-535b-4.db",
            "notes.db",
            "5-1000-535b-4.db.txt",
            "5-1000.db",
            "5-1000--4.db",
        ] {
            fs::write(spool.dir.join(name), "x").unwrap();
        }
        assert_eq!(clear(&spool.dir).unwrap(), 2);
        assert_eq!(
            names(&spool),
            ["5-1000--4.db", "5-1000-535b-4.db.txt", "5-1000.db", "notes.db"]
        );
    }
}
