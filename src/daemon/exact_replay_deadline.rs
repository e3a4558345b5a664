//! Measures outages of replication, which set how long the default `--exact-replay-max` may replay
//! the backlog afterwards. IO around a pure core.
//!
//! The checkpoint's age alone would mistake an idle primary for an outage. So the time of a file in
//! the data directory records when replication last worked.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use etcd_syncer_model::ledger::checkpoint::Checkpoint;
use etcd_syncer_net::service_files;
use etcd_syncer_replica::install::Stage;
use etcd_syncer_replica::unix_now;
use etcd_syncer_source::Control;
use etcd_syncer_status::{Health, InstanceFacts, Phase};
use tokio::time::Instant;

use super::instance::ActiveInstance;

/// An outage of 50 s allows 10 s of exact replay. A backlog that needs longer is merged.
const OUTAGE_TO_REPLAY_RATIO: u32 = 5;
/// The longest outage that is assumed without the file, because the primary may have been idle.
const UNVERIFIED_MAX: Duration = Duration::from_secs(150);
/// A primary that is silent for longer is unreachable. A watch hears from it once a second.
const SILENT_AFTER: Duration = Duration::from_secs(3);
/// Right after an outage the backlog is not known yet, and the standby can seem to be in sync.
const SETTLED_AFTER: Duration = Duration::from_secs(2);
const CHECK_EVERY: Duration = Duration::from_millis(100);
const RECORD_EVERY: Duration = Duration::from_secs(2);
const FILE_NAME: &str = "last-replicated";

/// The outage from which replication is recovering.
#[derive(Debug)]
struct Outage {
    length: Duration,
    /// The latest moment at which replication did not work.
    end: Instant,
    checked: Instant,
}

impl Outage {
    /// Returns until when the backlog may be replayed exactly, or `None` after the recovery.
    fn note(
        &mut self,
        now: Instant,
        is_working: bool,
        is_in_sync: impl FnOnce() -> bool,
    ) -> Option<Instant> {
        let elapsed = now - std::mem::replace(&mut self.checked, now);
        // A process that was suspended has not replicated either.
        if !is_working || elapsed > SILENT_AFTER {
            self.length += elapsed;
            self.end = now;
        }
        let deadline = self.end + self.length / OUTAGE_TO_REPLAY_RATIO;
        let is_settled = !self.length.is_zero() && now - self.end >= SETTLED_AFTER;
        if is_settled && (now >= deadline || is_in_sync()) {
            self.length = Duration::ZERO;
        }
        (!self.length.is_zero()).then_some(deadline)
    }
}

impl ActiveInstance {
    /// Publishes the deadline for exact replay for as long as this instance holds the lock.
    pub(super) fn measure_outages(&self, checkpoint: &Checkpoint) {
        let path = self.context.config.data_dir.join(FILE_NAME);
        let recorded = std::fs::metadata(&path).and_then(|file| file.modified());
        let recorded = recorded.ok().and_then(|time| time.elapsed().ok());
        let checkpoint_age = Duration::from_secs(unix_now().saturating_sub(checkpoint.time));
        let now = Instant::now();
        let outage = Outage {
            length: checkpoint_age.min(recorded.unwrap_or(UNVERIFIED_MAX)),
            end: now,
            checked: now,
        };
        let timer = measure(outage, Arc::clone(&self.context.control), path);
        tokio::spawn(self.context.stop.clone().run_until_cancelled_owned(timer));
    }
}

async fn measure(mut outage: Outage, control: Arc<Control>, path: PathBuf) {
    let facts = control.facts();
    let mut recorded: Option<Instant> = None;
    loop {
        let now = Instant::now();
        let is_working = is_working(facts);
        let is_in_sync = || Health::of(facts, now).is_in_sync();
        let deadline = outage.note(now, is_working, is_in_sync);
        control.replica.replay_deadline.send_replace(deadline);
        if is_working && recorded.is_none_or(|recorded| now - recorded >= RECORD_EVERY) {
            recorded = Some(now);
            let path = path.clone();
            tokio::task::spawn_blocking(move || record(&path));
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

/// A failure, as on a full disk, only makes the next outage seem longer.
fn record(path: &Path) {
    let file = File::options().create(true).append(true).open(path);
    let recorded = file.and_then(|file| file.set_modified(SystemTime::now()));
    if let Err(error) = recorded.and_then(|()| service_files::hand_over(path)) {
        tracing::debug!(%error, "cannot record the time of replication in --data-dir");
    }
}

/// True if changes of the primary can be written to the standby now.
fn is_working(facts: &InstanceFacts) -> bool {
    let is_heard = || facts.last_heard().is_some_and(|at| at.elapsed() < SILENT_AFTER);
    let phase = facts.phase.borrow().clone();
    let has_changes = match phase {
        Phase::Streaming => is_heard(),
        Phase::Installing(_) => {
            let install = facts.replica.install.borrow();
            let stage = install.as_ref().map(|progress| progress.stage);
            matches!(stage, Some(Stage::Replaying | Stage::Reconstructing | Stage::Writing))
        }
        Phase::Waiting(_)
        | Phase::Joining(_)
        | Phase::Contacting(_)
        | Phase::Halted(_)
        | Phase::Promoting
        | Phase::Promoted => false,
    };
    has_changes && facts.replica.write_error.borrow().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays stretches of seconds, each working or not and in sync or not, after an initial outage.
    /// Returns the seconds of exact replay that are left after each.
    fn left(initial: u64, stretches: &[(u64, bool, bool)]) -> Vec<Option<u64>> {
        let mut now = Instant::now();
        let mut outage = Outage { length: Duration::from_secs(initial), end: now, checked: now };
        let play = |&(seconds, is_working, is_in_sync): &(u64, bool, bool)| {
            let mut deadline = None;
            for _ in 0..seconds {
                now += Duration::from_secs(1);
                deadline = outage.note(now, is_working, || is_in_sync);
            }
            deadline.map(|deadline| (deadline - now).as_secs())
        };
        stretches.iter().map(play).collect()
    }

    #[test]
    fn exact_replay_gets_a_fifth_of_the_outage() {
        let stretches = [(10, false, false), (5, true, false), (7, true, false)];
        assert_eq!(left(50, &stretches), [Some(12), Some(7), None]);
    }

    #[test]
    fn live_traffic_inherits_nothing_from_a_past_outage() {
        let stretches = [(1, true, true), (1, true, true), (5, false, false)];
        assert_eq!(left(3_600, &stretches), [Some(719), None, Some(1)]);
    }

    #[test]
    fn a_snapshot_after_the_outage_belongs_to_the_outage() {
        let stretches = [(60, false, false), (1, true, false), (15, false, false)];
        assert_eq!(left(0, &stretches), [Some(12), Some(11), Some(15)]);
    }
}
