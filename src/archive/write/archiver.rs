//! The state that the archive's tasks share for as long as the process runs, and the upload of the
//! spool. IO.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use etcd_syncer_base::command_hints::Connections;
use etcd_syncer_base::etcd::ids::{ClusterId, RaftIndex};
use etcd_syncer_base::exit::Fatal;
use etcd_syncer_base::text::message;
use etcd_syncer_base::time::{Clock, Timestamp};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::current_primary::CurrentPrimary;
use super::inventory::Inventory;
use super::kept_base::KeptBase;
use super::recording::Recording;
use super::snapshot_rate_limit::Pace;
use super::spool::{Closing, Spool};
use super::spool_file::{Counted, SpoolFile, SpooledWrites};
use super::status::{ArchiveStatus, Task};
use crate::encoding::StoredSegment;
use crate::object::Timeline;
use crate::policy::Policy;
use crate::range::Range;
use crate::read::Loader;
use crate::retention::Retention;
use crate::scratch::Scratch;
use crate::segment_timing::UPLOAD_EVERY;
use crate::store::Store;

pub const SPOOL_DIRECTORY: &str = "archive-spool";
const SLOW_AFTER: Duration = Duration::from_secs(10);
const LISTED_WITHIN: Duration = Duration::from_secs(3);
const LAST_UPLOAD_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Settings {
    pub store: Store,
    pub policy: Policy,
    pub spool_bytes_max: u64,
    pub clock: Clock,
}

/// What the rest of the instance does.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// Without a learner, a watch need not wait for a log.
    pub has_learner: bool,
    /// Without a standby, there is no other instance to wait for.
    pub has_standby: bool,
}

pub struct Archiver {
    pub(super) settings: Settings,
    pub(super) setup: Setup,
    /// The learner's latest recording, which may have ended.
    pub(super) log: watch::Sender<Option<Recording>>,
    pub(super) primary: watch::Sender<Option<Arc<dyn CurrentPrimary>>>,
    /// Completes the commands that an error suggests.
    connections: watch::Sender<Connections>,
    /// Outlasts a timeline, so that many short ones do not cause as many snapshots.
    pub(super) pace: Mutex<Pace>,
    /// The spool's directory.
    pub directory: PathBuf,
    pub(super) spool: Spool,
    /// The oldest first.
    pub(super) kept_bases: watch::Sender<Vec<KeptBase>>,
    pub(super) inventory: Arc<Inventory>,
    pub(super) loader: Loader,
    pub(super) upload_now: Notify,
    /// When this process first found its policy much shorter than the earlier one.
    shortened_at: OnceLock<Instant>,
    /// Held during an upload.
    uploading: Mutex<Option<Attempt>>,
    uploads: watch::Sender<Uploads>,
}

/// Encrypting a file again would give it another name. A retry therefore sends the same bytes, so
/// that an upload whose response was lost leaves no second object.
struct Attempt {
    file: u64,
    stored: StoredSegment,
}

#[derive(Clone, Copy, Debug)]
enum Uploads {
    None,
    SucceededAt(Instant),
    FailingSince(Instant),
}

impl std::fmt::Debug for Archiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.settings.store.fmt(f)
    }
}

impl Archiver {
    /// The archiver does nothing until it is started, or [`run`](super::run) is driven.
    pub fn new(
        settings: Settings,
        data_dir: &Path,
        setup: Setup,
        status: watch::Sender<ArchiveStatus>,
    ) -> Result<Arc<Self>, Fatal> {
        let directory = data_dir.join(SPOOL_DIRECTORY);
        let scratch = Scratch::of_instance(data_dir.to_owned());
        let spool = Spool::start(directory.clone(), settings.spool_bytes_max, status.clone())?;
        let kept_bases = KeptBase::find(&directory).map_err(|error| scratch.failed(&error))?;
        Ok(Arc::new(Self {
            spool,
            kept_bases: watch::Sender::new(kept_bases),
            inventory: Arc::new(Inventory::new(settings.store.clone(), status)),
            loader: Loader::for_instance(settings.store.clone(), scratch),
            settings,
            directory,
            setup,
            log: watch::Sender::default(),
            primary: watch::Sender::default(),
            connections: watch::Sender::default(),
            pace: Mutex::new(Pace::new(Instant::now())),
            upload_now: Notify::new(),
            shortened_at: OnceLock::new(),
            uploading: Mutex::default(),
            uploads: watch::Sender::new(Uploads::None),
        }))
    }

    /// Names the cluster to watch while no log arrives, or none if that is unknown.
    pub fn set_primary(&self, primary: Option<Arc<dyn CurrentPrimary>>, connections: Connections) {
        self.connections.send_replace(connections);
        self.primary.send_replace(primary);
    }

    pub(super) fn complete(&self, error: Fatal) -> Fatal {
        error.completed(&self.connections.borrow())
    }

    /// Rounded up, so that a restore never includes a write from after its target.
    pub(super) fn arrival_time(&self) -> Timestamp {
        Timestamp(self.settings.clock.now().0 + 1)
    }

    pub(super) fn time_of(&self, instant: Instant) -> Timestamp {
        self.settings.clock.now().minus(instant.elapsed())
    }

    pub(super) async fn keep_uploading(&self) {
        let mut closing = Closing::IfDue;
        loop {
            let next = Instant::now() + UPLOAD_EVERY;
            let uploaded = Task::Upload.report(&self.inventory.status, self.upload(closing).await);
            if uploaded.is_none() && !matches!(*self.uploads.borrow(), Uploads::FailingSince(_)) {
                self.uploads
                    .send_replace(Uploads::FailingSince(Instant::now()));
            }
            let requested = timeout_at(next, self.upload_now.notified()).await;
            closing = requested.map_or(Closing::IfDue, |()| Closing::Always);
        }
    }

    pub(super) fn has_uploaded_since(&self, since: Instant) -> bool {
        matches!(*self.uploads.borrow(), Uploads::SucceededAt(at) if at >= since)
    }

    /// The retention that is in force. A much shorter policy waits, because it may be a typo.
    pub(super) fn retention(&self, own: Timeline) -> Retention {
        let configured = self.settings.policy;
        let now = self.settings.clock.now();
        let earlier = self.inventory.catalog.borrow().earlier_policy(own, now);
        let earlier = earlier.filter(|earlier| {
            configured.is_much_shorter_than(*earlier) && !self.shortening_waits_for().is_zero()
        });
        Retention {
            policy: earlier.map_or(configured, |earlier| earlier.union(configured)),
            now,
            stalled_for: self.stalled_for(),
        }
    }

    /// Starts the delay. It uses the monotonic clock, so that no step of the clock ends it.
    pub(super) fn shortening_waits_for(&self) -> Duration {
        let since = self.shortened_at.get_or_init(Instant::now);
        Policy::SHORTENING_DELAY.saturating_sub(since.elapsed())
    }

    fn stalled_for(&self) -> Duration {
        match *self.uploads.borrow() {
            Uploads::FailingSince(since) => since.elapsed(),
            Uploads::None | Uploads::SucceededAt(_) => Duration::ZERO,
        }
    }

    /// Stores every record that has been appended so far.
    pub(super) async fn upload_all(&self) -> Result<(), Fatal> {
        self.upload(Closing::Always).await
    }

    /// Uploads in log order, so that the store never shows a gap that is about to close.
    async fn upload(&self, closing: Closing) -> Result<(), Fatal> {
        let mut unfinished = self.uploading.lock().await;
        for closing in [Closing::Never, closing] {
            let now = Instant::now();
            let pending = self
                .spool
                .run(move |files| files.pending(closing, now))
                .await?;
            for file in pending {
                let encoder = self.inventory.encoder().await?;
                let earlier = unfinished.take().filter(|attempt| {
                    attempt.file == file.number && attempt.stored.segment.key == encoder.key_id()
                });
                match earlier.map_or_else(|| file.seal(&encoder), |same| Ok(Some(same.stored))) {
                    Ok(Some(stored)) => {
                        let file = file.number;
                        let attempt = unfinished.insert(Attempt { file, stored });
                        self.upload_segment(&attempt.stored).await?;
                        *unfinished = None;
                    }
                    Ok(None) => {}
                    // A retry would keep all later entries from the archive.
                    Err(error) => {
                        let file = file.path.display();
                        tracing::error!(%file, %error, "an unreadable spool file leaves a gap");
                    }
                }
                self.spool.run(move |files| files.remove(&file)).await?;
            }
        }
        Ok(())
    }

    async fn upload_segment(&self, stored: &StoredSegment) -> Result<(), Fatal> {
        let StoredSegment { segment, content } = stored;
        self.inventory.uploading.send_replace(Some(*segment));
        let putting = self.settings.store.put_segment(segment, content);
        let tag = self.report_if_slow(putting).await?;
        if segment.timeline.is_watch() {
            self.inventory.announce(segment.timeline).await?;
        }
        let before = self
            .uploads
            .send_replace(Uploads::SucceededAt(Instant::now()));
        if !matches!(before, Uploads::SucceededAt(_)) {
            self.inventory.recovered.notify_waiters();
        }
        self.inventory.add(&segment.to_string(), segment.bytes, tag);
        Ok(())
    }

    /// The request's own timeout allows for a slow link, which is too late for the status.
    async fn report_if_slow<T>(&self, request: impl Future<Output = T>) -> T {
        let mut request = Box::pin(request);
        if let Ok(result) = timeout(SLOW_AFTER, &mut request).await {
            return result;
        }
        let url = &self.settings.store.location;
        let text = message![
            "cannot write to the archive within {SLOW_AFTER:?}",
            hint = "check {url}"
        ];
        Task::Upload.report::<()>(&self.inventory.status, Err(text.with_id("archive-slow")));
        request.await
    }

    /// True if the store responds soon, and has no base of the stream.
    pub async fn is_known_to_be_empty(&self) -> bool {
        if !self.inventory.catalog.borrow().bases.is_empty() {
            return false;
        }
        let listed = timeout(LISTED_WITHIN, self.settings.store.list()).await;
        matches!(listed, Ok(Ok(catalog)) if catalog.bases.is_empty())
    }

    /// The cluster whose writes the store has received last.
    #[must_use]
    pub fn last_cluster(&self) -> Option<ClusterId> {
        let catalog = self.inventory.catalog.borrow();
        let newest = catalog
            .segments
            .iter()
            .max_by_key(|segment| segment.content.time);
        newest.map(|segment| segment.timeline.cluster)
    }

    /// Where the log of the newest history in the store ends.
    #[must_use]
    pub fn last_index(&self) -> RaftIndex {
        let catalog = self.inventory.catalog.borrow();
        let ranges = catalog.ranges();
        let newest = ranges.last().map(Range::timeline);
        let log = ranges.iter().rfind(|range| {
            let timeline = range.timeline();
            !timeline.is_watch()
                && newest.is_some_and(|newest| catalog.are_joined(newest, timeline))
        });
        log.map(|range| range.last).unwrap_or_default()
    }

    /// Syncs the spool to disk. `first` is 0, or the result of the previous call.
    pub async fn sync(&self, first: u64) -> Result<u64, Fatal> {
        self.spool.run(move |files| files.sync(first)).await
    }

    /// Uploads the rest of the spool before the process exits.
    pub async fn finish(&self) {
        let error = match timeout(LAST_UPLOAD_WITHIN, self.upload_all()).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("not finished within {LAST_UPLOAD_WITHIN:?}"),
        };
        tracing::warn!(
            error,
            "entries remain in the archive's spool until the next start"
        );
    }
}

/// For each timeline, the writes that wait for their upload in `data_dir`. An instance may be
/// running.
pub fn last_spooled(data_dir: &Path, counted: Counted) -> io::Result<Vec<SpooledWrites>> {
    let directory = data_dir.join(SPOOL_DIRECTORY);
    let mut found: Vec<SpooledWrites> = Vec::new();
    if !directory.try_exists()? {
        return Ok(found);
    }
    let kept = KeptBase::list(&directory)?;
    for file in SpoolFile::find_all(&directory)?.iter().rev() {
        let timeline = file.origin.timeline;
        if found.iter().any(|later| later.timeline == timeline) {
            continue;
        }
        match file.writes(kept.iter().any(|base| base.timeline == timeline), counted) {
            Ok(writes) => found.extend(writes),
            // The file has just been uploaded.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use etcd_syncer_base::etcd::pb::archivepb::Record;
    use etcd_syncer_base::etcd::pb::storagepb::KeyValue;
    use etcd_syncer_base::etcd::pb::{etcdpb, raftpb};
    use prost::Message as _;

    use super::*;

    #[test]
    fn a_spooled_login_never_counts_and_a_membership_change_only_on_request() {
        let data_dir = tempfile::tempdir().unwrap();
        let spool = data_dir.path().join(SPOOL_DIRECTORY);
        fs::create_dir(&spool).unwrap();
        let request = etcdpb::InternalRaftRequest {
            header: Some(etcdpb::RequestHeader {
                id: 1,
                ..Default::default()
            }),
            ..Default::default()
        };
        let put = etcdpb::InternalRaftRequest {
            put: Some(Default::default()),
            ..request.clone()
        };
        let login = etcdpb::InternalRaftRequest {
            authenticate: Some(Default::default()),
            ..request
        };
        let entries =
            [6, 7, 9]
                .into_iter()
                .zip([put, login.clone(), login])
                .map(|(index, request)| raftpb::Entry {
                    index,
                    data: request.encode_to_vec().into(),
                    ..Default::default()
                });
        let added = raftpb::ConfChange {
            node_id: 2,
            ..Default::default()
        };
        let membership_change = raftpb::Entry {
            r#type: 1,
            index: 8,
            data: added.encode_to_vec().into(),
            ..Default::default()
        };
        let mut entries = Vec::from_iter(entries);
        entries.insert(2, membership_change);
        let record = Record {
            after: 5,
            entries,
            ..Record::default()
        };
        let name = "0_8cc9da78b36d1115-ca3bace83d7c593e_3.6.1_3.6.1";
        fs::write(spool.join(name), crate::segment::framed(&record)).unwrap();
        let last = |counted| last_spooled(data_dir.path(), counted).unwrap()[0].last;
        assert_eq!(last(Counted::Data), RaftIndex(6));
        assert_eq!(last(Counted::DataAndMembership), RaftIndex(8));
    }

    #[test]
    fn only_segments_with_writes_count_as_spooled() {
        let data_dir = tempfile::tempdir().unwrap();
        let spool = data_dir.path().join(SPOOL_DIRECTORY);
        fs::create_dir(&spool).unwrap();
        let ends = || {
            let segments = last_spooled(data_dir.path(), Counted::Data).unwrap();
            Vec::from_iter(segments.iter().map(|segment| segment.last.0))
        };
        let timeline = Timeline::of_watch(ClusterId(1), 1);
        let mut record = Record {
            after: 5,
            ..Record::default()
        };
        fs::write(
            spool.join(format!("0_{timeline}")),
            crate::segment::framed(&record),
        )
        .unwrap();
        assert!(ends().is_empty());

        let base = spool.join(format!("base_{timeline}_1"));
        fs::write(&base, "").unwrap();
        assert_eq!(ends(), [5]);
        fs::remove_file(base).unwrap();

        record.events.push(KeyValue {
            mod_revision: 6,
            ..KeyValue::default()
        });
        fs::write(
            spool.join(format!("1_{timeline}")),
            crate::segment::framed(&record),
        )
        .unwrap();
        assert_eq!(ends(), [6]);
    }
}
