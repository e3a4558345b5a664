//! The task that applies the choice of a feed. It opens and closes the watch, starts and stops the
//! polling while no log arrives, and runs the `BaseWriter` for the chosen feed's timeline. IO.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use etcd_syncer_base::etcd::ids::ClusterId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::choose_log_or_watch::{FeedChoice, FeedHealth, FeedInputs, FeedPolicy};
use super::detect_other_instances::OtherInstances;
use super::poll_store_for_other_instances::InstancePoller;
use super::record_watch::WatchRecorder;
use crate::object::{Base, Feed, Object};
use crate::write::archiver::Archiver;
use crate::write::bases::BaseWriter;
use crate::write::primary::{CurrentPrimary, WatchPosition};
use crate::write::recording::{Recording, STOPPED_AFTER};
use crate::write::status::Task;

const CHOOSE_EVERY: Duration = Duration::from_millis(500);
/// The poller starts once the log has been silent for this long, so that its results are ready by
/// the time that the log counts as stopped.
const START_POLLER_AFTER: Duration = Duration::from_secs(2);

/// Owns the tasks that depend on the chosen feed. Dropping the handle of a task cancels that task.
pub(crate) struct FeedSupervisor {
    archiver: Arc<Archiver>,
    policy: FeedPolicy,
    primary: Option<Arc<dyn CurrentPrimary>>,
    poller: Option<RunningPoller>,
    watch: Option<RunningWatch>,
    base_writer: Option<RunningBaseWriter>,
    /// The cluster of the last chosen recording.
    recorded: Option<ClusterId>,
    /// The latest time at which the log had every committed write, or else the start of its
    /// recording.
    log_seen_at: Instant,
    /// True if a `WatchPosition` may be saved, from which the last watch's timeline can be resumed.
    has_position: bool,
    /// The cluster that the previous process was watching, until that watch is closed.
    interrupted: Option<ClusterId>,
}

struct RunningPoller {
    others: watch::Receiver<Option<OtherInstances>>,
    _task: AbortOnDropHandle<()>,
}

struct RunningWatch {
    recording: watch::Receiver<Option<Recording>>,
    /// The bases that were known when the watch started. Any further base of a log shows that the
    /// log has taken over again.
    earlier_bases: BTreeSet<Object<Base>>,
    _task: AbortOnDropHandle<()>,
}

struct RunningBaseWriter {
    recording: Recording,
    _task: AbortOnDropHandle<()>,
}

/// Returns the latest time at which the recording had every committed write, or else its start.
fn last_complete(recording: &Recording) -> Instant {
    recording.confirmed_at().unwrap_or(recording.started)
}

impl FeedSupervisor {
    pub(crate) fn new(archiver: Arc<Archiver>) -> Self {
        let position = WatchPosition::load(&archiver.directory);
        let has_position = position.is_some();
        Self {
            policy: FeedPolicy::new(has_position || !archiver.setup.has_standby),
            archiver,
            primary: None,
            poller: None,
            watch: None,
            base_writer: None,
            recorded: None,
            log_seen_at: Instant::now(),
            has_position,
            interrupted: position.map(|position| position.timeline.cluster),
        }
    }

    pub(crate) async fn run(mut self) {
        let mut logs = self.archiver.log.subscribe();
        loop {
            let log = logs.borrow_and_update().clone();
            self.step(log.filter(|log| !log.has_ended()));
            tokio::select! {
                () = sleep(CHOOSE_EVERY) => {}
                _ = logs.changed() => {}
            }
        }
    }

    /// Chooses the feed, and starts or stops the tasks accordingly.
    fn step(&mut self, log: Option<Recording>) {
        let previous = self.policy.last;
        self.follow_primary();
        let log_health = self.health_of_log(log.as_ref());
        let may_have_stopped =
            log_health != FeedHealth::Arriving || self.log_seen_at.elapsed() > START_POLLER_AFTER;
        self.start_or_stop_poller(may_have_stopped || previous != FeedChoice::Own(Feed::Log));
        let others = self.poller.as_ref().and_then(|poller| *poller.others.borrow());
        if self.is_watch_superseded(others) {
            self.close_watch();
        }
        let inputs = FeedInputs {
            log: log_health,
            watch: self.health_of_watch(),
            is_watch_interrupted: log
                .as_ref()
                .is_some_and(|log| self.interrupted == Some(log.timeline.cluster)),
            other: others.and_then(|others| others.recorded()).map(|timeline| timeline.feed),
            can_watch: others.is_some_and(|others| self.has_waited_for_log(&others)),
            is_recorder_missing: others.is_some_and(|others| others.is_recorder_missing),
        };
        let choice = self.policy.choose(inputs, Instant::now());
        let recording = match choice {
            FeedChoice::Own(Feed::Events) => self.ensure_watch(),
            FeedChoice::Own(Feed::Log) if inputs.watch == FeedHealth::Arriving => log,
            FeedChoice::Own(Feed::Log) | FeedChoice::OtherInstance => {
                self.close_watch();
                log.filter(|_| choice != FeedChoice::OtherInstance)
            }
            FeedChoice::Nothing => None,
        };
        self.start_or_stop_base_writer(recording);
        if choice != previous {
            self.publish();
        }
    }

    /// Stops the poller and the watch if the primary has changed. The watch's saved position
    /// remains, because it is checked when it is used.
    fn follow_primary(&mut self) {
        let primary = self.archiver.primary.borrow().clone();
        let is_same = match (&primary, &self.primary) {
            (Some(named), Some(known)) => Arc::ptr_eq(named, known),
            (named, known) => named.is_none() && known.is_none(),
        };
        if !is_same {
            self.primary = primary;
            self.poller = None;
            self.watch = None;
            Task::Watch.clear(&self.archiver.inventory.status);
        }
    }

    fn health_of_log(&mut self, log: Option<&Recording>) -> FeedHealth {
        let Some(log) = log else {
            return FeedHealth::Absent;
        };
        self.log_seen_at = last_complete(log);
        let is_undecidable = log.progress.borrow().has_unknown_version
            || self.archiver.inventory.is_often_undecidable();
        if is_undecidable || self.log_seen_at.elapsed() > STOPPED_AFTER {
            FeedHealth::Failing
        } else {
            FeedHealth::Arriving
        }
    }

    fn health_of_watch(&self) -> FeedHealth {
        let Some(watch) = &self.watch else {
            return FeedHealth::Absent;
        };
        let recording = watch.recording.borrow();
        let silence = recording.as_ref().map(|open| last_complete(open).elapsed());
        let is_arriving = silence.is_some_and(|silence| silence <= STOPPED_AFTER);
        if is_arriving { FeedHealth::Arriving } else { FeedHealth::Failing }
    }

    /// Returns true if a watch need not wait for the log any longer. After an outage of the
    /// primary, the log needs some seconds to return. After a move, no log will come, because the
    /// new primary has no learner.
    fn has_waited_for_log(&self, others: &OtherInstances) -> bool {
        let has_moved = self.recorded.is_some_and(|cluster| cluster != others.head.cluster);
        !self.archiver.setup.has_learner
            || has_moved
            || others.responds_since.elapsed() + START_POLLER_AFTER >= STOPPED_AFTER
    }

    /// Returns true if this instance's watch is no longer needed: a joined log has a new base, or
    /// another instance records a joined watch whose timeline sorts first.
    fn is_watch_superseded(&self, others: Option<OtherInstances>) -> bool {
        let Some(watch) = &self.watch else {
            return false;
        };
        let Some(own) = watch.recording.borrow().as_ref().map(|recording| recording.timeline)
        else {
            return false;
        };
        let catalog = self.archiver.inventory.catalog.borrow();
        let other_watch = others.and_then(|others| others.recorded());
        let other_watch =
            other_watch.filter(|other_watch| other_watch.is_watch() && *other_watch < own);
        let bases = catalog.bases.difference(&watch.earlier_bases);
        let logs = bases.map(|base| base.timeline).filter(|timeline| !timeline.is_watch());
        // A base may also be new because the store was unavailable when the watch began.
        let is_replaced = self.policy.last == FeedChoice::Own(Feed::Log)
            || others.is_some_and(|others| others.recorded().is_some());
        is_replaced && logs.chain(other_watch).any(|timeline| catalog.are_joined(timeline, own))
    }

    fn start_or_stop_poller(&mut self, is_needed: bool) {
        let Some(primary) = self.primary.as_ref().filter(|_| is_needed) else {
            self.poller = None;
            return;
        };
        self.poller.get_or_insert_with(|| {
            let (sender, others) = watch::channel(None);
            let poller = InstancePoller {
                archiver: Arc::clone(&self.archiver),
                primary: Arc::clone(primary),
                others: sender,
            };
            let _task = AbortOnDropHandle::new(tokio::spawn(poller.run()));
            RunningPoller { others, _task }
        });
    }

    /// Starts the watch's recorder unless it is running. Returns its recording once the watch has
    /// opened.
    fn ensure_watch(&mut self) -> Option<Recording> {
        let primary = self.primary.as_ref()?;
        self.has_position = true;
        let running = self.watch.get_or_insert_with(|| {
            let (sender, recording) = watch::channel(None);
            let recorder =
                WatchRecorder::new(Arc::clone(&self.archiver), Arc::clone(primary), sender);
            RunningWatch {
                recording,
                earlier_bases: self.archiver.inventory.catalog.borrow().bases.clone(),
                _task: AbortOnDropHandle::new(tokio::spawn(recorder.run())),
            }
        });
        running.recording.borrow().clone()
    }

    /// Stops the watch's recorder, and deletes its position, so that the next watch starts a new
    /// timeline.
    fn close_watch(&mut self) {
        if self.watch.take().is_some() {
            tracing::info!(event = "archive-watch-closed", "closed the archive's watch");
            Task::Watch.clear(&self.archiver.inventory.status);
            self.archiver.uploader.request_upload();
        }
        self.interrupted = None;
        if std::mem::take(&mut self.has_position) {
            self.archiver.spool.in_directory(WatchPosition::delete);
        }
    }

    /// Runs a `BaseWriter` for `recording`, and stops the writer of any other recording.
    fn start_or_stop_base_writer(&mut self, recording: Option<Recording>) {
        self.base_writer.take_if(|base_writer| {
            recording.as_ref().is_none_or(|chosen| !chosen.is_same(&base_writer.recording))
        });
        let Some(recording) = recording.filter(|_| self.base_writer.is_none()) else {
            return;
        };
        self.recorded = Some(recording.timeline.cluster);
        let base_writer =
            BaseWriter { archiver: Arc::clone(&self.archiver), recording: recording.clone() };
        self.base_writer = Some(RunningBaseWriter { recording, _task: base_writer.spawn() });
    }

    /// Publishes the chosen feed. If another instance records, this instance withdraws its warnings
    /// and the errors of its timeline's tasks.
    fn publish(&self) {
        let inventory = &self.archiver.inventory;
        let is_elsewhere = self.policy.last == FeedChoice::OtherInstance;
        if is_elsewhere {
            inventory.timeline.send_replace(None);
            for task in Task::OF_TIMELINE {
                task.clear(&inventory.status);
            }
        }
        inventory.status.send_modify(|status| {
            status.is_written_elsewhere = is_elsewhere;
            status.warnings.retain(|_, _| !is_elsewhere);
            status.feed = match self.policy.last {
                FeedChoice::Own(feed) => Some(feed),
                FeedChoice::OtherInstance | FeedChoice::Nothing => None,
            };
        });
    }
}
