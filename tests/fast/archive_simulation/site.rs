//! A primary, and the host on which the real archiver records it.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use etcd_syncer_archive::write::{
    self, ArchiveStatus, Archiver, LogSource, Recorder, Settings, Setup,
};
use etcd_syncer_archive::{Keep, Policy, Timeline};
use etcd_syncer_base::etcd::ids::{MemberId, RaftIndex};
use etcd_syncer_base::etcd::log_position::{LogPosition, MemberIds};
use etcd_syncer_base::etcd::version::Version;
use etcd_syncer_base::time::{Clock, Timestamp};
use etcd_syncer_model::pipeline::VersionRange;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::bucket::open;
use super::primary::{Primary, TERM};
use super::store::FaultyStore;

/// 2027-01-15T08:00:00Z.
const START: u64 = 1_800_000_000_000;

pub(super) struct Site {
    pub(super) primary: Primary,
    pub(super) store: Arc<FaultyStore>,
    pub(super) retention: Duration,
    pub(super) keep: Keep,
    pub(super) clock: Clock,
    /// The clock's error, in milliseconds.
    pub(super) clock_error: Arc<AtomicI64>,
    /// The timelines of the primary's history, the current one last.
    pub(super) timelines: Vec<Timeline>,
    pub(super) data_dir: TempDir,
    /// False for an instance that is given no primary to watch.
    pub(super) can_watch: bool,
    /// The learner's position.
    pub(super) recorded: RaftIndex,
    instance: Option<Instance>,
}

struct Instance {
    archiver: Arc<Archiver>,
    /// `None` while no log arrives.
    recorder: Option<Recorder>,
    status: watch::Sender<ArchiveStatus>,
    task: AbortOnDropHandle<()>,
}

impl Site {
    pub(super) fn new(
        primary: Primary,
        store: Arc<FaultyStore>,
        retention: Duration,
        began: Instant,
    ) -> Self {
        let mut site = Self::stopped(primary, store, retention, began);
        site.start();
        site
    }

    pub(super) fn stopped(
        primary: Primary,
        store: Arc<FaultyStore>,
        retention: Duration,
        began: Instant,
    ) -> Self {
        let clock_error = Arc::new(AtomicI64::new(0));
        let error = Arc::clone(&clock_error);
        let clock = Clock(Arc::new(move || {
            let exact = START + began.elapsed().as_millis() as u64;
            Timestamp(exact.saturating_add_signed(error.load(Ordering::Relaxed)))
        }));
        let mut site = Self {
            primary,
            store,
            retention,
            keep: Keep::default(),
            clock,
            clock_error,
            timelines: Vec::new(),
            data_dir: TempDir::new().unwrap(),
            can_watch: false,
            recorded: RaftIndex(0),
            instance: None,
        };
        site.begin_timeline();
        site
    }

    pub(super) fn timeline(&self) -> Timeline {
        *self.timelines.last().unwrap()
    }

    /// The instance must be stopped.
    pub(super) fn begin_timeline(&mut self) {
        let model = self.primary.lock();
        let history = self.timelines.len().to_be_bytes();
        self.timelines.push(Timeline::new(model.id, model.learner, &history));
        self.recorded = model.index();
    }

    pub(super) fn start(&mut self) {
        self.start_without_log(true);
        self.begin_log();
    }

    pub(super) fn start_without_log(&mut self, has_learner: bool) {
        let setup = Setup { has_learner, has_standby: true };
        let settings = Settings {
            store: open(self.store.clone(), self.store.key_path.lock().unwrap().clone()),
            policy: Policy { period: self.retention, keep: self.keep },
            spool_bytes_max: 10_000,
            clock: self.clock.clone(),
        };
        let status = watch::Sender::default();
        let archiver =
            Archiver::new(settings, self.data_dir.path(), setup, status.clone()).unwrap();
        if self.can_watch {
            archiver.set_primary(Some(Arc::new(self.primary.clone())), Default::default());
        }
        self.instance = Some(Instance {
            task: AbortOnDropHandle::new(tokio::spawn(write::run(Arc::clone(&archiver)))),
            recorder: None,
            archiver,
            status,
        });
    }

    /// The learner resumes after `recorded`.
    pub(super) fn begin_log(&mut self) {
        let learner = self.primary.lock().learner;
        let end = LogPosition {
            index: self.recorded,
            term: TERM,
            fingerprint: None,
            members: MemberIds { voters: vec![MemberId(1)], learners: vec![learner] },
        };
        let versions = VersionRange::exactly(Version::new(3, 6, 5));
        let source = LogSource {
            timeline: self.timeline(),
            learner,
            snapshots: Arc::new(self.primary.clone()),
        };
        let instance = self.instance.as_mut().unwrap();
        instance.recorder =
            Some(Recorder::new(Arc::clone(&instance.archiver), source, end, versions));
    }

    pub(super) fn end_log(&mut self) {
        self.instance.as_mut().unwrap().recorder = None;
    }

    pub(super) async fn kill(&mut self) {
        let instance = self.instance.take().unwrap();
        instance.task.abort();
        assert!(instance.task.await.unwrap_err().is_cancelled());
        // Waits for the spool's thread, without syncing any file.
        instance.archiver.sync(u64::MAX).await.unwrap();
    }

    /// Delivers the new entries to the instance, if it receives the log.
    pub(super) fn record(&mut self) {
        let Some(recorder) = &mut self.instance.as_mut().unwrap().recorder else {
            return;
        };
        let model = self.primary.lock();
        recorder.append(&model.log[self.recorded.0 as usize..]);
        recorder.confirm(Instant::now());
        self.recorded = model.index();
    }

    pub(super) fn status(&self) -> ArchiveStatus {
        self.instance.as_ref().unwrap().status.borrow().clone()
    }
}
