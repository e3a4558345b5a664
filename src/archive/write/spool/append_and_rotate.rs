//! Appends records to the spool's files, starts a new file when one is complete, and enforces the
//! spool's size limit. One thread owns the files, so that a slow disk delays nothing else. A record
//! that does not fit is dropped, which leaves a gap. IO.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::pb::archivepb::Record;
use etcd_syncer_base::exit::{Cause, Fatal, fatal};
use etcd_syncer_base::text::{ToMessage, message};
use etcd_syncer_base::time::Timestamp;
use etcd_syncer_model::pipeline::entry::without_password;
use etcd_syncer_net::service_files;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::spool_file::{RecordOrigin, SpoolFile};
use crate::object::Feed;
use crate::segment;
use crate::users::BCRYPT_COST;
use crate::write::status::{ArchiveStatus, Task};

/// The name of the spool's directory in the data directory.
pub const SPOOL_DIRECTORY: &str = "archive-spool";
const FILE_BYTES_MAX: u64 = 4 << 20;
/// The limit for the records that wait in memory for the spool's thread.
const QUEUE_BYTES_MAX: u32 = 256 << 20;
/// While the primary is idle, a segment without entries advances the restorable time this often.
const IDLE_SEGMENT_EVERY: Duration = Duration::from_secs(30);
/// The longest time between the first and the last record of a file. The retention and the search
/// for a time rely on short segments, also during an outage of the store.
const FILE_SPAN_MAX: Duration = Duration::from_secs(60);

const DISK_TOO_SLOW: &str =
    "the disk of --data-dir is too slow, so entries are dropped and leave a gap";

type Job = Box<dyn FnOnce(&mut SpoolState) + Send>;

/// The handle through which tasks send jobs to the spool's thread.
#[derive(Clone, Debug)]
pub(crate) struct Spool {
    jobs: mpsc::UnboundedSender<Job>,
    /// The free space in the thread's queue, with one permit for each byte.
    queue: Arc<Semaphore>,
    status: watch::Sender<ArchiveStatus>,
}

/// The spool's files. Only the spool's thread has access to this state.
pub(crate) struct SpoolState {
    directory: PathBuf,
    bytes_max: u64,
    /// The files that are ready for their upload, the oldest first.
    closed: VecDeque<SpoolFile>,
    closed_bytes: u64,
    /// Each feed has its own open file, because both feeds record while one takes over from the
    /// other.
    feed_states: BTreeMap<Feed, FeedState>,
    next_number: u64,
    /// True from the first record that does not fit until the spool is empty, so that an outage
    /// causes only one gap.
    is_full: bool,
    status: watch::Sender<ArchiveStatus>,
}

#[derive(Default)]
struct FeedState {
    open: Option<OpenFile>,
    /// The origin and the last index of the previous record.
    end: Option<LastRecord>,
    /// The time of the previous record.
    time: Timestamp,
}

#[derive(Debug, PartialEq, Eq)]
struct LastRecord {
    origin: RecordOrigin,
    index: u64,
}

struct OpenFile {
    name: SpoolFile,
    file: File,
    /// The time from which the uploader closes the file.
    due: Instant,
    /// The time of the first record.
    since: Timestamp,
}

fn unusable(error: &io::Error) -> Fatal {
    fatal![Cause::DataDir, "cannot use the archive's spool in --data-dir: {error}"]
        .with_id("archive-spool-unusable")
}

fn dropped(why: impl ToMessage) -> Result<(), Fatal> {
    Err(Fatal::new(Cause::Failed, why).with_id("archive-spool-full"))
}

/// Runs on the spool's thread, because each hash would delay the learner by about 50 ms.
fn without_passwords(mut record: Record) -> Result<Record, Fatal> {
    for entry in &mut record.entries {
        let redacted =
            without_password(&entry.data, |password| bcrypt::hash(password, BCRYPT_COST))
                .map_err(|error| fatal![Cause::Failed, "cannot hash a password: {error}"])?;
        if let Some(data) = redacted {
            entry.data = data.into();
        }
    }
    Ok(record)
}

impl Spool {
    /// Starts the spool's thread. The files of earlier processes are queued for their upload.
    pub(crate) fn start(
        directory: PathBuf,
        bytes_max: u64,
        status: watch::Sender<ArchiveStatus>,
    ) -> Result<Self, Fatal> {
        let closed = service_files::create_private_directory(&directory)
            .and_then(|()| SpoolFile::find_all(&directory));
        let closed = closed.map_err(|error| unusable(&error))?;
        let mut state = SpoolState {
            directory,
            bytes_max,
            next_number: closed.last().map_or(0, |file| file.number + 1),
            closed_bytes: closed.iter().map(|file| file.bytes).sum(),
            closed: closed.into(),
            feed_states: BTreeMap::new(),
            is_full: false,
            status: status.clone(),
        };
        status.send_modify(|status| status.spool_bytes = state.closed_bytes);
        let (jobs, mut waiting) = mpsc::unbounded_channel::<Job>();
        let thread = std::thread::Builder::new().name("archive-spool".to_owned());
        let started = thread.spawn(move || {
            while let Some(job) = waiting.blocking_recv() {
                job(&mut state);
            }
        });
        started.map_err(|error| unusable(&error))?;
        let queue = Arc::new(Semaphore::new(QUEUE_BYTES_MAX as usize));
        Ok(Self { jobs, queue, status })
    }

    /// Queues a record without waiting. If the queue is full, the record is dropped, and the status
    /// reports the loss.
    pub(crate) fn append(&self, origin: RecordOrigin, record: Record) {
        let now = Instant::now();
        let queued = self.reserve(&record).is_some_and(|permit| {
            let job = move |state: &mut SpoolState| {
                let appended =
                    without_passwords(record).and_then(|record| state.append(origin, &record, now));
                Task::Spool.report(&state.status, appended);
                drop(permit);
            };
            self.jobs.send(Box::new(job)).is_ok()
        });
        if !queued {
            Task::Spool.report(&self.status, dropped(DISK_TOO_SLOW));
        }
    }

    /// Reserves the record's size in the queue. Returns `None` if the queue is full.
    fn reserve(&self, record: &Record) -> Option<OwnedSemaphorePermit> {
        let entries = record.entries.iter().map(|entry| size_of_val(entry) + entry.data.len());
        let events = record.events.iter();
        let events = events.map(|event| size_of_val(event) + event.key.len() + event.value.len());
        let bytes = size_of_val(record) + entries.chain(events).sum::<usize>();
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        Arc::clone(&self.queue).try_acquire_many_owned(bytes.min(QUEUE_BYTES_MAX)).ok()
    }

    /// Queues a change to another file in the spool's directory, and does not wait for it. The
    /// change runs after all earlier records are appended.
    pub(crate) fn in_directory(
        &self,
        change: impl FnOnce(&Path) -> io::Result<()> + Send + 'static,
    ) {
        let job = move |state: &mut SpoolState| {
            if let Err(error) = change(&state.directory) {
                Task::Spool.report::<()>(&state.status, Err(unusable(&error)));
            }
        };
        if self.jobs.send(Box::new(job)).is_err() {
            Task::Spool.report::<()>(&self.status, Err(Fatal::panicked()));
        }
    }

    /// Runs `job` on the spool's thread after all earlier records are appended, and returns its
    /// result.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut SpoolState) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Fatal> {
        let (result, received) = oneshot::channel();
        let sent = self.jobs.send(Box::new(|state| drop(result.send(job(state)))));
        sent.map_err(|_| Fatal::panicked())?;
        // Unlike a plain await, a blocking task keeps tokio's paused clock in tests from advancing.
        let received = tokio::task::spawn_blocking(|| received.blocking_recv().ok()).await;
        let result = received.ok().flatten().ok_or_else(Fatal::panicked)?;
        result.map_err(|error| unusable(&error))
    }
}

impl SpoolState {
    fn append(&mut self, origin: RecordOrigin, record: &Record, now: Instant) -> Result<(), Fatal> {
        let bytes = self.closed_bytes + self.open_files().map(|open| open.name.bytes).sum::<u64>();
        self.is_full = bytes >= self.bytes_max || self.is_full && bytes > 0;
        if self.is_full {
            return dropped(message![
                "the archive's spool is full, so new entries are dropped and leave a gap",
                hint = "repair the connection to the archive, or raise --archive-spool-bytes-max"
            ]);
        }
        let feed = origin.timeline.feed;
        let mut feed_state = self.feed_states.remove(&feed).unwrap_or_default();
        let written = self.write(&mut feed_state, origin, record, now);
        self.feed_states.insert(feed, feed_state);
        written.map_err(|error| unusable(&error))
    }

    fn open_files(&self) -> impl Iterator<Item = &OpenFile> {
        self.feed_states.values().flat_map(|feed_state| &feed_state.open)
    }

    /// Writes the record to the feed's open file. A new file starts after a gap, at a step of the
    /// clock, and once the open file has reached its size or age limit.
    fn write(
        &mut self,
        feed_state: &mut FeedState,
        origin: RecordOrigin,
        record: &Record,
        now: Instant,
    ) -> io::Result<()> {
        // After an error `end` stays unset, so no record follows a torn one.
        let continues = feed_state.end.take() == Some(LastRecord { origin, index: record.after });
        let time = Timestamp(record.time);
        let previous = std::mem::replace(&mut feed_state.time, time);
        // The record after a step of the clock gets its own segment, whose name shows the step.
        let is_clock_step =
            time.is_step_back_from(previous) || time.since(previous) > FILE_SPAN_MAX;
        let is_complete = feed_state.open.as_ref().is_some_and(|open| {
            open.name.bytes >= FILE_BYTES_MAX || time.since(open.since) > FILE_SPAN_MAX
        });
        if !continues || is_clock_step || is_complete {
            self.close(feed_state.open.take())?;
        }
        let open = feed_state.open.take().map_or_else(|| self.create(origin, time, now), Ok)?;
        let open = feed_state.open.insert(open);
        if !continues
            || segment::last_index(record) != record.after
            || record.listed_leases.is_some()
        {
            open.due = now;
        }
        let frame = segment::framed(record);
        open.file.write_all(&frame)?;
        open.name.bytes += frame.len() as u64;
        feed_state.end = Some(LastRecord { origin, index: segment::last_index(record) });
        if is_clock_step {
            self.close(feed_state.open.take())?;
        }
        Ok(())
    }

    fn create(
        &mut self,
        origin: RecordOrigin,
        since: Timestamp,
        now: Instant,
    ) -> io::Result<OpenFile> {
        service_files::create_private_directory(&self.directory)?;
        let name = SpoolFile::new(&self.directory, self.next_number, origin);
        self.next_number += 1;
        let file = OpenOptions::new().append(true).create_new(true).open(&name.path)?;
        service_files::hand_over(&name.path)?;
        Ok(OpenFile { name, file, due: now + IDLE_SEGMENT_EVERY, since })
    }

    fn close(&mut self, open: Option<OpenFile>) -> io::Result<()> {
        match open {
            Some(open) if open.name.bytes == 0 => return fs::remove_file(open.name.path),
            Some(open) => {
                self.closed_bytes += open.name.bytes;
                self.closed.push_back(open.name);
                self.status.send_modify(|status| status.spool_bytes = self.closed_bytes);
            }
            None => {}
        }
        Ok(())
    }

    /// Syncs the log's files from number `first` on. Returns the number to pass next time.
    pub(crate) fn sync(&mut self, first: u64) -> io::Result<u64> {
        let open = self.feed_states.get(&Feed::Log).and_then(|feed_state| feed_state.open.as_ref());
        let open = open.map(|open| &open.name);
        for file in self.closed.iter().chain(open).filter(|file| file.number >= first) {
            File::open(&file.path)?.sync_data()?;
        }
        Ok(open.map_or(self.next_number, |file| file.number))
    }

    /// Closes the open files that `policy` selects, and returns all files that are ready for their
    /// upload.
    pub(super) fn pending(
        &mut self,
        policy: ClosePolicy,
        now: Instant,
    ) -> io::Result<Vec<SpoolFile>> {
        let is_full = self.is_full;
        let is_due = |open: &mut OpenFile| {
            policy == ClosePolicy::Always
                || policy == ClosePolicy::IfDue && (open.due <= now || is_full)
        };
        let feed_states = self.feed_states.values_mut();
        let due: Vec<_> = feed_states.map(|feed_state| feed_state.open.take_if(is_due)).collect();
        due.into_iter().try_for_each(|open| self.close(open))?;
        Ok(self.closed.iter().cloned().collect())
    }

    pub(super) fn remove(&mut self, file: &SpoolFile) -> io::Result<()> {
        self.closed.retain(|closed| closed.number != file.number);
        self.closed_bytes = self.closed.iter().map(|closed| closed.bytes).sum();
        self.status.send_modify(|status| status.spool_bytes = self.closed_bytes);
        fs::remove_file(&file.path)
    }
}

/// Selects the open files that are closed for an upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClosePolicy {
    Never,
    IfDue,
    Always,
}
