//! Implements `--capture`: records the learner's committed entries in etcd's WAL format, for a
//! later replay. This file has the queue and the writer thread; `segments` writes the WAL. IO.
//!
//! Entries go to the writer thread before they go to the standby. Replication waits briefly for
//! each write, so that a killed instance leaves no gap, but continues if the disk hangs or fails.
//! Entries are then buffered in memory, and those that do not fit are missing from the log.

mod segments;

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc as blocking;
use std::time::Duration;

use etcd_syncer_base::etcd::pb::raftpb;
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::etcd::wal::{Metadata, Snapshot};
use etcd_syncer_model::pipeline::CommittedEntry;
use etcd_syncer_net::service_files::write_error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use segments::{CaptureError, CaptureFiles};

#[derive(Debug)]
pub struct Capture {
    batches: mpsc::UnboundedSender<CaptureBatch>,
    /// One permit for each byte that may be queued for the disk.
    capacity: Arc<Semaphore>,
    /// Dropped at shutdown, which stops the thread from retrying a failed write.
    retrying: blocking::Sender<Infallible>,
    ended: oneshot::Receiver<()>,
    /// The position of the last entry seen.
    position: Snapshot,
    is_dropping: bool,
}

#[derive(Debug)]
struct CaptureBatch {
    /// The position before the first entry.
    position: Snapshot,
    entries: Vec<CommittedEntry>,
    _permit: OwnedSemaphorePermit,
}

const WAITING_BYTES_MAX: u32 = 64 << 20;
/// Memory overhead of an entry.
const ENTRY_BYTES: usize = 128;
/// How long replication waits for a disk that has kept up so far. Most writes take microseconds.
const WRITE_TIMEOUT: Duration = Duration::from_millis(100);
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_EVERY: Duration = Duration::from_secs(10);

impl Capture {
    /// Starts or continues the log in a directory. While the directory is unusable, the error is
    /// logged and nothing is captured.
    pub fn start(path: PathBuf, member: Metadata) -> io::Result<Self> {
        let (batches, received) = mpsc::unbounded_channel();
        let (end, ended) = oneshot::channel();
        let (retrying, retries) = blocking::channel();
        let thread = std::thread::Builder::new().name("capture".to_owned());
        thread.spawn(move || {
            let log = CaptureThread {
                path: &path,
                member,
                retries: &retries,
                files: None,
                last_error: String::new(),
            };
            if let Err(error) = log.write_all(received) {
                tracing::error!("cannot write to --capture {}: {error}", path.display());
            }
            // The receiver may have timed out.
            let _gone = end.send(());
        })?;
        let capacity = Semaphore::new(usize::try_from(WAITING_BYTES_MAX).unwrap_or(0));
        Ok(Self {
            batches,
            capacity: Arc::new(capacity),
            retrying,
            ended,
            position: Snapshot::default(),
            is_dropping: false,
        })
    }

    /// Sets the position that the next entry follows.
    pub fn set_position(&mut self, position: Snapshot) {
        self.position = position;
    }

    /// `version` is the primary's current etcd version.
    pub async fn write(&mut self, entries: &[CommittedEntry], version: Option<Version>) {
        self.position.etcd_version = version.or(self.position.etcd_version);
        let position = self.position.clone();
        for entry in entries {
            advance(&mut self.position, entry);
        }
        let bytes = entries.iter().map(|entry| entry.entry.data.len() + ENTRY_BYTES);
        let bytes = u32::try_from(bytes.sum::<usize>()).unwrap_or(WAITING_BYTES_MAX);
        let keeps_up = self.capacity.available_permits() as u64 == u64::from(WAITING_BYTES_MAX);
        let capacity = Arc::clone(&self.capacity);
        let Ok(capacity) = capacity.try_acquire_many_owned(bytes.min(WAITING_BYTES_MAX)) else {
            if !std::mem::replace(&mut self.is_dropping, true) {
                tracing::error!(
                    "--capture is dropping entries: its disk is slower than replication"
                );
            }
            return;
        };
        self.is_dropping = false;
        let batch = CaptureBatch { position, entries: entries.to_vec(), _permit: capacity };
        if self.batches.send(batch).is_err() {
            return;
        }
        if keeps_up {
            let all_written = self.capacity.acquire_many(WAITING_BYTES_MAX);
            let _late = timeout(WRITE_TIMEOUT, all_written).await;
        }
    }

    /// Waits, with a timeout, until the thread has written and synced all entries.
    pub async fn finish(self) {
        drop((self.batches, self.retrying));
        if timeout(FINISH_TIMEOUT, self.ended).await.is_err() {
            tracing::error!(
                "the --capture disk is not responding, so the last entries may not have been \
                 captured"
            );
        }
    }
}

/// The state of the writer thread.
struct CaptureThread<'a> {
    path: &'a Path,
    member: Metadata,
    retries: &'a blocking::Receiver<Infallible>,
    /// `None` after an error: reopening the files shows how much was written.
    files: Option<CaptureFiles<'a>>,
    /// The last error that was logged.
    last_error: String,
}

impl CaptureThread<'_> {
    fn write_all(
        mut self,
        mut batches: mpsc::UnboundedReceiver<CaptureBatch>,
    ) -> Result<(), CaptureError> {
        let mut is_running = self.persist(None);
        while is_running && let Some(batch) = batches.blocking_recv() {
            is_running = self.persist(Some(&batch));
        }
        self.files.map_or(Ok(()), CaptureFiles::finish)
    }

    /// Retries opening and writing until both succeed. Returns false if the instance shuts down
    /// first.
    fn persist(&mut self, batch: Option<&CaptureBatch>) -> bool {
        while let Err(error) = self.attempt(batch) {
            self.files = None;
            let error = if let CaptureError::Io(error) = &error {
                write_error(error).to_string()
            } else {
                error.to_string()
            };
            if error != self.last_error {
                tracing::error!(
                    "capture to {} failed, retrying every {RETRY_EVERY:?} (replication \
                     continues): {error}",
                    self.path.display()
                );
                self.last_error = error;
            }
            let waited = self.retries.recv_timeout(RETRY_EVERY);
            if waited == Err(blocking::RecvTimeoutError::Disconnected) {
                return false;
            }
        }
        self.last_error.clear();
        true
    }

    fn attempt(&mut self, batch: Option<&CaptureBatch>) -> Result<(), CaptureError> {
        let files = match &mut self.files {
            Some(files) => files,
            None => self.files.insert(CaptureFiles::open(self.path, self.member)?),
        };
        match batch {
            Some(batch) => files.write(batch.position.clone(), &batch.entries),
            None => Ok(()),
        }
    }
}

/// Advances `position` to `entry`.
fn advance(position: &mut Snapshot, entry: &CommittedEntry) {
    position.index = entry.entry.index;
    position.term = entry.entry.term;
    if let Some(members) = &entry.members {
        position.conf_state = Some(raftpb::ConfState {
            voters: members.voters.clone(),
            learners: members.learners.clone(),
            ..raftpb::ConfState::default()
        });
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use etcd_syncer_base::etcd::ids::{ClusterId, MemberId, RaftIndex, Term};
    use etcd_syncer_base::etcd::wal::{Directory, Wal};
    use etcd_syncer_model::pipeline::entry::Committed;

    use super::*;

    fn entry(bytes: usize) -> CommittedEntry {
        CommittedEntry {
            entry: Committed {
                index: RaftIndex(1),
                term: Term(1),
                kind: 0,
                data: Bytes::from(vec![0; bytes]),
            },
            members: None,
        }
    }

    const US: Metadata = Metadata { member: MemberId(8), cluster: ClusterId(7) };

    #[tokio::test(start_paused = true)]
    async fn an_unwritable_directory_delays_replication_only_once() {
        let mut capture = Capture::start("/dev/null/log".into(), US).unwrap();
        let started = tokio::time::Instant::now();
        for _ in 0..100 {
            capture.write(&[entry(1)], None).await;
        }
        assert!(started.elapsed() < WRITE_TIMEOUT * 2);
        capture.finish().await;
    }

    #[test]
    fn a_transient_disk_failure_loses_no_entries() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file");
        std::fs::write(&file, "in the way").unwrap();
        let path = file.join("log");
        // With the sender dropped, `persist` never retries.
        let (_, retries) = blocking::channel();
        let mut log = CaptureThread {
            path: &path,
            member: US,
            retries: &retries,
            files: None,
            last_error: String::new(),
        };
        let capacity = Arc::new(Semaphore::new(1));
        let batch = CaptureBatch {
            position: Snapshot::default(),
            entries: vec![entry(1)],
            _permit: capacity.try_acquire_owned().unwrap(),
        };
        assert!(!log.persist(None));
        assert!(!log.persist(Some(&batch)));
        std::fs::remove_file(&file).unwrap();
        assert!(log.persist(Some(&batch)));
        drop(log);
        let wal = Wal::open(Directory::new(path)).unwrap();
        assert_eq!(wal.last(), Some((RaftIndex(1), Term(1))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_disk_delays_replication_once_and_memory_stays_bounded() {
        let (batches, mut received) = mpsc::unbounded_channel();
        let (_end, ended) = oneshot::channel();
        let (retrying, _retries) = blocking::channel();
        let mut capture = Capture {
            batches,
            capacity: Arc::new(Semaphore::new(WAITING_BYTES_MAX as usize)),
            retrying,
            ended,
            position: Snapshot::default(),
            is_dropping: false,
        };
        let started = tokio::time::Instant::now();
        let half = entry(WAITING_BYTES_MAX as usize / 2 - ENTRY_BYTES);
        for _ in 0..3 {
            capture.write(std::slice::from_ref(&half), None).await;
        }
        assert!(started.elapsed() < WRITE_TIMEOUT * 2);
        // The third batch did not fit. Once a batch is written, the next batch fits.
        assert!(received.try_recv().is_ok());
        capture.write(&[entry(1)], None).await;
        assert!(received.try_recv().is_ok() && received.try_recv().is_ok());
        assert!(received.try_recv().is_err());
    }
}
